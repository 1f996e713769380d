package storage

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/window"
)

// Metrics returns the metrics that match a selector and have an unexpired row, sorted by name, and the
// applied index of the list. A nil selector matches all. f may have only Awaits and Grid. The counters
// include expired values and their nodes. It reads no sketches.
func (db *DB) Metrics(ctx context.Context, sel *window.Selector, f Filter) ([]MetricInfo, uint64, error) {
	if sel == nil {
		return db.listMetrics(ctx, f, nil)
	}

	f.Names = []string{sel.Name()}
	if !isOpen(*sel) {
		return db.listMetrics(ctx, f, sel)
	}

	for _, c := range sel.Conditions() {
		f.Labels = append(f.Labels, c)
	}
	return db.listMetrics(ctx, f, nil)
}

// listMetrics lists the metrics of a closed selector, or those of the filter if that is nil. It returns a
// *window.InputError if they include more past label sets than Options.ArchiveMemoryBytes allows.
func (db *DB) listMetrics(ctx context.Context, f Filter, closed *window.Selector) ([]MetricInfo, uint64, error) {
	list := &metricInfoList{closed: closed}
	err := db.withListingEvaluator(ctx, f, func(l *listingEvaluator) error {
		list.listingEvaluator = l
		if err := list.checkSize(db.maxArchivedMetrics()); err != nil {
			return err
		}
		return list.eachPart(forEachMetric(list.add))
	})
	if err != nil {
		return nil, 0, err
	}

	slices.SortFunc(list.infos, func(a, b MetricInfo) int { return cmp.Compare(a.Metric, b.Metric) })
	return list.infos, list.index, nil
}

// SearchMetrics returns the first metrics in alphabetical order, and the total number of metrics per name.
// It reads only the counters of the returned metrics, so it is fast enough for search-as-you-type with
// 100,000 metrics. A limit of 0 lists all.
//
// f may have only Names, Awaits and Grid. match, if not nil, is a further condition, for which each past
// label set is loaded.
func (db *DB) SearchMetrics(ctx context.Context, limit int, f Filter, match func(window.Metric) bool) ([]MetricInfo, map[string]int, error) {
	f.matchMetric = match
	counts := make(map[string]int)
	if limit > 0 {
		first, err := runListing(ctx, db, f, func(l *listingEvaluator) ([]MetricInfo, error) { return l.listFirstMetrics(limit, counts) })
		return first, counts, err
	}

	list, _, err := db.listMetrics(ctx, f, nil)
	for _, m := range list {
		counts[m.Metric.Name()]++
	}
	return list, counts, err
}

// Nodes returns the nodes that have unexpired rows of the metric, sorted by ID, and the applied
// index of the list. It returns window.ErrUnknownMetric if the metric has no unexpired rows.
//
// name may be any selector. The result includes all metrics that it matches, and sums each node's
// counters over them. NodeInfo.Buckets may therefore count a bucket more than once. It is capped at
// the number of buckets in the node's span.
//
// grid is as in Filter.Grid.
func (db *DB) Nodes(ctx context.Context, name window.Metric, grid federation.Grid) ([]NodeInfo, uint64, error) {
	sel, err := window.ParseSelector(string(name))
	if err != nil {
		return nil, 0, err
	}
	v, err := db.openSelectorView(ctx, sel, false)
	if err != nil {
		return nil, 0, err
	}
	defer v.close()

	v.restrictTo(grid)
	return v.listNodes(ctx, name)
}

// Names returns the names of the selected metrics, each with the sorted units that they
// declare.
func (db *DB) Names(ctx context.Context, f Filter) (map[string][]string, error) {
	return runListing(ctx, db, f, (*listingEvaluator).listNames)
}

// LabelNames returns the sorted names of the labels of the selected metrics. Resource
// labels have their prefix.
func (db *DB) LabelNames(ctx context.Context, f Filter) ([]string, error) {
	found, err := runListing(ctx, db, f, (*listingEvaluator).findLabelNames)
	return slices.Sorted(maps.Keys(found)), err
}

// LabelValues returns the sorted values of a label in the selected metrics that have it.
// As in a selector, the label may stand for a resource label.
func (db *DB) LabelValues(ctx context.Context, f Filter, label string) ([]string, error) {
	found, err := runListing(ctx, db, f, func(l *listingEvaluator) (map[string]bool, error) { return l.findLabelValues(label) })
	return slices.Sorted(maps.Keys(found)), err
}

// NodeIDs returns the sorted ids of the selected nodes that have unexpired rows of a
// selected metric, or were live in one.
func (db *DB) NodeIDs(ctx context.Context, f Filter) ([]string, error) {
	ids, err := runListing(ctx, db, f, (*listingEvaluator).listNodeIDs)
	slices.Sort(ids)
	return ids, err
}

// SomeNodeIDs returns the IDs of up to limit selected nodes that have unexpired rows, unsorted.
// Unlike NodeIDs, it omits nodes that were live without values, and stops reading at the limit.
func (db *DB) SomeNodeIDs(ctx context.Context, f Filter, limit int) ([]string, error) {
	return runListing(ctx, db, f, func(l *listingEvaluator) ([]string, error) { return l.listSomeNodeIDs(limit) })
}

// FirstSeries returns the selected series that have unexpired rows or were live, sorted by
// metric and node, and at most limit of them.
func (db *DB) FirstSeries(ctx context.Context, f Filter, limit int) ([]Series, error) {
	chooser := &firstSeriesChooser{limit: limit}
	if err := db.eachFamily(ctx, f, nil, chooser.addPart); err != nil {
		return nil, err
	}

	chooser.truncate()
	return chooser.series, nil
}

// FirstValue returns a lower bound on the time of the oldest unexpired value. It considers the
// metrics that f.Names and f.Labels select. The bound is the start of their first bucket, unless
// values were deleted. It is window.MaxTime if the metrics never had a value.
func (db *DB) FirstValue(ctx context.Context, f Filter) (int64, error) {
	first := window.MaxTime
	f.Span = allTime
	err := db.withListingEvaluator(ctx, f, func(l *listingEvaluator) (err error) {
		first, err = l.findFirstValue()
		return err
	})
	return first, err
}

// ExpiredNames returns the sorted names that may have lost values of the absolute span f.Span, because their fleet
// rows have expired. Unlike other listings, it includes names without any values left.
func (db *DB) ExpiredNames(ctx context.Context, f Filter) ([]string, error) {
	return runListing(ctx, db, f, func(l *listingEvaluator) ([]string, error) { return l.listExpiredNames(f.Span) })
}

// BucketEdges calls fn for each selected series, with the ascending edges of the explicit buckets
// that it sent in f.Span, or nil if none are recorded. Unless f selects nodes, it calls fn once for
// each metric, with window.AllNodes. f.Span must be set.
func (db *DB) BucketEdges(ctx context.Context, f Filter, fn func(s Series, edges []float64)) error {
	finder := &edgesFinder{seen: make(map[edgesClass]bool)}
	if err := db.eachFamily(ctx, f, nil, finder.addPart); err != nil {
		return err
	}

	for chunk := range slices.Chunk(finder.found, layoutsPerRead) {
		marks, err := db.CurrentMarks(ctx, lists.Map(chunk, func(s seriesOfMetric) MarkKey { return layout.Key(s.metric) }))
		if err != nil {
			return err
		}

		for i, s := range chunk {
			record := layout.Decode(marks[i].Value)
			for _, node := range s.nodes {
				fn(Series{s.metric, node}, record.Edges(node, f.Span))
			}
		}
	}
	return ctx.Err()
}

// Usage returns the cost of the metric names that the options select. It ignores
// VisibleNames. It reads a bounded sample of the file, writes nothing, and waits for no flush
// or delete. Unflushed values have no bytes yet.
func (db *DB) Usage(ctx context.Context, o usage.Options) (usage.Report, error) {
	return db.sampleUsage(ctx, o, defaultUsageBudget)
}

func (db *DB) sampleUsage(ctx context.Context, o usage.Options, budget usageBudget) (r usage.Report, _ error) {
	err := db.readCatalogue(ctx, func(v *view) (err error) {
		db.mu.RLock()
		table := db.marks
		db.mu.RUnlock()

		r, err = v.reportUsage(ctx, table, db.shares, o, budget)
		return err
	})
	return r, err
}

// withListingEvaluator opens a snapshot and calls fn with an evaluator of the filter for that
// snapshot.
func (db *DB) withListingEvaluator(ctx context.Context, f Filter, fn func(*listingEvaluator) error) error {
	v, omitted, err := db.openListingView(ctx, f.Names, f.Awaits)
	if err != nil {
		return err
	}
	defer v.close()

	v.restrictTo(f.Grid)
	l := newListingEvaluator(ctx, v, f, db.queryLimits, omitted)
	return v.guard(func() error { return fn(l) })
}

// eachFamily opens a snapshot and calls listingEvaluator.eachFamily.
func (db *DB) eachFamily(ctx context.Context, f Filter, needsArchive func(*archive.Family) bool, fn func(*familyLister) error) error {
	return db.withListingEvaluator(ctx, f, func(l *listingEvaluator) error { return l.eachFamily(needsArchive, fn) })
}

// runListing is withListingEvaluator for a function with a result.
func runListing[R any](ctx context.Context, db *DB, f Filter, list func(*listingEvaluator) (R, error)) (result R, _ error) {
	err := db.withListingEvaluator(ctx, f, func(l *listingEvaluator) (err error) {
		result, err = list(l)
		return err
	})
	return result, err
}
