package storage

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/mergecache"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A query of all time would decode one fleet row for each past day. It takes their merge from the cache of its
// file instead. The plan and the head are read as always, so a merge depends only on stored rows. In this file,
// a day is a bucket of the widest tier, whatever its width.

// dayMergePolicy decides which days a query merges for the cache. Tests make its values small.
type dayMergePolicy struct {
	// minDays is the shortest span to cache. A shorter one saves less time than its encoding takes.
	minDays int64

	// maxRowsPerQuery limits the rows that one query adds to the cache, because it merges them on one core.
	// A larger value fills the cache in fewer queries, and delays each of them more.
	maxRowsPerQuery int
}

var defaultDayMergePolicy = dayMergePolicy{minDays: 8, maxRowsPerQuery: 1 << 15}

// dayReader reads the finished days of one query through the cache.
type dayReader struct {
	*scanner
	cache    *mergecache.Cache
	width    window.Width
	minDays  int64
	rowsLeft int // of dayMergePolicy.maxRowsPerQuery
}

// newDayReader returns nil if a query does not use the cache. Only a single window of all time does, because
// other spans move. The cache borrows from the memory of queries, so the query must have an account.
func (s *scanner) newDayReader(plan *queryPlan, policy dayMergePolicy) *dayReader {
	q := &plan.query
	isAllTime := q.Span.IsAll() && !q.HasSteps() && !q.UsesCalendar() && len(plan.windows) == 0
	if !isAllTime || plan.rowKind != fleetRows || plan.countsOnly || s.memory == nil {
		return nil
	}

	// Damage changes rows without a transaction.
	cache := &s.file.Merges
	if s.health.get().Damage != nil {
		cache.Clear()
		return nil
	}

	s.memory.LendTo(s.health, cache) // unlike the file, health lasts as long as the DB
	widest := s.cluster.Tiers[len(s.cluster.Tiers)-1].Width
	return &dayReader{scanner: s, cache: cache, width: widest, minDays: policy.minDays, rowsLeft: policy.maxRowsPerQuery}
}

// spanAt returns the days from the cursor's bucket on that a merge may replace, if there are enough. r may be nil.
//
// It omits the metric's first and last row. Whether a query reads those days in finer buckets depends on its
// other metrics, and most late values belong to the last day.
func (r *dayReader) spanAt(c *bucketCursor) (_ window.Span, ok bool) {
	if r == nil || c.Width != r.width || c.fleetRow.Sketch == nil || c.Start == c.firstAndLastRow.First {
		return window.Span{}, false
	}

	span := window.Span{From: c.Start, To: min(c.remainingBucketRuns[0].Span.To, c.firstAndLastRow.Last)}
	return span, span.To-span.From >= r.minDays*int64(r.width)
}

// read adds some leading days of a span to the scan's sum, yields the head's deltas in them, and moves the cursor past
// them. It counts rows and nodes exactly as the scan would.
func (r *dayReader) read(scan *sketchScan, c *bucketCursor, span window.Span, yield func(int, evaluate.Row) error) error {
	merge, err := r.findMerge(c.snapshot, span)
	if err != nil || merge.RowCount == 0 {
		return err
	}

	if err := r.addRow(scan.sumFor(&c.bucketRows), &scan.seenNodes, rows.FleetRow{Set: merge.Nodes, Sketch: merge.Sketch}); err != nil {
		return r.RowError(c.storedFleetRow(), err)
	}

	lateCount := countBucketsBefore(c.remainingHeadBuckets, merge.Span.To)
	late := slices.Concat(c.headBuckets, c.remainingHeadBuckets[:lateCount])
	if err := r.readLateDeltas(scan, c.metric, late, yield); err != nil {
		return err
	}

	r.rowsYielded += merge.RowCount
	if err := r.countRows(merge.RowCount); err != nil {
		return err
	}
	return c.skipTo(merge.Span.To)
}

// readLateDeltas yields head buckets that lie within a merge.
func (r *dayReader) readLateDeltas(scan *sketchScan, m *metric, late []bucketView, yield func(int, evaluate.Row) error) error {
	for len(late) > 0 {
		n := countBucketsBefore(late, late[0].start+1)
		b := bucketRows{Bucket: r.width.Bucket(late[0].start), metric: m, headBuckets: late[:n]}
		late = late[n:]

		// Deltas count as part of their day's row, if there is one.
		isStored, err := r.rowReader.Fleet(r.width).Has(m.number, b.Start)
		if err != nil {
			return r.RowError(b.storedFleetRow(), err)
		}
		if isStored {
			r.rowsRead--
			r.rowsYielded--
		}

		if err := scan.readBucket(&b, true, yield); err != nil {
			return err
		}
	}
	return nil
}

// findMerge returns the cached merge at the start of a span, extended by as many rows as the query may add.
func (r *dayReader) findMerge(t *metricSnapshot, span window.Span) (mergecache.Merge, error) {
	cached := r.cache.Get(r.tx.ID(), t.metric.number, span)
	if cached.Span == span || r.rowsLeft == 0 {
		return cached, nil
	}

	var nodes rows.NodeSet
	acc := evaluate.GetAccumulator(r.cluster.Precision)
	defer evaluate.PutAccumulator(acc)
	rowError := func(start int64, err error) error {
		return r.RowError(evaluate.Row{Metric: t.metric.name, Bucket: r.width.Bucket(start), Node: fleetRowNodeNumber}, err)
	}

	if cached.RowCount > 0 {
		if err := r.addRow(acc, &nodes, rows.FleetRow{Set: cached.Nodes, Sketch: cached.Sketch}); err != nil {
			return mergecache.Merge{}, rowError(span.From, err)
		}
	}

	merge := mergecache.Merge{Span: span, RowCount: cached.RowCount}
	for row, err := range r.rowReader.Fleet(r.width).Rows(t.metric.number, window.Span{From: cached.Span.To, To: span.To}) {
		if err == nil {
			err = r.addRow(acc, &nodes, row.FleetRow)
		}
		if err != nil {
			return mergecache.Merge{}, rowError(row.Start, err)
		}
		if err := r.Aborted(); err != nil {
			return mergecache.Merge{}, err
		}

		merge.RowCount++
		r.rowsLeft--
		if r.rowsLeft == 0 {
			merge.Span.To = row.Start + int64(r.width)
			break
		}
	}

	// The copies have no spare capacity.
	merge.Nodes = bytes.Clone(rows.AppendNodeSet(nil, nodes.AppendTo(nil)))
	merge.Sketch = bytes.Clone(acc.AppendCompact(nil))
	r.cache.Put(r.tx.ID(), t.metric.number, merge, cached.Span)
	return merge, nil
}

func (r *dayReader) addRow(acc *sketch.Accumulator, nodes *rows.NodeSet, row rows.FleetRow) error {
	return cmp.Or(nodes.Union(row.Set, r.nodes.Len()), acc.MergeCompact(row.Sketch))
}
