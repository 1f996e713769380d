package index

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestTimeMultiset_AgreesWithList(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	draw := func() int64 { return (r.Int64N(7)-3)<<timePageBits + r.Int64N(5) - 2 } // near the edges of pages
	var set TimeMultiset
	var list []int64
	for step := range 5000 {
		at := draw()
		switch op := r.IntN(3); {
		case op == 0 || len(list) == 0:
			set.Add(at, 1)
			list = append(list, at)
		case op == 1:
			set.Replace(list[0], at)
			list[0] = at
		default:
			set.Add(list[0], -1)
			list = list[1:]
		}
		since := draw()
		want := len(slices.DeleteFunc(slices.Clone(list), func(at int64) bool { return at < since }))
		if got := set.CountSince(since); got != want || (len(set.pages) == 0) != (len(list) == 0) {
			t.Fatalf("step %d: CountSince(%d) = %d with %d pages, want %d of %d", step, since, got, len(set.pages), want, len(list))
		}
	}
}
