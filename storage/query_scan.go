package storage

import (
	"cmp"
	"slices"

	"go.etcd.io/bbolt"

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

	// nextRow has, by tier, a time before which no row is still to come. A run that ends by
	// then needs no seek. It is nil for a single run.
	nextRow []int64

	cursor *bbolt.Cursor // through the run at hand
	tier   int           // of the run at hand
	begun  bool          // the run at hand was entered
	links  rows.ChainCheck
	ahead  source // the next row of the file
	some   bool   // there is one

	source      // where the scan is
	ok     bool // it is somewhere
}

// scan returns a scan of a target through the search's runs, at its first bucket.
func (s *search) scan(t *target) (scan, error) {
	c := scan{search: s, target: t, runs: s.runs, rest: t.cells}
	if len(c.runs) > 1 {
		c.nextRow = slices.Repeat([]int64{window.MinTime}, len(s.cluster.Tiers))
	}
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
			return c.read(c.cursor.Next())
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
	ends := c.target.row.Chain(c.tier)
	if ends.First >= run.Span.To || ends.Last < run.Span.From || c.nextRow != nil && c.nextRow[c.tier] >= run.Span.To {
		return nil
	}
	t, err := c.search.fleetTable(c.target.metric, &c.target.row, c.tier)
	if t == nil {
		return err
	}
	c.links = rows.ChainCheck{Width: run.Width, From: run.Span.From, Ends: ends}
	if c.cursor == nil || c.cursor.Bucket() != t {
		c.cursor = t.Cursor()
	}
	return c.read(c.cursor.Seek(rows.FleetKey{Metric: c.target.metric.number, Start: run.Span.From}.Append(nil)))
}

// read takes the record that the cursor is at for the row ahead, if it belongs to
// the run.
func (c *scan) read(key, value []byte) error {
	run := c.runs[0]
	table := c.search.view.tier(c.tier).fleetName
	c.some = false
	damaged := func(b window.Bucket, err error) error {
		return c.search.damaged(c.target.metric, table, window.AllNodes, b, err)
	}
	k := rows.FleetKey{Metric: c.target.metric.number + 1}
	if key != nil {
		var err error
		if k, err = rows.ParseFleetKey(key); err != nil {
			return damaged(run.Width.Bucket(run.Span.From), err)
		}
	}
	if k.Metric != c.target.metric.number { // or a damaged key: then the end of the chain is missing
		if err := c.links.End(); err != nil {
			return damaged(run.Width.Bucket(run.Span.From), err)
		}
		return nil
	}
	b := window.Bucket{Start: k.Start, Width: run.Width}
	row, err := rows.ParseFleetRow(table, key, value)
	if err == nil {
		err = c.links.Follow(k.Start, &row)
	}
	if err != nil {
		return damaged(b, err)
	}
	if c.some = k.Start < run.Span.To; c.some {
		c.ahead = source{Bucket: b, tier: c.tier, row: row}
	} else if c.nextRow != nil {
		c.nextRow[c.tier] = k.Start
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
