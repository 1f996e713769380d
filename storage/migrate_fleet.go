package storage

import (
	"cmp"
	"container/heap"
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/layout1"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Layout 1 sorts fleet rows by metric, and the new one by span first. The conversion merges the
// metrics span by span, so that it only appends to the new tables.

// fleetProgress is how far the fleet rows of one metric are converted.
type fleetProgress struct {
	metric uint32
	next   int64     // start of the next row
	span   int64     // start of the span of that
	seen   rows.Ends // of the rows so far that have not expired
}

// fleetProgressHeap is a heap by span and metric.
type fleetProgressHeap []*fleetProgress

func (h fleetProgressHeap) Len() int      { return len(h) }
func (h fleetProgressHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h fleetProgressHeap) Less(i, j int) bool {
	return cmp.Or(cmp.Compare(h[i].span, h[j].span), cmp.Compare(h[i].metric, h[j].metric)) < 0
}
func (h *fleetProgressHeap) Push(x any) { *h = append(*h, x.(*fleetProgress)) }
func (h *fleetProgressHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

// fleetConversion converts the fleet rows of one tier.
type fleetConversion struct {
	*conversion
	width  window.Width
	cutoff int64 // rows before it have expired, and may be missing
	cursor *bbolt.Cursor
}

func (c *conversion) convertFleet(tier int, w window.Width) error {
	c.table = rows.FleetTable(w)
	if _, _, err := c.w.Fleet(w).Pack(c.state.closedBefore(tier), c.state.closedBefore(tier), 0); err != nil { // so that closed spans are written as chunks
		return err
	}
	f := fleetConversion{conversion: c, width: w, cutoff: c.state.dropCutoffs(true)[tier]}
	all := make(map[uint32]*fleetProgress)
	var pending fleetProgressHeap
	if t := c.old.Bucket([]byte(c.table)); t != nil {
		f.cursor = t.Cursor()
		for n := range c.state.metricNumbers {
			m := &fleetProgress{metric: n, next: 2 * window.MinTime}
			if key, _ := f.cursor.Seek(layout1.FleetKey(n, m.next)); f.moveTo(m, key) {
				all[n], pending = m, append(pending, m)
			}
		}
	}
	for heap.Init(&pending); len(pending) > 0; {
		more, err := f.convertChunk(pending[0])
		switch {
		case err != nil:
			return err
		case more:
			heap.Fix(&pending, 0)
		default:
			heap.Pop(&pending)
		}
	}
	return f.checkEnds(tier, all)
}

// moveTo makes the row of a key the next one of a metric. It is false if the key is of another metric,
// or damaged; checkEnds then tells whether rows are missing.
func (f *fleetConversion) moveTo(m *fleetProgress, key []byte) bool {
	metric, start, err := layout1.ParseFleetKey(key)
	if err != nil || metric != m.metric || start < m.next {
		return false
	}
	m.next, m.span = start, (rows.ChunkBuckets * f.width).Floor(start)
	return true
}

// convertChunk converts the rows of a metric in the span of its next row, and reports whether it has more.
func (f *fleetConversion) convertChunk(m *fleetProgress) (more bool, err error) {
	span := m.span
	for key, value := f.cursor.Seek(layout1.FleetKey(m.metric, m.next)); f.moveTo(m, key); key, value = f.cursor.Next() {
		if m.span > span {
			return true, nil
		}
		if err := cmp.Or(f.reportRecord(key, f.convertRow(m, key, value)), f.advance(key, value)); err != nil {
			return false, err
		}
		m.next++
	}
	return false, nil
}

func (f *fleetConversion) convertRow(m *fleetProgress, key, value []byte) error {
	seen := m.seen
	if m.next >= f.cutoff {
		m.seen.Extend(m.next)
	}
	row, gap, err := layout1.ParseFleetRow(f.table, key, value)
	if err == nil {
		row.Sketch, err = f.compactSketch(row.Sketch)
	}
	previous := m.next - gap*int64(f.width)
	switch {
	case err != nil:
		return err
	case f.width.Floor(m.next) != m.next:
		return errors.New("not the start of a bucket")
	case seen.Some && previous != seen.Last, !seen.Some && gap > 0 && previous >= f.cutoff:
		return errors.New("a row before this one is missing")
	}
	f.w.Fleet(f.width).Put(m.metric, m.next, row)
	return nil
}

// checkEnds checks that the last row of each metric is the one that its record names.
func (f *fleetConversion) checkEnds(tier int, all map[uint32]*fleetProgress) error {
	for n := range f.state.metricNumbers {
		record, err := readMetricRow(f.old, n)
		if err != nil {
			return err
		}
		var seen rows.Ends
		if m := all[n]; m != nil {
			seen = m.seen
		}
		if !endsAgree(record.EndsOf(tier), seen, f.cutoff) {
			if err := f.onCorrupt(newDamagedError(f.table, fmt.Sprintf("metric %d %q", n, record.Name), errEndsMissing)); err != nil {
				return err
			}
		}
	}
	return nil
}
