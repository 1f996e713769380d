package storage

import (
	"bytes"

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

// write applies the head's liveness events to the stored rows, and removes some expired
// spans.
func (w *livenessWriter) write(tx *rowTx, log livenessLog) error {
	tx.newState.livenessRowCount = tx.fileState.livenessRowCount
	logs := []livenessLog{log}
	runs := splitEventsByRow(logs)
	if len(runs) == 0 && tx.newState.livenessRowCount == 0 {
		return nil
	}
	updater := &livenessRowUpdater{baseWidth: tx.tiers.Base()}
	cutoff := tx.newState.oldestRetainedTime(nodeRows)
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
