package index

import (
	"fmt"
	"maps"
	"testing"
)

func TestPostings_ListMetricsByValue(t *testing.T) {
	var x *Postings
	if got := maps.Collect(x.All); len(got) != 0 {
		t.Errorf("All of nil = %v, want nothing", got)
	}
	x = new(Postings)
	for position, value := range []string{"b", "a", "b"} {
		x.Add(value, uint32(position))
	}
	n, hasA := x.Find("a")
	_, hasC := x.Find("c")
	got := fmt.Sprint(x.Values(), maps.Collect(x.All), x.MetricCount(), x.Positions(n), hasA, hasC)
	if want := "[b a] map[a:[1] b:[0 2]] 3 [1] true false"; got != want {
		t.Errorf("postings = %s, want %s", got, want)
	}
}

func TestPostings_RestrictRenumbersASubset(t *testing.T) {
	x := new(Postings)
	for position, value := range []string{"a", "b", "c", "b", "a"} {
		x.Add(value, 2*uint32(position))
	}
	before := fmt.Sprint(x)

	r := x.Restrict(NewSubset([]uint32{2, 3, 6, 8}))
	r.Add("b", 4) // must not overwrite the list of "a"
	r.Add("a", 5)
	n, hasB := r.Find("b")
	_, hasC := r.Find("c")

	got := fmt.Sprint(maps.Collect(r.All), r.MetricCount(), r.Positions(n), hasB, hasC)
	if want := "map[a:[3 5] b:[0 2 4]] 5 [0 2 4] true false"; got != want {
		t.Errorf("after Restrict and Add: %s, want %s", got, want)
	}
	if after := fmt.Sprint(x); after != before {
		t.Errorf("Restrict changes its receiver to %s, want %s", after, before)
	}

	for _, positions := range [][]uint32{nil, {1, 9}} {
		if got := x.Restrict(NewSubset(positions)); got != nil {
			t.Errorf("Restrict to %v = %v, want nil", positions, got)
		}
	}
}
