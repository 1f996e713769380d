package window

import (
	"cmp"
	"math/big"
	"math/bits"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Vote is who has a vote when values are weighed against each other.
type Vote uint8

const (
	// PerValue gives every value one vote: a node has as many as it has values.
	PerValue Vote = iota
	// PerNode gives every node one vote, which its values share.
	PerNode
)

var voteNames = [...]string{"value", "node"}

// String returns "value" or "node".
func (v Vote) String() string { return name(voteNames[:], int(v)) }

// ParseVote reads what String writes; the empty text is PerValue.
func ParseVote(s string) (Vote, error) {
	i, err := parseName("vote", s, voteNames[:])
	return Vote(i), err
}

// ParseShare reads a part of a whole above 0 and up to 1, as "0.05" or "5%". Errors
// are *InputErrors that name "share".
func ParseShare(s string) (sketch.Billionths, error) {
	decimal := s
	if percent, ok := strings.CutSuffix(s, "%"); ok {
		whole, decimals, _ := strings.Cut(strings.TrimSpace(percent), ".")
		if whole+decimals == "" {
			decimals = "?" // no number, which is for others to say
		}
		whole = strings.Repeat("0", max(0, 3-len(whole))) + whole
		decimal = whole[:len(whole)-2] + "." + whole[len(whole)-2:] + decimals
	}
	share, err := sketch.ParseBillionths(decimal)
	if err != nil || share == 0 {
		e := badInput("share", ReasonRange, "%.40q is no part above 0 and up to 1, such as 0.05 or 5%%, with at most nine decimals", s)
		e.Limit = "0 to 1"
		return 0, e
	}
	return share, nil
}

// Weighs reports whether the query weighs nodes: whether it may be that not every
// value has one vote.
func (q Query) Weighs() bool { return q.Vote != PerValue || q.MaxShare != 0 }

// checkVote refuses what has no answer when nodes are weighed.
func (q Query) checkVote() error {
	field := "vote"
	if q.MaxShare != 0 {
		field = "max_share"
	}
	switch {
	case q.Vote > PerNode:
		return badInput("vote", ReasonUnknown, "%v is none of %q", q.Vote, voteNames)
	case q.MaxShare > sketch.Whole:
		return badInput("max_share", ReasonRange, "%v is more than 1", q.MaxShare)
	case !q.Weighs():
		return nil
	case q.Vote == PerNode && q.MaxShare != 0:
		return badInput("max_share", ReasonConflict, "with one vote for each node all have the same share")
	case q.ByNode:
		return badInput(field, ReasonConflict, "it weighs nodes against each other, and by node each is answered for alone")
	case len(q.Counts)+len(q.Stats)+len(q.Edges)+q.Bins > 0:
		return badInput(field, ReasonConflict, "it is for quantiles; counts, statistics and histograms are of values that count once")
	}
	return nil
}

// Votes tells how the nodes behind a result were weighed.
type Votes struct {
	// Node has the most values, and no other has more votes. Of several it is the
	// first by name.
	Node string
	// ValueShare is its part of all values, and VoteShare its part of all votes.
	ValueShare, VoteShare float64
	// Capped is how many nodes have fewer votes than values because of MaxShare, or
	// because each has one: then it is all of them.
	Capped int
	// Pooled is what Estimates would be if each value had one vote.
	Pooled []QuantileEstimate
}

// Weigh sets what r says of nodes with these sketches, of the given precision: count,
// extremes, estimates and votes. There is a node at least, and each has a value. It
// returns the mixture that the estimates are of. The order of the nodes changes
// nothing, and they are not changed.
func (q Query) Weigh(r *Result, precision int, nodes []string, parts []*sketch.Sketch) *sketch.Mixture {
	m, capped := q.mixture(precision, parts)
	pooled := m.Pooled()
	r.Count, r.Min, r.Max, r.Nodes = pooled.Count(), pooled.Min(), pooled.Max(), len(nodes)
	r.Estimates, r.Extremes = q.estimates(m), ExtremesOf(pooled)
	r.Explain(pooled, precision)
	top := 0
	for i, p := range parts {
		if c := cmp.Compare(p.Count(), parts[top].Count()); c > 0 || c == 0 && nodes[i] < nodes[top] {
			top = i
		}
	}
	v := &Votes{Node: nodes[top], Capped: capped, Pooled: q.estimates(pooled)}
	v.ValueShare = Fraction(parts[top].Count(), r.Count, big.ToNearestEven)
	switch capped {
	case 0:
		v.VoteShare = v.ValueShare
	case len(parts):
		v.VoteShare = Fraction(1, uint64(len(parts)), big.ToNearestEven)
	default:
		v.VoteShare = Fraction(uint64(q.MaxShare), uint64(sketch.Whole), big.ToNearestEven)
	}
	r.Votes = v
	return m
}

// mixture gives nodes their votes, and returns how many have fewer than values.
func (q Query) mixture(precision int, parts []*sketch.Sketch) (m *sketch.Mixture, capped int) {
	left := uint64(0)
	if q.Vote == PerValue {
		parts = slices.Clone(parts)
		slices.SortFunc(parts, func(a, b *sketch.Sketch) int { return cmp.Compare(b.Count(), a.Count()) })
		capped, left = holdDown(parts, uint64(q.MaxShare))
	}
	if left == 0 {
		return sketch.NewMixture(precision, parts, slices.Repeat([]uint64{1}, len(parts))), len(parts)
	}
	// What is below the cap is pooled, and has the votes that the others leave.
	pool := sketch.NewAccumulator(precision)
	for _, p := range parts[capped:] {
		pool.Merge(p)
	}
	weights := append(slices.Repeat([]uint64{uint64(q.MaxShare)}, capped), left)
	return sketch.NewMixture(precision, append(parts[:capped:capped], pool.Sketch()), weights), capped
}

// holdDown finds how many of the nodes, of which those with the most values come
// first, have to be held down to a share so that none has more, and what that leaves
// for all others, in billionths too. It leaves nothing where not even one vote for
// each node is as little.
//
// If the first m have the share s each, then the others have 1-m·s together, and one
// of them with n of their r values has (1-m·s)·n/r. So m is the first number for which
// that is at most s for the largest of the others.
func holdDown(parts []*sketch.Sketch, share uint64) (m int, left uint64) {
	rest := uint64(0)
	for _, p := range parts {
		rest += p.Count()
	}
	left = uint64(sketch.Whole)
	for m, p := range parts {
		h1, l1 := bits.Mul64(left, p.Count())
		h2, l2 := bits.Mul64(share, rest)
		if h1 < h2 || h1 == h2 && l1 <= l2 {
			return m, left
		}
		left, rest = left-share, rest-p.Count() // more is left than the share, else it would do
	}
	return len(parts), 0
}
