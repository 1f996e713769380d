package changes

import (
	"math"
	"slices"
	"testing"
)

// shiftBy returns the shift of a kind in steady values that are multiplied by a factor.
func shiftBy(t *testing.T, kind Kind, factor func(minute int) float64) Shift {
	t.Helper()
	shifts := hour.Detect(stepsFrom(-historyMinutes, func(m int) Step { return histogramStep(factor(m), math.NaN()) }))

	i := slices.IndexFunc(shifts, func(s Shift) bool { return s.Kind == kind })
	if i < 0 {
		t.Fatalf("Detect = %+v, want a shift of the kind %v", shifts, kind)
	}
	return shifts[i]
}

func TestShift_BeyondReducesOnlyAFallFromARise(t *testing.T) {
	rise := shiftBy(t, EndedRise, func(m int) float64 { return during(m, 10, 30, 10) })
	fall := shiftBy(t, LastingFall, func(m int) float64 { return during(m, 10, 30, 10) })
	if got := fall.Beyond(rise); got.Score > fall.Score/2 {
		t.Fatalf("the end of a rise keeps %v of its score %v, want less than half", got.Score, fall.Score)
	}

	earlierFall := rise
	earlierFall.Kind = LastingFall
	laterRise := shiftBy(t, LastingRise, func(m int) float64 { return during(m, 30, 60, 10) })
	distantRise := shiftBy(t, EndedRise, func(m int) float64 { return during(m, 40, 50, 10) })
	distantRise.Before.From = fall.After.From // against this level, nothing of the fall would remain

	for name, pair := range map[string][2]Shift{
		"a rise after a rise":  {laterRise, rise},
		"a fall after a fall":  {fall, earlierFall},
		"a fall before a rise": {fall, distantRise},
	} {
		if got := pair[0].Beyond(pair[1]); got.Score != pair[0].Score {
			t.Errorf("%s: Beyond has the score %v, want %v", name, got.Score, pair[0].Score)
		}
	}
}

func TestShift_Includes(t *testing.T) {
	shift := func(kind Kind, from, to int, factor float64) Shift {
		return shiftBy(t, kind, func(m int) float64 { return during(m, from, to, factor) })
	}
	ended := shift(EndedRise, 10, 30, 10)
	endTo := func(factor float64) Shift {
		return shiftBy(t, LastingFall, func(m int) float64 { return during(m, 10, 30, 10) * during(m, 30, 60, factor) })
	}

	for _, c := range []struct {
		name          string
		listed, other Shift
		want          bool
	}{
		{"larger, with the same start", shift(LastingRise, 30, 60, 1.5), shift(LastingRise, 31, 60, 50), true},
		{"later and smaller", shift(LastingRise, 30, 60, 10), shift(LastingRise, 45, 60, 5), true},
		{"later and far larger", shift(LastingRise, 30, 60, 1.5), shift(LastingRise, 45, 60, 50), false},
		{"far earlier", shift(LastingRise, 50, 60, 10), shift(LastingRise, 10, 60, 2), false},
		{"a burst at the start", shift(LastingRise, 30, 60, 2), shift(EndedRise, 30, 40, 10), true},
		{"an earlier incident", shift(LastingRise, 40, 60, 10), ended, false},
		{"a rise that outlasts the ended one", shift(EndedRise, 10, 50, 10), shift(LastingRise, 10, 60, 2), false},
		{"the end of a rise", ended, endTo(1), true},
		{"a collapse at the end of a rise", ended, endTo(0.3), false},
		{"a later collapse", ended, shift(LastingFall, 50, 60, 0.01), false},
		{"a collapse that outlasts the rise", ended, shift(LastingFall, 10, 60, 0.01), false},
		{"a collapse with a lasting rise", shift(LastingRise, 30, 60, 10), shift(LastingFall, 31, 60, 0.01), true},
		{"a collapse long after a lasting rise", shift(LastingRise, 10, 60, 10), shift(LastingFall, 50, 60, 0.01), false},
		{"the end of an older rise", shift(EndedRise, 40, 50, 10), shift(LastingFall, -20, 20, 10), false},
		{"the same fall", shift(LastingFall, 30, 60, 0.1), shift(LastingFall, 30, 60, 0.5), true},
		{"a rise with a fall", shift(LastingFall, 30, 60, 0.1), shift(LastingRise, 30, 60, 2), false},
	} {
		if got := c.listed.Includes(c.other); got != c.want {
			t.Errorf("%s: Includes = %v, want %v", c.name, got, c.want)
		}
	}
}

func TestShift_EscalatesOnlyIfSudden(t *testing.T) {
	f := func(name string, want bool, factor func(minute int) float64) {
		t.Helper()
		steps := stepsFrom(0, func(m int) Step { return histogramStep(during(m, 10, 60, 3)*factor(m), math.NaN()) })
		median := newTrack(steps, statistics[medianIndex], hour)

		riseFrom := func(step int) Shift { return Shift{track: median, segment: segment{from: step, to: 60}} }
		if got := riseFrom(40).Escalates(riseFrom(10)); got != want {
			t.Errorf("%s: Escalates = %v, want %v", name, got, want)
		}
	}
	f("a doubling", true, func(m int) float64 { return during(m, 40, 60, 2) })
	f("a third", false, func(m int) float64 { return during(m, 40, 60, 1.33) })
	f("a steep ramp", false, func(m int) float64 { return math.Pow(1.3, float64(m)) })
}

// riseOf returns a lasting rise of the second half hour, by a factor and by an amount.
func riseOf(factor, amount float64) Shift {
	return Shift{After: minuteSpan(30, 60), size: math.Log(factor), changePerValue: amount}
}

func TestShift_LikenessOf(t *testing.T) {
	f := func(judged int, want Likeness, groups ...Shift) {
		t.Helper()
		if got := riseOf(5, 100).LikenessOf(groups, judged); got != want {
			t.Errorf("LikenessOf(%+v, %d) = %v, want %v", groups, judged, got, want)
		}
	}
	f(4, SameFactor, riseOf(3, 1), riseOf(5, 100), riseOf(9, 1000))
	f(4, SameAmount, riseOf(1.5, 90), riseOf(5, 100), riseOf(90, 110))

	f(1, Unlike, riseOf(5, 100))
	f(3, Unlike, riseOf(5, 100), riseOf(5, 100))
	f(2, Unlike, riseOf(5, 100), riseOf(1.5, 10))
	f(2, Unlike, riseOf(5, 100), riseOf(50, 1000))
}

func TestShift_Absorbs(t *testing.T) {
	whole := riseOf(5, 100)
	ended, fall, later := whole, whole, whole
	ended.Kind = EndedRise
	fall.Kind = LastingFall
	later.After = minuteSpan(50, 60)

	for _, c := range []struct {
		name         string
		whole, group Shift
		likeness     Likeness
		want         bool
	}{
		{"a smaller factor", whole, riseOf(1.5, 1000), SameFactor, true},
		{"a larger factor", whole, riseOf(12, 100), SameFactor, false},
		{"the same amount", whole, riseOf(90, 100), SameAmount, true},
		{"a larger amount", whole, riseOf(5, 300), SameAmount, false},
		{"without a likeness", whole, whole, Unlike, false},
		{"a later rise", whole, later, SameFactor, false},
		{"a fall", whole, fall, SameFactor, false},
		{"a group that has not recovered", ended, whole, SameFactor, false},
	} {
		if got := c.whole.Absorbs(c.group, c.likeness); got != c.want {
			t.Errorf("%s: Absorbs = %v, want %v", c.name, got, c.want)
		}
	}
}

func TestShift_Exceeds(t *testing.T) {
	f := func(group Shift, want bool) {
		t.Helper()
		if got := riseOf(5, 100).Exceeds(group); got != want {
			t.Errorf("Exceeds(%+v) = %v, want %v", group, got, want)
		}
	}
	f(riseOf(50, 0.3), true)
	f(riseOf(1.5, 1000), true)
	f(riseOf(4, 200), false)
}
