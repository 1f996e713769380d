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

// storedGrouping is the record of a grouping in the file, with the state of its builder.
type storedGrouping struct {
	rows.Grouping
	sliceSeconds int64 // length of the next time slice to build; 0 before the first
	corrupt      bool  // the builder stopped at a corrupt row
}

func readGrouping(tx *bbolt.Tx, number uint32) (rows.Grouping, error) {
	b, err := readChecksummed(tx, rows.TableGroupings, rows.NumberKey(nil, number))
	if err != nil {
		return rows.Grouping{}, err
	}
	g, err := rows.ParseGrouping(b)
	if err != nil {
		return rows.Grouping{}, newDamagedError(rows.TableGroupings, fmt.Sprint("grouping ", number), err)
	}
	return g, nil
}

func readTotalRow(tx *bbolt.Tx, number uint32) (rows.TotalRow, error) {
	b, err := readChecksummed(tx, rows.TableTotals, rows.NumberKey(nil, number))
	if err != nil {
		return rows.TotalRow{}, err
	}
	t, err := rows.ParseTotalRow(b)
	if err != nil {
		return rows.TotalRow{}, newDamagedError(rows.TableTotals, fmt.Sprint("total ", number-rows.FirstTotal), err)
	}
	return t, nil
}

// hasRecord reports whether a file with this state has the record of a metric or total.
func (s *state) hasRecord(number uint32) bool {
	return number < s.metrics || number >= rows.FirstTotal && number-rows.FirstTotal < s.totals
}

// metricNumbers yields the numbers of all metrics and then of all totals.
func (s *state) metricNumbers(yield func(uint32) bool) {
	for n := range s.metrics {
		if !yield(n) {
			return
		}
	}
	for n := range s.totals {
		if !yield(rows.FirstTotal + n) {
			return
		}
	}
}

// readTotals adds the stored groupings and totals to the catalogue, which must already contain the
// metrics.
func (l *loadedFile) readTotals(tx *bbolt.Tx) error {
	c := l.catalogue
	for n := range l.state.groupings {
		record, err := readGrouping(tx, n)
		if err != nil {
			return err
		}
		f := c.families[record.Name]
		if f == nil || f.labels == nil || record.Label != "" && f.labels[record.Label] == nil {
			return newDamagedError(rows.TableGroupings, fmt.Sprint("grouping ", n), fmt.Errorf("catalogue has no metrics named %q with the label %q", record.Name, record.Label))
		}
		c.newGrouping(f, record.Label, record.ByNode)
		l.groupings = append(l.groupings, storedGrouping{Grouping: record})
	}
	for n := range l.state.totals {
		row, err := readTotalRow(tx, rows.FirstTotal+n)
		if err != nil {
			return err
		}
		if row.Grouping >= l.state.groupings || c.groupings[row.Grouping].byValue[row.Value] != nil || len(row.Ends) != len(l.cluster.Tiers) {
			return newDamagedError(rows.TableTotals, fmt.Sprint("total ", n), errors.New("total has an unknown grouping, is listed twice, or has the wrong number of tiers"))
		}
		c.newTotal(c.groupings[row.Grouping], row.Value)
	}
	for n, g := range c.groupings {
		if !l.groupings[n].Retired {
			c.activate(g)
		}
	}
	if len(c.totals) > int(l.state.totals) {
		return newDamagedError(rows.TableTotals, c.totals[l.state.totals].name, rows.ErrMissing)
	}
	return nil
}

// totalRow returns the stored record of a total as a MetricRow in which only Ends is set.
func (f *flusher) totalRow(t *total) (*rows.MetricRow, error) {
	if !f.db.durable.state.hasRecord(t.number) {
		return &rows.MetricRow{Ends: make([]rows.Ends, len(f.tiers))}, nil
	}
	row, err := readMetricRow(f.w.Tx, t.number)
	return &row, err
}

// grouping returns the record that this transaction will store for a grouping.
func (f *flusher) grouping(g *grouping) *storedGrouping {
	if f.groupings[g.number] == nil {
		record := storedGrouping{Grouping: rows.Grouping{Name: g.family.name, Label: g.label, ByNode: g.byNode}}
		if stored := f.db.durable.groupings; int(g.number) < len(stored) {
			record = stored[g.number]
		}
		f.groupings[g.number] = &record
	}
	return f.groupings[g.number]
}

// beginTotals prepares the records of the totals and groupings that the head has added or changed.
func (f *flusher) beginTotals() error {
	for _, g := range f.frozen.groupings {
		record := f.grouping(g)
		record.Retired, record.Unbuilt = g.retired, allTime // safe without DB.mu: only freezeHead changes g.retired
	}
	for n := f.fileState.totals; n < f.newState.totals; n++ {
		if _, err := f.metricRow(f.db.metricByNumber(rows.FirstTotal + n)); err != nil {
			return err
		}
	}
	return nil
}

// invalidateTotals marks the totals of a metric's name as unbuilt wherever a removal may
// change the metric. That includes its coarsened spans, because queries ignore these once
// the metric has lost its last value.
func (f *flusher) invalidateTotals(number uint32, r *removal) error {
	m := f.db.metricByNumber(number)
	row, err := f.metricRow(m)
	if err != nil {
		return err
	}
	f.db.mu.RLock()
	span, groupings := r.span.Intersect(m.extent), m.family.groupings
	f.db.mu.RUnlock()
	for _, c := range row.Coarsened {
		span = enclosingSpan(span, c.Span)
	}
	for _, g := range groupings {
		if record := f.grouping(g); !record.Retired {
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

func (f *flusher) writeGroupings() {
	for _, number := range slices.Sorted(maps.Keys(f.groupings)) {
		f.w.Put(rows.TableGroupings, rows.NumberKey(nil, number), f.groupings[number].Append(nil))
	}
}

// commitGroupings updates the cached grouping records after a commit. writeLock is held.
func (db *DB) commitGroupings(changed map[uint32]*storedGrouping) {
	d := &db.durable
	d.groupings = append(d.groupings, make([]storedGrouping, int(d.state.groupings)-len(d.groupings))...)
	for number, record := range changed {
		d.groupings[number] = *record
	}
	unbuilt := 0
	for i := range d.groupings {
		if g := &d.groupings[i]; !g.Retired && !g.Unbuilt.Empty() {
			unbuilt++
		}
	}
	db.unbuiltGroupings.Store(int64(unbuilt))
}
