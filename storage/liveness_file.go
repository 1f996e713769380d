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

// livenessExpiryProgress is the progress of removing expired spans from the file. Results do not depend on
// it, because readers skip expired spans.
type livenessExpiryProgress struct {
	retentionCutoff int64  // retention cutoff at the start of the current or last pass
	nextKey         []byte // key to continue at; nil between passes
}

// loadRow replaces the row with a stored one. A nil value is an empty row.
func (f *livenessRowUpdater) loadRow(key, value []byte) error {
	if value == nil {
		f.Present = 0
		return nil
	}
	payload, err := rows.VerifyChecksum(rows.TableLiveness, key, value)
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
	f.newState.livenessRowCount = f.db.durable.state.livenessRowCount
	logs := []livenessLog{f.frozenHead.liveness}
	runs := splitEventsByRow(logs, nil)
	if len(runs) == 0 && f.newState.livenessRowCount == 0 {
		return nil
	}
	fold := &livenessRowUpdater{baseWidth: f.frozenHead.cluster.Tiers.Base()}
	cutoff := f.frozenHead.stateAtFreeze.livenessEventClock().retentionCutoff
	for i := 0; len(runs) > 0; i++ {
		f.yielder.yield(i, yieldLivenessRows)
		key := runs[0].key
		f.key = key.Append(f.key[:0])
		value, err := f.w.Value(rows.TableLiveness, f.key)
		if err == nil {
			err = fold.loadRow(f.key, value)
		}
		if err != nil {
			return err
		}
		for ; len(runs) > 0 && runs[0].key == key; runs = runs[1:] {
			fold.applyEvents(runs[0].eventsIn(logs))
		}
		fold.dropExpiredSpans(cutoff)
		f.putLivenessRow(f.key, fold, value != nil)
	}
	if err := f.removeExpiredLiveSpans(fold, cutoff); err != nil {
		return err
	}
	if f.newState.livenessRowCount == 0 && f.w.Err == nil {
		return f.w.Tx.DeleteBucket([]byte(rows.TableLiveness))
	}
	return f.w.Err
}

// putLivenessRow stores a row, or deletes it if it is empty. stored is true if the row exists in the
// file.
func (f *flusher) putLivenessRow(key []byte, fold *livenessRowUpdater, stored bool) {
	switch {
	case fold.Present != 0:
		f.row = rows.AppendChecksum(rows.TableLiveness, key, fold.Append(f.row[:0]))
		f.w.PutSealed(rows.TableLiveness, key, f.slab.Copy(f.row))
		if !stored {
			f.newState.livenessRowCount++
		}
	case stored:
		f.w.Delete(rows.TableLiveness, key)
		f.newState.livenessRowCount--
	}
}

// removeExpiredLiveSpans continues the pass that removes expired spans. A new pass begins when the retention
// cutoff has moved.
func (f *flusher) removeExpiredLiveSpans(fold *livenessRowUpdater, cutoff int64) error {
	sweep := &f.db.durable.livenessExpiry
	if sweep.nextKey == nil {
		if sweep.retentionCutoff == cutoff {
			return nil
		}
		*sweep = livenessExpiryProgress{retentionCutoff: cutoff, nextKey: rows.LivenessKey{}.Append(nil)}
	}
	table := f.w.Table(rows.TableLiveness)
	if table == nil {
		return f.w.Err
	}
	for range sweepRows {
		key, value := table.Cursor().Seek(sweep.nextKey) // use a new cursor, because a write invalidates the old one
		if key == nil {
			sweep.nextKey = nil
			break
		}
		if err := fold.loadRow(key, value); err != nil {
			return err
		}
		sweep.nextKey = append(append(sweep.nextKey[:0], key...), 0)
		if fold.dropExpiredSpans(cutoff) {
			f.putLivenessRow(bytes.Clone(key), fold, true)
		}
	}
	return nil
}

// readLiveness checks all liveness rows, and rebuilds the indexes of active series and recent nodes.
func (l *loadedFile) readLiveness(tx *bbolt.Tx) error {
	if l.cluster.ID == "" {
		return nil
	}
	active := &l.catalogue.recentSeries
	active.baseWidth = l.cluster.Tiers.Base()
	var fold livenessRowUpdater
	var n uint64
	indexer := livenessIndexer{index: active.metricsByNode, now: l.state.clockMs / 60_000}
	if table := tx.Bucket([]byte(rows.TableLiveness)); table != nil {
		err := table.ForEach(func(key, value []byte) error {
			k, err := rows.ParseLivenessKey(key)
			if err != nil {
				return livenessRowError(key, err)
			}
			if err := fold.loadRow(key, value); err != nil {
				return err
			}
			nodes := uint64(k.Group)*rows.GroupSize + uint64(bits.Len64(fold.Present))
			if fold.Present == 0 || k.Metric >= l.state.metricCount || nodes > uint64(l.state.nodeCount) {
				return livenessRowError(key, errors.New("the series is not in the catalogue"))
			}
			n++
			indexer.addRow(k, &fold.LivenessRow)
			for slot := range rows.SetBits(fold.Present) {
				for _, s := range fold.Series[slot].Spans {
					l.catalogue.extendLiveTimeBounds(l.catalogue.metrics[k.Metric], k.Group*rows.GroupSize+uint32(slot), s)
				}
			}
			active.restoreFromRow(l.catalogue.metrics[k.Metric], k.Group, &fold.LivenessRow, l.state.clockMs/60_000)
			return nil
		})
		if err != nil {
			return err
		}
	}
	indexer.finishNodeGroup()
	if n != l.state.livenessRowCount {
		return newDamagedError(rows.TableLiveness, "all", fmt.Errorf("table has %d records, want %d", n, l.state.livenessRowCount))
	}
	if l.cluster.Format < ClusterFormat2 || l.state.livenessEnabledAt != 0 {
		l.restoreFromCounters(tx)
	}
	return nil
}

// restoreFromCounters adds the active series that have no liveness record because they were last
// written before ClusterFormat2. It uses the time of their last value as the write time. Corrupt
// counters are skipped; readers of the metric report them.
func (l *loadedFile) restoreFromCounters(tx *bbolt.Tx) {
	active, now := &l.catalogue.recentSeries, l.state.clockMs/60_000
	series := (&rows.Reader{Tx: tx}).Series(l.state.nodeCount)
	for _, m := range l.catalogue.metrics {
		for s, err := range series.Of(m.number) {
			if err == nil && isRecentlyWritten(s.Last/60, now) && !m.holdsQuarantined && m.activity.find(s.Node) == nil {
				active.recordWrite(m, s.Node, rows.LiveSpan{First: s.Last, Last: s.Last}, min(s.Last/60, now))
			}
		}
	}
}
