package rows

import (
	"maps"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// genSet draws sparse, dense and mixed sets.
var genSet = rapid.Custom(func(t *rapid.T) []uint32 {
	gap := rapid.OneOf(rapid.Uint32Range(1, 2), rapid.Uint32Range(1, 40), rapid.Uint32Range(1, 100_000))
	n := rapid.OneOf(rapid.Just(uint32(0)), rapid.Uint32Range(0, math.MaxUint32/2)).Draw(t, "least")
	set := []uint32{n}
	for _, g := range rapid.SliceOfN(gap, 0, 300).Draw(t, "gaps") {
		if n += g; n > 1<<31 {
			break
		}
		set = append(set, n)
	}
	return set
})

func TestNodeSet_IsCanonicalUnderUnion(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a, b := genSet.Draw(t, "a"), genSet.Draw(t, "b")
		if rapid.Bool().Draw(t, "near") {
			for i := range b { // make the sets overlap
				b[i] %= 4096
			}
			slices.Sort(b)
			b = slices.Compact(b)
			a = []uint32{1, 5, 900}
		}
		limit := max(a[len(a)-1], b[len(b)-1]) + 1
		if limit > 1<<22 {
			// Skip huge dense sets, which would only waste memory.
			checkRoundTrip(t, a)
			return
		}
		var bits NodeSet
		for _, set := range [][]uint32{a, b, a} {
			if err := bits.Union(AppendNodeSet(nil, set), limit); err != nil {
				t.Fatalf("union: %v", err)
			}
		}
		want := append(slices.Clone(a), b...)
		slices.Sort(want)
		want = slices.Compact(want)
		if got := bits.AppendTo(nil); !slices.Equal(got, want) || bits.Count != len(want) {
			t.Fatalf("union = %v (%d), want %v", got, bits.Count, want)
		}
		checkRoundTrip(t, want)
	})
}

func TestNodeSet_AgreesWithMap(t *testing.T) {
	number := rapid.Custom(func(t *rapid.T) uint32 { // near the ends of words and pages
		return rapid.Uint32Range(0, 3).Draw(t, "page")*nodesPerPage + rapid.SampledFrom([]uint32{0, 60, 700, nodesPerPage - 4}).Draw(t, "at") + rapid.Uint32Range(0, 8).Draw(t, "offset")
	})
	rapid.Check(t, func(t *rapid.T) {
		var set NodeSet
		want := make(map[uint32]bool)
		for _, op := range rapid.SliceOfN(rapid.IntRange(0, 30), 0, 200).Draw(t, "ops") {
			n := number.Draw(t, "n")
			switch {
			case op == 30:
				set.Reset()
				clear(want)
			case op > 20:
				set.Remove(n)
				delete(want, n)
			default:
				if got := set.Add(n); got == want[n] {
					t.Fatalf("Add(%d) = %v, want %v", n, got, !got)
				}
				want[n] = true
			}
			sorted := slices.Sorted(maps.Keys(want))
			if got := set.AppendTo(nil); !slices.Equal(got, sorted) || set.Count != len(want) {
				t.Fatalf("set = %v (%d), want %v", got, set.Count, sorted)
			}
			n, floor := number.Draw(t, "probe"), int64(-1)
			if i, _ := slices.BinarySearch(sorted, n+1); i > 0 {
				floor = int64(sorted[i-1])
			}
			if got := set.Floor(int64(n)); got != floor || set.Has(n) != want[n] {
				t.Fatalf("Floor(%d) = %d and Has = %v in %v", n, got, set.Has(n), sorted)
			}
		}
	})
}

// A few live nodes cost little, however many were numbered before them.
func TestNodeSet_AllocatesOnlyUsedPages(t *testing.T) {
	var set NodeSet
	if err := set.Union(AppendNodeSet(nil, []uint32{1_000_000, 1_000_001, 1_000_002, 1_000_003}), 2_000_000); err != nil {
		t.Fatal(err)
	}
	set.Add(0)
	if pages := len(slices.DeleteFunc(set.pages, func(p *nodePage) bool { return p == nil })); pages != 2 {
		t.Errorf("%d pages, want 2", pages)
	}
}

func checkRoundTrip(t *rapid.T, set []uint32) {
	b := AppendNodeSet(nil, set)
	got, err := CheckNodeSet(b, set[len(set)-1]+1)
	if err != nil || !slices.Equal(got, set) {
		t.Fatalf("decode of %v = %v, %v", set, got, err)
	}
	if _, err := CheckNodeSet(b, set[len(set)-1]); err == nil {
		t.Fatalf("%v is accepted below %d", set, set[len(set)-1])
	}
	least := len(b)
	if n := int(set[len(set)-1]-set[0])/8 + 1 + 1 + uvarintSize(set[0]); least > n {
		t.Fatalf("%v takes %d bytes, a bitmap %d", set, least, n)
	}
}

func FuzzNodeSet(f *testing.F) {
	f.Add(AppendNodeSet(nil, []uint32{1, 2, 300}))
	f.Add(AppendNodeSet(nil, []uint32{5, 6, 7, 9, 12, 13}))
	f.Fuzz(func(t *testing.T, b []byte) {
		const limit = 1 << 20
		set, err := CheckNodeSet(b, limit)
		var bits NodeSet
		unionErr := bits.Union(b, limit)
		if err != nil {
			return
		}
		if string(AppendNodeSet(nil, set)) != string(b) || unionErr != nil || !slices.Equal(bits.AppendTo(nil), set) {
			t.Errorf("%x is accepted as %v, union %v (%v)", b, set, bits.AppendTo(nil), unionErr)
		}
	})
}

func TestNodeSet_CeilAndAllMatchASortedList(t *testing.T) {
	// The numbers lie at the edges of words and pages, with empty pages between them.
	edges := []uint32{0, 1, 63, 64, 127, nodesPerPage - 64, nodesPerPage - 1, nodesPerPage, 3*nodesPerPage + 65, 5*nodesPerPage - 1}
	for chosen := range 1 << len(edges) {
		var s NodeSet
		var want []uint32
		for i, n := range edges {
			s.Add(n)
			if chosen>>i&1 == 0 {
				s.Remove(n)
			} else {
				want = append(want, n)
			}
		}

		for _, edge := range edges {
			for _, n := range []uint32{max(edge, 1) - 1, edge, edge + 1} {
				ceil := int64(-1)
				if i, _ := slices.BinarySearch(want, n); i < len(want) {
					ceil = int64(want[i])
				}
				if got := s.Ceil(int64(n)); got != ceil {
					t.Fatalf("Ceil(%d) of %v = %d, want %d", n, want, got, ceil)
				}
			}
		}

		for range s.All {
			break // the runtime panics if All continues
		}

		var got []uint32
		for n := range s.All {
			got = append(got, n)
			s.Remove(n)
		}
		if !slices.Equal(got, want) || s.Count != 0 {
			t.Fatalf("All yields %v and leaves %d numbers after their removal, want %v and none", got, s.Count, want)
		}
	}
}
