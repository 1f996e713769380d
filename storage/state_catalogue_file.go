package storage

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// readMetricRow reads the catalogue record of a metric. For a total, only Ends is set.
func readMetricRow(tx *bbolt.Tx, n uint32) (rows.MetricRow, error) {
	return new(metricRowReader).read(tx, n)
}

// metricRowReader reads catalogue records of one transaction, which must not change them meanwhile. It is
// fastest for ascending numbers.
type metricRowReader struct {
	table  string
	cursor *bbolt.Cursor
	number uint32 // of the record that was read last
	key    [4]byte
}

func (r *metricRowReader) read(tx *bbolt.Tx, n uint32) (row rows.MetricRow, err error) {
	if n >= rows.FirstTotal {
		total, err := r.readTotal(tx, n)
		return rows.MetricRow{Ends: total.Ends}, err
	}
	b, err := r.readPayload(tx, rows.TableMetrics, n)
	if err == nil {
		row, err = rows.ParseMetricRow(b)
	}
	if err != nil {
		return rows.MetricRow{}, newDamagedError(rows.TableMetrics, fmt.Sprintf("metric %d", n), err)
	}
	return row, nil
}

func (r *metricRowReader) readTotal(tx *bbolt.Tx, n uint32) (row rows.TotalRow, err error) {
	b, err := r.readPayload(tx, rows.TableTotals, n)
	if err == nil {
		row, err = rows.ParseTotalRow(b)
	}
	if err != nil {
		return rows.TotalRow{}, newDamagedError(rows.TableTotals, fmt.Sprint("total ", n-rows.FirstTotal), err)
	}
	return row, nil
}

// maxStepsBeforeSeek is how many rows a cursor steps over before it seeks instead. A seek costs
// about as much as ten steps.
const maxStepsBeforeSeek = 8

func (r *metricRowReader) readPayload(tx *bbolt.Tx, table string, n uint32) ([]byte, error) {
	if r.table != table {
		t := tx.Bucket([]byte(table))
		if t == nil {
			return nil, rows.ErrNoTable
		}
		r.table, r.cursor, r.number = table, t.Cursor(), n
	}
	var key, value []byte
	for ; r.number < n && n-r.number <= maxStepsBeforeSeek; r.number++ {
		key, value = r.cursor.Next()
	}
	wanted := rows.NumberKey(r.key[:0], n)
	r.number = n
	if !bytes.Equal(key, wanted) {
		if key, value = r.cursor.Seek(wanted); !bytes.Equal(key, wanted) {
			return nil, rows.ErrMissing
		}
	}
	return rows.VerifyChecksum(table, wanted, value)
}

// storedTotalSet is the file's record of the totals for one metric name and label. It also holds
// the in-memory progress of building them.
type storedTotalSet struct {
	rows.TotalSet
	nextRebuildSpanSeconds int64 // length of time that the builder's next step rebuilds; 0 before its first step
	blockedByCorruption    bool  // true if the builder stopped at a corrupt row
}

func readTotalSet(tx *bbolt.Tx, number uint32) (rows.TotalSet, error) {
	return readRecord(tx, rows.TableTotalSets, rows.NumberKey(nil, number), fmt.Sprint("total set ", number), rows.ParseTotalSet)
}

// totalSetRecords holds the records of all sets of totals, by totalSet.number.
type totalSetRecords struct {
	stored  []storedTotalSet
	changed map[uint32]*storedTotalSet // changes of the current transaction
}

// edit returns the record that this transaction will store for the set of totals g.
func (r *totalSetRecords) edit(g *totalSet) *storedTotalSet {
	if r.changed[g.number] == nil {
		record := storedTotalSet{TotalSet: rows.TotalSet{
			Name: g.family.name, Label: g.label, ByNode: g.hasNodeRows, AcrossTargets: g.acrossTargets,
		}}
		if int(g.number) < len(r.stored) {
			record = r.stored[g.number]
		}
		r.changed[g.number] = &record
	}
	return r.changed[g.number]
}

func (r *totalSetRecords) write(w *rows.Writer) {
	for _, number := range slices.Sorted(maps.Keys(r.changed)) {
		w.Put(rows.TableTotalSets, rows.NumberKey(nil, number), r.changed[number].Append(nil))
	}
}

// commit keeps the changes of a transaction that has committed.
func (r *totalSetRecords) commit() {
	for number, record := range r.changed {
		r.stored = append(r.stored, make([]storedTotalSet, max(0, int(number)+1-len(r.stored)))...)
		r.stored[number] = *record
	}
	clear(r.changed)
}

// abandon discards the changes of a transaction that could not build g, and stops building g.
func (r *totalSetRecords) abandon(g *totalSet) {
	clear(r.changed)
	r.stored[g.number].blockedByCorruption = true
}

// isBuilt reports whether the file has all rows of a set.
func (r *totalSetRecords) isBuilt(g *totalSet) bool {
	return int(g.number) < len(r.stored) && !r.stored[g.number].Retired && r.stored[g.number].Unbuilt.Empty()
}

// countUnbuilt returns the number of sets in use that have missing or stale rows.
func (r *totalSetRecords) countUnbuilt() (n int) {
	for _, g := range r.stored {
		if !g.Retired && !g.Unbuilt.Empty() {
			n++
		}
	}
	return n
}

// pending returns the sets of totals that have missing or stale rows, by number. The set
// with the newest such rows comes first. Sets that are switched off are returned only if no active
// set is pending, because their rows merely need deleting.
func (r *totalSetRecords) pending() []uint32 {
	record := func(n uint32) *storedTotalSet { return cmp.Or(r.changed[n], &r.stored[n]) }
	var active, retired []uint32
	for n := range uint32(len(r.stored)) {
		switch g := record(n); {
		case g.blockedByCorruption || g.Unbuilt.Empty():
		case g.Retired:
			retired = append(retired, n)
		default:
			active = append(active, n)
		}
	}
	if len(active) == 0 {
		active = retired
	}
	slices.SortStableFunc(active, func(x, y uint32) int { return cmp.Compare(record(y).Unbuilt.To, record(x).Unbuilt.To) })
	return active
}
