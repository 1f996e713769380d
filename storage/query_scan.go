package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// source is one bucket of a metric: its fleet row, the head's deltas in it, or
// both.
type source struct {
	window.Bucket
	tier  int
	row   rows.FleetRow // empty where the file has none
	cells []bucketView
}

// scan goes through the buckets of one metric in a cover, oldest first. The fleet
// tables tell which buckets there are: they have a row for each. What the head
// alone has comes in base buckets.
type scan struct {
	search *search
	target *target
	runs   []window.Run // still to come, the one at hand first
	rest   []bucketView // of the head, still to come

	cursors []rows.FleetCursor // by tier; each is made when it is first needed
	tier    int                // of the run at hand
	begun   bool               // the run at hand was entered
	ends    rows.Ends          // of that tier
	stored  window.Span        // of the run at hand, in which rows of the file are still to come
	ahead   source             // the next row of the file
	some    bool               // there is one

	source      // where the scan is
	ok     bool // it is somewhere
}

// scan returns a scan of a target through the search's runs, at its first bucket.
func (s *search) scan(t *target) (scan, error) {
	c := scan{search: s, target: t, runs: s.runs, rest: t.cells}
	return c, c.next()
}

// sources calls fn for every bucket of the target at hand.
func (s *search) sources(fn func(source) error) error {
	c, err := s.scan(s.target)
	for ; err == nil && c.ok; err = c.next() {
		if err := fn(c.source); err != nil {
			return err
		}
	}
	return err
}

// next goes to the next bucket.
func (c *scan) next() error {
	for c.ok = false; len(c.runs) > 0; c.runs, c.begun = c.runs[1:], false {
		if err := c.enter(); err != nil {
			return err
		}
		until := c.runs[0].Span.To
		if c.some {
			until = c.ahead.Start
		}
		if len(c.rest) > 0 && c.rest[0].start < until {
			n := sameStart(c.rest)
			base := c.search.cluster.Tiers.Base()
			c.source, c.ok = source{Bucket: base.Bucket(c.rest[0].start), cells: c.rest[:n]}, true
			c.rest = c.rest[n:]
			return nil
		}
		if c.some {
			n := cellsBefore(c.rest, c.ahead.End())
			c.source, c.ok = c.ahead, true
			c.cells, c.rest = c.rest[:n], c.rest[n:]
			return c.read()
		}
	}
	return nil
}

// enter begins the run at hand.
func (c *scan) enter() error {
	if c.begun {
		return nil
	}
	c.begun, c.some = true, false
	run := c.runs[0]
	n, _ := slices.BinarySearchFunc(c.rest, run.Span.From, func(b bucketView, t int64) int { return cmp.Compare(b.start, t) })
	c.rest = c.rest[n:]
	c.tier = slices.IndexFunc(c.search.cluster.Tiers, func(t window.Tier) bool { return t.Width == run.Width })
	c.ends = c.target.row.EndsOf(c.tier)
	if c.stored = c.ends.Clip(run.Span); c.stored.Empty() {
		return nil
	}
	if c.cursors == nil {
		c.cursors = make([]rows.FleetCursor, len(c.search.cluster.Tiers))
	}
	if !c.cursors[c.tier].Valid() {
		c.cursors[c.tier] = c.search.view.rows.Fleet(run.Width).Cursor(c.target.metric.number)
	}
	return c.read()
}

// read takes the next row of the run at hand for the row ahead.
func (c *scan) read() error {
	width := c.runs[0].Width
	row, err := c.cursors[c.tier].Next(c.stored)
	if start, ok := c.ends.Skipped(c.stored, row); ok && err == nil {
		row.Start, err = start, rows.ErrMissing
	}
	if c.some = err == nil && row.Sketch != nil; err != nil {
		return c.search.damaged(c.target.metric, rows.FleetTable(width), window.AllNodes, width.Bucket(row.Start), err)
	}
	if c.some {
		c.ahead = source{Bucket: window.Bucket{Start: row.Start, Width: width}, tier: c.tier, row: row.FleetRow}
		c.stored.From = row.Start + 1
	}
	return nil
}

// cellsBefore returns how many of the cells, which are sorted, start before t.
func cellsBefore(cells []bucketView, t int64) int {
	n := 0
	for n < len(cells) && cells[n].start < t {
		n++
	}
	return n
}

// sameStart returns how many of the first cells are of one bucket.
func sameStart(cells []bucketView) int { return cellsBefore(cells, cells[0].start+1) }
