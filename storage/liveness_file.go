package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math/bits"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// sweepRows is how many liveness rows a flush checks for expired spans. A larger value
// frees their space sooner and makes flushes longer.
const sweepRows = 256

// yieldLivenessRows is the number of liveness rows written between two yields. They take about as
// long as yieldDeltas sketch rows.
const yieldLivenessRows = 32

// livenessSweep is the progress of removing expired spans from the file. Results do not depend on
// it, because readers skip expired spans.
type livenessSweep struct {
	cutoff int64  // retention cutoff at the start of the current or last pass
	next   []byte // key to continue at; nil between passes
}

// load replaces the row with a stored one. A nil value is an empty row.
func (f *livenessFold) load(key, value []byte) error {
	if value == nil {
		f.Present = 0
		return nil
	}
	payload, err := rows.Unseal(rows.TableLiveness, key, value)
	if err == nil {
		err = f.Parse(payload)
	}
	if err != nil {
		return livenessRowError(key, err)
	}
	return nil
}

func livenessRowError(key []byte, err error) error {
	return newDamagedError(rows.TableLiveness, "key "+rows.KeyText(key), err)
}

// writeLiveness applies the head's liveness events to the stored rows, and removes some expired
// spans.
func (f *flusher) writeLiveness() error {
	f.newState.livenessRows = f.db.durable.state.livenessRows
	logs := []livenessLog{f.frozen.liveness}
	runs := livenessRuns(logs, nil)
	if len(runs) == 0 && f.newState.livenessRows == 0 {
		return nil
	}
	fold := &livenessFold{base: f.frozen.cluster.Tiers.Base()}
	cutoff := f.frozen.endState.livenessStamp().cutoff
	for i := 0; len(runs) > 0; i++ {
		f.yielder.yield(i, yieldLivenessRows)
		key := runs[0].key
		f.key = key.Append(f.key[:0])
		value, err := f.w.Value(rows.TableLiveness, f.key)
		if err == nil {
			err = fold.load(f.key, value)
		}
		if err != nil {
			return err
		}
		for ; len(runs) > 0 && runs[0].key == key; runs = runs[1:] {
			fold.apply(runs[0].eventsIn(logs))
		}
		fold.expire(cutoff)
		f.putLiveness(f.key, fold, value != nil)
	}
	if err := f.sweepLiveness(fold, cutoff); err != nil {
		return err
	}
	if f.newState.livenessRows == 0 && f.w.Err == nil {
		return f.w.Tx.DeleteBucket([]byte(rows.TableLiveness))
	}
	return f.w.Err
}

// putLiveness stores a row, or deletes it if it is empty. stored is true if the row exists in the
// file.
func (f *flusher) putLiveness(key []byte, fold *livenessFold, stored bool) {
	switch {
	case fold.Present != 0:
		f.row = rows.Seal(rows.TableLiveness, key, fold.Append(f.row[:0]))
		f.w.PutSealed(rows.TableLiveness, key, f.slab.Copy(f.row))
		if !stored {
			f.newState.livenessRows++
		}
	case stored:
		f.w.Delete(rows.TableLiveness, key)
		f.newState.livenessRows--
	}
}

// sweepLiveness continues the pass that removes expired spans. A new pass begins when the retention
// cutoff has moved.
func (f *flusher) sweepLiveness(fold *livenessFold, cutoff int64) error {
	sweep := &f.db.durable.sweep
	if sweep.next == nil {
		if sweep.cutoff == cutoff {
			return nil
		}
		*sweep = livenessSweep{cutoff: cutoff, next: rows.LivenessKey{}.Append(nil)}
	}
	table := f.w.Table(rows.TableLiveness)
	if table == nil {
		return f.w.Err
	}
	for range sweepRows {
		key, value := table.Cursor().Seek(sweep.next) // use a new cursor, because a write invalidates the old one
		if key == nil {
			sweep.next = nil
			break
		}
		if err := fold.load(key, value); err != nil {
			return err
		}
		sweep.next = append(append(sweep.next[:0], key...), 0)
		if fold.expire(cutoff) {
			f.putLiveness(bytes.Clone(key), fold, true)
		}
	}
	return nil
}

// readLiveness checks all liveness rows, and rebuilds the indexes of active series and recent nodes.
func (l *loadedFile) readLiveness(tx *bbolt.Tx) error {
	if l.cluster.ID == "" {
		return nil
	}
	active := &l.catalogue.activeIndex
	active.base = l.cluster.Tiers.Base()
	var fold livenessFold
	var n uint64
	indexer := livenessIndexer{index: active.metricsByNode, now: l.state.clockMs / 60_000}
	if table := tx.Bucket([]byte(rows.TableLiveness)); table != nil {
		err := table.ForEach(func(key, value []byte) error {
			k, err := rows.ParseLivenessKey(key)
			if err != nil {
				return livenessRowError(key, err)
			}
			if err := fold.load(key, value); err != nil {
				return err
			}
			nodes := uint64(k.Group)*rows.GroupSize + uint64(bits.Len64(fold.Present))
			if fold.Present == 0 || k.Metric >= l.state.metrics || nodes > uint64(l.state.nodes) {
				return livenessRowError(key, errors.New("the series is not in the catalogue"))
			}
			n++
			indexer.addRow(k, &fold.LivenessRow)
			for slot := range rows.Slots(fold.Present) {
				for _, s := range fold.Series[slot].Spans {
					l.catalogue.extendLive(l.catalogue.metrics[k.Metric], k.Group*rows.GroupSize+uint32(slot), s)
				}
			}
			active.restore(l.catalogue.metrics[k.Metric], k.Group, &fold.LivenessRow, l.state.clockMs/60_000)
			return nil
		})
		if err != nil {
			return err
		}
	}
	indexer.finishGroup()
	if n != l.state.livenessRows {
		return newDamagedError(rows.TableLiveness, "all", fmt.Errorf("table has %d records, want %d", n, l.state.livenessRows))
	}
	if l.cluster.Format < ClusterFormat2 || l.state.livenessSince != 0 {
		l.restoreFromCounters(tx)
	}
	return nil
}

// restoreFromCounters adds the active series that have no liveness record because they were last
// written before ClusterFormat2. It uses the time of their last value as the write time. Corrupt
// counters are skipped; readers of the metric report them.
func (l *loadedFile) restoreFromCounters(tx *bbolt.Tx) {
	active, now := &l.catalogue.activeIndex, l.state.clockMs/60_000
	series := (&rows.Reader{Tx: tx}).Series(l.state.nodes)
	for _, m := range l.catalogue.metrics {
		for s, err := range series.Of(m.number) {
			if err == nil && isRecent(s.Last/60, now) && !m.isShadow && m.activity.find(s.Node) == nil {
				active.observe(m, s.Node, rows.LiveSpan{First: s.Last, Last: s.Last}, min(s.Last/60, now))
			}
		}
	}
}
