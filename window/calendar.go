package window

import (
	"cmp"
	"fmt"
	"slices"
)

// Limits of a query with Hours or Except.
const (
	MaxHours = 1000    // entries of Query.Hours
	MaxSpans = 100_000 // entries of Query.Except, and spans that a window is cut into; 380 years of business hours
)

// Calendar is the part of an Answer that repeats the calendar fields of its query.
type Calendar struct {
	Period CalendarPeriod // with its absolute name, such as "2026-11"
	Step   CalendarStep
	Hours  []string
	Except []Span // sorted and merged
	// CoveredSeconds is the length of the time in Answer.Span that Hours and Except leave. Like Span, it
	// may include the future.
	CoveredSeconds int64
	// Widened is true if buckets of more than a day have joined calendar steps, or widened the period.
	Widened bool
}

// UsesCalendar reports whether the query has a Period, a CalendarStep, Hours, Except, ByWeekday or ByHour.
func (q Query) UsesCalendar() bool {
	return q.Period != "" || q.CalendarStep != 0 || q.OmitsTime() || q.ByWeekPart()
}

// OmitsTime reports whether the query has Hours or Except, and so covers only a part of its span.
func (q Query) OmitsTime() bool { return len(q.Hours)+len(q.Except) > 0 }

// Spans returns the time in an absolute span that Hours and Except leave. The spans are ascending and
// not adjacent. q must have passed Check. It returns an *InputError if Hours give more than MaxSpans.
func (q Query) Spans(within Span) ([]Span, error) {
	if within.Empty() {
		return nil, nil
	}

	spans := []Span{{From: within.From, To: within.To}}
	if len(q.Hours) > 0 {
		week, err := parseWeek(q.Hours)
		if err != nil {
			return nil, err
		}
		if spans, err = repeatWeek(week, q.Zone, within); err != nil {
			return nil, err
		}
	}
	return subtract(spans, q.Except), nil
}

// repeatWeek returns the time in a span during which the clocks of a zone show one of the times of
// the week. An hour that the clocks repeat thus counts twice, and one that they skip does not count.
func repeatWeek(week []Span, zone Zone, within Span) (spans []Span, _ error) {
	for rest := within; !rest.Empty(); {
		// While the offset is constant, the wall time is the Unix time plus the offset.
		offset, until := zone.offsetUntil(rest.From)
		part := Span{From: rest.From, To: min(rest.To, until)}
		rest.From = part.To

		firstWeek := Weekly.ordinalAt(part.From + offset)
		for monday := Weekly.startOf(firstWeek) - offset; monday < part.To; monday += int64(weekWidth) {
			for _, s := range week {
				spans = appendMerged(spans, Span{From: monday + s.From, To: monday + s.To}.Intersect(part))
			}
			if len(spans) > MaxSpans {
				return nil, &InputError{
					Field: "hours", Reason: ReasonTooMany, Limit: fmt.Sprint(MaxSpans),
					Message: fmt.Sprintf("they cut the window into more than %d spans: ask for a shorter window", MaxSpans),
				}
			}
		}
	}
	return spans, nil
}

// appendMerged appends s, unless it is empty, to spans that all start no later. It extends the last
// one if they touch.
func appendMerged(spans []Span, s Span) []Span {
	last := len(spans) - 1
	switch {
	case s.Empty():
		return spans
	case last < 0 || spans[last].To < s.From:
		return append(spans, s)
	}
	spans[last].To = max(spans[last].To, s.To)
	return spans
}

// unionOf returns the time of any of the spans, as ascending spans that are not adjacent.
func unionOf(spans []Span) (union []Span) {
	byStart := func(a, b Span) int { return cmp.Compare(a.From, b.From) }
	for _, s := range slices.SortedFunc(slices.Values(spans), byStart) {
		union = appendMerged(union, s)
	}
	return union
}

// subtract returns the time that is in spans but not in omitted. Both must be ascending and disjoint.
func subtract(spans, omitted []Span) (rest []Span) {
	for _, s := range spans {
		for len(omitted) > 0 && omitted[0].To <= s.From {
			omitted = omitted[1:]
		}
		for _, o := range omitted {
			if o.From >= s.To {
				break
			}
			rest = appendMerged(rest, Span{From: s.From, To: o.From})
			s.From = o.To
		}
		rest = appendMerged(rest, s)
	}
	return rest
}

// checkOmittedTime validates Hours, and replaces Except by its union.
func (q *Query) checkOmittedTime() error {
	if _, err := parseWeek(q.Hours); err != nil {
		return err
	}
	if len(q.Except) > MaxSpans {
		return limitExceededError("except", ReasonTooMany, len(q.Except), MaxSpans, "spans")
	}

	for _, s := range q.Except {
		switch {
		case s.kind == spanRelative || s.IsAll():
			return inputErrorf("except", ReasonRange, "%v cannot be left out: give a start and an end", s)
		case s.From < MinTime || s.To >= MaxTime:
			return inputErrorf("except", ReasonRange, "a span does not lie within the years 1 to 9999")
		case s.Empty():
			return inputErrorf("except", ReasonRange, "the start %s is not before the end %s", FormatTime(s.From), FormatTime(s.To))
		}
	}
	q.Except = unionOf(q.Except)
	return nil
}

// rejectOmittedTime returns the error of a read that needs one contiguous window. q must have Hours or Except.
func (q Query) rejectOmittedTime(read string) error {
	field := "hours"
	if len(q.Hours) == 0 {
		field = "except"
	}
	return inputErrorf(field, ReasonConflict, "does not apply to %s, whose window has no gaps", read)
}
