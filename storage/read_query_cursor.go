package storage

import (
	"cmp"
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// bucketRows is one bucket of a metric: its stored fleet row, the head's deltas in it, or both.
type bucketRows struct {
	window.Bucket
	metric      *metric
	tier        int
	fleetRow    rows.FleetRow // empty if the file has no row for the bucket
	headBuckets []bucketView
	split       *sketch.Split // if not nil, it replaces fleetRow.Sketch; see sweep
	skipUntil   int64         // the visitor of a sweep may set it, to skip the earlier rows of this metric and tier
}

func (b *bucketRows) storedFleetRow() evaluate.Row {
	return evaluate.Row{Sketch: b.fleetRow.Sketch, Metric: b.metric.name, Bucket: b.Bucket, Node: fleetRowNodeNumber}
}

// eachBucket calls fn for every bucket of the sources in a cover, source by source.
func (v *view) eachBucket(sources []source, cover []window.Run, fn func(bucketRows) error) error {
	for _, src := range sources {
		t, err := v.load(src)
		if err == nil {
			err = v.eachBucketOf(t, cover, fn)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (v *view) eachBucketOf(t *metricSnapshot, cover []window.Run, fn func(bucketRows) error) error {
	c := v.newBucketCursor(t, cover)
	err := c.next()
	for ; err == nil && c.hasBucket; err = c.next() {
		if err := fn(c.bucketRows); err != nil {
			return err
		}
	}
	return err
}

// bucketCursor iterates over the buckets of one metric in a cover, oldest first. It finds the stored
// buckets through their fleet rows. Data that is only in the head is returned in base buckets.
type bucketCursor struct {
	view     *view
	snapshot *metricSnapshot
	// sequences of equal-width buckets that are still to be read; the first is being read
	remainingBucketRuns  []window.Run
	remainingHeadBuckets []bucketView

	fleetCursor      rows.FleetCursor // reads the rows of the current run
	tier             int              // tier of the buckets being read
	bucketRunStarted bool             // true once the cursor is positioned in remainingBucketRuns[0]
	firstAndLastRow  rows.Ends        // first and last fleet row in the current tier
	// part of the current run of buckets whose rows have not been read from the state file yet
	unreadStoredSpan window.Span
	nextRow          bucketRows // the next stored row, if hasNextRow is set
	hasNextRow       bool

	bucketRows      // the current bucket
	hasBucket  bool // false once the cursor is exhausted
}

// newBucketCursor returns a cursor before the first bucket of a metric or total.
func (v *view) newBucketCursor(t *metricSnapshot, cover []window.Run) bucketCursor {
	// Skip the runs before and after the metric's life. Every bucket ends after first, and starts by last.
	first, last := window.MaxTime, window.MinTime
	if n := len(t.headBuckets); n > 0 {
		first, last = t.headBuckets[0].start, t.headBuckets[n-1].start
	}
	for i, tier := range v.cluster.Tiers {
		if ends := t.row.EndsOf(i); ends.Exists {
			first, last = min(first, ends.First+int64(tier.Width)-1), max(last, ends.Last)
		}
	}
	cover = cover[sort.Search(len(cover), func(i int) bool { return cover[i].Span.To > first }):]
	cover = cover[:sort.Search(len(cover), func(i int) bool { return cover[i].Span.From > last })]
	return bucketCursor{view: v, snapshot: t, remainingBucketRuns: cover, remainingHeadBuckets: t.headBuckets}
}

// next advances to the next bucket.
func (c *bucketCursor) next() error {
	for c.hasBucket = false; len(c.remainingBucketRuns) > 0; c.remainingBucketRuns, c.bucketRunStarted = c.remainingBucketRuns[1:], false {
		if err := c.startBucketRun(); err != nil {
			return err
		}
		until := c.remainingBucketRuns[0].Span.To
		if c.hasNextRow {
			until = c.nextRow.Start
		}
		if len(c.remainingHeadBuckets) > 0 && c.remainingHeadBuckets[0].start < until {
			c.setBucket(bucketRows{Bucket: c.view.cluster.Tiers.Base().Bucket(c.remainingHeadBuckets[0].start)})
			return nil
		}
		if c.hasNextRow {
			c.setBucket(c.nextRow)
			return c.readNextRow()
		}
	}
	return nil
}

// skipTo advances to the first bucket from a time on, which must be a later bucket boundary of the current run.
func (c *bucketCursor) skipTo(at int64) error {
	c.remainingHeadBuckets = c.remainingHeadBuckets[countBucketsBefore(c.remainingHeadBuckets, at):]
	if c.hasNextRow && c.nextRow.Start < at {
		c.unreadStoredSpan.From = at
		if err := c.readNextRow(); err != nil {
			return err
		}
	}
	return c.next()
}

// setBucket makes b the current bucket, and adds the head's buckets in it.
func (c *bucketCursor) setBucket(b bucketRows) {
	n := countBucketsBefore(c.remainingHeadBuckets, b.End())
	c.bucketRows, c.hasBucket = b, true
	c.metric, c.headBuckets, c.remainingHeadBuckets = c.snapshot.metric, c.remainingHeadBuckets[:n], c.remainingHeadBuckets[n:]
}

// startBucketRun positions the cursor at the next sequence of equal-width buckets, unless it is there
// already.
func (c *bucketCursor) startBucketRun() error {
	if c.bucketRunStarted {
		return nil
	}
	c.bucketRunStarted, c.hasNextRow = true, false
	run := c.remainingBucketRuns[0]
	n, _ := slices.BinarySearchFunc(c.remainingHeadBuckets, run.Span.From, func(b bucketView, t int64) int { return cmp.Compare(b.start, t) })
	c.remainingHeadBuckets = c.remainingHeadBuckets[n:]
	c.tier = slices.IndexFunc(c.view.cluster.Tiers, func(t window.Tier) bool { return t.Width == run.Width })
	c.firstAndLastRow = c.snapshot.row.EndsOf(c.tier)
	if c.unreadStoredSpan = c.firstAndLastRow.Clip(run.Span); c.unreadStoredSpan.Empty() {
		return nil
	}
	c.fleetCursor = c.view.rowReader.Fleet(run.Width).Cursor(c.snapshot.metric.number)
	return c.readNextRow()
}

// readNextRow reads the next fleet row of the current tier from the file into c.nextRow.
func (c *bucketCursor) readNextRow() error {
	width := c.remainingBucketRuns[0].Width
	row, err := c.fleetCursor.Next(c.unreadStoredSpan)
	if start, ok := c.firstAndLastRow.CheckNoneSkipped(c.unreadStoredSpan, row.Start, row.Sketch != nil); ok && err == nil {
		row.Start, err = start, rows.ErrMissing
	}
	c.hasNextRow = err == nil && row.Sketch != nil
	if err != nil {
		return newDamagedError(rows.FleetTable(width), describeRow(c.snapshot.metric.name, window.AllNodes, width.Bucket(row.Start)), err)
	}
	if c.hasNextRow {
		c.nextRow = bucketRows{Bucket: window.Bucket{Start: row.Start, Width: width}, tier: c.tier, fleetRow: row.FleetRow}
		c.unreadStoredSpan.From = row.Start + 1
	}
	return nil
}
