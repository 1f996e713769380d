package storage

import (
	"cmp"
	"math/big"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxSampledMissingNodes limits how many missing nodes are sampled to estimate the number of
// missing values. A larger sample improves the estimate, and costs half a microsecond per node and
// row.
const maxSampledMissingNodes = 256

// missingNodeFinder finds the nodes that have values in the previous window of a plan, but none in
// the queried window.
//
// It reads the node sets of fleet rows, but no sketches. For missing nodes it also reads their
// liveness and some sketch headers.
type missingNodeFinder struct {
	*scanner
	plan       *queryPlan
	nodeFilter *nodeFilter
	ended      *rows.NodeSet // if not nil, filterSilentNodes adds the nodes whose series have all ended
}

// find describes the missing nodes of a group, given the nodes with values in the queried window.
// It returns nil if the plan expects no nodes.
func (f missingNodeFinder) find(g metricGroup, reported *rows.NodeSet) (*window.Completeness, error) {
	if f.plan.previousSpan.Empty() {
		return nil, nil
	}
	c, missing, err := f.findSilentNodes(g, reported)
	if err == nil {
		err = f.estimateMissingValues(c, missing.nodes)
	}
	if err == nil {
		c.MissingNodes, err = f.listMissingNodes(missing.nodes, c.Before)
	}
	if err == nil {
		err = f.describeReplacedNodes(c, missing)
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// findSilentNodes counts the expected nodes, and returns the missing ones.
func (f missingNodeFinder) findSilentNodes(g metricGroup, reported *rows.NodeSet) (*window.Completeness, silentNodes, error) {
	before := f.plan.grid.alignOutward(f.plan.previousSpan)
	nodes, err := f.findNodes(g.metrics, f.plan.grid.cover(before))
	if err != nil {
		return nil, silentNodes{}, err
	}
	if err := f.memory.Need(querymem.Nodes, nodes.Count, nodeNumberBytes); err != nil {
		return nil, silentNodes{}, err
	}

	expected := f.nodeFilter.filter(nodes.AppendTo(nil))
	c := &window.Completeness{Before: before, Reported: reported.Count, Expected: len(expected)}
	absent := slices.DeleteFunc(expected, reported.Has)
	if err := f.memory.Need(querymem.Nodes, len(absent), absentNodeBytes); err != nil {
		return nil, silentNodes{}, err
	}

	missing, err := f.filterSilentNodes(absent, before)
	c.Missing = len(missing.nodes)
	return c, missing, err
}

// estimateMissingValues estimates how many values the missing nodes would have sent. It counts
// their values in the previous window. It scales the count by time, because the retained node rows
// may not fit that window exactly.
func (f missingNodeFinder) estimateMissingValues(c *window.Completeness, missing []uint32) error {
	if len(missing) == 0 || f.plan.onlyNamesMissingNodes {
		return nil
	}
	some := missing
	if len(missing) > maxSampledMissingNodes { // take an evenly spaced sample
		some = make([]uint32, maxSampledMissingNodes)
		for i := range some {
			some[i] = missing[i*len(missing)/maxSampledMissingNodes]
		}
	}
	counts, seconds, err := f.countPreviousValues(some)
	if c.Unknown = seconds == 0; err != nil || c.Unknown {
		return err
	}
	var count uint64
	for _, n := range counts {
		count += n
	}
	share := big.NewRat(f.plan.span.Seconds(), seconds)
	c.Estimated = evaluate.ScaleCount(count, share.Mul(share, big.NewRat(int64(len(missing)), int64(len(some)))))
	return nil
}

// countPreviousValues counts the values of each of the ascending nodes in the previous window, widened
// to the retained node rows. It also returns the length of that window, which is 0 if it has expired.
func (f missingNodeFinder) countPreviousValues(nodes []uint32) (counts []uint64, seconds int64, _ error) {
	grid := f.newRowGrid(nodeRows, nil)
	before, counts := grid.alignOutward(f.plan.previousSpan), make([]uint64, len(nodes))
	if before.Empty() {
		return counts, 0, nil
	}
	metrics, err := f.listSources(sourceRequest{span: before, kind: nodeRows, nodes: newNodeSet(nodes)})
	if err != nil {
		return nil, 0, err
	}
	reader := f.newNodeRowReader(nodes, nodeRows)
	add := func(at int, r evaluate.Row) error {
		n, err := sketch.CompactCount(r.Sketch)
		if err != nil {
			return f.RowError(r, err)
		}
		counts[at] += n
		return nil
	}
	return counts, before.Seconds(), f.eachBucket(metrics, grid.cover(before), func(b bucketRows) error { return reader.read(b, add) })
}

// listMissingNodes returns the first window.MaxMissingNamed missing nodes in order of ID. Each has the
// time at which it was last seen.
func (f missingNodeFinder) listMissingNodes(missing []uint32, before window.Span) (list []window.MissingNode, err error) {
	missing = f.sortedByID(missing)[:min(len(missing), window.MaxMissingNamed)]
	var lastSeen map[uint32]int64
	if len(missing) > 0 && !f.plan.onlyNamesMissingNodes {
		lastSeen, err = f.findLastSeen(missing, before)
	}
	for _, node := range missing {
		list = append(list, window.MissingNode{Node: f.nodes.ID(node), LastSeen: lastSeen[node]})
	}
	return list, err
}

// describeReplacedNodes sets c.Replaced and c.NotReplaced.
func (f missingNodeFinder) describeReplacedNodes(c *window.Completeness, missing silentNodes) error {
	replaced, err := f.findReplacedNodes(missing, c.Before)
	if err != nil || replaced.Count == 0 {
		return err
	}

	lost, err := f.listMissingNodes(slices.DeleteFunc(missing.nodes, replaced.Has), c.Before)
	if f.reachedRowLimit(err) { // the complete list is still right
		return nil
	}
	c.Replaced, c.NotReplaced = replaced.Count, lost
	return err
}

// findLastSeen returns the end of each node's last value. It lies in the previous window, or later if the
// node has resumed.
func (f missingNodeFinder) findLastSeen(nodes []uint32, before window.Span) (map[uint32]int64, error) {
	lastSeen := make(map[uint32]int64, len(nodes))
	for _, node := range nodes {
		lastSeen[node] = window.MinTime + int64(f.cluster.Tiers.Base())
	}

	since := window.Span{From: before.From, To: window.MaxTime}
	return lastSeen, f.selection.selected.eachIn(since, newNodeSet(nodes), forEachMetric(func(m *metric) error {
		err := f.eachValueSpan(f.ctx, m, seriesChoice{listed: nodes}, func(node uint32, s window.Span) {
			if at, ok := lastSeen[node]; ok {
				lastSeen[node] = max(at, s.To)
			}
		})
		return cmp.Or(err, f.countRow())
	}))
}

// absentNodeLiveness summarises the liveness of a node that has no values in the window.
type absentNodeLiveness struct {
	liveInWindow    bool     // one of the node's selected series was live in the query's window
	seriesEnded     bool     // a selected series that was live in the previous window has ended
	hasSilentSeries bool     // a selected series has stopped without being ended
	stoppedServices []string // job labels of the series that have stopped
}

// silentNodes are the absent nodes that have not ended their series.
type silentNodes struct {
	nodes    []uint32             // ascending
	liveness []absentNodeLiveness // of each node; nil for quarantined values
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
func (f missingNodeFinder) filterSilentNodes(absent []uint32, before window.Span) (silentNodes, error) {
	if len(absent) == 0 || f.plan.query.Quarantined {
		return silentNodes{nodes: absent}, nil
	}

	base, services := f.cluster.Tiers.Base(), make(serviceNameCache)
	found := make([]absentNodeLiveness, len(absent))
	since := window.Span{From: before.From, To: f.plan.span.To}
	err := f.eachSeriesOf(absent, f.selection.selected, since, func(i int, m *metric, last rows.LiveSpan) {
		a := &found[i]
		switch {
		case liveTimeOfSpan(last, base).To <= before.From:
			return
		case last.Reported && liveTimeOfSpan(last, base).Overlaps(f.plan.span):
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
		return silentNodes{}, err
	}
	for i, a := range found {
		if f.ended != nil && a.seriesEnded && !a.hasSilentSeries && !a.liveInWindow {
			f.ended.Add(absent[i])
		}
	}
	absent, found = dropLiveOrEndedNodes(absent, found)
	if len(absent) == 0 || f.selection.selected.exact == nil && len(f.selection.selected.conditions) == 0 {
		return silentNodes{absent, found}, nil // if the query selects every label set of the name, no other one can be live
	}

	named, err := f.readFamily(f.ctx, f.selection.selector.Name(), f.selection.metricVisibility)
	if err != nil {
		return silentNodes{}, err
	}
	isSelected := make(map[uint32]bool)
	err = f.eachSeriesOf(absent, named, f.plan.span, func(i int, m *metric, last rows.LiveSpan) {
		if _, known := isSelected[m.number]; !known {
			isSelected[m.number] = f.selection.matches(m)
		}
		if a := &found[i]; !isSelected[m.number] && !a.liveInWindow && liveTimeOfSpan(last, base).Overlaps(f.plan.span) {
			a.liveInWindow = slices.Contains(a.stoppedServices, services.serviceOf(m))
		}
	})
	absent, found = dropLiveOrEndedNodes(absent, found)
	return silentNodes{absent, found}, err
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

// eachSeriesOf calls fn for each series of the given nodes, which must be ascending, with its last live
// span that begins before the end of the queried window. It may skip metrics that were not live in a
// span. The first argument of fn is an index into nodes.
func (f missingNodeFinder) eachSeriesOf(nodes []uint32, metrics *familyReader, span window.Span, fn func(i int, m *metric, last rows.LiveSpan)) error {
	scan := f.newLivenessScan(f.ctx, newNodeSet(nodes), span)
	visit := func(m *metric, group uint32, row *rows.LivenessRow) error {
		i, _ := slices.BinarySearch(nodes, group*rows.GroupSize)
		for ; i < len(nodes) && nodes[i]/rows.GroupSize == group; i++ {
			slot := nodes[i] % rows.GroupSize
			if row.Present&(1<<slot) == 0 {
				continue
			}

			for _, s := range slices.Backward(row.Series[slot].Spans) {
				if s.First < f.plan.span.To {
					fn(i, m, s)
					break
				}
			}
		}
		return nil
	}

	return metrics.each(overlapping(span), func(sets labelSets, positions *rows.NodeSet) error {
		return scan.eachRowAt(sets, positions, visit)
	})
}

// serviceNameCache caches the job label of metrics, because labels are slow to parse.
type serviceNameCache map[uint32]string

// serviceOf returns the resource label job of m, or else its ordinary label job, or else "".
func (c serviceNameCache) serviceOf(m *metric) string {
	service, ok := c[m.number]
	if ok || !strings.Contains(m.name, "job=") {
		return service
	}
	for _, l := range window.Metric(m.name).Labels() {
		if l.Name == window.ResourcePrefix+"job" || l.Name == "job" && service == "" {
			service = l.Value
		}
	}
	c[m.number] = service
	return service
}

// windowBefore returns the span that directly precedes the given one and has the same length. It is
// used to find missing nodes. The result is false if the query reports no missing nodes, which is
// the case with ByNode, GroupBy, steps, MaxShare, Hours or Except, or without a start time.
func windowBefore(q window.Query, covered window.Span) (window.Span, bool) {
	if q.ByNode || q.MaxShare != 0 || len(q.GroupBy) > 0 || q.HasSteps() || q.OmitsTime() || q.ByWeekPart() {
		return window.Span{}, false
	}
	if q.Span.IsAll() || covered.Empty() || covered.From-covered.Seconds() < window.MinTime {
		return window.Span{}, false
	}
	return window.Span{From: covered.From - covered.Seconds(), To: covered.From}, true
}
