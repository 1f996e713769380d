package main

import (
	"cmp"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testenv/dataset"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// checkOutliers asks which nodes move the median of a loaded metric, in all time and
// in some windows, with nodes left out and with the window moved, and compares with
// the sorted values of the file: with all of them, and without each node.
func checkOutliers(t *testing.T, c *client.Client, metric window.Metric, all []measured) {
	t.Helper()
	random := rand.New(rand.NewPCG(7, uint64(len(all))))
	first, last := all[0].second, all[len(all)-1].second
	byValue := slices.Clone(all)
	slices.SortFunc(byValue, func(a, b measured) int { return a.value.Cmp(b.value) })
	for round := range 12 {
		q := window.OutliersQuery{Query: window.Query{Metric: metric}, Top: window.MaxOutliers}
		span := window.Span{From: first, To: last + 1}
		if round > 0 {
			from := window.TenSeconds.Floor(first + random.Int64N(last-first))
			span = window.Span{From: from, To: from + 10 + window.TenSeconds.Floor(random.Int64N((last-first)>>random.IntN(6)+1))}
			q.Offset = time.Duration(random.IntN(3)) * 25 * time.Hour
			by := int64(q.Offset / time.Second)
			q.Span = window.Span{From: span.From + by, To: span.To + by}
		}
		for range random.IntN(4) {
			q.Exclude = append(q.Exclude, all[random.IntN(len(all))].node)
		}
		inside := make([]measured, 0, len(all))
		for _, m := range byValue {
			if span.Contains(m.second) && !slices.Contains(q.Exclude, m.node) {
				inside = append(inside, m)
			}
		}
		got, err := c.Outliers(t.Context(), q)
		if len(inside) == 0 {
			if err == nil || got.Nodes != 0 {
				t.Errorf("%+v: %d nodes, %v, want no data", q, got.Nodes, err)
			}
			continue
		}
		if err != nil {
			t.Fatalf("%+v: %v", q, err)
		}
		checkRanking(t, got, inside)
	}
}

// checkRanking compares an answer that lists every node with rows sorted by value.
func checkRanking(t *testing.T, got window.Outliers, all []measured) {
	t.Helper()
	places := make(map[string][]int) // of each node's values among all
	for i, m := range all {
		places[m.node] = append(places[m.node], i)
	}
	lower, upper := middle(all, nil)
	if got.Nodes != len(places) || len(got.List) != len(places) || got.Count != uint64(len(all)) || !inInterval(got.Median, lower, upper) {
		t.Fatalf("%v: %d nodes, %d listed, %d values, median %+v; want %d, %d values, the median of %v and %v",
			got.Span, got.Nodes, len(got.List), got.Count, got.Median, len(places), len(all), lower, upper)
	}
	median := meanOf(lower, upper)
	for _, n := range got.List {
		own := places[n.Node]
		if n.Count != uint64(len(own)) || !inInterval(n.Median, all[own[(len(own)-1)/2]].value, all[own[len(own)/2]].value) {
			t.Errorf("%v, %s: median %+v of %d values, want %d", got.Span, n.Node, n.Median, n.Count, len(own))
		}
		if len(places) == 1 {
			if !n.Without.Empty || n.Shift.Defined() {
				t.Errorf("%v, %s is alone: %+v", got.Span, n.Node, n)
			}
			continue
		}
		lower, upper := middle(all, own)
		shift := new(big.Rat).Sub(median, meanOf(lower, upper))
		if !inInterval(n.Without, lower, upper) || shift.Cmp(new(big.Rat).SetFloat64(n.Shift.Lower)) < 0 || shift.Cmp(new(big.Rat).SetFloat64(n.Shift.Upper)) > 0 {
			t.Errorf("%v without %s: %+v, shift %+v; want the median of %v and %v, shift %s",
				got.Span, n.Node, n.Without, n.Shift, lower, upper, shift.FloatString(9))
		}
	}
	sorted := slices.IsSortedFunc(got.List, func(a, b window.Outlier) int {
		return cmp.Or(cmp.Compare(math.Abs(b.Shift.Value), math.Abs(a.Shift.Value)), strings.Compare(a.Node, b.Node))
	})
	if !sorted {
		t.Errorf("%v: the list is not in order", got.Span)
	}
}

// middle returns the two middle ones of sorted values without those at some places.
func middle(sorted []measured, without []int) (lower, upper sketch.Number) {
	at := func(rank int) sketch.Number {
		for _, i := range without {
			if i > rank {
				break
			}
			rank++
		}
		return sorted[rank].value
	}
	n := len(sorted) - len(without)
	return at((n - 1) / 2), at(n / 2)
}

func meanOf(a, b sketch.Number) *big.Rat {
	sum := new(big.Rat).Add(rational(a), rational(b))
	return sum.Quo(sum, big.NewRat(2, 1))
}

// measured is one row of a file.
type measured struct {
	second int64
	node   string
	value  sketch.Number
}

// measuredOf returns the rows of a set, in order of time.
func measuredOf(set *dataset.Set) []measured {
	all := make([]measured, len(set.Rows))
	for i, row := range set.Rows {
		all[i] = measured{row.Unix, row.Node, numberOf(row.Value)}
	}
	return all
}
