package storage

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Query evaluates a validated query with an absolute span. The result reflects exactly the entries
// up to its AppliedIndex. A query that finds no data returns an Answer without results.
//
// It returns window.ErrUnknownMetric for a metric that has no values, a *window.InputError if the
// query exceeds a limit on memory, rows, groups or points, and a *DamagedError if it needs a
// corrupt record. Memory use depends on the size of the result, not on the rows read.
func (db *DB) Query(ctx context.Context, q window.Query) (window.Answer, error) {
	return db.runSearch(ctx, &search{query: q})
}

// runSearch opens a snapshot and evaluates the query of a new search.
func (db *DB) runSearch(ctx context.Context, s *search) (window.Answer, error) {
	if err := s.begin(ctx, db); err != nil {
		return window.Answer{}, err
	}
	defer s.close()
	s.readsFleetRows = s.matcher.All() && !s.query.ByNode && !s.query.Weighs() && s.acceptsAllNodes()
	s.maxRows = db.limits.rows
	if s.rankedNodes != nil {
		s.rankedNodes.precision = s.cluster.Precision
	}
	if err := fileops.Guard(s.run); err != nil {
		return window.Answer{}, err
	}
	return s.buildAnswer(), nil
}

// begin opens the snapshot for the query. The caller closes it.
func (s *search) begin(ctx context.Context, db *DB) error {
	var err error
	s.query = db.resolveNodes(ctx, s.query)
	if s.matcher, err = s.query.NodeMatcher(); err != nil {
		return err
	}
	sel, err := window.ParseSelector(string(s.query.Metric))
	if err != nil {
		return err
	}
	var conditions []LabelCondition
	if s.windowsQuery != nil {
		conditions = s.windowsQuery.Labels
	}
	if s.view, err = db.viewOfSelector(ctx, sel, s.query.Quarantined, conditions...); err != nil {
		return err
	}
	s.ctx, s.coarse = ctx, s.visibleState.coarse.forName(sel.Name())
	if ids, ok := s.matcher.Exact(); ok {
		s.namedNodes = slices.DeleteFunc(s.lookUpNodes(ids), func(n uint32) bool { return !s.isSelected(n) })
		s.namedNodeSet = newNodeSet(s.namedNodes)
	}
	return nil
}

// resolveSpan sets s.covered to the query's span, widened to whole retained buckets.
func (s *search) resolveSpan() error {
	err := s.checkKnown()
	if err == nil && s.readsFleetRows {
		s.coarsened, err = s.coarsenedSpans()
	}
	switch {
	case err != nil:
	case s.query.Span.IsAll():
		err = s.narrowAllTime()
	default:
		s.span = s.resolver().alignOutward(s.query.Span)
		err = s.checkAlign()
	}
	s.covered = s.span
	return err
}

// run evaluates the query and appends to s.results.
func (s *search) run() error {
	if err := s.resolveSpan(); err != nil {
		return err
	}
	if s.windowsQuery != nil {
		s.resolveWindows()
	}
	merged := s.covered
	if s.query.Rolls() {
		if err := s.planWindows(); err != nil {
			return err
		}
		for i := range s.passes {
			merged.From = min(merged.From, s.passes[i].slices[0].From)
		}
	}
	read := merged
	if before, ok := s.query.WindowBefore(s.covered); ok {
		if before = s.resolver().alignOutward(before); !before.Empty() {
			read.From = before.From
		}
	}
	targets, err := s.chooseTargets(read, s.namedNodeSet)
	if err != nil {
		return err
	}
	groups, err := s.groups(targets)
	if err != nil {
		return err
	}
	for i := range groups {
		if err := s.chooseNodes(&groups[i], merged); err != nil {
			return err
		}
	}
	if err := s.findUnits(groups); err != nil {
		return err
	}
	if err := s.sendHeader(groups); err != nil {
		return err
	}
	for i := range groups {
		err := s.evaluateGroup(&groups[i])
		if err == nil && s.windowsQuery != nil && len(s.results)*s.query.Estimates() >= s.db.batching.partEstimates {
			err = s.sendWindows()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// evaluateGroup computes the results for one group of metrics.
func (s *search) evaluateGroup(g *resultGroup) error {
	s.group = g
	switch {
	case s.query.ByNode:
		return s.evaluateByNode()
	case s.query.Weighs():
		return s.evaluateWeighted()
	}
	return s.evaluateMerged()
}

// checkAlign rejects a strictly aligned query whose span splits a bucket of the finest retained
// tier, or has expired. Query validation could check only the base width.
func (s *search) checkAlign() error {
	requested := s.query.Span
	if s.query.Align != window.Strict || s.span == requested {
		return nil
	}
	e := &window.InputError{Field: "from", Reason: window.ReasonNotAligned}
	t := requested.From
	if !s.span.Empty() && s.span.From == t {
		e.Field, t = "to", requested.To
	}
	tiers, cutoffs := s.cluster.Tiers, s.cutoffs()
	if t < cutoffs[len(cutoffs)-1] {
		e.Message = fmt.Sprintf("%s is not kept any more, the oldest kept is %s", window.FormatTime(t), window.FormatTime(cutoffs[len(cutoffs)-1]))
		return e
	}
	e.Message = fmt.Sprintf("%s lies inside a bucket of %s, the finest kept for that time", window.FormatTime(t), tiers[s.resolver().finestTier(t)].Width)
	for _, c := range s.coarse {
		if c.splitsBucket(t) {
			e.Message = fmt.Sprintf("%s lies inside a bucket of %s, and some values have no finer timestamp", window.FormatTime(t), c.Width)
		}
	}
	return e
}

// buildAnswer returns the results so far, with the metadata of the query.
func (s *search) buildAnswer() window.Answer {
	span := s.covered
	if !span.Empty() && s.windowsQuery == nil {
		span.From = s.firstWindowStart()
	}
	merged := s.rowsMerged
	if s.streamer != nil {
		merged = s.streamer.totalRows
	}
	steps := s.query.Steps(s.resolver().splitsBucket)
	return window.Answer{
		Metric: s.query.Metric, Asked: s.query.Span, Span: span, Read: s.query.Read,
		Method: s.query.Method, Vote: s.query.Vote, MaxShare: s.query.MaxShare,
		AppliedIndex: s.index, BucketsMerged: merged, Results: s.results, Completeness: s.completeness,
		Quarantines: s.countQuarantines(span), Units: s.units, Zone: steps.Zone.Name, UTCUntil: steps.UTCUntil(s.covered),
	}
}

// resultGroup holds the metrics that are merged into one labelled result.
type resultGroup struct {
	labels  []window.Label // empty if the query has no GroupBy
	targets []*queryTarget // sorted by metric number
	nodes   []uint32       // selected nodes, ascending; empty if fleet rows are read
	points  int            // results per node; set only for streamed queries
}

// chooseTargets returns totals that cover the query in a span, or else the selected metrics that
// may have values there. If nodes is not nil, it skips metrics that have none of them.
func (s *search) chooseTargets(span window.Span, nodes *rows.NodeSet) ([]*queryTarget, error) {
	if totals, ok, err := s.totalTargets(span); ok || err != nil {
		return totals, err
	}
	metrics := s.selectIn(span, nodes)
	if most := s.db.limits.labelSets; len(metrics) > most {
		return nil, tooManyLabelSets(s.selection.sel, len(metrics), most)
	}
	targets := make([]*queryTarget, 0, len(metrics))
	for _, m := range metrics {
		if err := s.countRow(); err != nil {
			return nil, err
		}
		t, err := s.view.target(m)
		if err != nil {
			return nil, err
		}
		if t.hasValues() { // otherwise the metric was deleted, or is newer than the snapshot
			targets = append(targets, t)
		}
	}
	return targets, nil
}

// groups puts targets into groups, sorted by the values of their labels. Without GroupBy
// there is one group, even without targets.
func (s *search) groups(targets []*queryTarget) ([]resultGroup, error) {
	if len(s.query.GroupBy) == 0 {
		return []resultGroup{{targets: targets}}, nil
	}
	byValues := make(map[string]int)
	var groups []resultGroup
	keyOf := labelValuesKey
	if s.windowsQuery != nil && s.windowsQuery.GroupKey != nil {
		keyOf = s.windowsQuery.groupKey
	}
	for _, t := range targets {
		labels := t.representative.text().Group(s.query.GroupBy)
		key := keyOf(labels)
		at, ok := byValues[key]
		if !ok {
			if at = len(groups); at == window.MaxGroups {
				return nil, limitExceeded("group_by", window.MaxGroups, "groups")
			}
			byValues[key], groups = at, append(groups, resultGroup{labels: labels})
		}
		groups[at].targets = append(groups[at].targets, t)
		if err := s.countRow(); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(groups, func(a, b resultGroup) int {
		return slices.CompareFunc(a.labels, b.labels, func(x, y window.Label) int { return strings.Compare(x.Value, y.Value) })
	})
	return groups, nil
}

// labelValuesKey joins label values into a map key. It separates them with NUL, which no value contains.
func labelValuesKey(labels []window.Label) string {
	var b strings.Builder
	for _, l := range labels {
		b.WriteString(l.Value)
		b.WriteByte(0)
	}
	return b.String()
}

// evaluateMerged computes results for all selected nodes merged together.
func (s *search) evaluateMerged() error {
	m := s.newMerger()
	defer m.close()
	s.nodeSet.Reset()
	before, wantCompleteness := s.query.WindowBefore(s.covered)
	all := []pendingResult{newPending(window.AllNodes)}
	add := func(g gatheredRow) error {
		m.add(&all[0], g)
		if len(m.rows) < s.db.batching.mergeRows {
			return nil
		}
		return m.flush(all)
	}
	var err error
	if s.readsFleetRows {
		err = s.eachPoint(func(src bucketSource) error { return s.gatherFleetRows(src, add) }, m.collector(all))
	} else {
		nodes := s.newGatherer(s.group.nodes, func(_ int, g gatheredRow) error {
			s.nodeSet.Add(g.node)
			return add(g)
		})
		err = s.eachPointOf(s.group.nodes, nodes.gatherBucket, m.collector(all))
	}
	if err != nil {
		return err
	}
	if wantCompleteness {
		return m.finishAndCall(func(acc *sketch.Accumulator) error {
			return s.computeCompleteness(before, func(c *window.Completeness) {
				if !s.briefCompleteness {
					c.Bound(acc)
				}
			})
		})
	}
	if len(m.steps) > 0 {
		return m.flush(all)
	}
	return m.finish()
}

// gatherFleetRows passes a bucket's stored fleet row and its head deltas to add.
func (s *search) gatherFleetRows(src bucketSource, add func(gatheredRow) error) error {
	s.rowsMerged++
	g := gatheredRow{metric: s.metric, Bucket: src.Bucket, node: allNodes}
	if src.row.Sketch != nil {
		if err := s.nodeSet.Union(src.row.Set, s.nodes.len()); err != nil {
			return s.rowError(s.metric, rows.FleetTable(src.Width), window.AllNodes, src.Bucket, err)
		}
		g.sketch = src.row.Sketch
		if err := add(g); err != nil {
			return err
		}
	}
	g.fromHead = true
	for _, c := range src.headBuckets {
		g.Bucket = s.cluster.Tiers.Base().Bucket(c.start)
		merged, err := s.mergeHeadBucket(c)
		if err != nil {
			return s.rowError(s.metric, "head", window.AllNodes, g.Bucket, err)
		}
		if merged.deltaCount > 0 {
			g.node, g.sketch = allNodes, merged.sketch
			if err := add(g); err != nil {
				return err
			}
		}
		for i, d := range c.deltas {
			s.nodeSet.Add(d.node)
			if i < merged.deltaCount {
				continue
			}
			g.node, g.sketch = d.node, d.sketch
			if err := add(g); err != nil {
				return err
			}
		}
	}
	return s.countRow()
}

// mergeHeadBucket returns a cached merge of most deltas of a head bucket. Queries and the flush
// share it, so each delta is decoded for the fleet row only once.
func (s *search) mergeHeadBucket(c bucketView) (mergedDeltas, error) {
	if len(c.deltas) <= maxUnmergedDeltas {
		return mergedDeltas{}, nil
	}
	acc := s.db.getAccumulator(s.cluster.Precision)
	defer s.db.accumulators.Put(acc)
	s.metric.fleetMu.Lock()
	defer s.metric.fleetMu.Unlock()
	return c.bucket.mergePrefix(c.deltas, maxUnmergedDeltas, acc, s.cluster.Precision, new(yielder))
}

// queryLimits bound the cost of one query. Tests make them small.
type queryLimits struct {
	// labelSets bounds the memory: each metric that is read holds its counters and a
	// cursor, about 1 KiB.
	labelSets int

	// rows bounds the work, at a microsecond or two for each row.
	rows int

	// liveGroups bounds the result of LiveGroups, at about 150 bytes for each group.
	liveGroups int
}

var defaultQueryLimits = queryLimits{labelSets: 1 << 18, rows: 1 << 27, liveGroups: 1 << 19}

func tooManyLabelSets(sel window.Selector, selected, limit int) error {
	return &window.InputError{
		Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("%s selects %d label sets that have to be read one by one, and a query has memory for %d: "+
			"narrow the selector, or filter and group by a single label", sel, selected, limit),
	}
}

func tooManyRows(limit int) error {
	return &window.InputError{
		Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("the query reads more than %d rows: narrow the selector, or ask for a shorter span, fewer nodes or a longer step", limit),
	}
}

// maxEstimates bounds the size of a response: the number of results times the estimates per result.
const maxEstimates = 1 << 19

func limitExceeded(field string, limit int, unit string) error {
	return &window.InputError{
		Field: field, Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("the result has more than %d %s: ask for a shorter span, fewer nodes or a longer step", limit, unit),
	}
}
