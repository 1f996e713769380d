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
	// maxHandOverSeconds is how long a roll-out may run a node beside its successor, or pause between two nodes.
	// With more, a scale-up and the later loss of all older nodes pass for one. With less, the nodes of a slow
	// roll-out are called missing.
	maxHandOverSeconds = 10 * 60

	// stoppedAfterSeconds is how far a node must lag behind the newest of its service to count as stopped. It
	// exceeds the usual export interval of a minute, by which a node may also seem to outlast its successor's start.
	stoppedAfterSeconds = 90

	// These estimate the memory of a tenure in its lists, and that of the index for one row of nodes.
	tenureBytes      = 80
	tenureGroupBytes = 4*rows.GroupSize + 64
)

// tenure is the time from the first to the last sign of life of a node in one service.
type tenure struct {
	node        uint32
	first, last int64

	hasStopped bool
	inRollOut  bool
}

// earliestSuccessor returns the time from which a new node can replace t. Nodes that were started together do not
// replace each other, so that time lies in the second half of t.
func (t tenure) earliestSuccessor(inRollOut bool) int64 {
	overlap := int64(stoppedAfterSeconds)
	if inRollOut {
		overlap = maxHandOverSeconds
	}
	return max(t.last-overlap, (t.first+t.last)/2+1)
}

// findReplacedNodes returns the silent nodes that have a successor in each service in which they have stopped. A
// node without a service has none.
func (f missingNodeFinder) findReplacedNodes(silent silentNodes, before window.Span) (*rows.NodeSet, error) {
	missingByService := make(map[string]*rows.NodeSet)
	for i, liveness := range silent.liveness {
		for _, service := range liveness.stoppedServices {
			if missingByService[service] == nil {
				missingByService[service] = new(rows.NodeSet)
			}
			missingByService[service].Add(silent.nodes[i])
		}
	}

	services := slices.DeleteFunc(slices.Collect(maps.Keys(missingByService)), func(s string) bool { return s == "" })
	tenures, err := f.readTenures(services, window.Span{From: before.From, To: f.plan.span.To})
	if err != nil {
		return nil, err
	}

	replaced, lost := new(rows.NodeSet), new(rows.NodeSet)
	for service, nodes := range missingByService {
		succeeded := matchSuccessors(tenures[service], nodes, f.plan.span)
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

// readTenures returns the tenures in a span of the selected nodes, by service. It reads all label
// sets of the metric's name, because a node is not new if it merely begins to send the selected ones.
func (f missingNodeFinder) readTenures(services []string, span window.Span) (map[string][]tenure, error) {
	if len(services) == 0 {
		return nil, nil
	}
	metrics, err := f.readFamily(f.ctx, f.selection.selector.Name(), f.selection.metricVisibility, match.In("job", services...))
	if err != nil {
		return nil, err
	}

	// A node has many series, so its tenure is looked up once for each row of nodes.
	type serviceGroup struct {
		service string
		group   uint32
	}
	ordinalsByGroup := make(map[serviceGroup]*[rows.GroupSize]int32) // in the service's list, from 1
	tenures := make(map[string][]tenure)
	names := make(serviceNameCache)
	sizeBytes := 0

	visit := func(m *metric, group uint32, row *rows.LivenessRow) error {
		key := serviceGroup{names.serviceOf(m), group}
		ordinals := ordinalsByGroup[key]
		if ordinals == nil {
			ordinals = new([rows.GroupSize]int32)
			ordinalsByGroup[key] = ordinals
			sizeBytes += tenureGroupBytes
		}

		list := tenures[key.service]
		for slot := range rows.SetBits(row.Present) {
			spans := row.Series[slot].Spans
			t := tenure{node: group*rows.GroupSize + uint32(slot), first: spans[0].First, last: spans[len(spans)-1].Last}
			if t.first >= span.To || t.last < span.From {
				continue
			}

			if ordinals[slot] > 0 {
				known := &list[ordinals[slot]-1]
				known.first, known.last = min(known.first, t.first), max(known.last, t.last)
			} else if f.nodeFilter.selects(t.node) {
				list = append(list, t)
				ordinals[slot] = int32(len(list))
				sizeBytes += tenureBytes
			}
		}
		tenures[key.service] = list
		return f.memory.Need(querymem.Nodes, 1, sizeBytes)
	}

	scan := f.newLivenessScan(f.ctx, nil, span)
	return tenures, metrics.each(overlapping(span), func(sets labelSets, positions *rows.NodeSet) error {
		return scan.eachRowAt(sets, positions, visit)
	})
}

// matchSuccessors returns the stopped nodes of a service that have a successor. It reorders the tenures.
//
// A successor replaces one node, and outlives it. So a service that shrinks always keeps missing nodes.
func matchSuccessors(tenures []tenure, missing *rows.NodeSet, queried window.Span) *rows.NodeSet {
	// The node that stopped last has the fewest candidates, so it chooses first. This includes nodes that
	// stopped within the window, whose successors must not hide an earlier loss.
	slices.SortFunc(tenures, func(a, b tenure) int { return cmp.Or(cmp.Compare(b.last, a.last), cmp.Compare(a.node, b.node)) })

	for i, t := range tenures {
		tenures[i].hasStopped = missing.Has(t.node) || t.last < min(tenures[0].last, queried.To)-stoppedAfterSeconds
	}
	markRollOuts(tenures)

	succeeded := new(rows.NodeSet)
	var starts []int64 // of the unmatched nodes that have outlived the current one, ascending
	for _, t := range tenures {
		if i, _ := slices.BinarySearch(starts, t.earliestSuccessor(t.inRollOut)); t.hasStopped && i < len(starts) {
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

// markRollOuts sets inRollOut in tenures that descend by their end. A roll-out is a run of stops that leaves only
// new nodes. If an old node keeps running, earlier starts were a scale-up, and must not hide a loss.
func markRollOuts(tenures []tenure) {
	oldestSurvivor := window.MaxTime
	for len(tenures) > 0 {
		n := 1
		for n < len(tenures) && tenures[0].hasStopped && tenures[n].hasStopped && tenures[n-1].last-tenures[n].last <= maxHandOverSeconds {
			n++
		}

		firstStop := tenures[n-1]
		isRollOut := oldestSurvivor >= firstStop.earliestSuccessor(true)
		for i := range n {
			tenures[i].inRollOut = isRollOut
			oldestSurvivor = min(oldestSurvivor, tenures[i].first)
		}
		tenures = tenures[n:]
	}
}
