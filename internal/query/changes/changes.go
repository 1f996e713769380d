// Package changes decides whether the values of a metric have changed within a window, when, and how much that
// matters. It is a pure function of a few statistics for each step. DESIGN.md describes the method.
package changes

import (
	"cmp"
	"iter"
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

// statistics has the quantiles at their indexes.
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

	// HasFineBins is set if the quantiles are precise. The mean then serves only to find spikes.
	HasFineBins bool
}

// Search describes the examination of one series of steps.
type Search struct {
	// Span is the window in which a shift must begin. The steps before it are the history.
	Span window.Span
	// Groups is the number of groups that are searched with this one, such as the services of a name. Zero means one.
	Groups int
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

	index       int     // as in statistic
	size        float64 // as in segment
	stepSeconds int64   // the length of the first step of After
	hasFineBins bool    // the statistic is the mean of such steps
	track       *track
	segment     segment

	changePerValue float64 // set by WithPeriods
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

// phaseTracks returns the tracks that are divided into phases.
func (search Search) phaseTracks(steps []Step) iter.Seq[*track] {
	return func(yield func(*track) bool) {
		for _, statistic := range statistics {
			if t := newTrack(steps, statistic, search); t != nil && !t.isMeanOfFineBins() && !yield(t) {
				return
			}
		}
	}
}

// Detect returns the shifts that begin in the window, in the order of Compare. The steps are ascending, and have values.
func (search Search) Detect(steps []Step) []Shift {
	var shifts []Shift
	for t := range search.phaseTracks(steps) {
		for _, s := range t.findSegments() {
			score := t.score(s)
			if score == 0 || t.isRecovery(s) {
				continue
			}

			shifts = append(shifts, t.shiftOf(s, score, search.Span))
		}
	}

	slices.SortStableFunc(shifts, Compare)
	return shifts
}

// shiftOf describes a segment.
func (t *track) shiftOf(s segment, score float64, searched window.Span) Shift {
	shift := Shift{
		Statistic: t.statistic.name,
		Kind:      s.kind,
		After:     t.span(s.from, s.to),
		Score:     t.statistic.weight * score,
		index:     t.statistic.index,
		track:     t,
		segment:   s,

		stepSeconds: t.span(s.from, s.from+1).Seconds(),
		hasFineBins: t.isMeanOfFineBins(),
	}
	if s.base < s.from-1 { // a spike may have no earlier steps
		shift.Before = t.span(s.base, s.from-1)
	}

	shift.setSize(s.size)

	// A rise has also ended if its values have. Rare values get as much time as their steps usually are apart.
	silence := searched.To - shift.After.To
	spacing := shift.After.Seconds() / int64(s.to-s.from)
	if s.kind == LastingRise && silence > max(searched.Seconds()/4, minEnded*spacing) {
		shift.Kind = EndedRise
	}
	return shift
}

// setSize sets the change of level, and the factor that it means.
func (s *Shift) setSize(size float64) {
	s.size = size
	s.Factor = math.Exp(s.Kind.direction() * size)
	if !s.track.areLogarithms || math.IsInf(s.Factor, 0) {
		s.Factor = 0
	}
}

// CanJudge reports whether there are enough steps for Detect to find a shift.
func (search Search) CanJudge(steps []Step) bool {
	return len(steps) >= minBefore+minPhase && steps[len(steps)-minPhase].Span.From >= search.Span.From
}

// RisesTooEarly reports whether the values rise in the window, but after too few steps for Detect to judge the rise.
func (search Search) RisesTooEarly(steps []Step) bool {
	for t := range search.phaseTracks(steps) {
		if t.first >= minBefore {
			continue
		}

		edges := t.findPhases(0)
		edge := edges[1]
		if edge >= t.first && edge < minBefore && t.mean(edge, edges[2])-t.mean(0, edge) >= math.Log(minFactor) {
			return true
		}
	}
	return false
}

// NeedsHistory reports whether Detect or FindSpikes might find a shift if the steps began earlier. It is a quick and
// lenient test, which lets the caller read only a few steps before the window of most metrics.
func (search Search) NeedsHistory(steps []Step) bool {
	from := search.Span.From
	if len(steps) < minPhase || steps[len(steps)-minPhase].Span.From < from {
		return false
	}
	if !search.CanJudge(steps) || steps[minBefore-1].Span.From >= from {
		return true
	}

	for t := range search.phaseTracks(steps) {
		if slices.ContainsFunc(t.findSegments(), t.exceedsNoise) {
			return true
		}
	}
	return search.mayHaveSpike(steps)
}
