package storage

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// storedTotalSet is the file's record of the totals for one metric name and label. It also holds
// the in-memory progress of building them.
type storedTotalSet struct {
	rows.TotalSet
	nextRebuildSpanSeconds int64 // length of time that the builder's next step rebuilds; 0 before its first step
	blockedByCorruption    bool  // true if the builder stopped at a corrupt row
}

func readTotalSet(tx *bbolt.Tx, number uint32) (rows.TotalSet, error) {
	b, err := readChecksummedValue(tx, rows.TableTotalSets, rows.NumberKey(nil, number))
	if err != nil {
		return rows.TotalSet{}, err
	}
	g, err := rows.ParseTotalSet(b)
	if err != nil {
		return rows.TotalSet{}, newDamagedError(rows.TableTotalSets, fmt.Sprint("total set ", number), err)
	}
	return g, nil
}

func readTotalRow(tx *bbolt.Tx, number uint32) (rows.TotalRow, error) {
	b, err := readChecksummedValue(tx, rows.TableTotals, rows.NumberKey(nil, number))
	if err != nil {
		return rows.TotalRow{}, err
	}
	t, err := rows.ParseTotalRow(b)
	if err != nil {
		return rows.TotalRow{}, newDamagedError(rows.TableTotals, fmt.Sprint("total ", number-rows.FirstTotal), err)
	}
	return t, nil
}

// hasMetricRecord reports whether the metric or total with this number has a catalogue record, in a
// file whose state is s.
func (s *state) hasMetricRecord(number uint32) bool {
	return number < s.metricCount || number >= rows.FirstTotal && number-rows.FirstTotal < s.numTotals
}

// metricNumbers yields the numbers of all metrics and then of all totals.
func (s *state) metricNumbers(yield func(uint32) bool) {
	for n := range s.metricCount {
		if !yield(n) {
			return
		}
	}
	for n := range s.numTotals {
		if !yield(rows.FirstTotal + n) {
			return
		}
	}
}

// readTotals loads the records of all totals into the catalogue, which must already contain the
// metrics.
func (l *loadedFile) readTotals(tx *bbolt.Tx) error {
	c := l.catalogue
	for n := range l.state.numTotalSets {
		record, err := readTotalSet(tx, n)
		if err != nil {
			return err
		}
		f := c.familiesByName[record.Name]
		if f == nil || f.labelIndexes == nil || record.Label != "" && f.labelIndexes[record.Label] == nil {
			return newDamagedError(rows.TableTotalSets, fmt.Sprint("total set ", n), fmt.Errorf("catalogue has no metrics named %q with the label %q", record.Name, record.Label))
		}
		c.newTotalSet(f, record.Label, record.ByNode)
		l.totalSets = append(l.totalSets, storedTotalSet{TotalSet: record})
	}
	for n := range l.state.numTotals {
		row, err := readTotalRow(tx, rows.FirstTotal+n)
		if err != nil {
			return err
		}
		if row.TotalSet >= l.state.numTotalSets || c.totalSets[row.TotalSet].totalsByLabelValue[row.Value] != nil || len(row.Ends) != len(l.cluster.Tiers) {
			return newDamagedError(rows.TableTotals, fmt.Sprint("total ", n), errors.New("invalid record of a total: it is a duplicate, refers to an unknown set of totals, or has the wrong number of tiers"))
		}
		c.newTotal(c.totalSets[row.TotalSet], row.Value)
	}
	for n, g := range c.totalSets {
		if !l.totalSets[n].Retired {
			c.switchOnTotals(g)
		}
	}
	if len(c.totals) > int(l.state.numTotals) {
		return newDamagedError(rows.TableTotals, c.totals[l.state.numTotals].name, rows.ErrMissing)
	}
	return nil
}

// totalRow returns the stored record of a total as a MetricRow in which only Ends is set.
func (f *flusher) totalRow(t *total) (*rows.MetricRow, error) {
	if !f.db.fileCache.state.hasMetricRecord(t.number) {
		return &rows.MetricRow{Ends: make([]rows.Ends, len(f.tiers))}, nil
	}
	row, err := readMetricRow(f.writer.Tx, t.number)
	return &row, err
}

// totalSetRecord returns the record that this transaction will store for the set of totals g.
func (f *flusher) totalSetRecord(g *totalSet) *storedTotalSet {
	if f.changedTotalSets[g.number] == nil {
		record := storedTotalSet{TotalSet: rows.TotalSet{Name: g.family.name, Label: g.label, ByNode: g.hasNodeRows}}
		if stored := f.db.fileCache.totalSets; int(g.number) < len(stored) {
			record = stored[g.number]
		}
		f.changedTotalSets[g.number] = &record
	}
	return f.changedTotalSets[g.number]
}

// prepareTotalRecords prepares the catalogue records for totals that are new, or that were switched
// on or off, in the frozen head.
func (f *flusher) prepareTotalRecords() error {
	for _, g := range f.frozenHead.changedTotalSets {
		record := f.totalSetRecord(g)
		// reading g.isSwitchedOff is safe without DB.mu, because only freezeHead changes it
		record.Retired, record.Unbuilt = g.isSwitchedOff, allTime
	}
	for n := f.fileState.numTotals; n < f.newState.numTotals; n++ {
		if _, err := f.metricRow(f.catalogue.metricByNumber(rows.FirstTotal + n)); err != nil {
			return err
		}
	}
	return nil
}

// invalidateTotals schedules a rebuild of a metric's totals for the span of a delete or quarantine.
//
// The rebuild includes the spans in which earlier deletes reduced the metric's time resolution. If
// the metric now loses all its values, it no longer limits the resolution of queries. They then
// need fine rows of the totals in those spans too.
func (f *flusher) invalidateTotals(number uint32, r *removal) error {
	m := f.catalogue.metricByNumber(number)
	row, err := f.metricRow(m)
	if err != nil {
		return err
	}
	values, _ := f.catalogue.timeBounds(m)
	span := r.span.Intersect(values)
	for _, c := range row.LowResolutionSpans {
		span = enclosingSpan(span, c.Span)
	}
	for _, g := range f.catalogue.totalSetsOf(m.family) {
		if record := f.totalSetRecord(g); !record.Retired {
			record.Unbuilt = enclosingSpan(record.Unbuilt, span).Intersect(allTime)
		}
	}
	return nil
}

// enclosingSpan returns the smallest span that contains a and b.
func enclosingSpan(a, b window.Span) window.Span {
	switch {
	case a.Empty():
		return b
	case b.Empty():
		return a
	}
	return window.Span{From: min(a.From, b.From), To: max(a.To, b.To)}
}

func (f *flusher) writeTotalSets() {
	for _, number := range slices.Sorted(maps.Keys(f.changedTotalSets)) {
		f.writer.Put(rows.TableTotalSets, rows.NumberKey(nil, number), f.changedTotalSets[number].Append(nil))
	}
}

// cacheCommittedTotalSets copies the records of totals that a transaction has committed into
// db.fileCache. writeLock is held.
func (db *DB) cacheCommittedTotalSets(changed map[uint32]*storedTotalSet) {
	d := &db.fileCache
	d.totalSets = append(d.totalSets, make([]storedTotalSet, int(d.state.numTotalSets)-len(d.totalSets))...)
	for number, record := range changed {
		d.totalSets[number] = *record
	}
	unbuilt := 0
	for i := range d.totalSets {
		if g := &d.totalSets[i]; !g.Retired && !g.Unbuilt.Empty() {
			unbuilt++
		}
	}
	db.unbuiltTotalSetCount.Store(int64(unbuilt))
}
