package window

import (
	"cmp"
	"math/big"
	"math/bits"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Vote selects how values are weighted in a quantile.
type Vote uint8

const (
	// PerValue gives every value one vote, so a node's weight is its number of values.
	PerValue Vote = iota
	// PerNode gives every node one vote, which its values share.
	PerNode
)

var voteNames = [...]string{"value", "node"}

// String returns "value" or "node".
func (v Vote) String() string { return enumName(voteNames[:], int(v)) }

// ParseVote is the inverse of Vote.String. The empty string is PerValue.
func ParseVote(s string) (Vote, error) {
	i, err := parseEnum("vote", s, voteNames[:])
	return Vote(i), err
}

// ParseShare parses a fraction above 0 and up to 1, such as "0.05" or "5%". Errors are *InputErrors
// with the field "share".
func ParseShare(s string) (sketch.Billionths, error) {
	decimal := s
	if percent, ok := strings.CutSuffix(s, "%"); ok {
		whole, decimals, _ := strings.Cut(strings.TrimSpace(percent), ".")
		if whole+decimals == "" {
			decimals = "?" // the input has no digits; this placeholder makes ParseBillionths fail below
		}
		whole = strings.Repeat("0", max(0, 3-len(whole))) + whole
		decimal = whole[:len(whole)-2] + "." + whole[len(whole)-2:] + decimals
	}
	share, err := sketch.ParseBillionths(decimal)
	if err != nil || share == 0 {
		e := inputErrorf("share", ReasonRange, "%.40q is not a fraction above 0 and up to 1, such as 0.05 or 5%%, with at most nine decimals", s)
		e.Limit = "0 to 1"
		return 0, e
	}
	return share, nil
}

// Weighs reports whether the query weights nodes, so that values may have unequal votes.
func (q Query) Weighs() bool { return q.Vote != PerValue || q.MaxShare != 0 }

// checkVote validates Vote and MaxShare, and rejects the fields that cannot be combined with them.
func (q Query) checkVote() error {
	field := "vote"
	if q.MaxShare != 0 {
		field = "max_share"
	}
	switch {
	case q.Vote > PerNode:
		return inputErrorf("vote", ReasonUnknown, "%v is not one of %q", q.Vote, voteNames)
	case q.MaxShare > sketch.Whole:
		return inputErrorf("max_share", ReasonRange, "%v is more than 1", q.MaxShare)
	case !q.Weighs():
		return nil
	case q.Vote == PerNode && q.MaxShare != 0:
		return inputErrorf("max_share", ReasonConflict, "cannot be combined with one vote per node, which gives all nodes the same share")
	case q.ByNode:
		return inputErrorf(field, ReasonConflict, "cannot be combined with results by node, because it weights nodes against each other")
	case len(q.Counts)+len(q.Stats)+len(q.Edges)+q.Bins > 0:
		return inputErrorf(field, ReasonConflict, "applies only to quantiles, and cannot be combined with counts, statistics or histograms")
	}
	return nil
}

// Votes describes how the nodes of a result were weighted.
type Votes struct {
	// Node is the node with the most values, and so also with the most votes. Ties go to the first
	// by name.
	Node string
	// ValueShare is Node's fraction of all values, and VoteShare its fraction of all votes.
	ValueShare, VoteShare float64
	// Capped is the number of nodes whose weight was reduced to meet Query.MaxShare. With one vote
	// per node, it is the number of all nodes.
	Capped int
	// Pooled holds the estimates that would result if each value had one vote.
	Pooled []QuantileEstimate
}

// Weigh computes a result in which nodes are weighted by q.Vote and q.MaxShare. It fills in r, and
// returns the weighted distribution.
//
// parts[i] is the sketch of nodes[i], at the given precision. There must be at least one sketch,
// and none may be empty. Their order does not matter, and they are not modified.
func (q Query) Weigh(r *Result, precision int, nodes []string, parts []*sketch.Sketch) *sketch.Mixture {
	counts := make([]uint64, len(parts))
	for i, p := range parts {
		counts[i] = p.Count()
	}
	return q.WeighEach(r, precision, nodes, counts, func(i int) *sketch.Sketch { return parts[i] })
}

// WeighEach is like Weigh, but fetches the sketches on demand, as sketch.MixtureOf does. counts has their
// numbers of values.
func (q Query) WeighEach(r *Result, precision int, nodes []string, counts []uint64, part func(i int) *sketch.Sketch) *sketch.Mixture {
	m, capped := q.weightNodeSketches(precision, counts, part)
	pooled := m.Pooled()
	r.Count, r.Min, r.Max, r.Nodes = pooled.Count(), pooled.Min(), pooled.Max(), len(nodes)
	r.Estimates, r.Extremes = q.estimateQuantiles(m), ExtremesOf(pooled)
	r.Explain(pooled, precision)
	top := 0
	for i, count := range counts {
		if c := cmp.Compare(count, counts[top]); c > 0 || c == 0 && nodes[i] < nodes[top] {
			top = i
		}
	}
	v := &Votes{Node: nodes[top], Capped: capped, Pooled: q.estimateQuantiles(pooled)}
	v.ValueShare = Fraction(counts[top], r.Count, big.ToNearestEven)
	switch capped {
	case 0:
		v.VoteShare = v.ValueShare
	case len(nodes):
		v.VoteShare = Fraction(1, uint64(len(nodes)), big.ToNearestEven)
	default:
		v.VoteShare = Fraction(uint64(q.MaxShare), uint64(sketch.Whole), big.ToNearestEven)
	}
	r.Votes = v
	return m
}

// weightNodeSketches combines one sketch per node into a weighted distribution. It also returns the
// number of nodes whose weight it capped.
func (q Query) weightNodeSketches(precision int, counts []uint64, part func(i int) *sketch.Sketch) (m *sketch.Mixture, capped int) {
	var descending []uint64
	left := uint64(0)
	if q.Vote == PerValue {
		descending = slices.SortedFunc(slices.Values(counts), func(a, b uint64) int { return cmp.Compare(b, a) })
		capped, left = countCappedNodes(descending, uint64(q.MaxShare))
	}
	if left == 0 {
		return sketch.MixtureOf(precision, slices.Repeat([]uint64{1}, len(counts)), part), len(counts)
	}

	// The nodes below MaxShare are merged, and share the remaining votes. Nodes of equal counts are capped alike.
	pool := sketch.NewAccumulator(precision)
	var cappedNodes []int
	for i, count := range counts {
		if count > descending[capped] {
			cappedNodes = append(cappedNodes, i)
		} else {
			pool.Merge(part(i))
		}
	}

	pooled := pool.Sketch()
	weights := append(slices.Repeat([]uint64{uint64(q.MaxShare)}, capped), left)
	return sketch.MixtureOf(precision, weights, func(i int) *sketch.Sketch {
		if i == capped {
			return pooled
		}
		return part(cappedNodes[i])
	}), capped
}

// countCappedNodes returns how many of the largest nodes must be capped, so that no node exceeds
// the given share of the votes. It also returns the share left for the other nodes, in billionths.
// That is 0 if even equal weights exceed the cap. The counts must descend.
func countCappedNodes(counts []uint64, share uint64) (m int, left uint64) {
	rest := uint64(0)
	for _, count := range counts {
		rest += count
	}
	left = uint64(sketch.Whole)
	// The nodes whose vote is not limited share the remaining weight in proportion to their counts.
	// Stop at the first node whose part of that weight is at most the limit, share.
	for m, count := range counts {
		h1, l1 := bits.Mul64(left, count)
		h2, l2 := bits.Mul64(share, rest)
		if h1 < h2 || h1 == h2 && l1 <= l2 {
			return m, left
		}
		// cannot underflow, because left ≤ share always takes the return above
		left, rest = left-share, rest-count
	}
	return len(counts), 0
}
