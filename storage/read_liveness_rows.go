package storage

import (
	"bytes"
	"errors"
	"math"
	"math/bits"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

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
