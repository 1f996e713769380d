package index

import (
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

func TestRunSet_AgreesWithMap(t *testing.T) {
	for seed := range uint64(60) {
		r := rand.New(rand.NewPCG(seed, 0))
		limit := []uint32{300, 5000, 1 << 20, math.MaxUint32 - 8}[seed%4]
		firsts := make([]uint32, r.IntN(600))
		for i := range firsts {
			firsts[i] = r.Uint32N(limit)
		}
		if seed%3 > 0 {
			slices.Sort(firsts)
		}
		if seed%3 == 2 {
			slices.Reverse(firsts)
		}
		var set RunSet
		want := make(map[uint32]bool)
		for _, first := range firsts {
			for i := range 1 + r.Uint32N(2)*r.Uint32N(8) {
				if got := set.Add(first + i); got == want[first+i] {
					t.Fatalf("seed %d: add(%d) = %v, want %v", seed, first+i, got, !got)
				}
				want[first+i] = true
			}
		}
		var all []uint32
		runs := 0
		for first, last := range set.Runs {
			runs++
			for n := first; n <= last; n++ {
				all = append(all, n)
			}
		}
		slices.Sort(all)
		if sorted := slices.Sorted(maps.Keys(want)); !slices.Equal(all, sorted) {
			t.Fatalf("seed %d: runs have %v, want %v", seed, all, sorted)
		}
		if most := 1 + len(firsts)/3; len(set.chunks) > most {
			t.Errorf("seed %d: %d chunks for %d runs, want at most %d", seed, len(set.chunks), runs, most)
		}
		other := new(rows.NodeSet)
		for _, first := range firsts[:r.IntN(len(firsts)+1)] {
			n := max(first, 2) - 2 + r.Uint32N(6)
			if got := set.Has(n); got != want[n] {
				t.Fatalf("seed %d: has(%d) = %v, want %v", seed, n, got, want[n])
			}
			other.Add(n % (1 << 21))
		}
		common := slices.DeleteFunc(other.AppendTo(nil), func(n uint32) bool { return !want[n] })
		slices.Reverse(common)
		if got := slices.Collect(set.Intersection(other)); !slices.Equal(got, common) {
			t.Fatalf("seed %d: common = %v, want %v", seed, got, common)
		}
	}
}

func TestRunSet_KeepsRolloutsInOneChunk(t *testing.T) {
	var set RunSet
	for n := range uint32(160) {
		set.Add(n/10*20 + n%10)
	}
	set.Add(1000)
	if cap(set.chunks) != 1 {
		t.Errorf("%d chunks, want 1", cap(set.chunks))
	}
}
