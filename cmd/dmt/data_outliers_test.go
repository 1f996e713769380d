package main

import (
	"cmp"
	"math"
	"math/big"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv/dataset"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// checkOutliers runs outlier queries on a loaded metric, over all time and over random windows with
// exclusions and offsets. It compares them with exact medians of the file's values, with and
// without each node.
func checkOutliers(t *testing.T, c *client.Client, metric window.Metric, all []measurement) {
	t.Helper()
	random := rand.New(rand.NewPCG(7, uint64(len(all))))
	first, last := all[0].second, all[len(all)-1].second
	byValue := slices.Clone(all)
	slices.SortFunc(byValue, func(a, b measurement) int { return a.value.Cmp(b.value) })
	for round := range testenv.Rounds(4, 12) {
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
		inside := make([]measurement, 0, len(all))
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

// checkRanking compares a ranking of all nodes with the exact results from rows sorted by value.
func checkRanking(t *testing.T, got window.Outliers, all []measurement) {
	t.Helper()
	indexes := make(map[string][]int) // indexes in all of each node's values
	for i, m := range all {
		indexes[m.node] = append(indexes[m.node], i)
	}
	lower, upper := middleValues(all, nil)
	if got.Nodes != len(indexes) || len(got.List) != len(indexes) || got.Count != uint64(len(all)) || !inInterval(got.Median, lower, upper) {
		t.Fatalf("%v: %d nodes, %d listed, %d values, median %+v; want %d, %d values, the median of %v and %v",
			got.Span, got.Nodes, len(got.List), got.Count, got.Median, len(indexes), len(all), lower, upper)
	}
	median := meanOf(lower, upper)
	for _, n := range got.List {
		own := indexes[n.Node]
		if n.Count != uint64(len(own)) || !inInterval(n.Median, all[own[(len(own)-1)/2]].value, all[own[len(own)/2]].value) {
			t.Errorf("%v, %s: median %+v of %d values, want %d", got.Span, n.Node, n.Median, n.Count, len(own))
		}
		if len(indexes) == 1 {
			if !n.Without.Empty || n.Shift.Defined() {
				t.Errorf("%v, %s is alone: %+v", got.Span, n.Node, n)
			}
			continue
		}
		lower, upper := middleValues(all, own)
		shift := new(big.Rat).Sub(median, meanOf(lower, upper))
		if !inInterval(n.Without, lower, upper) || shift.Cmp(new(big.Rat).SetFloat64(n.Shift.Lower)) < 0 || shift.Cmp(new(big.Rat).SetFloat64(n.Shift.Upper)) > 0 {
			t.Errorf("%v without %s: %+v, shift %+v; want the median of %v and %v, shift %s",
				got.Span, n.Node, n.Without, n.Shift, lower, upper, shift.FloatString(9))
		}
	}
	sorted := slices.IsSortedFunc(got.List, func(a, b window.Outlier) int {
		return cmp.Compare(math.Abs(b.Gap), math.Abs(a.Gap))
	})
	if !sorted {
		t.Errorf("%v: the list is not in order", got.Span)
	}
}

// middleValues returns the two middle values of sorted, ignoring the indexes in without.
func middleValues(sorted []measurement, without []int) (lower, upper sketch.Number) {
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

// measurement is one row of a data set.
type measurement struct {
	second int64
	node   string
	value  sketch.Number
}

// measurementsOf returns the rows of a data set, in order of time.
func measurementsOf(set *dataset.Set) []measurement {
	all := make([]measurement, len(set.Rows))
	for i, row := range set.Rows {
		all[i] = measurement{row.Unix, row.Node, numberOf(row.Value)}
	}
	return all
}
