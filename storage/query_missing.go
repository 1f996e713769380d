package storage

import (
	"cmp"
	"math"
	"math/big"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxSampledMissingNodes limits how many missing nodes are sampled to estimate the number of
// missing values. A larger sample improves the estimate, and costs half a microsecond per node and
// row.
const maxSampledMissingNodes = 256

// subqueryForSpan returns a new execution that reads the same snapshot and group of metrics over
// another span. If fleet is true it reads fleet rows, and otherwise node rows.
func (s *queryExecution) subqueryForSpan(span window.Span, fleet bool) *queryExecution {
	o := &queryExecution{view: s.view, ctx: s.ctx, query: s.query, readsFleetRows: fleet, currentResultGroup: s.currentResultGroup, lowResolutionSpans: s.lowResolutionSpans, coarseSpans: s.coarseSpans}
	o.span = o.newFinestTierFinder().alignOutward(span)
	o.planCover()
	return o
}

// eachBucket calls fn for every bucket of every metric in s.currentResultGroup.
func (s *queryExecution) eachBucket(fn func(bucketRows) error) error {
	for _, t := range s.currentResultGroup.metrics {
		s.metricSnapshot = t
		if err := s.eachBucketOfCurrentMetric(fn); err != nil {
			return err
		}
	}
	return nil
}

// computeCompleteness finds the missing nodes, which have values in the previous window but none in
// the queried window. The span argument is the previous window. The bound callback then computes
// how far the missing values could move the median.
//
// It reads the node sets of fleet rows, but no sketches. For missing nodes it also reads their
// liveness and some sketch headers.
func (s *queryExecution) computeCompleteness(span window.Span, bound func(*window.Completeness)) error {
	before := s.subqueryForSpan(span, s.readsFleetRows)
	if before.span.Empty() {
		return nil // the window before the queried one has expired, so no nodes are expected
	}
	if err := before.collectNodesWithValues(); err != nil {
		return err
	}
	expected := before.nodeSet.AppendTo(nil)
	expected = slices.DeleteFunc(expected, func(n uint32) bool { return !s.isNodeSelected(n) })
	c := &window.Completeness{Before: before.span, Reported: s.nodeSet.Count, Expected: len(expected)}
	missing, err := s.filterSilentNodes(slices.DeleteFunc(expected, s.nodeSet.Has), before.span)
	if err != nil {
		return err
	}
	c.Missing = len(missing)
	if err := s.estimateMissingValues(c, span, missing); err != nil {
		return err
	}
	if err := s.listMissingNodes(c, missing); err != nil {
		return err
	}
	bound(c)
	s.completeness = c
	return nil
}

// collectNodesWithValues adds the nodes with values in the span to s.nodeSet.
func (s *queryExecution) collectNodesWithValues() error {
	return s.eachBucket(func(src bucketRows) error {
		if src.fleetRow.Sketch != nil {
			if err := s.nodeSet.Union(src.fleetRow.Set, s.nodes.Len()); err != nil {
				return s.rowError(s.metric, rows.FleetTable(src.Width), window.AllNodes, src.Bucket, err)
			}
		}
		for _, c := range src.headBuckets {
			for _, d := range c.deltas {
				s.nodeSet.Add(d.nodeNumber)
			}
		}
		return s.countRowAgainstLimit()
	})
}

// estimateMissingValues estimates how many values the missing nodes would have sent. It counts
// their values in the previous window. It scales the count by time, because the retained node rows
// may not fit that window exactly.
func (s *queryExecution) estimateMissingValues(c *window.Completeness, span window.Span, missing []uint32) error {
	if len(missing) == 0 || s.needsOnlyMissingNodeIDs {
		return nil
	}
	before := s.subqueryForSpan(span, false)
	if c.Unknown = before.span.Empty(); c.Unknown {
		return nil
	}
	some := missing
	if len(missing) > maxSampledMissingNodes { // take an evenly spaced sample
		some = make([]uint32, maxSampledMissingNodes)
		for i := range some {
			some[i] = missing[i*len(missing)/maxSampledMissingNodes]
		}
	}
	targets, err := before.chooseMetricsOrTotals(before.span, newNodeSet(some))
	if err != nil {
		return err
	}
	before.currentResultGroup = &resultGroup{metrics: targets}
	var count uint64
	g := before.newNodeRowReader(some, func(_ int, g bufferedRow) error {
		n, err := sketch.CompactCount(g.sketch)
		if err != nil {
			return s.rowError(g.metric, rows.NodeTable(g.Width), s.nodes.ID(g.node), g.Bucket, err)
		}
		count += n
		return nil
	})
	if err := before.eachBucket(g.readBucket); err != nil {
		return err
	}
	share := big.NewRat(s.alignedWindow.Seconds(), before.span.Seconds())
	c.Estimated = multiplyCountRoundingUp(count, share.Mul(share, big.NewRat(int64(len(missing)), int64(len(some)))))
	return nil
}

// multiplyCountRoundingUp returns count times a positive fraction, rounded up and capped at
// MaxInt64.
func multiplyCountRoundingUp(count uint64, share *big.Rat) uint64 {
	n := new(big.Int).SetUint64(count)
	n.Mul(n, share.Num()).Add(n, share.Denom()).Sub(n, big.NewInt(1)).Quo(n, share.Denom())
	if !n.IsInt64() {
		return math.MaxInt64
	}
	return n.Uint64()
}

// listMissingNodes sets c.MissingNodes to the first window.MaxMissingNamed missing nodes in order
// of ID. Each has the time at which it was last seen.
func (s *queryExecution) listMissingNodes(c *window.Completeness, missing []uint32) error {
	if len(missing) == 0 {
		return nil
	}
	slices.SortFunc(missing, func(a, b uint32) int { return strings.Compare(s.nodes.ID(a), s.nodes.ID(b)) })
	missing = missing[:min(len(missing), window.MaxMissingNamed)]
	for _, node := range missing {
		c.MissingNodes = append(c.MissingNodes, window.MissingNode{Node: s.nodes.ID(node)})
	}
	if s.needsOnlyMissingNodeIDs {
		return nil
	}
	last := make(map[uint32]int64, len(missing))
	for _, node := range missing {
		last[node] = window.MinTime
	}
	// Find each node's last value. It lies in the previous window, or later if the node has
	// resumed.
	since := window.Span{From: c.Before.From, To: window.MaxTime}
	for _, m := range s.matchingMetricsIn(since, newNodeSet(missing)) {
		t, err := s.view.newMetricSnapshot(m)
		if err == nil {
			err = s.lookUpSeries(t, missing, func(node uint32, c rows.Counters) {
				if c.Count > 0 {
					last[node] = max(last[node], c.Last)
				}
			})
		}
		if err = cmp.Or(err, s.countRowAgainstLimit()); err != nil {
			return err
		}
		for _, bucket := range t.headBuckets {
			for _, d := range bucket.deltas {
				if at, ok := last[d.nodeNumber]; ok {
					last[d.nodeNumber] = max(at, bucket.start)
				}
			}
		}
	}
	for i, node := range missing {
		c.MissingNodes[i].LastSeen = last[node] + int64(s.cluster.Tiers.Base())
	}
	return nil
}

// absentNodeLiveness summarises the liveness of a node that has no values in the window.
type absentNodeLiveness struct {
	liveInWindow    bool     // one of the node's selected series was live in the query's window
	seriesEnded     bool     // a selected series that was live in the previous window has ended
	hasSilentSeries bool     // a selected series has stopped without being ended
	stoppedServices []string // job labels of the series that have stopped
}

// filterSilentNodes returns the absent nodes that went silent without ending their series. The
// absent argument lists, in ascending order, the nodes that have values in the previous window but
// none in the queried window. That slice is overwritten.
//
// A node is not silent if one of its selected series sent a liveness report in the queried window.
// Nor is it silent if another label set of the same name and service was live on it.
//
// Liveness is not recorded before ClusterFormat2, or for quarantined values. In those cases all
// absent nodes are returned.
func (s *queryExecution) filterSilentNodes(absent []uint32, before window.Span) ([]uint32, error) {
	if len(absent) == 0 || s.query.Quarantined {
		return absent, nil
	}
	named := func(m *metric) bool {
		return m.family == s.selection.family && s.selection.metricVisibility.includes(m)
	}
	// Test all metrics of the name against the selector, not just the metrics that the query read.
	// A series may be live although its metric has no values near the window.
	matches := make(map[*metric]bool)
	all := s.selection.usesLabelIndex && len(s.selection.filters) == 0
	selected := func(m *metric) bool {
		if all {
			return named(m)
		}
		match, ok := matches[m]
		if !ok && named(m) {
			match = s.selection.matches(m)
			matches[m] = match
		}
		return match
	}
	base, services := s.cluster.Tiers.Base(), make(serviceNameCache)
	found := make([]absentNodeLiveness, len(absent))
	err := s.eachSeriesOf(absent, selected, func(i int, m *metric, spans []rows.LiveSpan) {
		a := &found[i]
		last, ok := lastSpanBefore(spans, s.alignedWindow.To)
		switch {
		case !ok || liveTimeOfSpan(last, base).To <= before.From:
			return
		case last.Reported && liveTimeOfSpan(last, base).Overlaps(s.alignedWindow):
			// Require an explicit liveness report. Without one, the series is live only because it
			// has values before and after the window.
			a.liveInWindow = true
			return
		case last.Signal == rows.SignalEnd:
			a.seriesEnded = true
			return
		}
		a.hasSilentSeries = true
		if service := services.serviceOf(m); !slices.Contains(a.stoppedServices, service) {
			a.stoppedServices = append(a.stoppedServices, service)
		}
	})
	if err != nil {
		return nil, err
	}
	if absent, found = dropLiveOrEndedNodes(absent, found); all {
		return absent, nil // the query selects every label set of the name, so no other label set can be live
	}

	sibling := func(m *metric) bool { return named(m) && !selected(m) }
	err = s.eachSeriesOf(absent, sibling, func(i int, m *metric, spans []rows.LiveSpan) {
		a := &found[i]
		if last, ok := lastSpanBefore(spans, s.alignedWindow.To); ok && !a.liveInWindow && liveTimeOfSpan(last, base).Overlaps(s.alignedWindow) {
			a.liveInWindow = slices.Contains(a.stoppedServices, services.serviceOf(m))
		}
	})
	absent, _ = dropLiveOrEndedNodes(absent, found)
	return absent, err
}

// dropLiveOrEndedNodes removes the nodes that are not missing: those that were live in the window,
// and those whose series have all ended. found[i] describes nodes[i], and both slices are filtered
// in place.
func dropLiveOrEndedNodes(nodes []uint32, found []absentNodeLiveness) ([]uint32, []absentNodeLiveness) {
	n := 0
	for i, a := range found {
		if !a.liveInWindow && (a.hasSilentSeries || !a.seriesEnded) {
			nodes[n], found[n] = nodes[i], a
			n++
		}
	}
	return nodes[:n], found[:n]
}

// lastSpanBefore returns the last span that begins before t.
func lastSpanBefore(spans []rows.LiveSpan, t int64) (rows.LiveSpan, bool) {
	for _, s := range slices.Backward(spans) {
		if s.First < t {
			return s, true
		}
	}
	return rows.LiveSpan{}, false
}

// eachSeriesOf calls fn with the live spans of each series of the given nodes, which must be
// ascending. The want callback selects the metrics. The first argument of fn is an index into
// nodes.
func (s *queryExecution) eachSeriesOf(nodes []uint32, want func(*metric) bool, fn func(i int, m *metric, spans []rows.LiveSpan)) error {
	if len(nodes) == 0 {
		return nil
	}
	groups := make([]uint32, len(nodes))
	for i, n := range nodes {
		groups[i] = n / rows.GroupSize
	}
	return s.eachLivenessRow(s.ctx, slices.Compact(groups), newNodeSet(nodes), want, func(k rows.LivenessKey, row *rows.LivenessRow) {
		i, _ := slices.BinarySearch(nodes, k.Group*rows.GroupSize)
		for ; i < len(nodes) && nodes[i]/rows.GroupSize == k.Group; i++ {
			if slot := nodes[i] % rows.GroupSize; row.Present&(1<<slot) != 0 {
				fn(i, s.metrics[k.Metric], row.Series[slot].Spans)
			}
		}
	})
}

// serviceNameCache caches the job label of metrics, because labels are slow to parse.
type serviceNameCache map[*metric]string

// serviceOf returns the resource label job of m, or else its ordinary label job, or else "".
func (c serviceNameCache) serviceOf(m *metric) string {
	service, ok := c[m]
	if ok || !strings.Contains(m.name, "job=") {
		return service
	}
	for _, l := range window.Metric(m.name).Labels() {
		if l.Name == window.ResourcePrefix+"job" || l.Name == "job" && service == "" {
			service = l.Value
		}
	}
	c[m] = service
	return service
}
