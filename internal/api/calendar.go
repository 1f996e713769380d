package api

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// parseStep parses the field "step", which is a duration, "week" or "month".
func parseStep(text string) (time.Duration, window.CalendarStep, error) {
	if calendar, err := window.ParseCalendarStep(text); err == nil {
		return 0, calendar, nil
	}

	step, err := parsePositiveDuration("step", text)
	if in, ok := errors.AsType[*window.InputError](err); ok && in.Reason == window.ReasonBadTime {
		in.Message += ", or week or month"
	}
	return step, 0, err
}

func isCalendarStep(text string) bool {
	calendar, _ := window.ParseCalendarStep(text) // 0 for a duration
	return calendar != 0
}

// parseExcept parses spans of the form FROM/TO. Times that specify no zone are interpreted in zone.
func parseExcept(texts []string, now time.Time, zone *time.Location) (spans []window.Span, _ error) {
	for _, text := range texts {
		from, to, _ := strings.Cut(text, "/")
		from, to = strings.TrimSpace(from), strings.TrimSpace(to)
		if from == "" || to == "" {
			return nil, &window.InputError{
				Field: "except", Reason: window.ReasonBadTime,
				Message: fmt.Sprintf("%.80q is not a span; use FROM/TO, such as 2026-11-23T22:00/2026-11-24T02:00", text),
			}
		}

		span, err := parseSpan("", from, to, now, zone)
		if err != nil {
			return nil, window.InField(err, "except")
		}

		// An age falls on an arbitrary second, so widen it to a time that recent buckets can resolve.
		if isAge(from) {
			span.From = window.Minute.Floor(span.From)
		}
		if isAge(to) {
			span.To = window.Minute.Ceil(span.To)
		}
		spans = append(spans, span)
	}
	return spans, nil
}

func isAge(text string) bool {
	_, form, _ := window.ReadTime(text, time.Time{}, time.UTC) // the form is known even if the time is out of range
	return form == window.TimeAge
}

func formatExcept(s window.Span) string {
	return window.FormatTime(s.From) + "/" + window.FormatTime(s.To)
}

// resolvePeriod returns the span of a period, or the error of window.Query.Check if it conflicts with
// the given span.
func resolvePeriod(period window.CalendarPeriod, given window.Span, now time.Time, zone *time.Location) (window.Span, error) {
	q, err := window.Query{Metric: "any", Period: period, Span: given, Zone: window.ZoneOf(zone)}.Check(now, 1)
	return q.Span, err
}

func calendarToRequest(q window.Query, r *dmtv1.QueryRequest) {
	r.Period = string(q.Period)
	r.Step = cmp.Or(r.GetStep(), q.CalendarStep.String())
	r.Hours = q.Hours
	r.Except = lists.Map(q.Except, formatExcept)
}

// CalendarField returns the name of a field of r that asks for a calendar window, or "" if none does.
func CalendarField(r *dmtv1.QueryRequest) string {
	switch {
	case len(r.GetHours()) > 0:
		return "hours"
	case len(r.GetExcept()) > 0:
		return "except"
	case isCalendarStep(r.GetStep()):
		return "step"
	case r.GetPeriod() != "":
		return "period"
	}
	return ""
}

// RejectsCalendarStep reports whether err is the response of version 0.5.0 or older to steps of a week or
// a month, which it takes for an invalid duration.
func RejectsCalendarStep(r *dmtv1.QueryRequest, err error) bool {
	detail, _ := FromError(err) // nil if there is none
	return isCalendarStep(r.GetStep()) && detail.GetField() == "step" && detail.GetReason() == window.ReasonBadTime
}

func calendarToProto(c *window.Calendar) *dmtv1.Calendar {
	if c == nil {
		return nil
	}
	return &dmtv1.Calendar{
		Period:   textOrNil(string(c.Period)),
		Step:     textOrNil(c.Step.String()),
		Hours:    c.Hours,
		Except:   lists.Map(c.Except, formatExcept),
		CoveredS: c.CoveredSeconds,
		Widened:  trueOrNil(c.Widened),
	}
}

func calendarFromProto(m *dmtv1.Calendar) (*window.Calendar, error) {
	if m == nil {
		return nil, nil
	}

	c := &window.Calendar{Period: window.CalendarPeriod(m.GetPeriod()), Hours: m.GetHours(), CoveredSeconds: m.GetCoveredS()}
	c.Widened = m.GetWidened()

	var errs [2]error
	c.Step, errs[0] = window.ParseCalendarStep(m.GetStep())
	c.Except, errs[1] = parseExcept(m.GetExcept(), time.Time{}, time.UTC)
	return c, prefixField("calendar.", cmp.Or(errs[:]...))
}
