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

	// minCount is the number of values that a step needs. A high quantile of so few is about their maximum. With
	// fewer, it would only repeat the next lower one.
	minCount float64

	// weight is that of the score. A few values can move a tail, so with equal weights, its bursts would rank
	// above a slowdown of all values.
	weight float64
}

var statistics = []statistic{
	{window.StatisticMedian, medianIndex, 1, 1},
	{window.StatisticP90, p90Index, 4, 0.5},
	{window.StatisticP99, p99Index, 20, 0.5},
	{window.StatisticP999, p999Index, 200, 0.4},
	{window.StatisticMean, -1, 1, 1},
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
	// Factor is the ratio of a typical step of After to one of Before. It is 0 unless all steps are positive.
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

// Detect returns the shifts that begin in a window, in the order of Compare. The steps are ascending, and have values.
// Those before the window are the history, against which a shift is judged.
func Detect(steps []Step, searched window.Span) []Shift {
	var shifts []Shift
	for _, statistic := range statistics {
		t := newTrack(steps, statistic, searched.From)
		if t == nil {
			continue
		}

		for _, s := range t.findSegments() {
			score := statistic.weight * t.score(s)
			if score == 0 || t.isRecovery(s) {
				continue
			}

			shift := t.shiftOf(s, searched)
			shift.Statistic = statistic.name
			shift.index = statistic.index
			shift.Score = score
			shifts = append(shifts, shift)
		}
	}

	slices.SortStableFunc(shifts, Compare)
	return shifts
}

// shiftOf returns the kind, the times and the factor of a segment.
func (t *track) shiftOf(s segment, searched window.Span) Shift {
	shift := Shift{Kind: s.kind, Before: t.span(s.base, s.from-1), After: t.span(s.from, s.to)}

	factor := math.Exp(s.kind.direction() * s.size)
	if t.areLogarithms && !math.IsInf(factor, 0) {
		shift.Factor = factor
	}

	// A rise has also ended if its values have. Rare values get as much time as their steps usually are apart.
	silence := searched.To - shift.After.To
	spacing := shift.After.Seconds() / int64(s.to-s.from)
	if s.kind == LastingRise && silence > max(searched.Seconds()/4, minEnded*spacing) {
		shift.Kind = EndedRise
	}
	return shift
}

// CanJudge reports whether there are enough steps for Detect to find a shift that begins at from or later.
func CanJudge(steps []Step, from int64) bool {
	return len(steps) >= minBefore+minPhase && steps[len(steps)-minPhase].Span.From >= from
}

// RisesTooEarly reports whether the values rise at from or later, but after too few steps for Detect to judge the rise.
func RisesTooEarly(steps []Step, from int64) bool {
	return slices.ContainsFunc(statistics, func(statistic statistic) bool {
		t := newTrack(steps, statistic, from)
		if t == nil || t.first >= minBefore {
			return false
		}

		edges := t.findPhases(0)
		edge := edges[1]
		return edge >= t.first && edge < minBefore && t.mean(edge, edges[2])-t.mean(0, edge) >= math.Log(minFactor)
	})
}

// NeedsHistory reports whether Detect might find a shift if the steps began earlier. It is a quick and lenient test,
// which lets the caller read only a few steps before from of most metrics.
func NeedsHistory(steps []Step, from int64) bool {
	if len(steps) < minPhase || steps[len(steps)-minPhase].Span.From < from {
		return false
	}
	if !CanJudge(steps, from) || steps[minBefore-1].Span.From >= from {
		return true
	}

	return slices.ContainsFunc(statistics, func(statistic statistic) bool {
		t := newTrack(steps, statistic, from)
		return t != nil && slices.ContainsFunc(t.findSegments(), t.exceedsNoise)
	})
}
