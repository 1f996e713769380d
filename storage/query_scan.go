package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// bucketSource is one bucket of a metric: its fleet row, the head's deltas in it, or
// both.
type bucketSource struct {
	window.Bucket
	tier        int
	row         rows.FleetRow // empty where the file has none
	headBuckets []bucketView
}

// bucketScan goes through the buckets of one metric in a cover, oldest first. The fleet
// tables tell which buckets there are: they have a row for each. What the head
// alone has comes in base buckets.
type bucketScan struct {
	search   *search
	target   *queryTarget
	runs     []window.Run // still to come, the one at hand first
	headRest []bucketView // of the head, still to come

	cursors    []rows.FleetCursor // by tier; each is made when it is first needed
	tier       int                // of the run at hand
	runStarted bool               // the run at hand was entered
	ends       rows.Ends          // of that tier
	stored     window.Span        // of the run at hand, in which rows of the file are still to come
	nextRow    bucketSource       // the next row of the file
	hasNextRow bool               // there is one

	bucketSource      // where the scan is
	ok           bool // it is somewhere
}

// newScan returns a scan of a target through the search's runs, at its first bucket.
func (s *search) newScan(t *queryTarget) (bucketScan, error) {
	c := bucketScan{search: s, target: t, runs: s.runs, headRest: t.headBuckets}
	return c, c.next()
}

// eachTargetSource calls fn for every bucket of the target at hand.
func (s *search) eachTargetSource(fn func(bucketSource) error) error {
	c, err := s.newScan(s.queryTarget)
	for ; err == nil && c.ok; err = c.next() {
		if err := fn(c.bucketSource); err != nil {
			return err
		}
	}
	return err
}

// next goes to the next bucket.
func (c *bucketScan) next() error {
	for c.ok = false; len(c.runs) > 0; c.runs, c.runStarted = c.runs[1:], false {
		if err := c.startRun(); err != nil {
			return err
		}
		until := c.runs[0].Span.To
		if c.hasNextRow {
			until = c.nextRow.Start
		}
		if len(c.headRest) > 0 && c.headRest[0].start < until {
			n := countSameStart(c.headRest)
			base := c.search.cluster.Tiers.Base()
			c.bucketSource, c.ok = bucketSource{Bucket: base.Bucket(c.headRest[0].start), headBuckets: c.headRest[:n]}, true
			c.headRest = c.headRest[n:]
			return nil
		}
		if c.hasNextRow {
			n := countBucketsBefore(c.headRest, c.nextRow.End())
			c.bucketSource, c.ok = c.nextRow, true
			c.headBuckets, c.headRest = c.headRest[:n], c.headRest[n:]
			return c.readNextRow()
		}
	}
	return nil
}

// startRun begins the run at hand.
func (c *bucketScan) startRun() error {
	if c.runStarted {
		return nil
	}
	c.runStarted, c.hasNextRow = true, false
	run := c.runs[0]
	n, _ := slices.BinarySearchFunc(c.headRest, run.Span.From, func(b bucketView, t int64) int { return cmp.Compare(b.start, t) })
	c.headRest = c.headRest[n:]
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
	return c.readNextRow()
}

// readNextRow takes the next row of the run at hand for the row ahead.
func (c *bucketScan) readNextRow() error {
	width := c.runs[0].Width
	row, err := c.cursors[c.tier].Next(c.stored)
	if start, ok := c.ends.Skipped(c.stored, row); ok && err == nil {
		row.Start, err = start, rows.ErrMissing
	}
	if c.hasNextRow = err == nil && row.Sketch != nil; err != nil {
		return c.search.rowError(c.target.metric, rows.FleetTable(width), window.AllNodes, width.Bucket(row.Start), err)
	}
	if c.hasNextRow {
		c.nextRow = bucketSource{Bucket: window.Bucket{Start: row.Start, Width: width}, tier: c.tier, row: row.FleetRow}
		c.stored.From = row.Start + 1
	}
	return nil
}

// countBucketsBefore returns how many of the cells, which are sorted, start before t.
func countBucketsBefore(cells []bucketView, t int64) int {
	n := 0
	for n < len(cells) && cells[n].start < t {
		n++
	}
	return n
}

// countSameStart returns how many of the first cells are of one bucket.
func countSameStart(cells []bucketView) int { return countBucketsBefore(cells, cells[0].start+1) }
