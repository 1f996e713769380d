package changes

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The tests search the hour that starts at Unix time 0, in steps of a minute. Negative minutes are the history.
const (
	windowMinutes  = 60
	historyMinutes = 240
	leadMinutes    = 8
)

var hour = Search{Span: minuteSpan(0, windowMinutes)}

func minuteSpan(from, to int) window.Span {
	return window.Span{From: int64(60 * from), To: int64(60 * to)}
}

// stepOf describes values, and sorts them.
func stepOf(values []float64) Step {
	slices.Sort(values)
	s := Step{Count: float64(len(values)), Mean: math.NaN()}
	for i, q := range Quantiles {
		s.Quantiles[i] = values[int(q*s.Count)]
	}
	return s
}

// histogramStep returns a step whose quantiles are all alike.
func histogramStep(quantile, mean float64) Step {
	return Step{Count: 1000, Quantiles: [...]float64{quantile, quantile, quantile, quantile}, Mean: mean}
}

// sampleSteps returns independent steps of log-normal values with the median 1.
func sampleSteps(rng *rand.Rand, steps, valuesPerStep int, sigma float64) []Step {
	pool := make([]Step, steps)
	values := make([]float64, valuesPerStep)
	for i := range pool {
		for j := range values {
			values[j] = math.Exp(sigma * rng.NormFloat64())
		}
		pool[i] = stepOf(values)
	}
	return pool
}

func (s Step) times(factor float64) Step {
	for i := range s.Quantiles {
		s.Quantiles[i] *= factor
	}
	s.Mean *= factor
	return s
}

// stepsFrom returns the steps from a minute to the end of the window. It leaves out those without values.
func stepsFrom(first int, at func(minute int) Step) (steps []Step) {
	for minute := first; minute < windowMinutes; minute++ {
		if s := at(minute); s.Count > 0 {
			s.Span = minuteSpan(minute, minute+1)
			steps = append(steps, s)
		}
	}
	return steps
}

// detectAsRead calls Detect only if the steps that are read first need their history.
func detectAsRead(steps []Step) []Shift {
	lead := slices.IndexFunc(steps, func(s Step) bool { return s.Span.From >= -60*leadMinutes })
	if !hour.NeedsHistory(steps[lead:]) {
		return nil
	}
	return hour.Detect(steps)
}

// during returns factor for the minutes in [from, to), and 1 for all others.
func during(minute, from, to int, factor float64) float64 {
	if minute >= from && minute < to {
		return factor
	}
	return 1
}

func TestDetect_Shapes(t *testing.T) {
	type want struct {
		statistic window.Statistic
		kind      Kind
		from, to  int
	}
	const median, p99, mean = window.StatisticMedian, window.StatisticP99, window.StatisticMean
	scaled := func(factor func(m int) float64) func(int, Step) Step {
		return func(m int, s Step) Step { return s.times(factor(m)) }
	}

	for _, c := range []struct {
		name  string
		first int // minute
		shape func(minute int, usual Step) Step
		want  want // zero for no shift
	}{
		{"steady", -240, scaled(func(int) float64 { return 1 }), want{}},
		{"doubling", -240, scaled(func(m int) float64 { return during(m, 25, 60, 2) }), want{median, LastingRise, 25, 60}},
		{"in the first step", -240, scaled(func(m int) float64 { return during(m, 0, 60, 2) }), want{median, LastingRise, 0, 60}},
		{"in the last two steps", -240, scaled(func(m int) float64 { return during(m, 58, 60, 2) }), want{median, LastingRise, 58, 60}},
		{"in the last step", -240, scaled(func(m int) float64 { return during(m, 59, 60, 50) }), want{}},
		{"a third", -240, scaled(func(m int) float64 { return during(m, 25, 60, 1.33) }), want{median, LastingRise, 25, 60}},
		{"a sixth", -240, scaled(func(m int) float64 { return during(m, 25, 60, 1.16) }), want{}},
		{"halving", -240, scaled(func(m int) float64 { return during(m, 25, 60, 0.5) }), want{median, LastingFall, 25, 60}},
		{"recovered", -240, scaled(func(m int) float64 { return during(m, 10, 20, 3) }), want{median, EndedRise, 10, 20}},
		{"just recovered", -240, scaled(func(m int) float64 { return during(m, 5, 57, 3) }), want{median, EndedRise, 5, 57}},
		{"one spike", -240, scaled(func(m int) float64 { return during(m, 30, 31, 100) }), want{}},
		{"before the window", -240, scaled(func(m int) float64 { return during(m, -6, 60, 3) }), want{}},
		{
			"after a larger one before the window", -240,
			scaled(func(m int) float64 { return during(m, -6, 60, 50) * during(m, 30, 60, 2) }), want{median, LastingRise, 30, 60},
		},
		{
			"after an earlier incident", -240,
			scaled(func(m int) float64 { return during(m, -150, -130, 10) * during(m, 30, 60, 2) }), want{median, LastingRise, 30, 60},
		},
		{
			"relapse", -240,
			scaled(func(m int) float64 { return during(m, 10, 25, 10) * during(m, 50, 60, 3) }), want{median, LastingRise, 50, 60},
		},
		{
			"relapse of an incident from before the window", -240,
			scaled(func(m int) float64 { return during(m, -20, 20, 10) * during(m, 50, 60, 3) }), want{median, LastingRise, 50, 60},
		},
		{
			"after an incident of a young metric", -10,
			scaled(func(m int) float64 { return during(m, 10, 25, 50) * during(m, 50, 60, 3) }), want{median, LastingRise, 50, 60},
		},
		{
			"eased", -240,
			scaled(func(m int) float64 { return during(m, 30, 50, 25) * during(m, 30, 60, 4) }), want{median, LastingRise, 30, 60},
		},
		{"flapping", -240, scaled(func(m int) float64 { return during(m, 40, 60, during(m%4, 0, 2, 10)) }), want{median, LastingRise, 40, 60}},
		{"end of a dip", -240, scaled(func(m int) float64 { return during(m, 10, 55, 0.1) }), want{}},
		{
			"beyond the end of a dip", -240,
			scaled(func(m int) float64 { return during(m, 10, 50, 0.3) * during(m, 50, 60, 4) }), want{median, LastingRise, 50, 60},
		},
		{"then silent", -240, func(m int, s Step) Step {
			if m >= 20 {
				return Step{}
			}
			return s.times(during(m, 10, 20, 5))
		}, want{median, EndedRise, 10, 20}},
		{"tail of less traffic", -240, func(m int, s Step) Step {
			s.Count *= during(m, 40, 60, 0.2)
			s.Quantiles[p99Index] *= during(m, 40, 60, 40)
			return s
		}, want{p99, LastingRise, 40, 60}},
		{"two slow steps", -240, scaled(func(m int) float64 { return during(m, 30, 32, 100) }), want{}},
		{"short dip", -240, scaled(func(m int) float64 { return during(m, 30, 40, 0.1) }), want{}},
		{"a fifth without noise", -240, func(m int, _ Step) Step {
			return histogramStep(during(m, 25, 60, 1.22)*during(m, 5, 6, 2), math.NaN())
		}, want{}},
		{"doubling after a slow decline", -240, scaled(func(m int) float64 {
			return math.Exp(-0.01*float64(m)) * during(m, 45, 60, 2)
		}), want{median, LastingRise, 45, 60}},
		{"silent for a few steps", -240, func(m int, s Step) Step {
			s.Count *= during(m, 52, 60, 0)
			return s.times(during(m, 30, 60, 2))
		}, want{median, LastingRise, 30, 52}},
		{"every twenty minutes", -240, func(m int, s Step) Step {
			s.Count *= during(m%20, -20, 0, 0) * during(m%20, 1, 20, 0)
			return s.times(during(m, 10, 60, 3))
		}, want{median, LastingRise, 20, 41}},
		{"slow drift of a new metric", 0, scaled(func(m int) float64 { return math.Exp(0.02 * float64(m)) }), want{}},
		{"hourly job", -240, scaled(func(m int) float64 { return during((m+240)%60, 20, 30, 3) }), want{}},
		{"running hourly job", -240, scaled(func(m int) float64 { return during((m+240)%60, 50, 60, 3) }), want{}},
		{"slow cycle", -240, scaled(func(m int) float64 { return math.Exp(math.Sin(float64(m) / 40)) }), want{}},
		{
			"on a slow cycle", -240,
			scaled(func(m int) float64 { return math.Exp(math.Sin(float64(m)/40)) * during(m, 35, 60, 2) }), want{median, LastingRise, 35, 60},
		},
		{"young metric", 50, scaled(func(m int) float64 { return during(m, 55, 60, 2) }), want{median, LastingRise, 55, 60}},
		{"warm-up of a new metric", 30, scaled(func(m int) float64 { return during(m, 30, 33, 5) }), want{}},
		{"tail", -240, func(m int, s Step) Step {
			s.Quantiles[p99Index] *= during(m, 40, 60, 5)
			return s
		}, want{p99, LastingRise, 40, 60}},
		{"far tail", -240, func(m int, s Step) Step {
			s.Count = 1000
			s.Quantiles[p999Index] *= during(m, 40, 60, 5)
			return s
		}, want{window.StatisticP999, LastingRise, 40, 60}},
		{"maximum of few values", -240, func(m int, s Step) Step {
			s.Count = during(m, 40, 60, 4) * 4
			s.Quantiles[p99Index] *= during(m, 40, 60, 5)
			return s
		}, want{}},
		{"within a bucket", -240, func(m int, s Step) Step {
			return histogramStep(2.5, s.Quantiles[medianIndex]*during(m, 40, 60, 2))
		}, want{mean, LastingRise, 40, 60}},
		{"without quantiles", -240, func(m int, s Step) Step {
			return histogramStep(math.NaN(), s.Quantiles[medianIndex]*during(m, 40, 60, 2))
		}, want{mean, LastingRise, 40, 60}},
		{"every ten minutes", -240, func(m int, s Step) Step {
			if m%10 != 0 {
				return Step{}
			}
			return s.times(during(m, 25, 60, 2))
		}, want{median, LastingRise, 30, 51}},
		{"zeros", -240, scaled(func(int) float64 { return 0 }), want{}},
		{"from zero", -240, scaled(func(m int) float64 { return during(m, -240, 20, 0) }), want{median, LastingRise, 20, 60}},
		{"negative", -240, scaled(func(m int) float64 { return -during(m, 20, 60, 3) }), want{median, LastingFall, 20, 60}},
		{"huge", -240, scaled(func(m int) float64 { return 1e-300 * during(m, 20, 60, 1e300) }), want{median, LastingRise, 20, 60}},
	} {
		t.Run(c.name, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(1, 2))
			pool := sampleSteps(rng, 300, 200, 0.2)
			steps := stepsFrom(c.first, func(m int) Step { return c.shape(m, pool[m+historyMinutes]) })

			var got want
			if shifts := detectAsRead(steps); len(shifts) > 0 {
				s := shifts[0]
				got = want{s.Statistic, s.Kind, int(s.After.From / 60), int(s.After.To / 60)}
				if s.Before.Empty() || s.Before.To >= s.After.From {
					t.Errorf("Before = %v, want a span that ends a step before %v", s.Before, s.After)
				}
			}
			if got != c.want {
				t.Errorf("first shift = %+v, want %+v", got, c.want)
			}
		})
	}
}

func TestDetect_FindsACollapseAfterABurst(t *testing.T) {
	for factor, want := range map[float64]bool{0.01: true, 0.5: false} {
		steps := stepsFrom(-historyMinutes, func(m int) Step {
			return histogramStep(during(m, 40, 43, 10)*during(m, 43, 60, factor), math.NaN())
		})

		isFall := func(s Shift) bool { return s.Kind == LastingFall && s.After == minuteSpan(43, 60) }
		if got := slices.ContainsFunc(hour.Detect(steps), isFall); got != want {
			t.Errorf("a fall to %v after a burst is found: %v, want %v", factor, got, want)
		}
	}
}

func TestDetect_AllowsForTheNumberOfGroups(t *testing.T) {
	testenv.Long(t)
	const groups = 8000
	rng := rand.New(rand.NewPCG(9, 10))
	pool := sampleSteps(rng, 2000, 5, 1)
	among := Search{Span: hour.Span, Groups: groups}

	var alone, together, tenfold int
	for range groups {
		steps := stepsFrom(-leadMinutes, func(int) Step { return pool[rng.IntN(len(pool))] })
		alone += min(1, len(hour.Detect(steps)))
		together += min(1, len(among.Detect(steps)))

		for i := len(steps) - 20; i < len(steps); i++ {
			steps[i] = steps[i].times(10)
		}
		tenfold += min(1, len(among.Detect(steps)))
	}

	if alone < 3 || together > 1 || tenfold < groups*90/100 {
		t.Errorf("of %d stationary groups, %d are listed alone and %d together, and %d after a tenfold rise; "+
			"want at least 3, at most 1, and 90 %%", groups, alone, together, tenfold)
	}
}

func TestDetect_IgnoresTheMeanOfFineBins(t *testing.T) {
	steps := stepsFrom(-historyMinutes, func(m int) Step {
		s := histogramStep(1, during(m, 30, 60, 10))
		s.HasFineBins = true
		return s
	})
	if shifts := hour.Detect(steps); len(shifts) > 0 {
		t.Errorf("Detect = %+v, want nothing", shifts)
	}
}

func TestDetect_BaseAndFactor(t *testing.T) {
	for _, c := range []struct {
		name       string
		value      func(minute int) float64
		wantBefore window.Span
		wantFactor float64
	}{
		{"steady base", func(m int) float64 { return during(m, 40, 60, 3) }, minuteSpan(10, 39), 3},
		{"drifting base", func(m int) float64 { return during(m, 10, 25, 1.2) * during(m, 25, 40, 1/1.2) * during(m, 40, 60, 9) }, minuteSpan(10, 39), 9},
		{"earlier incident", func(m int) float64 { return during(m, 15, 25, 9) * during(m, 40, 60, 3) }, minuteSpan(25, 39), 3},
		{"from zero", func(m int) float64 { return during(m, -240, 40, 0) }, minuteSpan(10, 39), 0},
	} {
		shifts := hour.Detect(stepsFrom(-historyMinutes, func(m int) Step { return histogramStep(c.value(m), math.NaN()) }))
		if len(shifts) == 0 || shifts[0].Before != c.wantBefore || math.Abs(shifts[0].Factor-c.wantFactor) > 1e-9 {
			t.Errorf("%s: shifts = %+v, want the base %v and the factor %v", c.name, shifts, c.wantBefore, c.wantFactor)
		}
	}
}

func TestDetect_ListsFewStationaryMetrics(t *testing.T) {
	testenv.Long(t)
	rng := rand.New(rand.NewPCG(3, 4))
	var examined, listed, listedIfNew, withHistory int

	for _, valuesPerStep := range []int{1, 5, 30, 120} {
		for _, sigma := range []float64{0.3, 1, 2} {
			pool := sampleSteps(rng, 2000, valuesPerStep, sigma)
			for range 200 {
				steps := stepsFrom(-historyMinutes, func(int) Step { return pool[rng.IntN(len(pool))] })
				examined++
				listed += min(1, len(detectAsRead(steps)))
				listedIfNew += min(1, len(detectAsRead(steps[historyMinutes:])))
				if hour.NeedsHistory(steps[historyMinutes-leadMinutes:]) {
					withHistory++
				}
			}
		}
	}

	if listed > examined/400 {
		t.Errorf("%d of %d stationary metrics are listed, want at most 0.25 %%", listed, examined)
	}
	if listedIfNew > examined/400 {
		t.Errorf("%d of %d stationary metrics without a history are listed, want at most 0.25 %%", listedIfNew, examined)
	}
	if withHistory > examined/20 {
		t.Errorf("%d of %d stationary metrics need their history, want at most 5 %%", withHistory, examined)
	}
}

func TestCompare_RanksByUrgency(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	steady, noisy := sampleSteps(rng, 300, 200, 0.2), sampleSteps(rng, 300, 8, 0.5)
	rise := func(pool []Step, from, to int, factor float64) func(int) Step {
		return func(m int) Step { return pool[m+historyMinutes].times(during(m, from, to, factor)) }
	}

	ranking := []struct {
		name string
		at   func(minute int) Step
	}{
		{"tenfold", rise(steady, 30, 60, 10)},
		{"threefold", rise(steady, 30, 60, 3)},
		{"threefold for three steps", rise(steady, 57, 60, 3)},
		{"fourfold tail", func(m int) Step {
			s := steady[m+historyMinutes]
			s.Quantiles[p99Index] *= during(m, 30, 60, 4)
			return s
		}},
		{"twofold in noise", rise(noisy, 30, 60, 2)},
		{"hundredfold, ended", rise(steady, 30, 40, 100)},
		{"a thousandth", rise(steady, 30, 60, 0.001)},
	}

	var previous Shift
	for i, c := range ranking {
		shifts := hour.Detect(stepsFrom(-historyMinutes, c.at))
		if len(shifts) == 0 {
			t.Fatalf("%s: no shift", c.name)
		}
		if i > 0 && Compare(previous, shifts[0]) >= 0 {
			t.Errorf("%s (%+v) does not rank above %s (%+v)", ranking[i-1].name, previous, c.name, shifts[0])
		}
		previous = shifts[0]
	}
}

// TestDetect_AcceptsAnyValues also covers every short length, for the bounds of the indexes.
func TestDetect_AcceptsAnyValues(t *testing.T) {
	rng := rand.New(rand.NewPCG(7, 8))
	values := []float64{0, 1, 2, 100, -1, math.MaxFloat64, -math.MaxFloat64, math.SmallestNonzeroFloat64, math.NaN(), math.Inf(1)}

	for range 3000 {
		var current Step
		first := windowMinutes - rng.IntN(25)
		steps := stepsFrom(first, func(int) Step {
			if current.Count == 0 || rng.IntN(4) == 0 {
				v := values[rng.IntN(len(values))]
				current = histogramStep(v, v)
			}
			return current
		})
		from := int64(60 * (first + rng.IntN(25)))
		search := Search{Span: window.Span{From: from, To: hour.Span.To}}

		search.NeedsHistory(steps)
		shifts := search.Detect(steps)
		for _, s := range shifts {
			s.Includes(shifts[0])

			isFinite := !math.IsNaN(s.Score+s.Factor) && !math.IsInf(s.Score, 0) && !math.IsInf(s.Factor, 0)
			if !isFinite || s.After.From < from || s.Before.Empty() || !search.CanJudge(steps) {
				t.Fatalf("Detect(%v, %d) returned %+v", steps, from, s)
			}
		}
	}
}

func periodBetween(t *testing.T, lower, upper float64) Period {
	t.Helper()
	number := func(v float64) sketch.Number {
		n, err := sketch.Float(v)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}

	e := sketch.Estimate{Value: number((lower + upper) / 2), Lower: number(lower), Upper: number(upper)}
	return Period{Count: 1000, Quantiles: [...]sketch.Estimate{e, e, e, e}}
}

func TestShift_IsConfirmed(t *testing.T) {
	low, next, far := periodBetween(t, 1, 2), periodBetween(t, 2, 5), periodBetween(t, 5, 10)
	open := low
	open.Quantiles[medianIndex].OpenAbove = true
	thin := far
	thin.Count = 299
	tail := low
	tail.Quantiles[p99Index] = next.Quantiles[p99Index]

	median := Shift{Statistic: window.StatisticMedian}
	p99 := Shift{Statistic: window.StatisticP99, index: p99Index}
	mean := Shift{Statistic: window.StatisticMean}
	fall := Shift{Statistic: window.StatisticMedian, Kind: LastingFall}
	withFactor := func(s Shift, factor float64) Shift {
		s.Factor = factor
		return s
	}

	for _, c := range []struct {
		name          string
		shift         Shift
		before, after Period
		want          bool
	}{
		{"distant buckets", median, low, far, true},
		{"adjacent buckets", median, low, next, false},
		{"from an open bucket", median, open, far, false},
		{"fall", fall, far, low, true},
		{"tail in adjacent buckets", p99, low, tail, true},
		{"all values in adjacent buckets", p99, low, next, false},
		{"all values in distant buckets", p99, low, far, true},
		{"tail in other bucket edges", p99, periodBetween(t, 1, 10), far, false},
		{"tail of too few values", p99, low, thin, false},
		{"tail that moved as far as its steps", withFactor(p99, 20), low, far, true},
		{"tail that moved much less than its steps", withFactor(p99, 30), low, far, false},
		{"mean within a bucket", mean, low, low, true},
		{"mean of fine bins", Shift{Statistic: window.StatisticMean, hasFineBins: true}, low, far, false},
	} {
		if got := c.shift.IsConfirmed(c.before, c.after); got != c.want {
			t.Errorf("%s: IsConfirmed = %v, want %v", c.name, got, c.want)
		}
	}
}

func TestShift_QuantileToExplain(t *testing.T) {
	before, all := periodBetween(t, 1, 2), periodBetween(t, 5, 10)
	tail := before
	tail.Quantiles[p99Index] = all.Quantiles[p99Index]
	thinTail := tail
	thinTail.Count = 100
	mean := statistics[len(statistics)-1]

	for _, c := range []struct {
		statistic statistic
		after     Period
		want      float64
	}{
		{statistics[0], tail, 0.5},
		{statistics[1], all, 0.9},
		{mean, all, 0.5},
		{mean, tail, 0.99},
		{mean, thinTail, 0.5},
	} {
		s := Shift{Statistic: c.statistic.name, index: c.statistic.index}
		if got := s.QuantileToExplain(before, c.after); got != c.want {
			t.Errorf("QuantileToExplain of the %s with %+v = %v, want %v", s.Statistic, c.after, got, c.want)
		}
	}
}

func TestRisesTooEarly(t *testing.T) {
	f := func(first, changed int, factor float64, want bool) {
		t.Helper()
		steps := stepsFrom(first, func(m int) Step { return histogramStep(during(m, changed, windowMinutes, factor), math.NaN()) })
		if got := hour.RisesTooEarly(steps); got != want {
			t.Errorf("RisesTooEarly with values from minute %d, times %v from minute %d = %v, want %v", first, factor, changed, got, want)
		}
	}
	f(20, 22, 5, true)
	f(20, 23, 5, true)
	f(-2, 1, 5, true)

	f(20, 24, 5, false)
	f(20, 23, 1.2, false)
	f(20, 23, 0.2, false) // a warm-up
	f(-8, -6, 5, false)   // before the window
}
