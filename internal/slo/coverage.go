package slo

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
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
// Its queries need only counts, so ctx may come from clienthook.WithCountsOnly.
func FindCoverage(ctx context.Context, c Cluster, q window.Query, answer window.Answer, now time.Time) (Coverage, error) {
	span := answer.Span
	if lacksStart(q) && len(answer.Results) > 0 {
		all := over(q, window.All())
		all.GroupBy = nil
		all.ByNode = false
		values, err := query(ctx, c, all)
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
		if answer, err = querySteps(ctx, c, stepped, answer, now); err != nil {
			return Coverage{}, err
		}
	}

	t, err := newTimeline(q, d.shiftSeconds, span, answer, now)
	if err != nil {
		return Coverage{}, err
	}
	return Coverage{Timeline: t, Span: span, Unit: d.unit, IsUpperBound: joinsSteps(t.steps, answer.Results)}, nil
}

// querySteps returns an answer that has a result for each step of q with values. whole is the answer without those steps.
func querySteps(ctx context.Context, c Cluster, q window.Query, whole window.Answer, now time.Time) (window.Answer, error) {
	// Local days consist of hourly or finer buckets, whereas the whole window was read from daily ones. One hour
	// of each day usually suffices to show that none is empty.
	if q.Step == Day && !q.Zone.IsUTC() && len(q.Hours) == 0 && whole.UTCUntil == 0 && isDense(whole, now) {
		sample, days := sampleDays(q, now)
		answer, err := query(ctx, c, sample)
		switch {
		case errors.As(err, new(*client.RefusedError)): // the sample may split old buckets
		case err != nil:
			return answer, err
		case hasAllSteps(answer, whole, days):
			return answer, nil
		}
	}
	return query(ctx, c, q)
}

// isDense reports whether each result has on average a value in every other past hour. With fewer, a sample is
// likely to miss some, and there are few buckets to read anyway.
func isDense(answer window.Answer, now time.Time) bool {
	return !slices.ContainsFunc(answer.Results, func(r window.Result) bool {
		return float64(r.Count) < float64(min(r.Span.To, now.Unix())-r.Span.From)/(2*Hour).Seconds()
	})
}

// sampleDays returns q for at most one hour of each selected day until now, and the number of those days. q must have no hours.
func sampleDays(q window.Query, now time.Time) (_ window.Query, days int) {
	selected := spanset.Subtract(spanset.Set{q.Span}, q.Except)
	steps := q.Steps(nil)

	var sample spanset.Set
	for t := q.Span.From; t < min(q.Span.To, now.Unix()) && days <= window.MaxPoints; t = steps.At(t).To {
		for part := range spanset.Within(selected, steps.At(t)) {
			middle := max(part.From, (part.From+min(part.To, now.Unix()))/2) // most services are busy at noon
			sample = spanset.Add(sample, window.Span{From: middle, To: middle + 1}.Outward(window.Hour).Intersect(part))
			days++
			break
		}
	}

	q.Except = spanset.Subtract(spanset.Set{q.Span}, sample)
	return q, days
}

// hasAllSteps reports whether each group and node of whole has a number of results in an answer.
func hasAllSteps(answer, whole window.Answer, steps int) bool {
	counts := make(map[string]int)
	for _, r := range answer.Results {
		counts[seriesKey(r.Labels, r.Node)]++
	}
	return !slices.ContainsFunc(whole.Results, func(r window.Result) bool { return counts[seriesKey(r.Labels, r.Node)] != steps })
}

// joinsSteps reports whether any result covers more than one step.
func joinsSteps(steps shiftedSteps, results []window.Result) bool {
	return slices.ContainsFunc(results, func(r window.Result) bool { return steps.number(r.Span.From) != steps.number(r.Span.To-1) })
}
