package slo

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

// The units of a Coverage.
const (
	Hour = time.Hour
	Day  = 24 * time.Hour
)

// Coverage tells in which days or hours of a window each group and node has values. Expired time is not part of it.
type Coverage struct {
	*Timeline
	// Span is that of the answer. If the query has no start, it begins with the first value.
	Span window.Span
	// Unit is Hour in a window under two days, if the stored buckets allow it, and otherwise Day.
	Unit time.Duration
	// IsUpperBound is true if some buckets are wider than a day. All days of such a bucket count as having values.
	IsUpperBound bool
}

// FindCoverage returns the coverage of an answer to q at the time now. It makes no query if the answer's own steps show it.
func FindCoverage(ctx context.Context, c Cluster, q window.Query, answer window.Answer, now time.Time) (Coverage, error) {
	span := answer.Span
	if lacksStart(q) && len(answer.Results) > 0 {
		all := over(q, window.All())
		all.GroupBy = nil
		all.ByNode = false
		values, err := queryPresence(ctx, c, all)
		if err != nil {
			return Coverage{}, err
		}
		span.From = max(span.From, values.Span.From)
	}

	// Old buckets may be too wide for local hours, or for any.
	for _, hours := range hoursOf(q.Zone, span) {
		coverage, err := findCoverageIn(ctx, c, hours, q, span, answer, now)
		if !coverage.IsUpperBound && !isStepRejected(err) {
			return coverage, err
		}
	}
	return findCoverageIn(ctx, c, division{unit: Day, step: Day}, q, span, answer, now)
}

// division is a way to divide a window for its coverage.
type division struct {
	unit         time.Duration
	shiftSeconds int64         // see shiftedSteps
	step         time.Duration // of a query whose results each lie in one unit
}

// hoursOf returns the divisions of a span into hours, best first. It has none for two days or more.
func hoursOf(zone window.Zone, span window.Span) []division {
	if span.Seconds() >= 2*int64(window.Day) {
		return nil
	}

	utc := division{unit: Hour, step: Hour}
	midnight := window.Query{Step: Day, Zone: zone}.Steps(nil).At(span.From).From
	switch shift := window.Hour.Ceil(midnight) - midnight; shift {
	case 30 * 60:
		return []division{{Hour, shift, 30 * time.Minute}, utc}
	case 15 * 60, 45 * 60:
		return []division{{Hour, shift, 15 * time.Minute}, utc}
	}
	return []division{utc}
}

// isStepRejected reports whether the cluster's finest buckets do not divide a step.
func isStepRejected(err error) bool {
	refused, ok := errors.AsType[*client.RefusedError](err)
	return ok && refused.Field == "step" && refused.Reason == window.ReasonRange
}

func findCoverageIn(
	ctx context.Context, c Cluster, d division, q window.Query, span window.Span, answer window.Answer, now time.Time,
) (Coverage, error) {
	hasThoseSteps := q.Step == d.step
	q.Step, q.CalendarStep = d.unit, 0
	units := shiftedSteps{q.Steps(nil), d.shiftSeconds}

	if !hasThoseSteps && joinsSteps(units, answer.Results) {
		// The future may have more steps than a query allows.
		past := span
		past.To = min(span.To, max(units.at(now.Unix()).To, span.From+1))
		stepped := over(q, past)
		stepped.Step = d.step

		var err error
		if answer, err = queryPresence(ctx, c, stepped); err != nil {
			return Coverage{}, err
		}
	}

	t, err := newTimeline(q, d.shiftSeconds, span, answer, now)
	if err != nil {
		return Coverage{}, err
	}
	return Coverage{Timeline: t, Span: span, Unit: d.unit, IsUpperBound: joinsSteps(t.steps, answer.Results)}, nil
}

// joinsSteps reports whether any result covers several steps, of which some may be empty. A run of queryPresence has none.
func joinsSteps(steps shiftedSteps, results []window.Result) bool {
	return slices.ContainsFunc(results, func(r window.Result) bool {
		return r.Count > 0 && steps.number(r.Span.From) != steps.number(r.Span.To-1)
	})
}
