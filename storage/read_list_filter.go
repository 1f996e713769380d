package storage

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Most listings return a few strings, such as label values, about many metrics. Reading
// the counters of every metric would be too slow. So the label indexes supply candidate
// metrics, newest first, and the snapshot confirms them. The indexes have every metric of the
// snapshot, but also deleted, expired and newer ones.
//
// For example, a label value is listed as soon as one metric that carries it has data in the
// snapshot. Failing that, it is listed if such a metric was live; see read_list_live.go.

// Filter selects the metrics and nodes of a listing. The zero Filter selects everything that has
// unexpired values or live spans. Metrics that the context hides are never listed.
type Filter struct {
	// Names are the names of the metrics, without labels. Nil selects all.
	Names []string
	// Labels are conditions that a metric must all meet.
	Labels []LabelCondition
	// Node selects nodes by id, and with them the metrics that have such a node. Nil
	// selects all.
	Node func(id string) bool
	// Span restricts the listing in time. It must be absolute, and the zero Span means all time. A
	// metric or node is listed if its time range, from first to last bucket, overlaps Span. It is
	// also listed if one of its series was live in Span; see LiveGroups. For the time ranges, Span begins
	// with a whole bucket, as in a query by node.
	Span window.Span
	// PendingSince, if not 0, extends the liveness of series whose next data may still be on its
	// way. It applies to series that have not ended and have a value or liveness report from this
	// time on. They count as live for a further 150 s. Span must not begin after PendingSince.
	PendingSince int64
	// DistinctLabels, if not nil, lets BucketEdges omit a metric if it has reported one with the same
	// edges and the same values of these labels.
	DistinctLabels []string
	// Awaits, if not nil, selects the names whose delete, quarantine or release the listing waits for. It omits the
	// other names with such a command in progress.
	Awaits AwaitFunc
	// LiveNeed, if not nil, tells LiveGroups the time in which the caller needs the groups with some labels. At other
	// times their spans may be incomplete, and a group without a needed span may be absent. It must not block or
	// retain the labels.
	LiveNeed func(labels []window.Label) spanset.Set
	// Grid, if not zero, hides the values that have expired for this module's gateway; see federation.Options.Grid.
	Grid federation.Grid

	matchMetric func(window.Metric) bool // of SearchMetrics
}

// appendIDsWithValues appends the IDs of the candidate nodes that have values of a matching metric,
// until ids has limit elements. It removes these nodes from the candidates.
func (l *familyLister) appendIDsWithValues(ids []string, limit int) ([]string, error) {
	if err := l.findCandidateNodes(); err != nil {
		return nil, err
	}

	for p := int64(l.sets.count()); len(ids) < limit && l.candidateNodes.Count > 0; {
		if p = l.findLastWithCandidateValues(p); p < 0 {
			break
		}
		m, err := l.sets.metricAt(uint32(p))
		if err != nil {
			return nil, err
		}
		nodes, err := l.nodesWithValues(m)
		if err := cmp.Or(err, l.needEntries(len(ids)+len(nodes))); err != nil {
			return nil, err
		}

		slices.Sort(nodes) // a query that samples nodes must give the same result each time
		for _, n := range nodes[:min(len(nodes), limit-len(ids))] {
			ids = append(ids, l.nodes.ID(n))
			l.candidateNodes.Remove(n) // each node is listed only once
		}
	}
	return ids, nil
}

// findLastWithCandidateValues returns the last selected metric before a position that may have values of a
// candidate node in the filter's span, or -1.
func (l *familyLister) findLastWithCandidateValues(before int64) int64 {
	times := l.timeFilter(fleetRows)
	l.catalogue.mu.RLock()
	defer l.catalogue.mu.RUnlock()

	for p := l.selected.Floor(before - 1); p >= 0; p = l.selected.Floor(p - 1) {
		values, _ := l.sets.boundsAt(uint32(p))
		if times.acceptsSpan(values) && l.sets.mayHaveAnyNode(uint32(p), l.candidateNodes) {
			return p
		}
	}
	return -1
}

// listingEvaluator evaluates a filter on one snapshot.
type listingEvaluator struct {
	*scanner
	filter           Filter
	metricVisibility metricVisibility

	// candidateNodes holds the nodes that may still be listed. It and livenessScan are nil until
	// findCandidateNodes is called.
	candidateNodes       *rows.NodeSet
	livenessScan         *livenessScan
	nodesCheckedByFilter rows.NodeSet // nodes that have already been passed to the filter.Node predicate
	nodeBuf              []uint32     // reusable buffer of node numbers

	quarantineRuleIndex *quarantineRuleIndex // nil until first use

	// needsChunk, if not nil, is asked before eachFamily reads a chunk.
	needsChunk func(*familyReader, archive.Extent) bool

	textBytes int // of the listed entries that may be in memory only for the listing
}

// newListingEvaluator returns an evaluator that skips the omitted names.
func newListingEvaluator(ctx context.Context, v *view, f Filter, limits queryLimits, omitted []string) *listingEvaluator {
	if f.Span.IsAll() {
		f.Span = allTime
	}
	var onNode nodeConditions
	if f.Labels, onNode = splitConditions(f.Labels, f.Node); onNode != nil {
		f.Node = onNode.match
	}
	return &listingEvaluator{scanner: newScanner(ctx, v, limits.withoutRowLimit()), filter: f, metricVisibility: metricVisibilityOf(ctx).restrict(omitted, f.matchMetric)}
}

// needEntries declares the memory for a listing of n entries.
func (l *listingEvaluator) needEntries(n int) error {
	return l.memory.Need(querymem.List, 1, n*listedStringBytes+l.textBytes)
}

// timeFilter accepts the ranges of buckets that overlap the filter's span and have not all expired.
// fleet chooses the retention of fleet rows instead of node rows.
func (l *listingEvaluator) timeFilter(kind rowKind) timeFilter {
	return l.timeFilterIn(l.snapshotState, kind)
}

func (l *listingEvaluator) timeFilterIn(s *state, kind rowKind) timeFilter {
	return timeFilter{firstBefore: l.filter.Span.To, lastFrom: max(l.firstBucketStart(), s.oldestRetainedTime(kind))}
}

// firstBucketStart returns the start of the finest bucket with node rows in which the filter's span begins. A quarantine or
// release dates the values that it moves to that time, although they may lie within the span.
func (l *listingEvaluator) firstBucketStart() int64 {
	from := max(l.filter.Span.From, window.MinTime)
	tiers, cutoffs := l.cluster.Tiers, cmp.Or(l.stateOfAllNames, l.snapshotState).cutoffs
	return tiers[tiers.Finest(from, cutoffs.nodeRows)].Width.Floor(from)
}

// hasValuesMatchingFilter reports whether the counters of a metric show values in the filter's
// span, from a node that filter.Node accepts.
func (l *listingEvaluator) hasValuesMatchingFilter(m *metric) (bool, error) {
	if l.filter.Node != nil {
		nodes, err := l.nodesWithValues(m)
		return len(nodes) > 0, err
	}
	row, err := l.storedMetricRow(m)
	if err != nil {
		return false, err
	}
	c := row.Counters
	// If the stored rows already match, skip the head: more data cannot undo a match.
	if c.Count == 0 || !l.timeFilter(fleetRows).accepts(c.First, c.Last) {
		for _, bucket := range l.headBuckets(m.number) {
			c.Add(1, bucket.start, true)
		}
	}
	return c.Count > 0 && l.timeFilter(fleetRows).accepts(c.First, c.Last), l.countRow()
}

// findCandidateNodes sets l.candidateNodes at its first call, to the nodes whose time bounds overlap the
// filter's span. A node is removed once it is listed or turns out not to match.
func (l *listingEvaluator) findCandidateNodes() (err error) {
	if l.candidateNodes != nil {
		return nil
	}

	// The candidates serve all names.
	all := cmp.Or(l.stateOfAllNames, l.snapshotState)
	l.candidateNodes, err = l.activeNodes(l.timeFilterIn(all, nodeRows))
	l.livenessScan = l.newLivenessScan(l.ctx, l.candidateNodes, l.filter.Span.Intersect(all.retainedSpan(nodeRows)))
	if l.filter.Node != nil {
		l.livenessScan.acceptsNode = l.acceptsNode
	}
	return err
}

// acceptsNode reports whether a node is still a candidate and filter.Node accepts it. filter.Node
// is evaluated only once for each node.
func (l *listingEvaluator) acceptsNode(node uint32) bool {
	if !l.candidateNodes.Has(node) {
		return false
	}
	if l.filter.Node != nil && l.nodesCheckedByFilter.Add(node) && !l.filter.Node(l.nodes.ID(node)) {
		l.candidateNodes.Remove(node)
		return false
	}
	return true
}

// activeNodesOf returns the candidate nodes that had values of a metric, or were live in it, during
// the filter's span. The slice is unsorted, and valid until the next call.
func (l *listingEvaluator) activeNodesOf(m *metric) ([]uint32, error) {
	nodes, err := l.nodesWithValues(m)
	if err != nil {
		return nil, err
	}
	return l.appendLiveNodes(nodes, m)
}

// nodesWithValues returns the candidate nodes whose time range in a metric overlaps the filter's
// span. The range runs from the node's first to its last value. The slice is unsorted, and valid
// until the next call.
func (l *listingEvaluator) nodesWithValues(m *metric) ([]uint32, error) {
	spans, err := l.valueSpansOf(m)
	nodes := l.nodeBuf[:0]
	for node, s := range spans {
		if l.timeFilter(nodeRows).accepts(s.From, s.To-int64(l.cluster.Tiers.Base())) {
			nodes = append(nodes, node)
		}
	}
	return nodes, err
}

// valueSpansOf returns the time from the first to the last value of each candidate node in a metric.
// It may omit nodes without values in the filter's span.
func (l *listingEvaluator) valueSpansOf(m *metric) (map[uint32]window.Span, error) {
	if err := l.findCandidateNodes(); err != nil {
		return nil, err
	}

	nodes, incomplete := l.catalogue.appendNodesOf(l.nodeBuf[:0], m, l.timeFilter(fleetRows), l.candidateNodes)
	l.nodeBuf = nodes
	nodes = slices.DeleteFunc(nodes, func(n uint32) bool { return !l.acceptsNode(n) })
	if err := l.countRow(); err != nil || !incomplete && len(nodes) == 0 {
		return nil, err
	}
	slices.Sort(nodes)
	spans := make(map[uint32]window.Span, len(nodes))
	err := l.eachValueSpan(l.ctx, m, seriesChoice{listed: nodes, scan: incomplete, within: l.candidateNodes}, func(node uint32, s window.Span) {
		if l.acceptsNode(node) {
			spans[node] = spanset.Enclosing(spans[node], s)
		}
	})
	return spans, err
}

// familyLister evaluates a listing for a part of the metrics of one name.
type familyLister struct {
	*listingEvaluator
	name string
	sets labelSets

	// selected holds the positions of the visible metrics that meet the label conditions. It may lack
	// those that neither had values nor were live in the filter's span.
	selected *rows.NodeSet
	// matchCache caches the results of hasValuesMatchingFilter, keyed by position.
	matchCache map[uint32]bool
}

// familyNames returns the sorted names that the filter selects, and maybe some that have no metrics.
func (l *listingEvaluator) familyNames(times timeFilter) (names []string, err error) {
	if l.filter.Names == nil {
		names, err = l.allFamilyNames(times)
	} else {
		names = slices.Compact(slices.Sorted(slices.Values(l.filter.Names)))
	}

	isShadow := func(name string) bool { return strings.HasPrefix(name, rows.ShadowMark) }
	return slices.DeleteFunc(names, isShadow), err
}

// eachReader calls fn with a reader for each metric name that the filter selects. Meanwhile the view has the
// retention of that name.
func (l *listingEvaluator) eachReader(times timeFilter, fn func(*familyReader) error) error {
	names, err := l.familyNames(times)
	if err != nil {
		return err
	}

	defer l.liftRestrictionToName()
	for _, name := range names {
		l.restrictToName(name)
		r, err := l.readFamily(l.ctx, name, l.metricVisibility, l.filter.Labels...)
		if err = cmp.Or(err, l.countRow()); err == nil {
			err = fn(r)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// eachFamily calls fn for each part of the metrics that the filter selects. If needsArchive is not nil, it
// is asked before each chunk whether the archived metrics of the name can still add to the result.
func (l *listingEvaluator) eachFamily(needsArchive func(*archive.Family) bool, fn func(*familyLister) error) error {
	base := int64(l.cluster.Tiers.Base())
	times := timeFilter{firstBefore: l.filter.Span.To, lastFrom: l.firstBucketStart() - base}

	// Nothing that has expired is listed, and the archive may hold much of it.
	unexpired := func() timeFilter {
		oldest := l.snapshotState.oldestRetainedTime(fleetRows)
		return timeFilter{firstBefore: times.firstBefore, lastFrom: max(times.lastFrom, oldest-base)}
	}

	return l.eachReader(unexpired(), func(r *familyReader) error {
		visit := func(sets labelSets, positions *rows.NodeSet) error {
			return fn(&familyLister{listingEvaluator: l, name: r.name, sets: sets, selected: positions})
		}
		if err := r.visitResident(times, visit); err != nil {
			return err
		}

		if r.archived == nil || needsArchive != nil && !needsArchive(r.archived) {
			return nil
		}
		isNeeded := func(e archive.Extent) bool {
			return (needsArchive == nil || needsArchive(r.archived)) && (l.needsChunk == nil || l.needsChunk(r, e))
		}
		return r.eachChunk(unexpired(), isNeeded, visit)
	})
}

// collectLabelValues adds the values of a label in the selected metrics to the found set.
func (l *familyLister) collectLabelValues(label string, found map[string]bool) error {
	postings, err := l.sets.valuePostings(label, uint32(l.selected.Ceil(0)))
	if err != nil {
		return err
	}
	return l.collectKeys(postings, found)
}

// collectKeys adds the key of each posting that has a metric which the filter selects to the found set.
func (l *familyLister) collectKeys(postings []posting, found map[string]bool) error {
	if err := l.needEntries(len(found) + len(postings)); err != nil {
		return err
	}

	for _, p := range postings {
		if found[p.key] {
			continue
		}
		ok, err := l.anyMetricSelected(positionList{len(p.positions), func(i int) uint32 { return p.positions[i] }})
		if err != nil {
			return err
		}
		if ok {
			found[p.key] = true
			l.textBytes += len(p.key)
		}
	}
	return l.needEntries(len(found))
}

// positionList is a list of ascending positions.
type positionList struct {
	length int
	at     func(i int) uint32
}

// anyMetricSelected reports whether the filter selects any metric of a list.
func (l *familyLister) anyMetricSelected(positions positionList) (bool, error) {
	last := uint32(l.selected.Floor(int64(l.sets.count())))
	positions.length = sort.Search(positions.length, func(i int) bool { return positions.at(i) > last })

	mayBeLive := false
	for rest := positions; rest.length > 0; {
		var live bool
		rest.length, live = l.findLastWithValues(rest)
		mayBeLive = mayBeLive || live
		if rest.length < 0 {
			break
		}

		if ok, err := l.hasValuesAt(rest.at(rest.length)); ok || err != nil {
			return ok, err
		}
	}

	if !mayBeLive {
		return false, nil
	}
	return l.anyMetricLive(positions)
}

// findLastWithValues searches a list backwards for a selected metric that may have values in the filter's
// span. It returns its index or -1, and whether any metric that it examined may have been live then.
func (l *familyLister) findLastWithValues(positions positionList) (i int, mayBeLive bool) {
	times := l.timeFilter(fleetRows)
	within := l.retainedLivenessSpan()
	l.catalogue.mu.RLock()
	defer l.catalogue.mu.RUnlock()

	for i = positions.length - 1; i >= 0; i-- {
		if p := positions.at(i); l.selected.Has(p) {
			values, live := l.sets.boundsAt(p)
			mayBeLive = mayBeLive || live.Overlaps(within)
			if times.acceptsSpan(values) {
				break
			}
		}
	}
	return i, mayBeLive
}

// hasValuesAt is hasValuesMatchingFilter for a metric whose bounds the filter accepts.
func (l *familyLister) hasValuesAt(position uint32) (bool, error) {
	if _, ok := l.sets.(*archivedSets); ok && l.filter.Node == nil {
		return true, nil // its bounds are exact
	}
	if ok, known := l.matchCache[position]; known {
		return ok, nil
	}

	m, err := l.sets.metricAt(position)
	if err != nil {
		return false, err
	}
	ok, err := l.hasValuesMatchingFilter(m)

	if l.matchCache == nil {
		l.matchCache = make(map[uint32]bool)
	}
	l.matchCache[position] = ok
	return ok, err
}
