package senders

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
)

// maxDigestRowBytes bounds the rows that a digest has in full, before compression. With less, more warnings on other
// members are less specific. With more, the refreshes crowd a narrow link.
const maxDigestRowBytes = 32 << 10

// rowKind is the part of a row that decides the warning for its name.
type rowKind struct {
	outcome, reason, effect  string
	hasName, isRecentProblem bool
}

// digest bounds the size of the notable rows for a refresh, and modifies them. Rows that exceed maxDigestRowBytes are added
// up by kind, in a row with a filter of their names, so that queries of those names still warn. All filters together take
// at most rejection.MaxFilterBytes.
func digest(rows []*dmtv1.SenderOutcome) []*dmtv1.SenderOutcome {
	kinds := make(map[*dmtv1.SenderOutcome]rowKind, len(rows))
	for _, r := range rows {
		kinds[r] = rowKind{r.GetOutcome(), r.GetReason(), r.GetEffect(), r.GetName() != "", isRecentProblem(r)}
	}

	// The kinds take turns, so that generated names displace only rows of their own kind.
	slices.SortFunc(rows, func(a, b *dmtv1.SenderOutcome) int {
		return cmp.Or(trueFirst(a.GetContinuing(), b.GetContinuing()), b.GetLast().AsTime().Compare(a.GetLast().AsTime()))
	})
	turns := make(map[*dmtv1.SenderOutcome]int, len(rows))
	counts := make(map[rowKind]int)
	for _, r := range rows {
		turns[r] = counts[kinds[r]]
		counts[kinds[r]]++
	}

	// Problems go first, because a sum of them can make a healthy name warn.
	slices.SortStableFunc(rows, func(a, b *dmtv1.SenderOutcome) int {
		return cmp.Or(trueFirst(kinds[a].isRecentProblem, kinds[b].isRecentProblem), turns[a]-turns[b])
	})

	var kept []*dmtv1.SenderOutcome
	omitted := make(map[rowKind][]*dmtv1.SenderOutcome)
	freeBytes := maxDigestRowBytes
	for _, r := range rows {
		if size := proto.Size(r) - len(r.GetNameFilter()); size <= freeBytes {
			kept = append(kept, r)
			freeBytes -= size
		} else {
			omitted[kinds[r]] = append(omitted[kinds[r]], r)
		}
	}

	for kind, rows := range omitted {
		kept = append(kept, addUp(kind, rows))
	}
	shrinkFilters(kept)
	return kept
}

func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// addUp returns a row without a name that may affect every name that the given rows affect.
func addUp(kind rowKind, rows []*dmtv1.SenderOutcome) *dmtv1.SenderOutcome {
	sum := &dmtv1.SenderOutcome{Outcome: kind.outcome, Reason: kind.reason, Effect: kind.effect}
	if kind.hasName {
		sum.NameFilter = rejection.NewNameFilter(len(rows))
	}

	for _, r := range rows {
		sum.Points += r.GetPoints()
		sum.Requests += r.GetRequests()
		sum.Values = outcome.AddValues(sum.GetValues(), r.GetValues())
		sum.Continuing = sum.GetContinuing() || r.GetContinuing()
		if r.GetLast().AsTime().After(sum.GetLast().AsTime()) {
			sum.Last = r.GetLast()
		}

		if kind.hasName {
			rejection.NameFilter(sum.GetNameFilter()).Add(r.GetName())
		}
		if kind.hasName || len(r.GetAffectedNames()) > 0 {
			sum.AffectedNames = []string{"*"}
		}
	}
	return sum
}

// shrinkFilters halves the largest filter of the rows until all fit into rejection.MaxFilterBytes.
func shrinkFilters(rows []*dmtv1.SenderOutcome) {
	total := 0
	for _, r := range rows {
		total += len(r.GetNameFilter())
	}

	for total > rejection.MaxFilterBytes {
		largest := slices.MaxFunc(rows, func(a, b *dmtv1.SenderOutcome) int {
			return cmp.Or(len(a.GetNameFilter())-len(b.GetNameFilter()), trueFirst(api.IsProblem(a), api.IsProblem(b)))
		})
		largest.NameFilter = rejection.NameFilter(largest.GetNameFilter()).Halve()
		total -= len(largest.GetNameFilter())
	}
}
