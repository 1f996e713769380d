package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// bucketSource is one bucket of a metric: its stored fleet row, the head's deltas in it, or both.
type bucketSource struct {
	window.Bucket
	tier        int
	row         rows.FleetRow // empty if the bucket has no stored row
	headBuckets []bucketView
}

// bucketScan iterates over the buckets of one metric in a cover, oldest first. It finds the stored
// buckets through their fleet rows. Data that is only in the head is returned in base buckets.
type bucketScan struct {
	search   *search
	target   *queryTarget
	runs     []window.Run // remaining runs, starting with the current one
	headRest []bucketView // remaining head buckets

	cursors    []rows.FleetCursor // one per tier, created on first use
	tier       int                // tier of the current run
	runStarted bool               // startRun has been called for the current run
	ends       rows.Ends          // first and last fleet row in the current tier
	stored     window.Span        // part of the current run that may still have stored rows
	nextRow    bucketSource       // the next stored row
	hasNextRow bool               // nextRow is valid

	bucketSource      // the current bucket
	ok           bool // false once the scan is exhausted
}

// newScan returns a scan of a target over s.runs, positioned at its first bucket.
func (s *search) newScan(t *queryTarget) (bucketScan, error) {
	c := bucketScan{search: s, target: t, runs: s.runs, headRest: t.headBuckets}
	return c, c.next()
}

// eachTargetSource calls fn for every bucket of the current target.
func (s *search) eachTargetSource(fn func(bucketSource) error) error {
	c, err := s.newScan(s.queryTarget)
	for ; err == nil && c.ok; err = c.next() {
		if err := fn(c.bucketSource); err != nil {
			return err
		}
	}
	return err
}

// next advances to the next bucket.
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

// startRun positions the scan at the start of the current run, unless it has been started.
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

// readNextRow reads the next stored row of the current run into nextRow.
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

// countBucketsBefore returns how many of the sorted head buckets start before t.
func countBucketsBefore(headBuckets []bucketView, t int64) int {
	n := 0
	for n < len(headBuckets) && headBuckets[n].start < t {
		n++
	}
	return n
}

// countSameStart returns how many of the sorted head buckets have the same start as the first.
func countSameStart(headBuckets []bucketView) int {
	return countBucketsBefore(headBuckets, headBuckets[0].start+1)
}

// eachPoint scans the group's metrics, one result at a time. It calls row for each bucket of the
// result, metric by metric, and then completes the result through t. It holds only one bucket per
// metric in memory.
func (s *search) eachPoint(row func(bucketSource) error, t resultCollector) error {
	s.points = 0
	if s.query.Rolls() {
		return s.eachWindow(row, t)
	}
	s.span, s.step = s.covered, s.query.Step
	return s.eachStep(row, t.done)
}

// eachPointOf is eachPoint for the given nodes. It skips metrics that have none of them.
func (s *search) eachPointOf(nodes []uint32, row func(bucketSource) error, t resultCollector) error {
	all := s.group.targets
	defer func() { s.group.targets = all }()
	s.group.targets = s.withAnyNode(all, nodes)
	return s.eachPoint(row, t)
}

// eachStep scans s.span step by step, and calls done after each step that has rows.
func (s *search) eachStep(row func(bucketSource) error, done func(nodes int) error) error {
	s.planCover()
	scans, err := s.newScans()
	if err != nil {
		return err
	}
	for {
		t, ok := earliest(scans)
		if !ok {
			return nil
		}
		s.resultSpan = s.resultSpanAt(t)
		if err := s.countPoint(); err != nil {
			return err
		}
		s.nodeSet.Reset()
		if err := s.readUntil(s.resultSpan.To, scans, row); err != nil {
			return err
		}
		if err := done(s.nodeSet.Count); err != nil {
			return err
		}
	}
}

// newScans returns a scan over s.runs for each metric of the group that has rows there.
func (s *search) newScans() ([]bucketScan, error) {
	scans := make([]bucketScan, 0, len(s.group.targets))
	for _, t := range s.group.targets {
		c, err := s.newScan(t)
		if err == nil {
			err = s.countRow()
		}
		if err != nil {
			return nil, err
		}
		if c.ok {
			scans = append(scans, c)
		}
	}
	return scans, nil
}

// readUntil advances all scans, calling row for each bucket that starts before to.
func (s *search) readUntil(to int64, scans []bucketScan, row func(bucketSource) error) error {
	for i := range scans {
		c := &scans[i]
		s.queryTarget = c.target
		for c.ok && c.Start < to {
			if err := row(c.bucketSource); err != nil {
				return err
			}
			if err := c.next(); err != nil {
				return err
			}
		}
	}
	return s.checkAborted(s.ctx)
}

// earliest returns the earliest start among the scans' current buckets, and false if all are
// exhausted.
func earliest(scans []bucketScan) (int64, bool) {
	least, some := window.MaxTime, false
	for i := range scans {
		if scans[i].ok {
			least, some = min(least, scans[i].Start), true
		}
	}
	return least, some
}

// firstWindowStart returns the start of the first window of a query with a range, and otherwise the
// start of s.covered.
func (s *search) firstWindowStart() int64 {
	from := s.covered.From
	if s.query.Rolls() {
		s.query.Steps(s.resolver().splitsBucket).Windows(s.covered, s.query.Range, func(w window.Span) bool {
			first := s.resolver().alignOutward(w)
			if !first.Empty() {
				from = first.From
			}
			return first.Empty()
		})
	}
	return from
}
