package query

import (
	"cmp"
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// One disruption can show in several names and services, and move their quantiles. This file gives it one row.

const (
	// sameTimeSteps is the distance up to which two times count as the same, in steps. Senders report at different times,
	// so with fewer, one incident would have several rows. With more, separate ones would be joined.
	sameTimeSteps = 3

	// rolloutSteps is the time for which a successor may have run beside the series that it replaces. With more, a new
	// service could hide the outage of another.
	rolloutSteps = 5
)

func isSameTime(a, b, step int64) bool { return max(a-b, b-a) <= sameTimeSteps*step }

// addsTo reports whether r should be listed beside the earlier rows of its name. A whole name is listed only for silence.
func (r disruptionRow) addsTo(earlier []disruptionRow) bool {
	if r.group == "" {
		return r.After.Count == 0 && !slices.ContainsFunc(earlier, r.isSilenceOf)
	}
	return !slices.ContainsFunc(earlier, r.repeats)
}

// repeats reports whether r describes the same disruption of the same values as an earlier row of its name.
func (r disruptionRow) repeats(earlier disruptionRow) bool {
	isSameKind := (r.Kind == window.DisruptionFailing) == (earlier.Kind == window.DisruptionFailing)
	isSameGroup := r.group == earlier.group || earlier.Kind == window.DisruptionSilent
	return isSameKind && isSameGroup && r.After.Span.Overlaps(earlier.After.Span)
}

// isSilenceOf reports whether an earlier row already accounts for r, a time without any requests of their name. While one
// service is stopped, every pause of the others is such a time, so only one that lasts and began later is news.
func (r disruptionRow) isSilenceOf(earlier disruptionRow) bool {
	if earlier.Kind == window.DisruptionFailing || !r.After.Span.Overlaps(earlier.After.Span) {
		return false
	}
	return r.HasEnded || r.Since() <= earlier.Since()+sameTimeSteps*max(r.step, earlier.step)
}

// coincides reports whether two rows have the same kind and the same time.
func (r disruptionRow) coincides(other disruptionRow) bool {
	step := max(r.step, other.step)
	return (r.Kind == window.DisruptionFailing) == (other.Kind == window.DisruptionFailing) && r.HasEnded == other.HasEnded &&
		isSameTime(r.Since(), other.Since(), step) && isSameTime(r.After.Span.To, other.After.Span.To, step)
}

// dropReplaced removes the stops whose requests have only moved, as after a roll-out that renames a service or its metric.
func (f disruptionFinder) dropReplaced(ctx context.Context, rows []disruptionRow, newcomers []newcomer) (kept []disruptionRow, _ error) {
	for _, r := range rows {
		isReplaced := false
		for i := 0; i < len(newcomers) && !isReplaced && r.Kind == window.DisruptionStopped; i++ {
			var err error
			if isReplaced, err = f.isReplacedBy(ctx, r, newcomers[i]); ignoreOneMetric(err) != nil {
				return nil, err
			}
		}
		if !isReplaced {
			kept = append(kept, r)
		}
	}
	return kept, nil
}

// isReplacedBy reports whether another group of the same name, or another name of the same service, began when r stopped,
// and has had about its requests since.
func (f disruptionFinder) isReplacedBy(ctx context.Context, r disruptionRow, n newcomer) (bool, error) {
	isSameName, isSameGroup := n.whole.Name() == r.Name, n.group == r.group
	if isSameName == isSameGroup || isSameGroup && !r.hasService {
		return false, nil
	}

	ratio := display.RequestRate(n.later) / display.RequestRate(r.Before)
	if ratio < 0.5 || ratio > 2 || n.later.Span.To < r.After.Span.To-sameTimeSteps*r.step {
		return false, nil
	}

	// Services that were started together do not replace each other.
	handover := window.Span{
		From: max(r.Since()-rolloutSteps*r.step, r.Before.Span.From+sameTimeSteps*r.step),
		To:   r.Since() + sameTimeSteps*r.step,
	}
	if !n.first.Overlaps(handover) {
		return false, nil
	}

	// The first count may be that of an hour, or of the next run of a job.
	selector, err := narrowSelector(n.whole, n.labels...)
	if err != nil {
		return false, err
	}
	first, err := f.findFirstRequest(ctx, selector)
	return err == nil && first >= handover.From && first < handover.To, err
}

// compareUrgency orders the rows that last first, then stops, which often cause the failures of their callers, and then by
// the requests a second that are affected.
func compareUrgency(a, b disruptionRow) int {
	rank := func(r disruptionRow) (class int, rate float64) {
		if r.HasEnded {
			class = 2
		}
		if r.Kind == window.DisruptionFailing {
			return class + 1, float64(r.After.Failed) / float64(r.After.Span.Seconds())
		}
		return class, display.RequestRate(r.Before) - display.RequestRate(r.After)
	}

	classA, rateA := rank(a)
	classB, rateB := rank(b)
	return cmp.Or(cmp.Compare(classA, classB), cmp.Compare(rateB, rateA))
}

// joinRows returns the rows of each incident, as findDisruptions does. The selectors are all that were searched.
func (f disruptionFinder) joinRows(ctx context.Context, rows []disruptionRow, selectors []window.Selector) (incidents [][]disruptionRow, _ error) {
	slices.SortStableFunc(rows, compareUrgency)

	for len(rows) > 0 {
		first := rows[0]
		isSameService := func(r disruptionRow) bool { return r.group == first.group && (r.hasService || r.Name == first.Name) }

		var together, others []disruptionRow
		for _, r := range rows {
			if first.coincides(r) {
				together = append(together, r)
			} else {
				others = append(others, r)
			}
		}
		rows = others

		if first.Kind != window.DisruptionFailing && slices.ContainsFunc(together, func(r disruptionRow) bool { return !isSameService(r) }) {
			silent, err := f.describeSilence(ctx, together, selectors)
			if err != nil {
				return nil, err
			}
			if silent != nil {
				incidents = append(incidents, silent)
				continue
			}
		}

		indexByService := make(map[string]int)
		for _, r := range together {
			service := r.group
			if !r.hasService {
				service = r.Name
			}
			if i, isListed := indexByService[service]; isListed {
				incidents[i] = append(incidents[i], r)
				continue
			}
			indexByService[service] = len(incidents)
			incidents = append(incidents, []disruptionRow{r})
		}
	}

	slices.SortStableFunc(incidents, func(a, b []disruptionRow) int { return compareUrgency(a[0], b[0]) })
	return incidents, nil
}

// describeSilence returns a row for each name of some stops that coincide, or nil if any selector had requests meanwhile.
func (f disruptionFinder) describeSilence(ctx context.Context, stops []disruptionRow, selectors []window.Selector) (rows []disruptionRow, _ error) {
	// The first step of a stop may still have some requests, and so may the last of one that has ended.
	common := window.Span{From: window.MinTime, To: f.end}
	for _, r := range stops {
		common.From = max(common.From, r.Since()+r.step)
		if r.HasEnded {
			common.To = min(common.To, r.After.Span.To-r.step)
		}
	}
	if common.From >= common.To {
		return nil, nil
	}
	for _, selector := range selectors {
		if counts, err := f.readTotal(ctx, selector, common); err != nil || len(counts) > 0 {
			return nil, ignoreOneMetric(err)
		}
	}

	isListed := make(map[string]bool)
	for _, r := range stops {
		if !isListed[r.whole.String()] {
			isListed[r.whole.String()] = true
			r.Kind = window.DisruptionSilent
			r.Metric = window.Metric(match.Stored(r.whole))
			r.group = ""
			rows = append(rows, r)
		}
	}

	for _, period := range []*window.Requests{&rows[0].Before, &rows[0].After} {
		counts, err := f.readTotal(ctx, rows[0].whole, period.Span)
		if err != nil {
			return nil, ignoreOneMetric(err)
		}
		period.Count = sumRequests(counts).Count
	}
	return rows, nil
}

// ignoreOneMetric returns nil for an error that leaves the other metrics readable.
func ignoreOneMetric(err error) error {
	if isAboutOneMetric(err) {
		return nil
	}
	return err
}

// describeIncident returns the disruption that some rows show.
func describeIncident(rows []disruptionRow) window.Disruption {
	d := rows[0].Disruption
	for _, r := range rows[1:] {
		if r.Metric != d.Metric && !slices.Contains(d.Others, r.Metric) {
			d.Others = append(d.Others, r.Metric)
		}
	}
	return d
}

// findCause returns the index of the incident from which a change only follows, or -1. That is so if the change begins
// with the incident or its end, and is gone without the stopped services and the failed requests.
func (e examiner) findCause(ctx context.Context, row changeRow, incidents [][]disruptionRow, rule failure.Rule) (int, error) {
	cause := -1
	stopped := make(map[string]bool)
	failing := make(map[string]bool)
	for i, incident := range incidents {
		for _, d := range incident {
			step := max(d.step, int64(e.step))
			beginsWithIt := isSameTime(row.change.Since(), d.Since(), step) || d.HasEnded && isSameTime(row.change.Since(), d.After.Span.To, step)
			if d.Name != row.change.Name || !beginsWithIt || row.group != "" && row.group != d.group {
				continue
			}

			// The successful requests are no fair sample if they are a minority.
			isMostlyFailed := 2*d.After.Failed > d.After.Count
			if isMostlyFailed && row.group == d.group && row.change.Change == window.Faster {
				return i, nil
			}

			if d.Kind == window.DisruptionFailing {
				failing[d.group] = true
			} else {
				stopped[d.group] = true
			}
			if cause < 0 {
				cause = i
			}
		}
	}

	// The few requests that remain of a stopped service are often quick ones, such as health checks. Slow ones are news.
	if cause < 0 || stopped[row.group] && row.change.Change == window.Slower {
		return -1, nil
	}

	selector, err := window.ParseSelector(string(row.change.Metric))
	if err != nil {
		return -1, err
	}
	q := windowsQuery(selector, row.shift.Before, row.shift.After)
	before, after, err := e.readPeriodsWithout(ctx, q, withRuleLabels(e.groupBy, rule), func(labels []window.Label) bool {
		group := display.Labels(labels[:len(e.groupBy)])
		return stopped[group] || failing[group] && rule.MatchGroup(labels)
	})
	if err != nil || row.shift.IsSharedBy(before, after) {
		return -1, ignoreOneMetric(err)
	}
	return cause, nil
}
