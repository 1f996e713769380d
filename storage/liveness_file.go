package storage

import (
	"bytes"
	"context"
	"fmt"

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
	runs := splitEventsByRow(logs, nil)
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

// eachLivenessRow calls fn for liveness rows of the snapshot, in key order. The row is valid until
// fn returns.
//
// The groups argument lists the groups of 64 nodes to read, in ascending order. The want callback
// selects the metrics. A non-nil nodes set narrows the read: other nodes' series may then be
// inaccurate or skipped.
func (v *view) eachLivenessRow(ctx context.Context, groups []uint32, nodes *rows.NodeSet, want func(*metric) bool, fn func(rows.LivenessKey, *rows.LivenessRow)) error {
	logs := []livenessLog{v.heads[0].liveness, v.heads[1].liveness}
	wanted := newNodeSet(groups)
	runs := splitEventsByRow(logs, func(e *livenessEvent) bool {
		if nodes != nil && !e.deletesSeries && nodes.Word(e.key.Group)&(1<<e.nodeIndexInGroup) == 0 {
			return false
		}
		return wanted.Has(e.key.Group) && want(v.metrics[e.key.Metric])
	})
	updater := &livenessRowUpdater{baseWidth: v.cluster.Tiers.Base()}
	cutoff := v.snapshotState.oldestRetainedTime(nodeRows)
	emit := func(k rows.LivenessKey) {
		for ; len(runs) > 0 && runs[0].key == k; runs = runs[1:] {
			updater.applyEvents(runs[0].eventsIn(logs))
		}
		updater.dropExpiredSpans(cutoff)
		if updater.Present != 0 {
			fn(k, &updater.LivenessRow)
		}
	}
	emitUnstored := func(before rows.LivenessKey) {
		for len(runs) > 0 && compareLivenessKeys(runs[0].key, before) < 0 {
			updater.Present = 0
			emit(runs[0].key)
		}
	}
	for _, group := range groups {
		if err := v.checkAborted(ctx); err != nil {
			return err
		}
		err := v.eachStoredLivenessRow(group, nodes, func(k rows.LivenessKey, key, value []byte) error {
			if key == nil {
				return nil
			}
			if nodes != nil {
				if present, err := nodeMaskOfLivenessRow(key, value); err != nil || present&nodes.Word(group) == 0 {
					return err
				}
			}
			if !want(v.metrics[k.Metric]) {
				return nil
			}
			emitUnstored(k)
			if err := updater.loadRow(key, value); err != nil {
				return err
			}
			emit(k)
			return nil
		})
		if err != nil {
			return err
		}
		emitUnstored(rows.LivenessKey{Group: group + 1})
	}
	return nil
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

// eachStoredLivenessRow calls fn in key order for the file's liveness rows of a node group. If
// nodes is not nil, it may skip rows that have none of those nodes, and pass a nil key for absent rows.
func (v *view) eachStoredLivenessRow(group uint32, nodes *rows.NodeSet, fn func(k rows.LivenessKey, key, value []byte) error) error {
	cursor, err := v.livenessCursor()
	if cursor == nil {
		return err
	}
	if nodes != nil {
		if metrics, ok := v.catalogue.metricsOfNodes(group, nodes.Word(group)); ok {
			return seekLivenessRows(cursor, group, metrics.AppendTo(nil), fn)
		}
	}
	for key, value := cursor.Seek(rows.LivenessKey{Group: group}.Append(nil)); key != nil; key, value = cursor.Next() {
		k, err := rows.ParseLivenessKey(key)
		switch {
		case err != nil:
			return livenessRowError(key, err)
		case k.Metric >= v.fileState.metricCount:
			return livenessRowError(key, fmt.Errorf("metric number %d is out of range: the catalogue has %d metrics", k.Metric, v.fileState.metricCount))
		case k.Group != group:
			return nil
		}
		if err := fn(k, key, value); err != nil {
			return err
		}
	}
	return nil
}

// maxStepsBeforeSeek is how many rows a cursor steps over before it seeks instead. A seek costs
// about as much as ten steps.
const maxStepsBeforeSeek = 8

// seekLivenessRows calls fn for the liveness rows of a node group and the given ascending metrics. Key and value
// are nil for a row that the file lacks. The cursor is nil if the file has no liveness rows.
func seekLivenessRows(cursor *bbolt.Cursor, group uint32, metrics []uint32, fn func(k rows.LivenessKey, key, value []byte) error) error {
	var wanted, key, value []byte
	for _, metric := range metrics {
		k := rows.LivenessKey{Group: group, Metric: metric}
		wanted = k.Append(wanted[:0])
		// step first, because the next metric is often close
		for i := 0; i < maxStepsBeforeSeek && key != nil && bytes.Compare(key, wanted) < 0; i++ {
			key, value = cursor.Next()
		}
		if cursor != nil && !bytes.Equal(key, wanted) {
			key, value = cursor.Seek(wanted)
		}
		if cursor != nil && !bytes.Equal(key, wanted) {
			if err := verifyNeighbourRows(cursor, key, value); err != nil {
				return err
			}
			key, value = nil, nil
		}
		if err := fn(k, key, value); err != nil {
			return err
		}
	}
	return nil
}

// verifyNeighbourRows checks that a row which a seek did not find is really absent. A row with a
// corrupt key would lie next to the seek position, so it verifies the checksums of the rows on both
// sides.
func verifyNeighbourRows(cursor *bbolt.Cursor, key, value []byte) error {
	previous := cursor.Last
	if key != nil {
		if _, err := nodeMaskOfLivenessRow(key, value); err != nil {
			return err
		}
		previous = cursor.Prev
	}
	if key, value = previous(); key == nil {
		return nil
	}
	_, err := nodeMaskOfLivenessRow(key, value)
	return err
}
