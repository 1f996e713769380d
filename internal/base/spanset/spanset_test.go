package spanset

import (
	"math/bits"
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestSet_AgreesWithBitMasks(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	randomSpan := func() (window.Span, uint64) {
		from, length := 1+random.Int64N(50), random.Int64N(10)
		return window.Span{From: from, To: from + length}, (1<<length - 1) << from
	}
	randomSet := func() (set Set, mask uint64) {
		for range random.IntN(8) {
			s, m := randomSpan()
			set, mask = Add(set, s), mask|m
		}
		return set, mask
	}
	check := func(call string, set Set, want uint64) {
		t.Helper()
		var got uint64
		for i, s := range set {
			got |= (1<<s.Seconds() - 1) << s.From
			if s.Empty() || i > 0 && set[i-1].To >= s.From {
				t.Fatalf("%s = %v, want separate ascending spans", call, set)
			}
		}
		if got != want || Seconds(set) != int64(bits.OnesCount64(want)) {
			t.Fatalf("%s = %b of %d s, want %b", call, got, Seconds(set), want)
		}
	}
	for range 5000 {
		a, x := randomSet()
		b, y := randomSet()
		if s, m := randomSpan(); Overlaps(a, s) != (x&m != 0) {
			t.Fatalf("Overlaps(%v, %v) = %v", a, s, x&m == 0)
		}
		check("Subtract", Subtract(a, b), x&^y)
		check("Intersect", Intersect(a, b), x&y)
		check("AddAll", AddAll(a, b), x|y)
	}
}

func TestFind_GivesTheSameForAnyHint(t *testing.T) {
	var spans []window.Span
	for i := range int64(9) {
		spans = append(spans, window.Span{From: 10*i + 5, To: 10*i + 10})
	}

	for at := range int64(100) {
		for hint := range len(spans) + 1 {
			if got, want := Find(spans, at, hint), int(at/10); got != want {
				t.Errorf("Find(%d) with the hint %d = %d, want %d", at, hint, got, want)
			}
		}
	}
}
