package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// bucketRows is one bucket of a metric: its stored fleet row, the head's deltas in it, or both.
type bucketRows struct {
	window.Bucket
	tier        int
	fleetRow    rows.FleetRow // empty if the file has no row for the bucket
	headBuckets []bucketView
}

// bucketScan iterates over the buckets of one metric in a cover, oldest first. It finds the stored
// buckets through their fleet rows. Data that is only in the head is returned in base buckets.
type bucketScan struct {
	query    *queryExecution
	snapshot *metricSnapshot
	// sequences of equal-width buckets that are still to be read; the first is being read
	remainingBucketRuns  []window.Run
	remainingHeadBuckets []bucketView

	cursors          []rows.FleetCursor // one cursor per tier, created on first use
	tier             int                // tier of the buckets being read
	bucketRunStarted bool               // true once the scan is positioned in remainingBucketRuns[0]
	firstAndLastRow  rows.Ends          // first and last fleet row in the current tier
	// part of the current run of buckets whose rows have not been read from the state file yet
	unreadStoredSpan window.Span
	nextRow          bucketRows // the next stored row, if hasNextRow is set
	hasNextRow       bool

	bucketRows      // the current bucket
	hasBucket  bool // false once the scan is exhausted
}

// newBucketScan returns a scan of a metric or total over the buckets in s.cover, positioned at the
// first bucket.
func (s *queryExecution) newBucketScan(t *metricSnapshot) (bucketScan, error) {
	c := bucketScan{query: s, snapshot: t, remainingBucketRuns: s.cover, remainingHeadBuckets: t.headBuckets}
	return c, c.next()
}

// eachBucketOfCurrentMetric calls fn for every bucket of the metric or total being read.
func (s *queryExecution) eachBucketOfCurrentMetric(fn func(bucketRows) error) error {
	c, err := s.newBucketScan(s.metricSnapshot)
	for ; err == nil && c.hasBucket; err = c.next() {
		if err := fn(c.bucketRows); err != nil {
			return err
		}
	}
	return err
}

// next advances to the next bucket.
func (c *bucketScan) next() error {
	for c.hasBucket = false; len(c.remainingBucketRuns) > 0; c.remainingBucketRuns, c.bucketRunStarted = c.remainingBucketRuns[1:], false {
		if err := c.startBucketRun(); err != nil {
			return err
		}
		until := c.remainingBucketRuns[0].Span.To
		if c.hasNextRow {
			until = c.nextRow.Start
		}
		if len(c.remainingHeadBuckets) > 0 && c.remainingHeadBuckets[0].start < until {
			n := countBucketsWithSameStart(c.remainingHeadBuckets)
			base := c.query.cluster.Tiers.Base()
			c.bucketRows, c.hasBucket = bucketRows{Bucket: base.Bucket(c.remainingHeadBuckets[0].start), headBuckets: c.remainingHeadBuckets[:n]}, true
			c.remainingHeadBuckets = c.remainingHeadBuckets[n:]
			return nil
		}
		if c.hasNextRow {
			n := countBucketsBefore(c.remainingHeadBuckets, c.nextRow.End())
			c.bucketRows, c.hasBucket = c.nextRow, true
			c.headBuckets, c.remainingHeadBuckets = c.remainingHeadBuckets[:n], c.remainingHeadBuckets[n:]
			return c.readNextRow()
		}
	}
	return nil
}

// startBucketRun positions the scan at the next sequence of equal-width buckets, unless it is there
// already.
func (c *bucketScan) startBucketRun() error {
	if c.bucketRunStarted {
		return nil
	}
	c.bucketRunStarted, c.hasNextRow = true, false
	run := c.remainingBucketRuns[0]
	n, _ := slices.BinarySearchFunc(c.remainingHeadBuckets, run.Span.From, func(b bucketView, t int64) int { return cmp.Compare(b.start, t) })
	c.remainingHeadBuckets = c.remainingHeadBuckets[n:]
	c.tier = slices.IndexFunc(c.query.cluster.Tiers, func(t window.Tier) bool { return t.Width == run.Width })
	c.firstAndLastRow = c.snapshot.row.EndsOf(c.tier)
	if c.unreadStoredSpan = c.firstAndLastRow.Clip(run.Span); c.unreadStoredSpan.Empty() {
		return nil
	}
	if c.cursors == nil {
		c.cursors = make([]rows.FleetCursor, len(c.query.cluster.Tiers))
	}
	if !c.cursors[c.tier].Valid() {
		c.cursors[c.tier] = c.query.view.rowReader.Fleet(run.Width).Cursor(c.snapshot.metric.number)
	}
	return c.readNextRow()
}

// readNextRow reads the next fleet row of the current tier from the file into c.nextRow.
func (c *bucketScan) readNextRow() error {
	width := c.remainingBucketRuns[0].Width
	row, err := c.cursors[c.tier].Next(c.unreadStoredSpan)
	if start, ok := c.firstAndLastRow.CheckNoneSkipped(c.unreadStoredSpan, row); ok && err == nil {
		row.Start, err = start, rows.ErrMissing
	}
	if c.hasNextRow = err == nil && row.Sketch != nil; err != nil {
		return c.query.rowError(c.snapshot.metric, rows.FleetTable(width), window.AllNodes, width.Bucket(row.Start), err)
	}
	if c.hasNextRow {
		c.nextRow = bucketRows{Bucket: window.Bucket{Start: row.Start, Width: width}, tier: c.tier, fleetRow: row.FleetRow}
		c.unreadStoredSpan.From = row.Start + 1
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

// countBucketsWithSameStart returns how many of the sorted head buckets have the same start as the
// first.
func countBucketsWithSameStart(headBuckets []bucketView) int {
	return countBucketsBefore(headBuckets, headBuckets[0].start+1)
}

// scanResults scans the metrics of the current result group, one result at a time. It calls row for
// each bucket of a result, metric by metric, and then calls t to complete that result. It holds
// only one bucket per metric in memory.
func (s *queryExecution) scanResults(row func(bucketRows) error, t resultCollector) error {
	s.pointCount = 0
	if s.query.Rolls() {
		return s.eachWindow(row, t)
	}
	s.span, s.step = s.alignedWindow, s.query.Step
	return s.eachStep(row, t.onResultEnd)
}

// scanResultsOfNodes calls scanResults, but skips the metrics that have no values from the given
// nodes.
func (s *queryExecution) scanResultsOfNodes(nodes []uint32, row func(bucketRows) error, t resultCollector) error {
	all := s.currentResultGroup.metrics
	defer func() { s.currentResultGroup.metrics = all }()
	s.currentResultGroup.metrics = s.metricsWithSelectedNodes(all, nodes)
	return s.scanResults(row, t)
}

// eachStep scans s.span step by step, and calls done after each step that has rows.
func (s *queryExecution) eachStep(row func(bucketRows) error, done func(nodes int) error) error {
	s.planCover()
	scans, err := s.newBucketScans()
	if err != nil {
		return err
	}
	for {
		t, ok := earliestBucketStart(scans)
		if !ok {
			return nil
		}
		s.resultSpan = s.stepSpanContaining(t)
		if err := s.enforcePointLimit(); err != nil {
			return err
		}
		s.nodeSet.Reset()
		if err := s.advanceScansUntil(s.resultSpan.To, scans, row); err != nil {
			return err
		}
		if err := done(s.nodeSet.Count); err != nil {
			return err
		}
	}
}

// newBucketScans returns a scan over the buckets in s.cover for each metric of the current result
// group. It omits metrics without rows there.
func (s *queryExecution) newBucketScans() ([]bucketScan, error) {
	scans := make([]bucketScan, 0, len(s.currentResultGroup.metrics))
	for _, t := range s.currentResultGroup.metrics {
		c, err := s.newBucketScan(t)
		if err == nil {
			err = s.countRowAgainstLimit()
		}
		if err != nil {
			return nil, err
		}
		if c.hasBucket {
			scans = append(scans, c)
		}
	}
	return scans, nil
}

// advanceScansUntil advances all scans, calling row for each bucket that starts before to.
func (s *queryExecution) advanceScansUntil(to int64, scans []bucketScan, row func(bucketRows) error) error {
	for i := range scans {
		c := &scans[i]
		s.metricSnapshot = c.snapshot
		for c.hasBucket && c.Start < to {
			if err := row(c.bucketRows); err != nil {
				return err
			}
			if err := c.next(); err != nil {
				return err
			}
		}
	}
	return s.checkAborted(s.ctx)
}

// earliestBucketStart returns the earliest start among the scans' current buckets, and false if all
// are exhausted.
func earliestBucketStart(scans []bucketScan) (int64, bool) {
	least, some := window.MaxTime, false
	for i := range scans {
		if scans[i].hasBucket {
			least, some = min(least, scans[i].Start), true
		}
	}
	return least, some
}

// firstWindowStart returns the start of the first window of a query with sliding windows, and
// otherwise the start of s.alignedWindow.
func (s *queryExecution) firstWindowStart() int64 {
	from := s.alignedWindow.From
	if s.query.Rolls() {
		s.query.Steps(s.newFinestTierFinder().splitsBucket).Windows(s.alignedWindow, s.query.Range, func(w window.Span) bool {
			first := s.newFinestTierFinder().alignOutward(w)
			if !first.Empty() {
				from = first.From
			}
			return first.Empty()
		})
	}
	return from
}
