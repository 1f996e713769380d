package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"slices"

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

// eachLivenessRow calls fn for all liveness rows of the snapshot, in key order. The row is valid until
// fn returns.
func (v *view) eachLivenessRow(fn func(rows.LivenessKey, *rows.LivenessRow) error) error {
	logs := []livenessLog{v.heads[0].liveness, v.heads[1].liveness}
	runs := splitEventsByRow(logs)
	cutoff := v.snapshotState.oldestRetainedTime(nodeRows)

	emit := func(k rows.LivenessKey, row *livenessRowUpdater) error {
		row.baseWidth = v.cluster.Tiers.Base()
		for ; len(runs) > 0 && runs[0].key == k; runs = runs[1:] {
			row.applyEvents(runs[0].eventsIn(logs))
		}

		row.dropExpiredSpans(cutoff)
		if row.Present == 0 {
			return nil
		}
		return fn(k, &row.LivenessRow)
	}

	unstored := new(livenessRowUpdater)
	emitUnstored := func(before rows.LivenessKey) (err error) {
		for err == nil && len(runs) > 0 && compareLivenessKeys(runs[0].key, before) < 0 {
			unstored.Present = 0
			err = emit(runs[0].key, unstored)
		}
		return err
	}

	err := scanLivenessTable(v.tx, &v.fileState, func(k rows.LivenessKey, row *livenessRowUpdater) error {
		if err := emitUnstored(k); err != nil {
			return err
		}
		return emit(k, row)
	})
	if err != nil {
		return err
	}
	return emitUnstored(rows.LivenessKey{Group: math.MaxUint32})
}

// scanLivenessTable checks all liveness rows of a file with the state s, and passes them to fn in key
// order. The row is valid until fn returns, and fn may modify it.
func scanLivenessTable(tx *bbolt.Tx, s *state, fn func(rows.LivenessKey, *livenessRowUpdater) error) error {
	var reader livenessRowUpdater
	var count uint64
	visit := func(key, value []byte) error {
		k, err := reader.loadStoredRow(s, key, value)
		if err != nil {
			return err
		}

		count++
		return fn(k, &reader)
	}

	if table := tx.Bucket([]byte(rows.TableLiveness)); table != nil {
		if err := table.ForEach(visit); err != nil {
			return err
		}
	}
	return checkRowCount(rows.TableLiveness, count, s.livenessRowCount)
}

func checkRowCount(table string, count, want uint64) error {
	if count != want {
		return newDamagedError(table, "all", fmt.Errorf("table has %d records, want %d", count, want))
	}
	return nil
}

// loadStoredRow is loadRow, and also checks that a file with the state s has the row's series.
func (u *livenessRowUpdater) loadStoredRow(s *state, key, value []byte) (rows.LivenessKey, error) {
	k, err := rows.ParseLivenessKey(key)
	if err != nil {
		return k, livenessRowError(key, err)
	}
	if err := u.loadRow(key, value); err != nil {
		return k, err
	}

	nodes := uint64(k.Group)*rows.GroupSize + uint64(bits.Len64(u.Present))
	if u.Present == 0 || k.Metric >= s.metricCount || nodes > uint64(s.nodeCount) {
		return k, livenessRowError(key, errors.New("the series is not in the catalogue"))
	}
	return k, nil
}

// nodeMaskOfLivenessRow returns the bit mask of the nodes in a stored liveness row.
func nodeMaskOfLivenessRow(key, value []byte) (present uint64, err error) {
	payload, err := rows.VerifyChecksum(rows.TableLiveness, key, value)
	if err == nil {
		present, err = rows.PresentIn(payload)
	}
	if err != nil {
		return 0, livenessRowError(key, err)
	}
	return present, nil
}

// livenessCursor returns a cursor on the liveness rows of the file, or nil if it has none.
func (v *view) livenessCursor() (*bbolt.Cursor, error) {
	if v.fileState.livenessRowCount == 0 {
		return nil, nil
	}
	table := v.tx.Bucket([]byte(rows.TableLiveness))
	if table == nil {
		return nil, newDamagedError(rows.TableLiveness, "all", rows.ErrNoTable)
	}
	return table.Cursor(), nil
}

// maxStepsBeforeSeek is how many rows a cursor steps over before it seeks instead. A seek costs
// about as much as ten steps.
const maxStepsBeforeSeek = 8

// joinLivenessRows calls fn for the stored liveness rows of a node group and the given ascending metrics,
// with the index of the metric. Its cost follows the lesser of the group's rows and the metrics. The cursor
// is nil if the file has no liveness rows.
//
// A row with a corrupt key would seem absent, so the rows around a missing one are verified too.
func joinLivenessRows(cursor *bbolt.Cursor, group uint32, metrics []uint32, fn func(i int, key, value []byte) error) error {
	if cursor == nil || len(metrics) == 0 {
		return nil
	}
	key, value, err := seekLivenessRow(cursor, rows.LivenessKey{Group: group, Metric: metrics[0]})

	for i, steps := 0, 0; key != nil && err == nil; {
		k, keyErr := rows.ParseLivenessKey(key)
		if keyErr == nil && k.Group == group && k.Metric > metrics[i] {
			skipped, _ := slices.BinarySearch(metrics[i:], k.Metric)
			i += skipped
		}

		isPastLast := k.Group != group || i == len(metrics)
		if keyErr == nil && !isPastLast && k.Metric == metrics[i] {
			if err := fn(i, key, value); err != nil || i == len(metrics)-1 {
				return err
			}
			i = i + 1
			steps = 0
		} else if _, err := nodeMaskOfLivenessRow(key, value); err != nil || isPastLast {
			return err
		}

		if steps++; steps <= maxStepsBeforeSeek { // the next metric is often close
			key, value = cursor.Next()
			continue
		}
		steps = 0
		key, value, err = seekLivenessRow(cursor, rows.LivenessKey{Group: group, Metric: metrics[i]})
	}
	return err
}

// seekLivenessRow moves a cursor to the first row from a key on. If that has another key, it verifies the
// row before.
func seekLivenessRow(cursor *bbolt.Cursor, k rows.LivenessKey) (key, value []byte, err error) {
	wanted := k.Append(make([]byte, 0, 8))
	if key, value = cursor.Seek(wanted); bytes.Equal(key, wanted) {
		return key, value, nil
	}

	previous := cursor.Prev
	if key == nil {
		previous = cursor.Last
	}
	if key, value := previous(); key != nil {
		_, err = nodeMaskOfLivenessRow(key, value)
	}

	key, value = cursor.Seek(wanted)
	return key, value, err
}
