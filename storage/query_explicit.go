package storage

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/accpool"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// WindowsQuery is the form of query that PromQL evaluation uses. It lists its time windows
// explicitly, and selects series with callbacks.
type WindowsQuery struct {
	// Name, Labels and Node select series, as in a Filter.
	Name   string
	Labels []LabelCondition
	Node   func(id string) bool
	// Windows should be ascending. They may overlap, repeat and split buckets.
	Windows []window.Span
	// GroupKey, if not nil, maps the values of the Query.GroupBy labels to a key. Groups with the
	// same key are merged into one result, which takes its labels from any one of them.
	GroupKey func([]window.Label) string
	// Query specifies the grouping, and the estimates to compute. It may also list nodes, which is
	// faster than the Node callback. Its metric, span, step and range are ignored.
	//
	// If Query requests no estimates, only the headers of sketches are read. Each result then has
	// only its labels, node, span, and numbers of values and nodes.
	Query window.Query
	// OnGap, if not nil, receives the selected values that arrived after a gap (Delta.GapSeconds), for
	// each gap that overlaps the time from the first to the last window. The Span of such a result is
	// the gap. The results of the windows have these values in the gap's last base bucket. GroupKey
	// does not apply. OnGap must not block.
	OnGap func(*window.Result) error
}

// StoredWindow describes how a requested window maps to the retained buckets.
type StoredWindow struct {
	// Outer is the window widened to whole buckets, without the time that has expired. It is the
	// span of the window's results. It is the zero Span if the whole window has expired.
	Outer window.Span
	// Inner is the whole buckets within the window, or the zero Span if there are none.
	Inner window.Span
	// Expired is set if the window may have had values that are no longer kept.
	Expired bool
}

// WindowsPart is one piece of a streamed QueryWindows response. All results of one group and node
// are in the same piece. Missing nodes (Completeness) are reported only for an ungrouped query of
// one window. That report counts and names the nodes, but does not bound their effect.
type WindowsPart struct {
	window.Answer
	// Windows has one element per window of the query, and is the same in all parts.
	Windows []StoredWindow
}

// explicitWindowsState holds the state of a query execution that is specific to QueryWindows.
type explicitWindowsState struct {
	WindowsQuery
	storedWindows  []StoredWindow
	onResponsePart func(WindowsPart) error
}

// QueryWindows evaluates q and passes the results to onPart, in one or more parts. It returns the
// same errors as Query. onPart runs while the snapshot is open, so it must not block or retain the
// results.
func (db *DB) QueryWindows(ctx context.Context, q WindowsQuery, onPart func(WindowsPart) error) error {
	if len(q.Windows) == 0 {
		return onPart(WindowsPart{})
	}
	s := &queryExecution{query: q.Query, needsOnlyMissingNodeIDs: true, needsOnlyCounts: q.Query.Estimates() == 0}
	s.explicitWindows = &explicitWindowsState{WindowsQuery: q, onResponsePart: onPart}
	s.query.Metric, s.query.Span, s.query.Step, s.query.Range = window.Metric(q.Name+"{*}"), q.Windows[0], 0, 0
	for _, w := range q.Windows {
		s.query.Span.From, s.query.Span.To = min(s.query.Span.From, w.From), max(s.query.Span.To, w.To)
	}
	cluster, ok := db.Cluster()
	if !ok {
		return unknownMetricError(q.Name, false)
	}
	base := cluster.Tiers.Base()
	var err error
	if s.query, err = s.query.Check(time.Time{}, base); err != nil {
		return err
	}
	if len(q.Query.Quantiles) == 0 && !s.needsOnlyCounts {
		s.query.Quantiles = nil // remove the default median that Check added
	}
	if slices.ContainsFunc(q.Windows, func(w window.Span) bool { return w != q.Windows[0] }) {
		// Any non-zero Step and Range select the code path for multiple windows. Their values are
		// not used.
		s.query.Step, s.query.Range = base.Duration(), base.Duration()
	}
	a, err := db.runQuery(ctx, s)
	if err != nil {
		return err
	}
	return onPart(WindowsPart{a, s.explicitWindows.storedWindows})
}

// resolveWindows maps the requested windows to buckets.
func (s *queryExecution) resolveWindows() {
	x, resolution, oldest := s.explicitWindows, s.newFinestTierFinder(), s.snapshotState.oldestRetainedTime(s.readsFleetRows)
	expired := s.query.Span.From < oldest && len(s.matchingMetricsIn(window.Span{From: s.query.Span.From, To: oldest}, s.explicitNodeSet)) > 0
	x.storedWindows = make([]StoredWindow, len(x.Windows))
	for i, w := range x.Windows {
		stored := &x.storedWindows[i]
		stored.Expired = expired && w.From < oldest
		if outer := resolution.alignOutward(w); !outer.Empty() {
			stored.Outer, stored.Inner = outer, resolution.alignInward(w, outer)
		}
	}
}

// bucketAlignedWindows returns the spans of the results: the requested windows, widened to whole
// buckets, without expired windows and adjacent duplicates.
func (x *explicitWindowsState) bucketAlignedWindows() []window.Span {
	list := make([]window.Span, 0, len(x.storedWindows))
	for _, w := range x.storedWindows {
		if !w.Outer.Empty() {
			list = append(list, w.Outer)
		}
	}
	return slices.Compact(list)
}

// callGroupKey calls the caller's GroupKey function. A panic in that function stays a panic,
// instead of being reported as file corruption.
func (x *explicitWindowsState) callGroupKey(labels []window.Label) (key string) {
	_ = fileops.Unguarded(func() error { // there is no error to handle, because the function below returns nil
		key = x.GroupKey(labels)
		return nil
	})
	return key
}

// sendWindowResults passes the results so far to the QueryWindows callback.
func (s *queryExecution) sendWindowResults() error {
	if len(s.results) == 0 {
		return nil
	}
	part := WindowsPart{s.buildResponse(), s.explicitWindows.storedWindows}
	err := fileops.Unguarded(func() error { return s.explicitWindows.onResponsePart(part) })
	s.results = s.results[:0]
	return err
}

// acceptsAllNodes reports whether the query's node filter excludes no values in the query's span.
// The query can then read fleet rows instead of node rows. This makes the "All" option of a
// dashboard variable as fast as no filter.
func (s *queryExecution) acceptsAllNodes() bool {
	if s.explicitWindows == nil || s.explicitWindows.Node == nil {
		return true
	}
	// Node rows must be retained for the whole span. Older fleet rows may include nodes that the
	// filter excludes.
	span := (&finestTierFinder{tiers: s.cluster.Tiers, cutoffs: s.snapshotState.cutoffs.forRowKind(false), coarseSpans: s.coarseSpans}).alignOutward(s.query.Span)
	if span.Empty() || span.From > s.query.Span.From {
		return false
	}
	nodes, coarsened := s.nodesActiveIn(span), len(s.lowResolutionMetrics()) > 0
	var rejected rows.NodeSet
	for _, n := range nodes.AppendTo(nil) {
		if !s.isNodeSelected(n) {
			rejected.Add(n)
		}
	}
	return !coarsened && (rejected.Count == 0 || len(s.matchingMetricsIn(span, &rejected)) == 0)
}

// gapResultKey identifies the gap rows that are merged into one result.
type gapResultKey struct {
	labelValues, node string
	span              window.Span
}

// groupGapRows returns the selected gap rows that overlap the query's span, grouped by result.
func (s *queryExecution) groupGapRows() (map[gapResultKey][]rows.Gap, error) {
	readSpans := s.findGapReadSpans(s.alignedWindow)
	if len(readSpans) == 0 {
		return nil, nil
	}
	groups, labelValues := make(map[gapResultKey][]rows.Gap), make(map[uint32]string)
	add := func(g rows.Gap) {
		labels, selected := labelValues[g.Metric]
		if !selected || !g.Span.Overlaps(s.alignedWindow) || !s.isNodeSelected(g.Node) ||
			s.snapshotState.hasGapExpired(g.Span, s.cluster.Tiers) {
			return
		}
		key := gapResultKey{labels, window.AllNodes, g.Span}
		if s.query.ByNode {
			key.node = s.nodes.ID(g.Node)
		}
		groups[key] = append(groups[key], g)
	}
	for number, span := range readSpans {
		labelValues[number] = labelValuesKey(s.metrics[number].nameWithLabels().Group(s.query.GroupBy))
		if err := cmp.Or(scanGapsOfMetric(s.tx, &s.fileState, number, span, add), s.checkAborted(s.ctx)); err != nil {
			return nil, err
		}
	}
	for _, h := range s.heads {
		for _, g := range h.gaps {
			add(g)
		}
	}
	return groups, nil
}

// sendGaps calls WindowsQuery.OnGap, if the query has one.
func (s *queryExecution) sendGaps() error {
	if s.explicitWindows == nil || s.explicitWindows.OnGap == nil {
		return nil
	}
	groups, err := s.groupGapRows()
	if len(groups) == 0 {
		return err
	}
	worker := mergeWorker{acc: accpool.Get(s.cluster.Precision)}
	defer accpool.Put(worker.acc)
	// A fixed order lets the caller's floating-point sums agree on all members.
	for _, key := range slices.SortedFunc(maps.Keys(groups), func(a, b gapResultKey) int {
		return cmp.Or(cmp.Compare(a.span.To, b.span.To), cmp.Compare(a.span.From, b.span.From),
			cmp.Compare(a.labelValues, b.labelValues), cmp.Compare(a.node, b.node))
	}) {
		for _, g := range groups[key] {
			if err := s.mergeSketch(&worker, g.Sketch); err != nil {
				return newDamagedError(rows.TableGaps, "key "+rows.KeyText(g.Key()), err)
			}
			if err := s.countRowAgainstLimit(); err != nil {
				return err
			}
		}
		s.currentResultGroup = &resultGroup{labels: s.metrics[groups[key][0].Metric].nameWithLabels().Group(s.query.GroupBy)}
		result := s.buildResult(worker.acc, &pendingResult{nodeID: key.node, span: key.span})
		worker.acc.Reset(s.cluster.Precision)
		if err := fileops.Unguarded(func() error { return s.explicitWindows.OnGap(&result) }); err != nil {
			return err
		}
	}
	return nil
}
