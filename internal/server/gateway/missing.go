package gateway

import (
	"cmp"
	"maps"
	"math/big"
	"slices"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/parts"
	"github.com/distributed-median-tracker/dmt/window"
)

// suspectBytes estimates the memory of a node that a cluster misses, in all messages and maps of its examination.
const suspectBytes = 700

// findMissingNodes combines the absences of all clusters, whose streams must have ended. A node that one cluster
// misses may have moved to another, so it asks all of them about such nodes. It returns nil if the query reports
// no missing nodes.
func (r *mergeRun) findMissingNodes() (*window.Completeness, error) {
	var (
		c         window.Completeness
		known     []*participant // the clusters that know the metric
		withNodes int            // the number of clusters that have counted nodes
		suspects  int            // with repetitions
		sizeBytes int            // of their names
	)
	missing := make(map[string]int64) // the time at which each was last seen

	for _, st := range r.streams {
		if st.head.GetUnknown() != "" {
			continue
		}
		a := st.end.GetAbsence()
		if a == nil || len(r.options.Query.GroupBy) > 0 {
			r.warnings = st.end.GetWarnings()
			return nil, nil
		}

		known = append(known, st.participant)
		c.Before = parts.SpanFromProto(a.GetBefore())
		c.Reported += int(a.GetReported())
		c.Expected += int(a.GetExpected())
		if a.GetReported()+a.GetExpected() > 0 {
			withNodes++
		}

		suspects += len(a.GetSilent())
		if err := r.memory.Need(querymem.Nodes, suspects, suspectBytes); err != nil {
			return nil, err
		}
		for _, n := range a.GetSilent() {
			missing[n.GetNode()] = 0 // examineSuspects sets the time
			sizeBytes += len(n.GetNode())
		}
	}
	c.NodesUpperBound = withNodes > 1

	switch {
	case len(known) == 0:
		return nil, nil
	case len(missing) == 0:
		return &c, nil
	case sizeBytes > federation.MaxSuspectBytes:
		r.warnings = []string{
			"missing nodes were not looked for, because the clusters miss too many: select fewer nodes",
		}
		return nil, nil
	}

	replaced, ok, err := r.examineSuspects(known, &c, missing)
	if !ok {
		return nil, err
	}

	c.Missing = len(missing)
	c.MissingNodes = listMissingNodes(missing)

	maps.DeleteFunc(missing, func(node string, _ int64) bool { return replaced[node] })
	if c.Replaced = c.Missing - len(missing); c.Replaced > 0 {
		c.NotReplaced = listMissingNodes(missing)
	}
	return &c, nil
}

// listMissingNodes returns the first window.MaxMissingNamed nodes by name.
func listMissingNodes(lastSeen map[string]int64) (list []window.MissingNode) {
	nodes := slices.Sorted(maps.Keys(lastSeen))
	for _, node := range nodes[:min(len(nodes), window.MaxMissingNamed)] {
		list = append(list, window.MissingNode{Node: node, LastSeen: lastSeen[node]})
	}
	return list
}

// examineSuspects removes the nodes that are present in any cluster, or have ended in the one that saw them last.
// It sets the details of the others, and returns which were replaced in every cluster that misses them.
func (r *mergeRun) examineSuspects(
	clusters []*participant,
	c *window.Completeness,
	lastSeen map[string]int64,
) (replaced map[string]bool, ok bool, _ error) {
	req := proto.CloneOf(r.request)
	req.Partials.Suspects = slices.Collect(maps.Keys(lastSeen))
	req.Partials.CountsOnly = true
	req.Partials.Gaps = false

	// Only the ends of the streams matter.
	f, err := r.session.collect(r.ctx, clusters, req, nil, func(*stream, *dmtv1.Row) {})
	if err != nil {
		return nil, false, err
	}

	for _, st := range f.streams {
		if warnings := st.end.GetWarnings(); len(warnings) > 0 {
			r.warnings = warnings
			return nil, false, nil
		}
		for _, node := range st.end.GetAbsence().GetPresent() {
			delete(lastSeen, node)
		}
	}

	counts := make(map[string]uint64)
	endedAt := make(map[string]int64)
	replaced = make(map[string]bool)
	var countedSeconds int64
	for _, st := range f.streams {
		a := st.end.GetAbsence()
		ended, replacedHere := lists.SortedSet(a.GetEnded()), lists.SortedSet(a.GetReplaced())
		countedSeconds = max(countedSeconds, a.GetCountedS())

		for _, n := range a.GetSilent() {
			node := n.GetNode()
			if at, isMissing := lastSeen[node]; isMissing {
				counts[node] += n.GetCount()
				lastSeen[node] = max(n.GetTo(), cmp.Or(at, window.MinTime))
			}
			if _, hasEnded := slices.BinarySearch(ended, node); hasEnded {
				endedAt[node] = max(n.GetTo(), cmp.Or(endedAt[node], window.MinTime))
			} else if soFar, isKnown := replaced[node]; soFar || !isKnown {
				_, replaced[node] = slices.BinarySearch(replacedHere, node)
			}
		}
	}

	// A node that has ended in one cluster is still missing if another has seen it since.
	var count uint64
	for node, at := range lastSeen {
		if end, hasEnded := endedAt[node]; hasEnded && end >= at {
			delete(lastSeen, node)
		} else {
			count += counts[node]
		}
	}

	// Listed windows only name the missing nodes.
	if len(lastSeen) == 0 || len(req.GetPartials().GetWindows()) > 0 {
		return replaced, true, nil
	}

	c.Unknown = countedSeconds <= 0
	if !c.Unknown {
		span := parts.SpanFromProto(r.plan().GetSpan())
		c.Estimated = evaluate.ScaleCount(count, big.NewRat(span.Seconds(), countedSeconds))
	}
	return replaced, true, nil
}
