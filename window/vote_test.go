package window

import (
	"errors"
	"fmt"
	"math/big"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// weightedNode is a node with its values and its exact number of votes.
type weightedNode struct {
	id     string
	values []int64
	votes  *big.Rat
}

// referenceCapVotes applies MaxShare by its definition. Each node starts with one vote per value.
// While a node has more than share of all votes, its votes are reduced to exactly that share. It
// returns the number of capped nodes.
func referenceCapVotes(nodes []weightedNode, share *big.Rat) (capped int) {
	isCapped := make([]bool, len(nodes))
	for range nodes {
		rest, m := new(big.Rat), int64(0)
		for i, n := range nodes {
			if isCapped[i] {
				m++
			} else {
				rest.Add(rest, big.NewRat(int64(len(n.values)), 1))
			}
		}
		others := new(big.Rat).Sub(big.NewRat(1, 1), new(big.Rat).Mul(share, big.NewRat(m, 1)))
		if others.Sign() <= 0 || rest.Sign() == 0 {
			break
		}
		all := rest.Quo(rest, others) // total number of votes
		most, more := new(big.Rat).Mul(share, all), false
		for i := range nodes {
			nodes[i].votes = big.NewRat(int64(len(nodes[i].values)), 1)
			if isCapped[i] || nodes[i].votes.Cmp(most) > 0 {
				more = more || !isCapped[i]
				isCapped[i], nodes[i].votes = true, most
			}
		}
		if !more {
			return int(m)
		}
	}
	for i := range nodes {
		nodes[i].votes = big.NewRat(1, 1)
	}
	return len(nodes)
}

// exactWeightedMedian returns the exact weighted median, and the two values whose mean it is. The
// two may be the same value.
func exactWeightedMedian(nodes []weightedNode) (median *big.Rat, low, high int64) {
	type value struct {
		v      int64
		weight *big.Rat
	}
	var all []value
	whole := new(big.Rat)
	for _, n := range nodes {
		whole.Add(whole, n.votes)
		each := new(big.Rat).Quo(n.votes, big.NewRat(int64(len(n.values)), 1))
		for _, v := range n.values {
			all = append(all, value{v, each})
		}
	}
	slices.SortFunc(all, func(a, b value) int { return int(a.v - b.v) })
	sum := new(big.Rat)
	for i, v := range all {
		sum.Add(sum, v.weight)
		switch new(big.Rat).Add(sum, sum).Cmp(whole) {
		case 1:
			return big.NewRat(v.v, 1), v.v, v.v
		case 0:
			return big.NewRat(v.v+all[i+1].v, 2), v.v, all[i+1].v
		}
	}
	panic("no values")
}

func drawNodes(t *rapid.T) (nodes []weightedNode, ids []string, parts []*sketch.Sketch) {
	r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
	for i := range rapid.IntRange(1, 9).Draw(t, "nodes") {
		n, s := weightedNode{id: fmt.Sprint("node-", i), votes: big.NewRat(1, 1)}, sketch.New(7)
		for range rapid.SampledFrom([]int{1, 1, 2, 3, 10, 100}).Draw(t, n.id) {
			v := r.Int64N(400) - 200 + 1000*int64(i%2)
			n.values = append(n.values, v)
			s.AddInt(v)
		}
		nodes, ids, parts = append(nodes, n), append(ids, n.id), append(parts, s)
	}
	return nodes, ids, parts
}

func TestWeigh_IntervalContainsExactMedian(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes, ids, parts := drawNodes(t)
		q := Query{Quantiles: []float64{0.5}, Vote: PerNode}
		capped := len(nodes)
		if rapid.Bool().Draw(t, "cap") {
			q.Vote, q.MaxShare = PerValue, sketch.Billionths(rapid.SampledFrom([]uint32{1, 50_000_000, 100_000_000, 111_111_112, 200_000_000, 250_000_000, 500_000_000, 700_000_001, 1_000_000_000}).Draw(t, "share"))
			capped = referenceCapVotes(nodes, big.NewRat(int64(q.MaxShare), int64(sketch.Whole)))
		}
		var r Result
		q.Weigh(&r, 7, ids, parts)
		want, low, high := exactWeightedMedian(nodes)
		exact := new(big.Float).SetPrec(4400).SetRat(want)
		e := r.Estimates[0]
		if exactNumber(e.Lower).Cmp(exact) > 0 || exactNumber(e.Upper).Cmp(exact) < 0 {
			t.Fatalf("%+v: the median is %+v, want it to contain %v", q, e, want)
		}
		if low > -180 && high < 180 && !e.Exact { // in this range, each bin holds at most one integer
			t.Fatalf("%+v: the median is %+v, want exactly %v", q, e, want)
		}
		checkTopNode(t, r, nodes, capped)
	})
}

// checkTopNode checks the fields of r.Votes, which describe the node with the most values.
func checkTopNode(t *rapid.T, r Result, nodes []weightedNode, capped int) {
	t.Helper()
	whole, count, top := new(big.Rat), int64(0), nodes[0]
	for _, n := range nodes {
		whole.Add(whole, n.votes)
		count += int64(len(n.values))
		if len(n.values) > len(top.values) {
			top = n
		}
	}
	share, _ := new(big.Rat).Quo(top.votes, whole).Float64()
	values, _ := big.NewRat(int64(len(top.values)), count).Float64()
	v := r.Votes
	if v.Node != top.id || v.ValueShare != values || v.VoteShare != share || r.Count != uint64(count) || r.Nodes != len(nodes) {
		t.Fatalf("result %+v, votes %+v; want %s with %v of %d values and %v of the votes", r, *v, top.id, values, count, share)
	}
	// A node whose share already equals the cap may or may not count as capped.
	if v.Capped != capped && (v.Capped < len(nodes)-1 || share != 1/float64(len(nodes))) {
		t.Fatalf("%d nodes capped, want %d", v.Capped, capped)
	}
}

// A MaxShare of 1 equals one vote per value, and a tiny MaxShare equals one vote per node. The
// order of the nodes does not affect the result.
func TestWeigh_MaxShareGeneralisesBothVotes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		_, ids, parts := drawNodes(t)
		qs := []float64{0, 0.1, 0.5, 0.9, 1}
		method := rapid.SampledFrom([]Method{Linear, NearestRank}).Draw(t, "method")
		weigh := func(v Vote, share sketch.Billionths) Result {
			var r Result
			Query{Quantiles: qs, Vote: v, MaxShare: share, Method: method}.Weigh(&r, 7, ids, parts)
			return r
		}
		all := sketch.New(7)
		for _, p := range parts {
			all.Merge(p)
		}
		var pooled Result
		Query{Quantiles: qs, Method: method}.Describe(&pooled, all)
		one, tiny, most, half := weigh(PerNode, 0), weigh(PerValue, 1), weigh(PerValue, sketch.Whole), weigh(PerValue, sketch.Whole/2)
		if !reflect.DeepEqual(one, tiny) {
			t.Fatalf("one vote each: %+v\n a tiny share: %+v", one, tiny)
		}
		if !reflect.DeepEqual(most.Estimates, pooled.Estimates) || !reflect.DeepEqual(one.Votes.Pooled, pooled.Estimates) {
			t.Fatalf("a share of 1: %+v\n pooled: %+v\n Votes.Pooled with one vote per node: %+v", most, pooled, one.Votes.Pooled)
		}
		rand.New(rand.NewPCG(uint64(len(ids)), 9)).Shuffle(len(ids), func(i, k int) {
			ids[i], ids[k], parts[i], parts[k] = ids[k], ids[i], parts[k], parts[i]
		})
		if !reflect.DeepEqual(weigh(PerNode, 0), one) || !reflect.DeepEqual(weigh(PerValue, sketch.Whole/2), half) {
			t.Fatal("the order of the nodes changes the result")
		}
	})
}

func TestParseShare_AcceptsFractionsAndPercentages(t *testing.T) {
	f := func(text string, want sketch.Billionths) {
		t.Helper()
		if got, err := ParseShare(text); err != nil || got != want {
			t.Errorf("ParseShare(%q) = %v, %v, want %v", text, got, err, want)
		}
	}
	f("5%", 50_000_000)
	f("12.5 %", 125_000_000)
	f(".5%", 5_000_000)
	f("100%", sketch.Whole)
	f("0.05", 50_000_000)
	f("1", sketch.Whole)
	f("0.000000001", 1)
	for _, text := range []string{"", "%", "0", "0%", "101%", "1000%", "1.1", "-5%", "5%%", "nan", "1e-3", "0.0000000001", "0.00000001%"} {
		var in *InputError
		if got, err := ParseShare(text); !errors.As(err, &in) || in.Field != "share" || in.Reason != ReasonRange {
			t.Errorf("ParseShare(%q) = %v, %v", text, got, err)
		}
	}
}

func TestQuery_Check_RejectsInvalidVoteFields(t *testing.T) {
	f := func(field, reason string, change func(*Query)) {
		t.Helper()
		q := Query{Metric: "m", Vote: PerNode}
		change(&q)
		_, err := q.Check(noon, TenSeconds)
		var in *InputError
		if !errors.As(err, &in) || in.Field != field || in.Reason != reason {
			t.Errorf("Check(%+v): %v, want %s of %s", q, err, reason, field)
		}
	}
	f("vote", ReasonUnknown, func(q *Query) { q.Vote = 7 })
	f("vote", ReasonConflict, func(q *Query) { q.ByNode = true })
	f("vote", ReasonConflict, func(q *Query) { q.Stats = []Stat{{}} })
	f("vote", ReasonConflict, func(q *Query) { q.Bins = 5 })
	f("max_share", ReasonConflict, func(q *Query) { q.MaxShare = 1 })
	f("max_share", ReasonRange, func(q *Query) { q.Vote, q.MaxShare = PerValue, sketch.Whole+1 })
	f("max_share", ReasonConflict, func(q *Query) { q.Vote, q.MaxShare, q.ByNode = PerValue, 1, true })
	f("max_share", ReasonConflict, func(q *Query) { q.Vote, q.MaxShare, q.Counts = PerValue, 1, []Range{AtMost(sketch.Inf(1))} })
	if _, err := (Query{Metric: "m", Vote: PerNode, Step: time.Minute, GroupBy: []string{"a"}}).Check(noon, TenSeconds); err != nil {
		t.Error(err)
	}
	var in *InputError
	if _, err := (OutliersQuery{Query: Query{Metric: "m", Vote: PerNode}}).Check(noon, TenSeconds); !errors.As(err, &in) || in.Field != "vote" {
		t.Errorf("outliers with votes: %v", err)
	}
}

// With one vote per node, the bounds contain the median for any values of the missing nodes,
// however many there are.
func TestCompleteness_BoundVotes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes, ids, parts := drawNodes(t)
		var r Result
		m := Query{Quantiles: []float64{0.5}, Vote: PerNode}.Weigh(&r, 7, ids, parts)
		c := Completeness{Reported: len(nodes), Missing: rapid.IntRange(0, 10).Draw(t, "missing")}
		c.BoundVotes(m)
		if c.Bounded != (c.Missing < len(nodes)) {
			t.Fatalf("%d of %d missing: bounded %v", c.Missing, len(nodes), c.Bounded)
		}
		for i := range c.Missing {
			n := weightedNode{votes: big.NewRat(1, 1)}
			for range rapid.IntRange(1, 20).Draw(t, "values") {
				n.values = append(n.values, rapid.SampledFrom([]int64{-1e6, -100, 0, 900, 1000, 1e6}).Draw(t, fmt.Sprint("missing ", i)))
			}
			nodes = append(nodes, n)
		}
		median, _, _ := exactWeightedMedian(nodes)
		truth := new(big.Float).SetPrec(4400).SetRat(median)
		if c.Bounded && (exactNumber(c.Lower).Cmp(truth) > 0 || exactNumber(c.Upper).Cmp(truth) < 0) {
			t.Fatalf("the bounds are %v to %v, but the median with the missing nodes is %v", c.Lower, c.Upper, truth)
		}
	})
}
