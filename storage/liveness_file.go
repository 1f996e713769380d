package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math/bits"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// livenessExpiryRowsPerFlush is how many liveness rows a flush checks for expired spans. A larger
// value frees their space sooner and makes flushes longer.
const livenessExpiryRowsPerFlush = 256

// livenessRowsPerYield is how many liveness rows a flush writes before it lets other goroutines
// run. They take about as long as deltasPerYield sketch rows.
const livenessRowsPerYield = 32

// livenessWriter maintains the liveness table. Results do not depend on its progress in removing expired
// spans, because readers skip them.
type livenessWriter struct {
	retentionCutoff int64  // retention cutoff when the latest pass over the table began
	nextKey         []byte // key to continue at; nil between passes
	keyBuf, rowBuf  []byte
}

// loadRow decodes a stored liveness row into the updater. A nil value gives an empty row.
func (u *livenessRowUpdater) loadRow(key, value []byte) error {
	if value == nil {
		u.Present = 0
		return nil
	}
	payload, err := rows.VerifyChecksum(rows.TableLiveness, key, value)
	if err == nil {
		err = u.Parse(payload)
	}
	if err != nil {
		return livenessRowError(key, err)
	}
	return nil
}

func livenessRowError(key []byte, err error) error {
	return newDamagedError(rows.TableLiveness, "key "+rows.KeyText(key), err)
}

// write applies the head's liveness events to the stored rows, and removes some expired
// spans.
func (w *livenessWriter) write(tx *rowTx, log livenessLog) error {
	tx.newState.livenessRowCount = tx.fileState.livenessRowCount
	logs := []livenessLog{log}
	runs := splitEventsByRow(logs, nil)
	if len(runs) == 0 && tx.newState.livenessRowCount == 0 {
		return nil
	}
	updater := &livenessRowUpdater{baseWidth: tx.tiers.Base()}
	cutoff := tx.newState.currentLivenessLogTime().retentionCutoff
	for i := 0; len(runs) > 0; i++ {
		tx.yielder.maybeYield(i, livenessRowsPerYield)
		key := runs[0].key
		w.keyBuf = key.Append(w.keyBuf[:0])
		value, err := tx.writer.Value(rows.TableLiveness, w.keyBuf)
		if err == nil {
			err = updater.loadRow(w.keyBuf, value)
		}
		if err != nil {
			return err
		}
		for ; len(runs) > 0 && runs[0].key == key; runs = runs[1:] {
			updater.applyEvents(runs[0].eventsIn(logs))
		}
		updater.dropExpiredSpans(cutoff)
		w.putLivenessRow(tx, w.keyBuf, updater, value != nil)
	}
	if err := w.removeExpiredLiveSpans(tx, updater, cutoff); err != nil {
		return err
	}
	if tx.newState.livenessRowCount == 0 && tx.writer.Err == nil {
		return tx.writer.Tx.DeleteBucket([]byte(rows.TableLiveness))
	}
	return tx.writer.Err
}

// putLivenessRow stores a row, or deletes it if it is empty. stored is true if the row exists in
// the file.
func (w *livenessWriter) putLivenessRow(tx *rowTx, key []byte, updater *livenessRowUpdater, stored bool) {
	switch {
	case updater.Present != 0:
		w.rowBuf = rows.AppendChecksum(rows.TableLiveness, key, updater.Append(w.rowBuf[:0]))
		tx.writer.PutSealed(rows.TableLiveness, key, tx.slab.Copy(w.rowBuf))
		if !stored {
			tx.newState.livenessRowCount++
		}
	case stored:
		tx.writer.Delete(rows.TableLiveness, key)
		tx.newState.livenessRowCount--
	}
}

// removeExpiredLiveSpans continues the pass that removes expired spans. A new pass begins when the
// retention cutoff has moved.
func (w *livenessWriter) removeExpiredLiveSpans(tx *rowTx, updater *livenessRowUpdater, cutoff int64) error {
	if w.nextKey == nil {
		if w.retentionCutoff == cutoff {
			return nil
		}
		w.retentionCutoff, w.nextKey = cutoff, rows.LivenessKey{}.Append(nil)
	}
	table := tx.writer.Table(rows.TableLiveness)
	if table == nil {
		return tx.writer.Err
	}
	for range livenessExpiryRowsPerFlush {
		key, value := table.Cursor().Seek(w.nextKey) // use a new cursor, because a write invalidates the old one
		if key == nil {
			w.nextKey = nil
			break
		}
		if err := updater.loadRow(key, value); err != nil {
			return err
		}
		w.nextKey = append(append(w.nextKey[:0], key...), 0)
		if updater.dropExpiredSpans(cutoff) {
			w.putLivenessRow(tx, bytes.Clone(key), updater, true)
		}
	}
	return nil
}

// readLiveness checks all liveness rows, and rebuilds the in-memory index of recently written
// series from them.
func (l *loadedFile) readLiveness(tx *bbolt.Tx) error {
	if l.cluster.ID == "" {
		return nil
	}
	active := &l.catalogue.recentSeries
	active.baseWidth = l.cluster.Tiers.Base()
	var updater livenessRowUpdater
	var n uint64
	indexer := active.metricsByNode.NewLoader(l.state.clockMs / 60_000)
	if table := tx.Bucket([]byte(rows.TableLiveness)); table != nil {
		err := table.ForEach(func(key, value []byte) error {
			k, err := rows.ParseLivenessKey(key)
			if err != nil {
				return livenessRowError(key, err)
			}
			if err := updater.loadRow(key, value); err != nil {
				return err
			}
			nodes := uint64(k.Group)*rows.GroupSize + uint64(bits.Len64(updater.Present))
			if updater.Present == 0 || k.Metric >= l.state.metricCount || nodes > uint64(l.state.nodeCount) {
				return livenessRowError(key, errors.New("the series is not in the catalogue"))
			}
			n++
			indexer.AddRow(k, &updater.LivenessRow)
			for slot := range rows.SetBits(updater.Present) {
				for _, s := range updater.Series[slot].Spans {
					l.catalogue.extendLiveTimeBounds(l.catalogue.metrics[k.Metric], k.Group*rows.GroupSize+uint32(slot), s)
				}
			}
			active.restoreFromRow(l.catalogue.metrics[k.Metric], k.Group, &updater.LivenessRow, l.state.clockMs/60_000)
			return nil
		})
		if err != nil {
			return err
		}
	}
	indexer.Finish()
	if n != l.state.livenessRowCount {
		return newDamagedError(rows.TableLiveness, "all", fmt.Errorf("table has %d records, want %d", n, l.state.livenessRowCount))
	}
	if l.cluster.Format < ClusterFormat2 || l.state.livenessEnabledAt != 0 {
		l.restoreSeriesFromCounters(tx)
	}
	return nil
}

// restoreSeriesFromCounters adds to the index the recently written series that have no liveness
// row, because they were last written before ClusterFormat2. It uses the time of their last value
// as the write time. Corrupt counters are skipped; readers of the metric report them.
func (l *loadedFile) restoreSeriesFromCounters(tx *bbolt.Tx) {
	active, now := &l.catalogue.recentSeries, l.state.clockMs/60_000
	series := (&rows.Reader{Tx: tx}).Series(l.state.nodeCount)
	for _, m := range l.catalogue.metrics {
		for s, err := range series.Of(m.number) {
			if err == nil && isRecentlyWritten(s.Last/60, now) && !m.holdsQuarantinedValues && m.recentSeries.find(s.Node) == nil {
				active.recordWrite(m, s.Node, rows.LiveSpan{First: s.Last, Last: s.Last}, min(s.Last/60, now))
			}
		}
	}
}
