// Package changes decides whether the values of a metric have changed within a window, and when. It is a
// pure function of a few statistics for each step. DESIGN.md describes the method.
package changes

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// Quantiles are the examined quantiles. The arrays of Step and Period have an element for each.
var Quantiles = [...]float64{medianIndex: 0.5, p90Index: 0.9, p99Index: 0.99, p999Index: 0.999}

// These are the indexes of Quantiles.
const (
	medianIndex = iota
	p90Index
	p99Index
	p999Index
)

// statistic is an examined figure of each step.
type statistic struct {
	name  window.Statistic
	index int // in Quantiles, unless it is the mean

	// minCount is the number of values that a step needs. With fewer, a high quantile is the maximum, and follows
	// the traffic.
	minCount float64

	// weight is that of the score. A few values can move a tail or the mean, so with equal weights, their bursts
	// would rank above a slowdown of all values.
	weight float64
}

var statistics = []statistic{
	{window.StatisticMedian, medianIndex, 1, 1},
	{window.StatisticP90, p90Index, 10, 0.5},
	{window.StatisticP99, p99Index, 100, 0.5},
	{window.StatisticP999, p999Index, 1000, 0.4},
	{window.StatisticMean, -1, 1, 0.5},
}

// Step describes the values of a metric in a short span. A statistic is NaN if it is unknown.
type Step struct {
	Span      window.Span
	Count     float64
	Quantiles [len(Quantiles)]float64
	Mean      float64
}

// of returns the statistic of a step, or NaN if the step does not support it.
func (s statistic) of(step *Step) float64 {
	switch {
	case step.Count < s.minCount:
		return math.NaN()
	case s.name == window.StatisticMean:
		return step.Mean
	}
	return step.Quantiles[s.index]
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

	index int // as in statistic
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
		t := newTrack(steps, statistic, from)
		for _, kind := range kinds {
			if s, isFound := t.findShift(kind); isFound {
				s.Statistic = statistic.name
				s.index = statistic.index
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
		t := newTrack(steps, statistic, from)
		for _, kind := range kinds {
			if s, size := t.findSegment(kind); size > 0 && t.exceedsNoise(s, kind, size) {
				return true
			}
		}
	}
	return false
}
