package api

import (
	"slices"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/ingest/outcome"
)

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
	return sum
}
