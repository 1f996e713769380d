package changes

import (
	"math"
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/window"
)

// MinLength is the least number of steps that counts as the length of a window, for metrics with rare values.
const MinLength = 12

// track holds one statistic of the steps that support it.
type track struct {
	statistic statistic
	steps     []Step
	positions []int32 // of the levels in steps

	// levels are the values on a scale on which a difference is a relative change.
	levels        []float64
	areLogarithms bool
	sums          []float64 // sums[i] is the sum of the levels before step i, without spikes

	first   int     // the first step of the window
	length  int     // the number of steps of a window, at least MinLength
	caution float64 // multiplies the usual jump; see cautionFor
}

// newTrack returns nil if the statistic has too few steps for a change, or hardly varies.
func newTrack(steps []Step, statistic statistic, search Search) *track {
	t := &track{statistic: statistic, steps: steps, caution: cautionFor(search.Groups)}
	for i := range steps {
		value := statistic.of(&steps[i])
		if math.IsNaN(value) || math.IsInf(value, 0) {
			continue
		}
		if t.levels == nil {
			t.positions = make([]int32, 0, len(steps)-i)
			t.levels = make([]float64, 0, len(steps)-i)
		}

		t.positions = append(t.positions, int32(i))
		t.levels = append(t.levels, value)
		if steps[i].Span.From < search.Span.From {
			t.first++
		}
	}
	if len(t.levels) < minBefore+minPhase {
		return nil
	}

	t.areLogarithms = convertToLevels(t.levels)
	if slices.Max(t.levels)-slices.Min(t.levels) < math.Log(minFactor) {
		return nil
	}

	t.sums = sumsWithoutSpikes(t.levels)

	// A window is measured back from the last step, so that it does not shrink after the values have stopped.
	start := t.span(0, len(t.levels)).To - search.Span.Seconds()
	older := sort.Search(len(t.levels), func(i int) bool { return t.span(i, i+1).From >= start })
	t.length = max(len(t.levels)-older, MinLength)
	return t
}

// isMeanOfFineBins reports whether the track is a mean that precise quantiles make needless. One huge value can move it.
func (t *track) isMeanOfFineBins() bool {
	return t.statistic.name == window.StatisticMean && t.steps[t.positions[0]].HasFineBins
}

// convertToLevels replaces values by their logarithms, and reports whether that was possible. If they are not all
// positive, it uses a function that is linear near zero, and logarithmic from a fraction of their usual magnitude on.
func convertToLevels(values []float64) (areLogarithms bool) {
	if slices.Min(values) > 0 {
		for i, v := range values {
			values[i] = math.Log(v)
		}
		return true
	}

	var magnitudes []float64
	for _, v := range values {
		if v != 0 {
			magnitudes = append(magnitudes, math.Abs(v))
		}
	}
	if len(magnitudes) == 0 {
		return false
	}

	// The lower quartile stays with the earlier values if a rise takes up half of the steps.
	const knee = 0.25
	usual := math.Log(quantile(magnitudes, 0.25)) + math.Log(knee)
	for i, v := range values {
		excess := math.Log(math.Abs(v)) - usual
		values[i] = math.Copysign(max(excess, 0)+math.Log1p(math.Exp(-math.Abs(excess))), v) // ln(1 + e^excess)
	}
	return false
}

// changeOfLevel returns the difference of the levels of two values.
func changeOfLevel(from, to float64) float64 {
	levels := []float64{from, to}
	convertToLevels(levels)
	return levels[1] - levels[0]
}

// sumsWithoutSpikes returns the running sums of the medians of three neighbours. These keep the edges of a shift.
func sumsWithoutSpikes(levels []float64) []float64 {
	sums := make([]float64, len(levels)+1)
	for i := range levels {
		centre := min(max(i, 1), len(levels)-2)
		a, b, c := levels[centre-1], levels[centre], levels[centre+1]
		sums[i+1] = sums[i] + max(min(a, b), min(max(a, b), c))
	}
	return sums
}

// quantile interpolates between the two nearest values. The slice must not be empty, and is not modified.
func quantile(values []float64, q float64) float64 {
	var buffer [128]float64
	sorted := append(buffer[:0], values...)
	slices.Sort(sorted)

	rank := q * float64(len(sorted)-1)
	lower, upper := sorted[int(rank)], sorted[int(math.Ceil(rank))]
	return lower + (upper-lower)*(rank-math.Floor(rank))
}

func median(values []float64) float64 { return quantile(values, 0.5) }

// mean returns the mean level of the steps in [from, to), without spikes.
func (t *track) mean(from, to int) float64 {
	return (t.sums[to] - t.sums[from]) / float64(to-from)
}

// span returns the time of the steps in [from, to).
func (t *track) span(from, to int) window.Span {
	first, last := t.positions[from], t.positions[to-1]
	return window.Span{From: t.steps[first].Span.From, To: t.steps[last].Span.To}
}

// noise estimates the standard deviation of the single steps in [from, to), from the differences of neighbours.
func (t *track) noise(from, to int) float64 {
	differences := make([]float64, 0, to-from)
	for i := from + 1; i < to; i++ {
		differences = append(differences, math.Abs(t.levels[i]-t.levels[i-1]))
	}

	// For normal noise, three quarters of the differences are below this many standard deviations.
	const upperQuartile = 1.63
	return quantile(differences, 0.75) / upperQuartile
}
