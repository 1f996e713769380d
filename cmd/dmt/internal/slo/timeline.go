package slo

import (
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// Presence compares the steps in which a group has values with those in which it should. A step may also be a
// day or an hour of a Coverage.
type Presence struct {
	WithValues int64
	// Gaps are the runs of steps without values, oldest first. Omitted time, such as a weekend, does not end a run.
	Gaps []Gap
}

// Gap is a run of steps without values.
type Gap struct {
	Span  window.Span // from its first to its last selected second
	Steps int64
}

// Empty returns the number of steps without values.
func (p Presence) Empty() (n int64) {
	for _, g := range p.Gaps {
		n += g.Steps
	}
	return n
}

// Selected returns the number of steps with and without values.
func (p Presence) Selected() int64 { return p.WithValues + p.Empty() }

// LongestGap returns the first of the gaps with most steps, or false if there is none.
func (p Presence) LongestGap() (longest Gap, ok bool) {
	for _, g := range p.Gaps {
		if g.Steps > longest.Steps {
			longest = g
		}
	}
	return longest, longest.Steps > 0
}

// Timeline divides the selected time of a window into steps, and knows which of them have values.
type Timeline struct {
	steps    shiftedSteps
	selected spanset.Set // the time that hours and exceptions leave
	expected spanset.Set // the part of selected in which a step without values is a gap

	present map[string]spanset.Set // the whole steps with values, by SeriesKey
}

// shiftedSteps begin some seconds before the steps of a query, as the hours of India begin before those of UTC.
type shiftedSteps struct {
	steps   window.Steps
	seconds int64
}

func (s shiftedSteps) number(t int64) int64 { return s.steps.Number(t + s.seconds) }

func (s shiftedSteps) at(t int64) window.Span {
	step := s.steps.At(t + s.seconds)
	return window.Span{From: step.From - s.seconds, To: step.To - s.seconds}
}

// At returns the whole step that contains a time.
func (t *Timeline) At(unix int64) window.Span { return t.steps.at(unix) }

// StepsOf returns the timeline of the steps of q, given its answer at the time now.
func StepsOf(q window.Query, answer window.Answer, now time.Time) (*Timeline, error) {
	span := answer.Span
	if lacksStart(q) {
		span.From = span.To
		for _, r := range answer.Results {
			span.From = min(span.From, r.Span.From)
		}
	}
	return newTimeline(q, 0, span, answer, now)
}

// lacksStart reports whether the answer to q begins with the year 1 or the retention. Its gaps begin only after its
// first value. For a calendar and for all time, the cluster finds that value itself.
func lacksStart(q window.Query) bool {
	return q.Span.From == window.MinTime && !q.Span.IsAll() && !q.UsesCalendar()
}

// newTimeline divides a span into the shifted steps of q. The answer must show which of them have values.
func newTimeline(q window.Query, shiftSeconds int64, span window.Span, answer window.Answer, now time.Time) (*Timeline, error) {
	selected, err := q.Spans(span)
	if err != nil {
		return nil, err
	}
	steps := shiftedSteps{stepsAsAnswered(q, answer, selected), shiftSeconds}
	t := &Timeline{steps: steps, selected: selected, present: make(map[string]spanset.Set)}

	// The current step may yet get values. The first step of a window such as the last 30 days may be
	// only seconds long, depending on when the report is made.
	past := window.Span{From: span.From, To: t.steps.at(now.Unix()).From}
	if _, isRelative := q.Span.Relative(); isRelative {
		past.From = t.steps.at(span.From - 1).To
	}
	t.expected = slices.Collect(spanset.Within(selected, past))

	for _, r := range answer.Results {
		key := SeriesKey(r.Labels, r.Node)
		whole := window.Span{From: t.steps.at(r.Span.From).From, To: t.steps.at(r.Span.To - 1).To}
		t.present[key] = spanset.Add(t.present[key], whole)
	}
	return t, nil
}

// stepsAsAnswered returns the steps of q with the boundaries that the cluster has used. It has moved a
// boundary to midnight UTC where local midnight would split an old bucket.
func stepsAsAnswered(q window.Query, answer window.Answer, selected spanset.Set) window.Steps {
	if answer.UTCUntil == 0 {
		return q.Steps(nil)
	}

	kept := map[int64]bool{answer.Span.From: true, answer.Span.To: true}
	for _, r := range answer.Results {
		kept[r.Span.From] = true
		kept[r.Span.To] = true
	}

	// West of Greenwich, the local midnight of the last boundary lies after the window.
	until := answer.UTCUntil
	if until == answer.Span.To {
		until += int64(window.Day)
	}

	// A boundary in omitted time splits nothing.
	isOmitted := func(t int64) bool {
		return answer.Span.Contains(t) && !spanset.Overlaps(selected, window.Span{From: t, To: t + 1})
	}
	return q.Steps(func(t int64) bool { return t < until && !kept[t] && !isOmitted(t) && !isOmitted(t-1) })
}

// Presence describes a group and node in the steps that overlap a span.
func (t *Timeline) Presence(labels []window.Label, node string, span window.Span) (p Presence) {
	addGap := func(between window.Span) {
		if g := t.measure(t.expected, between); g.Steps > 0 {
			p.Gaps = append(p.Gaps, g)
		}
	}

	rest := span
	for run := range spanset.Within(t.present[SeriesKey(labels, node)], span) {
		addGap(window.Span{From: rest.From, To: run.From})
		p.WithValues += t.measure(t.selected, run).Steps
		rest.From = run.To
	}
	addGap(rest)
	return p
}

// measure returns the extent of a set within a span, and the number of steps that it touches there.
func (t *Timeline) measure(set spanset.Set, within window.Span) (g Gap) {
	var previous int64
	for s := range spanset.Within(set, within) {
		first, last := t.steps.number(s.From), t.steps.number(s.To-1)
		if g.Steps > 0 && first == previous { // as after a lunch break
			first++
		}

		g.Steps += last - first + 1
		g.Span = spanset.Enclosing(g.Span, s)
		previous = last
	}
	return g
}
