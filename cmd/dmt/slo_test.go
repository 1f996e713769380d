package main

import (
	"math/big"
	"strconv"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Any count between the bounds may be the true one. A verdict must hold for all of them, and
// "undecided" must mean that two of them give different verdicts.
func TestSLOVerdict_HoldsForEveryPossibleCount(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.OneOf(rapid.Uint64Range(1, 1000), rapid.Uint64Range(1, 1<<62)).Draw(t, "n")
		lower := rapid.Uint64Range(0, n).Draw(t, "lower")
		upper := rapid.Uint64Range(lower, n).Draw(t, "upper")
		objective := sketch.Billionths(rapid.OneOf(rapid.Uint32Range(1, 1_000_000_000), rapid.SampledFrom([]uint32{500_000_000, 990_000_000, 1_000_000_000})).Draw(t, "objective"))
		enough := func(good uint64) bool {
			part := new(big.Rat).SetFrac(new(big.Int).SetUint64(good), new(big.Int).SetUint64(n))
			return part.Cmp(big.NewRat(int64(objective), 1_000_000_000)) >= 0
		}
		want := sloUndecided
		if enough(lower) {
			want = sloMet
		} else if !enough(upper) {
			want = sloMissed
		}
		if got := sloVerdict(sketch.Ranks{Lower: lower, Upper: upper, Value: lower}, n, objective); got != want {
			t.Fatalf("%d to %d of %d against %v is %s, want %s", lower, upper, n, objective, got, want)
		}
	})
}

func TestPercent_RoundsOutwards(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.Uint64Range(1, 1<<62).Draw(t, "n")
		count := rapid.Uint64Range(0, n).Draw(t, "count")
		exact := new(big.Rat).SetFrac(new(big.Int).SetUint64(count), new(big.Int).SetUint64(n))
		exact.Mul(exact, big.NewRat(100, 1))
		read := func(mode big.RoundingMode) *big.Rat {
			z, ok := new(big.Rat).SetString(querycmd.Percent(count, n, mode))
			if !ok {
				t.Fatalf("%s is no number", querycmd.Percent(count, n, mode))
			}
			return z
		}
		low, near, high := read(big.ToZero), read(big.ToNearestEven), read(big.AwayFromZero)
		if low.Cmp(exact) > 0 || high.Cmp(exact) < 0 || low.Cmp(near) > 0 || near.Cmp(high) > 0 || high.Cmp(big.NewRat(100, 1)) > 0 {
			t.Fatalf("%d of %d is shown as %v, %v, %v", count, n, low, near, high)
		}
		if gap, _ := new(big.Rat).Sub(high, low).Float64(); gap > 0.0011 {
			t.Fatalf("%d of %d is shown as %s to %s", count, n, querycmd.Percent(count, n, big.ToZero), strconv.FormatFloat(gap, 'g', -1, 64))
		}
	})
}
