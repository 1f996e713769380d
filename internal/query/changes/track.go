package changes

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// minFactor is the smallest change that is reported. A lower one would list the drift of very steady metrics.
	minFactor = 1.25

	// minBefore, minLasting and minEnded are the numbers of steps that must precede a shift, that a lasting one must
	// have, and that one with an end must have. Higher numbers would report later, and lower ones would report spikes.
	minBefore  = 4
	minLasting = 2
	minEnded   = 3

	// MinLength is the least number of steps that counts as the length of a window, for metrics with rare values.
	MinLength = 12
)

// track holds one statistic of the steps that support it.
type track struct {
	steps     []Step
	positions []int32 // of the values in steps

	values []float64
	levels []float64 // the values on a scale on which a difference is a relative change
	sums   []float64 // sums[i] is the sum of the levels before step i, without spikes
	first  int       // the first step of the window
}

func newTrack(steps []Step, statistic statistic, from int64) *track {
	t := &track{steps: steps}
	for i := range steps {
		value := statistic.of(&steps[i])
		if math.IsNaN(value) || math.IsInf(value, 0) {
			continue
		}
		if t.values == nil {
			t.positions = make([]int32, 0, len(steps)-i)
			t.values = make([]float64, 0, len(steps)-i)
		}

		t.positions = append(t.positions, int32(i))
		t.values = append(t.values, value)
		if steps[i].Span.From < from {
			t.first++
		}
	}

	if len(t.values) >= minBefore+minLasting {
		t.levels = levelsOf(t.values)
		t.sums = sumsWithoutSpikes(t.levels)
	}
	return t
}

// levelsOf returns the logarithms of the values. If they are not all positive, it uses a function that is
// logarithmic only beyond their typical magnitude, and linear near zero.
func levelsOf(values []float64) []float64 {
	levels := make([]float64, len(values))
	if slices.Min(values) > 0 {
		for i, v := range values {
			levels[i] = math.Log(v)
		}
		return levels
	}

	var magnitudes []float64
	for _, v := range values {
		if v != 0 {
			magnitudes = append(magnitudes, math.Abs(v))
		}
	}
	if len(magnitudes) == 0 {
		return levels
	}

	// The lower quartile stays with the earlier values if a rise takes up half of the steps.
	knee := quantile(magnitudes, 0.25) / 4
	for i, v := range values {
		levels[i] = math.Copysign(math.Log(knee+math.Abs(v))-math.Log(knee), v)
	}
	return levels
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
	var buffer [64]float64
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

// length returns the number of steps of the window.
func (t *track) length() int {
	return max(len(t.values)-t.first, MinLength)
}

// segment holds the indexes of steps: those in [from, to) have changed, and those in [base, from) precede them.
type segment struct{ base, from, to int }

// direction returns the sign of the change of level.
func (k Kind) direction() float64 {
	if k == LastingFall {
		return -1
	}
	return 1
}

// findShift returns the largest shift of a kind, if it stands out from the usual variation.
func (t *track) findShift(kind Kind) (_ Shift, isFound bool) {
	s, size := t.findSegment(kind)
	if size == 0 {
		return Shift{}, false
	}

	score := t.score(s, kind, size)
	return Shift{
		Kind:   kind,
		Before: t.span(s.base, s.from-1),
		After:  t.span(s.from, s.to),
		Factor: t.factor(s),
		Score:  score,
	}, score > 0
}

// findSegment returns the segment that best fits a kind, and the size of its change of level. The size is 0 if there
// is no such segment, or if the change is too small to report.
func (t *track) findSegment(kind Kind) (_ segment, size float64) {
	if t.levels == nil || slices.Max(t.levels)-slices.Min(t.levels) < math.Log(minFactor) {
		return segment{}, 0
	}
	s, isFound := t.locate(kind)
	if !isFound {
		return segment{}, 0
	}

	before := median(t.levels[s.base:s.from])
	changeOf := func(from, to int) float64 {
		return kind.direction() * (median(t.levels[from:to]) - before)
	}
	size = changeOf(s.from, s.to)
	if size < math.Log(minFactor) {
		return segment{}, 0
	}

	// The three newest steps tell whether the change lasts.
	end := len(t.levels)
	newest := max(end-3, s.from)
	if kind == EndedRise {
		newest = max(newest, s.to)
	}
	isLasting := changeOf(newest, end) > size/2
	if isLasting == (kind == EndedRise) {
		return segment{}, 0
	}
	return s, size
}

func (t *track) factor(s segment) float64 {
	before := median(t.values[s.base:s.from])
	after := median(t.values[s.from:s.to])
	factor := after / before
	if before <= 0 || after <= 0 || math.IsInf(factor, 0) {
		return 0
	}
	return factor
}

// locate returns the best segment that begins in the window. It also searches the half window before, so that a
// change from that time is not dated to the window's first step, and then repeats the search after that change.
func (t *track) locate(kind Kind) (_ segment, isFound bool) {
	start := max(0, t.first-t.length()/2)
	for {
		s, isFound := t.fit(kind, start)
		switch {
		case !isFound:
			return s, false
		case s.from >= t.first:
			s.base = max(start, s.from-t.length()/2)
			return s, s.from-s.base >= minBefore
		case kind == EndedRise:
			start = s.to
		default:
			start = s.from
		}
	}
}

// fit returns the segment whose mean differs most from that of the other steps from start on, by least squares.
func (t *track) fit(kind Kind, start int) (best segment, isFound bool) {
	end := len(t.levels)
	total := t.sums[end] - t.sums[start]
	bestGain := 0.0

	for from := start + 1; from <= end-minLasting; from++ {
		firstTo, lastTo := end, end
		if kind == EndedRise {
			firstTo, lastTo = from+minEnded, end-minLasting
		}

		for to := firstTo; to <= lastTo; to++ {
			inside := float64(to - from)
			outside := float64(end-start) - inside
			excess := kind.direction() * (t.sums[to] - t.sums[from] - total*inside/(inside+outside))
			if excess > 0 && excess*excess > bestGain*inside*outside {
				bestGain = excess * excess / (inside * outside)
				best = segment{from: from, to: to}
			}
		}
	}
	return best, bestGain > 0
}
