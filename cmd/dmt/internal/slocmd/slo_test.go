package slocmd

import (
	"cmp"
	"math/big"
	"slices"
	"strconv"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/window"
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
		if got := newErrorBudget(sketch.Ranks{Lower: lower, Upper: upper, Value: lower}, n, objective).verdict(); got != want {
			t.Fatalf("%d to %d of %d against %v is %s, want %s", lower, upper, n, objective, got, want)
		}
	})
}

// The true numbers of bad values are drawn first, and the bounds around them.
func TestSumSteps_BoundsTheBudgetOfTheWholeWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		objective := sketch.Billionths(rapid.Uint32Range(1, 1_000_000_000).Draw(t, "objective"))
		var results []window.Result
		count, bad := make(map[string]uint64), make(map[string]uint64)
		for _, node := range []string{"a", "b"} {
			for step := range rapid.Int64Range(1, 8).Draw(t, "steps") {
				n := rapid.Uint64Range(1, 100).Draw(t, "n")
				good := rapid.Uint64Range(0, n).Draw(t, "good")
				ranks := sketch.Ranks{Value: good, Lower: rapid.Uint64Range(0, good).Draw(t, "lower"), Upper: rapid.Uint64Range(good, n).Draw(t, "upper")}
				results = append(results, window.Result{Node: node, Span: window.Span{From: step, To: step + 1}, Count: n, Counts: []window.RangeCount{{Ranks: ranks}}})
				count[node] += n
				bad[node] += n - good
			}
		}

		totals := sumSteps(results, nil, objective)
		if len(totals) != 2 {
			t.Fatalf("got %d totals of two nodes", len(totals))
		}
		for _, total := range totals {
			n, used := count[total.node], bad[total.node]
			allowed := n * uint64(sketch.Whole-objective) / uint64(sketch.Whole)
			if b := total.budget; total.count != n || b.allowed != allowed || b.used.Value != used || b.used.Lower > used || b.used.Upper < used {
				t.Fatalf("%d values with the budget %+v, want %d with %d of %d used", total.count, b, n, used, allowed)
			}

			left := total.budget.left()
			lower, _ := strconv.Atoi(left.Lower)
			upper, _ := strconv.Atoi(left.Upper)
			if want := int(allowed) - int(used); left.Value != strconv.Itoa(want) || lower > want || upper < want {
				t.Fatalf("%+v are left, want %d", left, want)
			}

			isWorstFirst := slices.IsSortedFunc(total.costly, func(a, b costlyStep) int { return cmp.Compare(b.used.Value, a.used.Value) })
			if !isWorstFirst || len(total.costly) > maxCostlySteps || used > 0 && len(total.costly) == 0 {
				t.Fatalf("the costliest steps are %+v", total.costly)
			}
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
