package changes

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// longSteps returns the steps of stepsFrom with another length, and the search of their window.
func longSteps(length window.Width, first int, at func(step int) Step) ([]Step, Search) {
	stretch := func(s window.Span) window.Span {
		return window.Span{From: s.From / 60 * int64(length), To: s.To / 60 * int64(length)}
	}

	steps := stepsFrom(first, at)
	for i := range steps {
		steps[i].Span = stretch(steps[i].Span)
	}
	return steps, Search{Span: stretch(hour.Span)}
}

func TestFindSpikes_Shapes(t *testing.T) {
	const halfHour, halfDay = 30 * window.Minute, 12 * window.Hour
	single := func(step int, factor float64) func(int) float64 {
		return func(i int) float64 { return during(i, step, step+1, factor) }
	}
	every := func(steps int, factor float64) func(int) float64 {
		return func(i int) float64 { return during((i+historyMinutes)%steps, 0, 1, factor) }
	}

	for _, c := range []struct {
		name   string
		length window.Width
		first  int
		factor func(step int) float64
		want   []int
	}{
		{"one step", halfHour, -240, single(20, 2), []int{20}},
		{"two steps", halfHour, -240, func(i int) float64 { return during(i, 20, 22, 2) }, []int{20}},
		{"the last step", halfHour, -240, single(59, 2), []int{59}},
		{"the first step of a new metric", halfDay, 54, single(54, 2), []int{54}},
		{"a fifth", halfHour, -240, single(20, 1.2), nil},
		{"a dip", halfHour, -240, single(20, 0.1), nil},
		{"a short step", window.Minute, -240, single(20, 50), nil},
		{"before the window", halfHour, -240, single(-2, 50), nil},
		{"the edge of a lasting rise", halfHour, -240, func(i int) float64 { return during(i, 20, 60, 50) }, nil},
		{"a nightly job", halfHour, -240, every(48, 10), nil},
		{"more than the nightly job", halfHour, -240, func(i int) float64 { return every(48, 3)(i) * single(20, 50)(i) }, []int{20}},
		{"twice a slow nightly job", halfHour, -240, func(i int) float64 { return every(48, 25)(i) * single(20, 50)(i) }, []int{20}},
		{"on top of a daily cycle", 3 * window.Hour, -240, func(i int) float64 { return during((i+240)%8, 0, 4, 5) * single(18, 20)(i) }, []int{18}},
		{"an outage every ten days", halfDay, -240, every(20, 50), []int{0, 20, 40}},
	} {
		steps, search := longSteps(c.length, c.first, func(i int) Step { return histogramStep(c.factor(i), math.NaN()) })

		var got []int
		for _, s := range search.FindSpikes(steps) {
			got = append(got, int(s.After.From/int64(c.length)))
			if isLast := s.After.To == search.Span.To; isLast != (s.Kind == LastingRise) {
				t.Errorf("%s: the spike %v has the kind %v", c.name, s.After, s.Kind)
			}
		}
		slices.Sort(got)
		if got = slices.Compact(got); !slices.Equal(got, c.want) {
			t.Errorf("%s: spikes in the steps %v, want %v", c.name, got, c.want)
		}

		recent := steps[max(0, len(steps)-windowMinutes-leadMinutes):]
		if c.want != nil && !search.NeedsHistory(recent) {
			t.Errorf("%s: NeedsHistory = false", c.name)
		}
	}
}

func TestFindSpikes_IgnoresMostNoise(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	steps, search := longSteps(12*window.Hour, -historyMinutes, func(int) Step {
		return Step{Count: 1, Quantiles: [...]float64{math.Exp(rng.NormFloat64()), 0, 0, 0}, Mean: math.NaN()}
	})
	if spikes := search.FindSpikes(steps); len(spikes) > 1 {
		t.Errorf("FindSpikes returned %d spikes of noise, want at most 1", len(spikes))
	}
}

func TestFindSpikes_AcceptsAnyValues(t *testing.T) {
	rng := rand.New(rand.NewPCG(7, 8))
	values := []float64{0, 1, 1, 1, 100, -1, math.MaxFloat64, -math.MaxFloat64, math.SmallestNonzeroFloat64, math.NaN(), math.Inf(1)}

	for range 1000 {
		steps, search := longSteps(window.Hour, windowMinutes-rng.IntN(25), func(int) Step {
			v := values[rng.IntN(len(values))]
			return histogramStep(v, v)
		})

		for _, s := range search.FindSpikes(steps) {
			if math.IsNaN(s.Score+s.Factor) || math.IsInf(s.Score+s.Factor, 0) || s.Before.Overlaps(s.After) {
				t.Fatalf("FindSpikes(%v) returned %+v", steps, s)
			}
		}
	}
}
