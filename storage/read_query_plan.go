package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// queryRequest is the common form of all kinds of query.
type queryRequest struct {
	query   window.Query
	partial *federation.Options // set by QueryPartials

	sharedGrid   federation.Grid // that of a gateway, or zero
	partSize     int             // may be set by QueryParts
	presenceOnly bool            // may be set by QueryParts and QueryPartials, together with countsOnly

	// The other fields serve QueryWindows.
	labelConditions       []LabelCondition
	nodeConditions        nodeConditions
	windows               []window.Span               // replace the steps of the query
	groupKey              func([]window.Label) string // as in WindowsQuery; it selects nothing
	countsOnly            bool                        // see evaluate.Options
	numbers               *evaluate.Numbers           // set by QueryNumbers, which plans its own passes
	blocks                *BlockCache                 // may be nil
	onlyNamesMissingNodes bool                        // missing nodes are counted and named, but not examined further
}

// listsSeveralWindows reports whether the request has windows that differ from its span.
func (r *queryRequest) listsSeveralWindows() bool {
	return slices.ContainsFunc(r.windows, func(w window.Span) bool { return w != r.windows[0] })
}

// queryPlan describes which rows of one view a query reads. Only the covers of its passes change once it is built.
type queryPlan struct {
	queryRequest
	rowKind rowKind
	grid    *rowGrid // of that kind of rows

	span          window.Span    // the query's span, widened to retained buckets
	resultSpan    window.Span    // span, but from the start of the first sliding window
	previousSpan  window.Span    // in which nodes are expected, not widened; empty if none are reported as missing
	storedWindows []StoredWindow // one for each listed window

	// selectedTime is the time that hours and exceptions leave, in all windows and somewhat beyond. It is
	// set only with them, or with parts of the week.
	selectedTime spanset.Set

	passes           []*scanPass
	hasListedWindows bool // the passes are for listed or sliding windows, not for steps
	groups           []metricGroup
	allGroups        []metricGroup // includes those that the query's OnlySeries omits

	mergedUnits     []string // units that differ among metrics that are merged together
	expiredBefore   int64    // see window.Answer.ExpiredBefore
	quarantineCount int      // see window.Answer.Quarantines
	widening        []string // the warning of a widened window, if any

	// These fields serve QueryPartials; see federation.Head.
	unknownMetric error
	valuesSpan    window.Span
}

// countSeries returns how many results a window can have.
func (p *queryPlan) countSeries() (series int) {
	if !p.query.ByNode {
		return len(p.groups)
	}
	for i := range p.groups {
		series += len(p.groups[i].nodes)
	}
	return series
}

// metricGroup holds the metrics that share the values of the query's GroupBy labels, and so are
// merged together.
type metricGroup struct {
	labels  []window.Label // empty if the query has no GroupBy
	metrics []source       // metrics or totals, sorted by metric number
	nodes   []uint32       // numbers of the selected nodes, ascending; empty if fleet rows are read
	units   []string       // see window.Result.Units
	// firstNumber is the metric or total that has supplied labels. The choice must not depend on the archive.
	firstNumber uint32
	// hasOneNode means that the metrics have no other node, as with a pod label. Fleet rows can then serve as node rows.
	hasOneNode bool
	ranges     map[uint32]*nodeRange // see locateNodes; nil if unknown
}

// locateRows returns the metrics and the span in which the nodes of a group with ranges have rows.
func (g metricGroup) locateRows() (metrics []source, span window.Span) {
	for i, node := range g.nodes {
		r := g.ranges[node/64]
		if i == 0 || node/64 != g.nodes[i-1]/64 {
			metrics, span = append(metrics, r.metrics...), spanset.Enclosing(span, r.span)
		}
	}
	slices.SortFunc(metrics, compareSources)
	return slices.Compact(metrics), span
}

// planner builds the plan of a request.
type planner struct {
	queryRequest
	*scanner
	// probe reads the rows that only show nodes and units. They have a limit of their own, at which
	// the query continues with less information.
	probe         *scanner
	nodeFilter    *nodeFilter
	fallbackNodes []uint32 // the selected nodes of any metric, which all groups share beyond that limit
	planBytes     int
}

func newPlanner(ctx context.Context, v *view, req queryRequest, matcher window.NodeMatcher, limits queryLimits) (*planner, error) {
	if req.blocks != nil {
		req.blocks.shared.PassTo(v.rowReader)
	}

	nodes, err := newNodeFilter(v, matcher, req.nodeConditions)
	if err != nil {
		return nil, err
	}
	return &planner{queryRequest: req, scanner: newScanner(ctx, v, limits), probe: newScanner(ctx, v, limits), nodeFilter: nodes}, nil
}

// growPlan declares further memory of the plan.
func (p *planner) growPlan(bytes int) error {
	p.planBytes += bytes
	return p.memory.Need(querymem.Plan, 1, p.planBytes)
}

func (p *planner) plan(maxSubwindows int) (_ *queryPlan, err error) {
	plan := &queryPlan{queryRequest: p.queryRequest}
	if plan.rowKind, err = p.chooseRowKind(); err != nil {
		return nil, err
	}
	if err := p.resolveSpan(plan); err != nil {
		return nil, err
	}
	if plan.expiredBefore, err = p.findExpiry(plan); err != nil {
		return nil, err
	}
	if err := p.growPlan(len(plan.selectedTime)*selectedSpanBytes + len(p.windows)*listedWindowBytes); err != nil {
		return nil, err
	}
	plan.storedWindows = p.resolveWindows(plan)
	if err := p.planPasses(plan, maxSubwindows); err != nil {
		return nil, err
	}
	merged := plan.span
	for _, pass := range plan.passes {
		merged.From = min(merged.From, pass.Spans()[0].From)
	}
	read := merged
	if before, ok := windowBefore(p.query, plan.span); ok && !p.listsSeveralWindows() {
		if retained := plan.grid.alignOutward(before); !retained.Empty() {
			plan.previousSpan, read.From = before, retained.From
		}
	}

	if plan.groups, err = p.chooseGroups(read, plan.rowKind); err != nil {
		return nil, err
	}
	if plan.rowKind == nodeRows {
		for i := range plan.groups {
			g := &plan.groups[i]
			if err := p.selectGroupNodes(g, plan.grid, merged); err != nil {
				return nil, err
			}
			if err := p.memory.Need(querymem.Nodes, len(g.nodes), readNodeBytes); err != nil {
				return nil, err
			}
		}
	}

	if !p.groupsByMetric() { // the text of a metric has its unit
		if err := p.findUnits(plan); err != nil {
			return nil, err
		}
	}
	plan.mergedUnits = evaluate.MergedUnits(slices.Values(lists.Map(plan.groups, func(g metricGroup) []string { return g.units })))

	plan.widening = p.warnOfWidening(plan)
	plan.quarantineCount, err = p.countQuarantines(plan.resultSpan)
	if err != nil {
		return nil, err
	}

	// The series are omitted last, because they too determine the windows and the warnings.
	plan.allGroups = plan.groups
	if len(p.query.OnlySeries) > 0 {
		plan.groups, err = p.keepListedSeries(plan.groups)
	}
	return plan, err
}

// keepListedSeries returns the groups and nodes that the query's OnlySeries lists.
func (p *planner) keepListedSeries(groups []metricGroup) (kept []metricGroup, _ error) {
	for _, g := range groups {
		var ids []string
		for _, s := range p.query.OnlySeries {
			if s.Matches(g.labels) {
				ids = append(ids, s.Node)
			}
		}
		if len(ids) == 0 {
			continue
		}

		if p.query.ByNode {
			listed, err := p.lookUpNodes(ids...)
			if err != nil {
				return nil, err
			}
			g.nodes = p.nodeFilter.filter(listed)
		}
		kept = append(kept, g)
	}
	return kept, nil
}

// chooseRowKind returns fleetRows if the query merges all nodes with values in its span. This makes the
// "All" option of a dashboard variable as fast as no filter.
func (p *planner) chooseRowKind() (rowKind, error) {
	switch {
	case p.query.ByNode || p.query.Weighs() || !p.nodeFilter.matcher.All():
		return nodeRows, nil
	case len(p.nodeConditions) == 0:
		return fleetRows, nil
	}

	// Node rows must be retained for the whole span. Older fleet rows may include nodes that the
	// filter excludes.
	span := p.newRowGrid(nodeRows, nil).alignOutward(p.query.Span)
	if span.Empty() || span.From > p.query.Span.From {
		return nodeRows, nil
	}
	if lowResolution, err := p.findLowResolutionSpans(); len(lowResolution) > 0 || err != nil {
		return nodeRows, err
	}

	active, err := p.activeNodes(overlapping(span))
	if err != nil {
		return nodeRows, err
	}
	rejected := slices.DeleteFunc(active.AppendTo(nil), p.nodeFilter.selects)
	if len(rejected) == 0 {
		return fleetRows, nil
	}

	if found, err := p.selection.selected.anyIn(span, newNodeSet(rejected)); found || err != nil {
		return nodeRows, err
	}
	return fleetRows, nil
}

// resolveSpan sets the grid of the plan's kind of rows, and the query's span widened to that grid.
func (p *planner) resolveSpan(plan *queryPlan) error {
	err := p.checkMetricKnown()
	if p.partial != nil && errors.Is(err, window.ErrUnknownMetric) { // another cluster may know it
		plan.unknownMetric, err = err, nil
	}
	var lowResolution []rows.LowResolutionSpan
	if err == nil && plan.rowKind == fleetRows {
		lowResolution, err = p.findLowResolutionSpans()
	}
	if err != nil {
		return err
	}
	plan.grid = p.newRowGrid(plan.rowKind, lowResolution)

	// Hours would cut the time before the first value into countless spans.
	span := p.query.Span
	if span.IsAll() || span.From == window.MinTime && p.query.UsesCalendar() {
		if p.partial != nil && !p.partial.AllTime.Empty() {
			plan.valuesSpan = p.partial.AllTime
		} else if plan.valuesSpan, err = p.findSpanOfValues(plan.rowKind); err != nil {
			return err
		}

		if span.IsAll() {
			span.To = plan.valuesSpan.To
		}
		span.From = plan.valuesSpan.From
		if plan.valuesSpan.Empty() || span.Empty() {
			return nil
		}
	}

	if err := plan.selectTime(span); err != nil {
		return err
	}
	plan.span = plan.alignSpan(span)
	return plan.checkStrictAlignment()
}

// findLowResolutionSpans returns the spans in which a delete or quarantine has reduced the
// resolution of any selected metric. It omits those that end before any time that the query reads.
func (p *planner) findLowResolutionSpans() ([]rows.LowResolutionSpan, error) {
	// The query may read the window before its own. Each of their three ends moves by up to a bucket.
	relevant := allTime
	if s := p.query.Span; !s.IsAll() {
		widest := max(p.cluster.Tiers[len(p.cluster.Tiers)-1].Width, window.Day)
		relevant.From = s.From - s.Seconds() - reachSeconds(p.query) - 4*int64(widest)
	}

	var union lowResolutionUnion
	hasValues := func(e *archive.Entry) bool { return !e.Values.Empty() }
	err := p.selection.selected.eachWithLowResolution(relevant, hasValues, func(m *metric) error {
		if !p.selection.matches(m) || !p.selection.metricVisibility.includes(m) {
			return nil
		}
		t, err := p.newMetricSnapshot(m)
		if err != nil || !t.hasValues() {
			return err
		}

		for _, h := range t.row.LowResolutionSpans {
			if h.Span.Overlaps(relevant) {
				union.add(h)
			}
		}
		return p.countRow()
	})
	return union.spans(), err
}

// checkMetricKnown returns window.ErrUnknownMetric if none of the metrics that the selector could
// match has a value, at any time.
func (p *planner) checkMetricKnown() error {
	c := p.selection
	found, err := c.candidates.anyMetric(func(m *metric) (bool, error) {
		t, err := p.readMetric(m)
		return err == nil && t.hasValues(), err
	})
	if found || err != nil {
		return err
	}

	quarantines, err := p.countQuarantines(allTime)
	if quarantines > 0 {
		return UnknownMetricError{Cause: fmt.Sprintf("%q: all of its values are quarantined", c.describeCandidates()), AllQuarantined: true}
	}
	return cmp.Or(err, unknownMetricError(c.describeCandidates(), p.query.Quarantined))
}

// alignmentError describes why a span violates window.Strict: it splits a retained bucket or has
// expired. It names the aligned span, unless that is empty.
func alignmentError(grid *rowGrid, requested, aligned window.Span, zone window.Zone) error {
	e := &window.InputError{Field: "from", Reason: window.ReasonNotAligned}
	t := requested.From
	if !aligned.Empty() && aligned.From == t {
		e.Field, t = "to", requested.To
	}

	at := zone.FormatTime(t)
	e.Message = fmt.Sprintf("%s lies inside a bucket of %s, the finest kept for that time", at, grid.tiers[grid.finestTier(t)].Width)
	for _, c := range grid.coarseSpans {
		if c.splitsBucket(t) {
			e.Message = fmt.Sprintf("%s lies inside a bucket of %s, and some values have no finer timestamp", at, c.Width)
		}
	}
	if oldest := grid.cutoffs[len(grid.cutoffs)-1]; t < oldest {
		e.Message = fmt.Sprintf("%s is not kept any more, the oldest kept is %s", at, zone.FormatTime(oldest))
	}

	if !aligned.Empty() {
		e.Message += fmt.Sprintf("; the window %s/%s would work", zone.FormatTime(aligned.From), zone.FormatTime(aligned.To))
	}
	return e
}

// findSpanOfValues returns the time from the first to the last value of the selected metrics and nodes.
func (p *planner) findSpanOfValues(kind rowKind) (span window.Span, _ error) {
	filter := p.nodeFilter
	retained := p.snapshotState.retainedSpan(kind)
	base := p.cluster.Tiers.Base()
	series := filter.chooseSeries(kind == nodeRows)

	addMetrics := forEachMetric(func(m *metric) error {
		// Skip a metric whose values have all expired. Some members may still list it as a candidate,
		// but all members must give the same result.
		t, err := p.readMetric(m)
		if err != nil || t.endsBefore(retained.From) {
			return err
		}

		if kind == fleetRows && t.row.Count > 0 {
			span = spanset.Enclosing(span, t.row.Span(base))
		}
		return p.eachValueSpan(p.ctx, m, series, func(node uint32, s window.Span) {
			if filter.selects(node) {
				span = spanset.Enclosing(span, s)
			}
		})
	})

	selected := p.selection.selected
	visit := selected.restrictVisitor(retained, filter.listedSet, func(sets labelSets, positions *rows.NodeSet) error {
		chunk, ok := sets.(*archivedSets)
		if !ok || kind != fleetRows {
			return addMetrics(sets, positions)
		}

		for position := range positions.All { // the bounds of an archived metric are exact
			values := chunk.Entries[position].Values
			span = spanset.Enclosing(span, window.Span{From: values.From, To: values.To - 1 + int64(base)})
		}
		return nil
	})
	if err := selected.visitResident(overlapping(retained), visit); err != nil {
		return span, err
	}

	// The resident metrics and the first chunk usually enclose the label sets of all roll-outs between them.
	mayWiden := func(e archive.Extent) bool {
		return kind != fleetRows || span.Empty() || e.Span.From < span.From || e.Span.To-1+int64(base) > span.To
	}
	err := selected.eachChunk(overlapping(retained), mayWiden, visit)
	return span, err
}

// resolveWindows maps the listed windows to buckets.
func (p *planner) resolveWindows(plan *queryPlan) (stored []StoredWindow) {
	stored = slices.Grow(stored, len(p.windows))
	for _, w := range p.windows {
		s := StoredWindow{Expired: plan.expiredBefore != 0 && w.From < plan.expiredBefore}
		if outer := plan.grid.alignOutward(w); !outer.Empty() {
			s.Outer, s.Inner = outer, plan.grid.alignInward(w, outer)
		}
		stored = append(stored, s)
	}
	return stored
}

// maxExaminedWindows limits the sliding windows of a query before duplicates are removed. It
// exceeds window.MaxPoints, because windows that align to the same buckets give only one result.
const maxExaminedWindows = 10 * window.MaxPoints

// planPasses sets the passes of a plan, and the span of its results.
func (p *planner) planPasses(plan *queryPlan, maxSubwindows int) error {
	q := &p.query
	if q.ByWeekPart() {
		return p.planWeekPass(plan)
	}

	windows, err := p.listWindows(plan)
	if err != nil {
		return err
	}
	if err := p.growPlan(len(windows) * slidingWindowBytes); err != nil {
		return err
	}
	passes := evaluate.WindowPasses(*q, windows, maxSubwindows)

	plan.resultSpan = plan.span
	if q.Rolls() && len(passes) > 0 {
		plan.resultSpan.From = passes[0].Spans()[0].From
	}
	if err := p.checkSelectedTime(plan); err != nil {
		return err
	}

	plan.passes = lists.Map(passes, plan.newPass)
	plan.hasListedWindows = p.numbers != nil || p.listsSeveralWindows() || q.Rolls()
	if plan.hasListedWindows || plan.span.Empty() {
		return nil
	}

	// No bucket of the cover may straddle the boundary of a step.
	pass := plan.newPass(evaluate.StepPass(*q, plan.span, plan.splitsBucket))
	if q.CalendarStep != 0 {
		pass.parts, err = plan.cutAtSteps()
	} else {
		steps := q.Steps(nil)
		pass.tooWide = func(w window.Width) bool { return q.Step != 0 && !steps.Fit(w, plan.span) }
	}
	plan.passes = []*scanPass{pass}
	return err
}

// listWindows returns the sliding or listed windows of the query, if it needs passes for them. Each is widened
// exactly as in a query of that window alone. Consecutive windows that widen to the same span give one result.
func (p *planner) listWindows(plan *queryPlan) (windows []window.Span, _ error) {
	q := &p.query
	add := func(w window.Span) {
		if !w.Empty() && (len(windows) == 0 || w != windows[len(windows)-1]) {
			windows = append(windows, w)
		}
	}

	switch {
	case p.numbers != nil:
	case p.listsSeveralWindows():
		for _, w := range plan.storedWindows {
			add(w.Outer)
		}
	case q.Rolls() && !plan.span.Empty():
		steps := q.Steps(plan.splitsBucket)
		tooMany := steps.Number(plan.span.To-1)-steps.Number(plan.span.From) >= maxExaminedWindows
		steps.Windows(plan.span, q.Range, func(w window.Span) bool {
			add(plan.widen(w))
			tooMany = tooMany || len(windows) > window.MaxPoints
			return !tooMany
		})
		if tooMany {
			return nil, evaluate.LimitError("step", window.MaxPoints, "points")
		}
	}
	return windows, nil
}

func (r *queryRequest) groupsByMetric() bool { return r.partial != nil && r.partial.ByMetric }

// chooseGroups returns the groups of the metrics or totals that serve the query in a span, sorted by their
// values of the GroupBy labels. Without GroupBy it returns one group, even if there are no metrics.
func (p *planner) chooseGroups(span window.Span, kind rowKind) (groups []metricGroup, err error) {
	req := sourceRequest{span: span, kind: kind, nodes: p.nodeFilter.listedSet, groupBy: p.query.GroupBy}
	req.needsOnlyNodeSets = p.numbers != nil && p.numbers.OnlyPresence
	if p.groupsByMetric() {
		return p.groupByMetric(req)
	}
	if len(req.groupBy) == 0 {
		sources, err := p.listSources(req)
		return []metricGroup{{metrics: sources}}, err
	}

	indexByKey := make(map[string]int)
	var previous []window.Label
	at := 0
	err = p.chooseSources(req, func(src source, labels []window.Label) error {
		if !slices.Equal(labels, previous) {
			key := p.keyOfGroup(labels)
			var ok bool
			if at, ok = indexByKey[key]; !ok {
				at = len(groups)
				indexByKey[key] = at
				groups = append(groups, metricGroup{labels: labels})
				if err := p.growPlan(groupBytes + len(labels)*groupLabelBytes + 2*len(key)); err != nil {
					return err
				}
			}
			previous = labels
		}
		if len(groups) > window.MaxGroups {
			return evaluate.LimitError("group_by", window.MaxGroups, "groups")
		}

		g := &groups[at]
		if len(g.metrics) == 0 || src.number < g.firstNumber {
			g.labels = labels
			g.firstNumber = src.number
		}
		g.metrics = append(g.metrics, src)
		return p.countRow()
	})

	for _, g := range groups {
		slices.SortFunc(g.metrics, compareSources)
	}
	slices.SortFunc(groups, func(a, b metricGroup) int { return evaluate.CompareGroups(a.labels, b.labels) })
	return groups, err
}

// groupByMetric returns one group for each selected metric, sorted by its text.
func (p *planner) groupByMetric(req sourceRequest) (groups []metricGroup, _ error) {
	req.groupBy = nil
	err := p.eachSelectedSource(req, func(src source, _ []window.Label) error {
		t, err := p.load(src)
		if err != nil {
			return err
		}

		groups = append(groups, metricGroup{labels: []window.Label{{Value: string(t.metric.nameWithLabels())}}, metrics: []source{src}})
		return p.growPlan(groupBytes + len(t.metric.name))
	})

	slices.SortFunc(groups, func(a, b metricGroup) int { return strings.Compare(a.labels[0].Value, b.labels[0].Value) })
	return groups, err
}

// keyOfGroup returns a map key for the values of the GroupBy labels.
func (r *queryRequest) keyOfGroup(labels []window.Label) string {
	if r.groupKey != nil && len(labels) > 0 {
		return r.groupKey(labels)
	}
	return evaluate.GroupKey(labels)
}

// selectGroupNodes sets the fields of a group that describe its nodes.
func (p *planner) selectGroupNodes(g *metricGroup, grid *rowGrid, span window.Span) (err error) {
	if p.numbers != nil {
		if node, ok := p.catalogue.onlyNodeOf(g.metrics); ok && node < p.nodes.Len() && p.nodeFilter.selects(node) {
			g.nodes, g.hasOneNode = []uint32{node}, true
			return nil
		}
	}
	if p.numbers != nil && p.query.ByNode && p.nodeFilter.listedSet == nil {
		// Wider buckets would give longer ranges, and narrower ones a slower search.
		widest := 32 * span.Seconds() / int64(len(p.windows))
		cover := grid.appendCover(nil, grid.alignOutward(span), func(w window.Width) bool { return int64(w) > widest })
		if nodes, ranges, err := p.probe.locateNodes(g.metrics, cover); !p.probe.reachedRowLimit(err) {
			g.nodes, g.ranges = p.nodeFilter.filter(nodes.AppendTo(nil)), ranges
			return cmp.Or(err, p.growPlan(cap(g.nodes)*nodeNumberBytes+len(ranges)*nodeRangeBytes))
		}
	}
	g.nodes, err = p.selectNodes(g.metrics, grid, span)
	return err
}

// selectNodes returns the selected nodes that may have values of the metrics in a span, ascending.
// It does no work for nodes that stopped before the span, which must be the same in every call.
func (p *planner) selectNodes(metrics []source, grid *rowGrid, span window.Span) ([]uint32, error) {
	if p.nodeFilter.listedSet != nil {
		return p.nodeFilter.listed, nil
	}
	nodes, err := p.probe.findNodes(metrics, grid.cover(grid.alignOutward(span)))
	if p.probe.reachedRowLimit(err) {
		if p.fallbackNodes != nil {
			return p.fallbackNodes, nil
		}

		active, err := p.activeNodes(overlapping(span))
		p.fallbackNodes = p.nodeFilter.filter(active.AppendTo(nil))
		return p.fallbackNodes, err
	}

	selected := p.nodeFilter.filter(nodes.AppendTo(nil))
	return selected, cmp.Or(err, p.growPlan(cap(selected)*nodeNumberBytes))
}

// countQuarantines returns how many active quarantines may exclude values from a result over span.
func (p *planner) countQuarantines(span window.Span) (n int, _ error) {
	if p.query.Quarantined {
		return 0, nil
	}
	if span.Empty() {
		span = p.query.Span
	}
	if p.query.Span.IsAll() {
		span = allTime // quarantined values may be older or newer than all visible values
	}
	requested := Quarantine{Deletion: Deletion{Nodes: p.query.Nodes, Span: span}}
	for i := range p.snapshotState.quarantineRules {
		r := &p.snapshotState.quarantineRules[i]
		if r.Release || window.Metric(r.Metric).Name() != p.selection.selector.Name() || !r.MayOverlap(&requested) {
			continue
		}

		applies, err := p.quarantineApplies(p.ctx, r, p.snapshotState.quarantineRules[i+1:], &requested)
		if err != nil {
			return 0, err
		}
		if applies {
			n++
		}
	}
	return n, nil
}

// nodeConditions are conditions that the ID of a node must all meet.
type nodeConditions []LabelCondition

func (l nodeConditions) match(id string) bool {
	return !slices.ContainsFunc(l, func(c LabelCondition) bool { return !c.Match(id) })
}

// nodeCallback adapts the callback Node of a Filter or WindowsQuery to a condition.
type nodeCallback func(id string) bool

func (nodeCallback) Label() string          { return match.Node }
func (nodeCallback) Equals() (string, bool) { return "", false }
func (f nodeCallback) Match(id string) bool { return callUnguarded(f, id) }

// splitConditions separates the conditions on labels from those on the node. The latter include the
// callback, unless it is nil.
func splitConditions(all []LabelCondition, callback nodeCallback) (labels []LabelCondition, nodes nodeConditions) {
	for _, c := range all {
		if c.Label() == match.Node {
			nodes = append(nodes, c)
		} else {
			labels = append(labels, c)
		}
	}
	if callback != nil {
		nodes = append(nodes, callback)
	}
	return labels, nodes
}

// callUnguarded calls a function of the caller. A panic in it stays a panic, instead of being
// reported as file corruption.
func callUnguarded[A, R any](fn func(A) R, arg A) (result R) {
	_ = fileops.Unguarded(func() error { // there is no error to handle, because the function below returns nil
		result = fn(arg)
		return nil
	})
	return result
}

// nodeFilter applies the node patterns and conditions of a query. It tests each node only once.
type nodeFilter struct {
	view       *view
	matcher    window.NodeMatcher
	conditions nodeConditions

	// The selected nodes, ascending, if the query lists them without wildcards. Otherwise the set is nil.
	listed    []uint32
	listedSet *rows.NodeSet

	tested, selected rows.NodeSet
}

func newNodeFilter(v *view, matcher window.NodeMatcher, conditions nodeConditions) (*nodeFilter, error) {
	f := &nodeFilter{view: v, matcher: matcher, conditions: conditions}
	ids, ok := matcher.Exact()
	if !ok {
		return f, nil
	}

	numbers, err := v.lookUpNodes(ids...)
	f.listed = f.filter(numbers)
	f.listedSet = newNodeSet(f.listed)
	return f, err
}

func (f *nodeFilter) selectsAll() bool { return f.matcher.All() && len(f.conditions) == 0 }

// chooseSeries returns the stored series to read for the selected nodes. Without needsNodes, these are at most the
// listed ones.
func (f *nodeFilter) chooseSeries(needsNodes bool) seriesChoice {
	isScan := needsNodes && (f.listedSet == nil || len(f.listed) > maxPointLookups)
	return seriesChoice{listed: f.listed, scan: isScan, within: f.listedSet}
}

func (f *nodeFilter) selects(node uint32) bool {
	if f.selectsAll() {
		return true
	}
	if f.tested.Add(node) {
		if id := f.view.nodes.ID(node); f.matcher.Match(id) && f.conditions.match(id) {
			f.selected.Add(node)
		}
	}
	return f.selected.Has(node)
}

// filter removes the nodes that are not selected, in place.
func (f *nodeFilter) filter(nodes []uint32) []uint32 {
	return slices.DeleteFunc(nodes, func(n uint32) bool { return !f.selects(n) })
}
