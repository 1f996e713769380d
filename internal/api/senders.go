package api

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

// MaxClockSkew is the largest error of a client's clock that is not reported. Twice as much would put all
// values into the wrong bucket.
const MaxClockSkew = 5 * time.Second

// MaxLossGap is the pause that ends a continuing loss. It must exceed the usual scrape and export intervals.
const MaxLossGap = 5 * time.Minute

// MaxLossReports is the most elements of IngestRequest.losses that a member reads.
const MaxLossReports = 2048

// ReasonTooManySeries is the reason of the rows for new metrics beyond a limit.
const ReasonTooManySeries = "too_many_series"

// Reasons of the rows for the input that an agent has lost before it could record it.
const (
	ReasonBadLine       = "bad_line"
	ReasonKernelDropped = "kernel_dropped"
)

// Reasons of the rows for values that a node with a wrong clock has sent.
const (
	ReasonClockAhead  = "clock_ahead"
	ReasonClockBehind = "clock_behind"
)

// IsWrongClock reports whether a row describes a wrong clock. Each node has its own rows of that kind.
func IsWrongClock(r *dmtv1.SenderOutcome) bool {
	return r.GetReason() == ReasonClockAhead || r.GetReason() == ReasonClockBehind
}

// IsNodeLoss reports whether the rows with an outcome and reason describe a loss on a node. Each node has its own rows
// of that kind.
func IsNodeLoss(kind, reason string) bool {
	return kind == outcome.Dropped.String() || reason == ReasonCorruptSketch
}

// IsRejectedName reports whether a node has lost values because it rejected their metric or line. A program that
// generates names causes any number of such losses, so they must not take the room of the other reasons.
func IsRejectedName(reason string) bool {
	return reason == ReasonTooManySeries || reason == ReasonBadMetric || reason == ReasonBadLine
}

// IsProblem reports whether a row's points make query results wrong or doubtful.
func IsProblem(r *dmtv1.SenderOutcome) bool { return r.GetEffect() != outcome.Expected.String() }

// IsRoutine reports whether a row needs no explanation: every healthy sender causes such rows.
func IsRoutine(r *dmtv1.SenderOutcome) bool {
	return !IsProblem(r) && r.GetName() != "" && r.GetOutcome() != outcome.Ignored.String() && r.GetOutcome() != outcome.Rejected.String()
}

// MergeOutcomes returns a copy of the more recent row, with the counts of both. Only a may be nil.
func MergeOutcomes(a, b *dmtv1.SenderOutcome) *dmtv1.SenderOutcome {
	if a != nil && a.GetLast().AsTime().After(b.GetLast().AsTime()) {
		a, b = b, a
	}
	sum := proto.CloneOf(b)
	sum.Points += a.GetPoints()
	sum.Requests += a.GetRequests()
	sum.Values = outcome.AddValues(a.GetValues(), b.GetValues())
	sum.Continuing = a.GetContinuing() || b.GetContinuing()
	sum.AffectedNames = slices.Compact(slices.Sorted(slices.Values(append(sum.AffectedNames, a.GetAffectedNames()...))))
	sum.Nodes = mergeNodeOutcomes(slices.Concat(a.GetNodes(), b.GetNodes()))
	return sum
}

// mergeNodeOutcomes returns one element for each node, sorted by node. It reorders parts, but does not modify them.
func mergeNodeOutcomes(parts []*dmtv1.NodeOutcome) (merged []*dmtv1.NodeOutcome) {
	slices.SortFunc(parts, func(a, b *dmtv1.NodeOutcome) int {
		return cmp.Or(strings.Compare(a.GetNode(), b.GetNode()), b.GetLast().AsTime().Compare(a.GetLast().AsTime()))
	})

	for i, p := range parts {
		if i == 0 || parts[i-1].GetNode() != p.GetNode() {
			merged = append(merged, proto.CloneOf(p))
			continue
		}

		sum := merged[len(merged)-1]
		sum.Points += p.GetPoints()
		sum.Requests += p.GetRequests()
		sum.Values = outcome.AddValues(sum.GetValues(), p.GetValues())
	}
	return merged
}

// OutcomeOfNodes returns a copy of a row that is reduced to some of its nodes. Its example is the latest of them.
func OutcomeOfNodes(r *dmtv1.SenderOutcome, parts ...*dmtv1.NodeOutcome) *dmtv1.SenderOutcome {
	latest := slices.MaxFunc(parts, func(a, b *dmtv1.NodeOutcome) int { return a.GetLast().AsTime().Compare(b.GetLast().AsTime()) })
	sum := &dmtv1.SenderOutcome{
		Name: r.GetName(), Outcome: r.GetOutcome(), Reason: r.GetReason(), Effect: r.GetEffect(), Remedy: r.GetRemedy(),
		AffectedNames: r.GetAffectedNames(), NameFilter: r.NameFilter, Nodes: parts,
		Last: latest.GetLast(), LagMs: latest.LagMs, Metric: latest.GetMetric(), Node: latest.GetNode(),
	}
	sum.Continuing = r.GetContinuing() && r.GetLast().AsTime().Sub(sum.GetLast().AsTime()) < MaxLossGap

	for _, p := range parts {
		sum.Points += p.GetPoints()
		sum.Requests += p.GetRequests()
		sum.Values = outcome.AddValues(sum.GetValues(), p.GetValues())
	}
	return sum
}

// HasUnlistedNodes reports whether a row has points or requests that it attributes to no node.
func HasUnlistedNodes(r *dmtv1.SenderOutcome) bool {
	if len(r.GetNodes()) == 0 {
		hasOneNode := IsWrongClock(r) || r.GetRequests() == 0 && IsNodeLoss(r.GetOutcome(), r.GetReason())
		return !hasOneNode || r.GetNode() == ""
	}

	listed := OutcomeOfNodes(r, r.GetNodes()...)
	return listed.GetPoints() < r.GetPoints() || listed.GetRequests() < r.GetRequests()
}
