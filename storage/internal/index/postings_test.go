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
