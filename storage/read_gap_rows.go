package storage

import (
	"cmp"
	"errors"
	"math"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// scanGaps calls fn for the stored gap rows in key order, beginning at a key, until fn returns
// false. s is the state stored in tx.
func scanGaps(tx *bbolt.Tx, s *state, from []byte, fn func(rows.Gap) bool) error {
	if s.gapRowCount == 0 {
		return nil
	}
	table := tx.Bucket([]byte(rows.TableGaps))
	if table == nil {
		return newDamagedError(rows.TableGaps, "all", rows.ErrNoTable)
	}
	cursor := table.Cursor()
	for key, value := cursor.Seek(from); key != nil; key, value = cursor.Next() {
		var g rows.Gap
		payload, err := rows.VerifyChecksum(rows.TableGaps, key, value)
		if err == nil {
			g, err = rows.ParseGap(key, payload)
		}
		if err == nil && (g.Metric >= s.metricCount || g.Node >= s.nodeCount) {
			err = errors.New("the series is not in the catalogue")
		}
		if err != nil {
			return newDamagedError(rows.TableGaps, "key "+rows.KeyText(key), err)
		}
		if !fn(g) {
			break
		}
	}
	return nil
}

// scanGapTable checks all gap rows of a file with the state s, and passes them to fn.
func scanGapTable(tx *bbolt.Tx, s *state, fn func(rows.Gap) error) error {
	var count uint64
	var visitErr error
	err := scanGaps(tx, s, nil, func(g rows.Gap) bool {
		count++
		visitErr = fn(g)
		return visitErr == nil
	})
	return cmp.Or(err, visitErr, checkRowCount(rows.TableGaps, count, s.gapRowCount))
}

// anyGap encloses the ends of all gaps.
var anyGap = window.Span{From: window.MinTime, To: math.MaxInt64}

// scanGapsOfMetric calls fn for the stored gap rows of a metric whose values are stored in span.
func scanGapsOfMetric(tx *bbolt.Tx, s *state, metric uint32, span window.Span, fn func(rows.Gap)) error {
	return scanGaps(tx, s, rows.Gap{Metric: metric, Span: window.Span{To: span.From + 1}}.Key(), func(g rows.Gap) bool {
		if g.Metric != metric || g.Span.To > span.To {
			return false
		}
		fn(g)
		return true
	})
}
