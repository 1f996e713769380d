// Package changes decides whether the values of a metric have changed within a window, and when. It is a
// pure function of a few statistics for each step. DESIGN.md describes the method.
package changes

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// minTailCount is the number of values that a step needs for its p99. With fewer, the p99 is the maximum, and
// follows the traffic. A higher limit would leave the tails of more metrics to the mean.
const minTailCount = 100

// statistics are the examined ones. A few values can move the p99 or the mean, so their changes have less weight in
// the ranking. With equal weights, bursts in a tail would rank above a slowdown of all values.
var statistics = []struct {
	name   window.Statistic
	weight float64
}{
	{window.StatisticMedian, 1},
	{window.StatisticP99, 0.5},
	{window.StatisticMean, 0.5},
}

// Step describes the values of a metric in a short span. A statistic is NaN if it is unknown.
type Step struct {
	Span              window.Span
	Count             float64
	Median, P99, Mean float64
}

// value returns a statistic of the step, or NaN if the step does not support it.
func (s Step) value(of window.Statistic) float64 {
	switch {
	case of == window.StatisticMedian:
		return s.Median
	case of == window.StatisticMean:
		return s.Mean
	case s.Count < minTailCount:
		return math.NaN()
	}
	return s.P99
}

// Shift is a change of one statistic.
type Shift struct {
	Statistic window.Statistic
	Kind      Kind
	// After starts with the change. Before ends a step earlier, because that step may have the first changed values.
	Before, After window.Span
	// Factor is the ratio of a typical step of After to one of Before. It is 0 unless both are positive.
	Factor float64
	// Score ranks the shifts of one kind. It grows with their size and length, and falls with the usual variation.
	Score float64
}

// Kind is the shape of a Shift.
type Kind int

// These are the values of Kind, the most urgent first.
const (
	LastingRise Kind = iota
	EndedRise
	LastingFall
)

var kinds = []Kind{LastingRise, EndedRise, LastingFall}

// Change returns the direction of the kind.
func (k Kind) Change() window.Change {
	if k == LastingFall {
		return window.Faster
	}
	return window.Slower
}

// Compare orders shifts by their kind, and then by descending score.
func Compare(a, b Shift) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(b.Score, a.Score))
}

// Detect returns the shifts that begin at the Unix time from or later, in the order of Compare. The steps are
// ascending, and have values. Those before from are the history, against which a shift is judged.
func Detect(steps []Step, from int64) []Shift {
	var shifts []Shift
	for _, statistic := range statistics {
		t := newTrack(steps, statistic.name, from)
		for _, kind := range kinds {
			if s, isFound := t.findShift(kind); isFound {
				s.Statistic = statistic.name
				s.Score *= statistic.weight
				shifts = append(shifts, s)
			}
		}
	}

	slices.SortStableFunc(shifts, Compare)
	return shifts
}

// CanJudge reports whether there are enough steps for Detect to find a shift that begins at from or later.
func CanJudge(steps []Step, from int64) bool {
	return len(steps) >= minBefore+minLasting && steps[len(steps)-minLasting].Span.From >= from
}

// NeedsHistory reports whether Detect might find a shift if the steps began earlier. It is a quick and lenient test,
// which lets the caller read only a few steps before from of most metrics.
func NeedsHistory(steps []Step, from int64) bool {
	if len(steps) < minLasting || steps[len(steps)-minLasting].Span.From < from {
		return false
	}
	if len(steps) <= minBefore || steps[minBefore-1].Span.From >= from {
		return true
	}

	for _, statistic := range statistics {
		t := newTrack(steps, statistic.name, from)
		for _, kind := range kinds {
			if s, size := t.findSegment(kind); size > 0 && t.exceedsNoise(s, size) {
				return true
			}
		}
	}
	return false
}
