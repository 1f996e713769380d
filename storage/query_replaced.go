package storage

import (
	"cmp"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxHandOverSeconds is how long a node may keep sending after its successor has started. With more, a
	// scale-up hides a later loss for longer. With less, the nodes of a slow roll-out are called missing.
	maxHandOverSeconds = 10 * 60

	// stoppedAfterSeconds is how far a node must lag behind the newest of its service to count as stopped. It
	// exceeds the usual export interval of a minute.
	stoppedAfterSeconds = 90

	// tenureBytes estimates the memory of a tenure in its map and its lists.
	tenureBytes = 150
)

// tenure is the time from the first to the last sign of life of a node in one service.
type tenure struct {
	node        uint32
	first, last int64
}

// findReplacedNodes returns those of the ascending missing nodes that have a successor in each service in
// which they have stopped. A node without a service has none.
func (f missingNodeFinder) findReplacedNodes(missing []uint32, before window.Span) (*rows.NodeSet, error) {
	replaced := new(rows.NodeSet)
	if len(missing) == 0 || f.plan.query.Quarantined {
		return replaced, nil
	}

	// Find the services of the missing nodes.
	names := make(serviceNameCache)
	missingByService := make(map[string]*rows.NodeSet)
	since := window.Span{From: before.From, To: f.plan.span.To}
	err := f.eachSeriesOf(missing, f.selection.selected, since, func(i int, m *metric, last rows.LiveSpan) {
		if last.Last < before.From {
			return
		}
		service := names.serviceOf(m)
		if missingByService[service] == nil {
			missingByService[service] = new(rows.NodeSet)
		}
		missingByService[service].Add(missing[i])
	})
	if err != nil {
		return nil, err
	}

	services := slices.DeleteFunc(slices.Collect(maps.Keys(missingByService)), func(s string) bool { return s == "" })
	tenures, err := f.readTenures(services, since, names)
	if err != nil {
		return nil, err
	}

	lost := new(rows.NodeSet)
	for service, nodes := range missingByService {
		succeeded := matchSuccessors(slices.Collect(maps.Values(tenures[service])), nodes, f.plan.span)
		for node := range nodes.All {
			if succeeded.Has(node) {
				replaced.Add(node)
			} else {
				lost.Add(node)
			}
		}
	}
	for node := range lost.All {
		replaced.Remove(node)
	}
	return replaced, nil
}

// readTenures returns the tenures in a span of the selected nodes, by service and node. It reads all label
// sets of the metric's name, because a node is not new if it merely begins to send the selected ones.
func (f missingNodeFinder) readTenures(services []string, span window.Span, names serviceNameCache) (map[string]map[uint32]tenure, error) {
	if len(services) == 0 {
		return nil, nil
	}
	metrics, err := f.readFamily(f.ctx, f.selection.selector.Name(), f.selection.metricVisibility, match.In("job", services...))
	if err != nil {
		return nil, err
	}

	tenures := make(map[string]map[uint32]tenure)
	count := 0
	visit := func(m *metric, group uint32, row *rows.LivenessRow) error {
		service := names.serviceOf(m)
		if tenures[service] == nil {
			tenures[service] = make(map[uint32]tenure)
		}

		for slot := range rows.SetBits(row.Present) {
			node, spans := group*rows.GroupSize+uint32(slot), row.Series[slot].Spans
			t := tenure{node: node, first: spans[0].First, last: spans[len(spans)-1].Last}
			if t.first >= span.To || t.last < span.From || !f.nodeFilter.selects(node) {
				continue
			}

			if known, ok := tenures[service][node]; ok {
				t.first, t.last = min(t.first, known.first), max(t.last, known.last)
			} else {
				count++
			}
			tenures[service][node] = t
		}
		return f.memory.Need(querymem.Nodes, count, tenureBytes)
	}

	scan := f.newLivenessScan(f.ctx, nil, span)
	return tenures, metrics.each(overlapping(span), func(sets labelSets, positions *rows.NodeSet) error {
		return scan.eachRowAt(sets, positions, visit)
	})
}

// matchSuccessors returns the stopped nodes of a service that have a successor. It reorders the tenures.
//
// A successor replaces one node. It starts in the second half of that node's tenure or later, and at most
// maxHandOverSeconds before its end, and outlives it. So a service that shrinks always keeps missing nodes.
func matchSuccessors(tenures []tenure, missing *rows.NodeSet, queried window.Span) *rows.NodeSet {
	// The node that stopped last has the fewest candidates, so it chooses first. This includes nodes that
	// stopped within the window, whose successors must not hide an earlier loss.
	slices.SortFunc(tenures, func(a, b tenure) int { return cmp.Or(cmp.Compare(b.last, a.last), cmp.Compare(a.node, b.node)) })

	succeeded := new(rows.NodeSet)
	var starts []int64 // of the unmatched nodes that have outlived the current one, ascending
	for _, t := range tenures {
		hasStopped := missing.Has(t.node) || t.last < min(tenures[0].last, queried.To)-stoppedAfterSeconds
		earliest := max(t.last-maxHandOverSeconds, (t.first+t.last)/2+1)
		if i, _ := slices.BinarySearch(starts, earliest); hasStopped && i < len(starts) {
			starts = slices.Delete(starts, i, i+1)
			succeeded.Add(t.node)
		}

		// A successor that has vanished unnoticed replaces nothing.
		if t.last >= queried.From || succeeded.Has(t.node) || missing.Has(t.node) {
			i, _ := slices.BinarySearch(starts, t.first)
			starts = slices.Insert(starts, i, t.first)
		}
	}
	return succeeded
}
