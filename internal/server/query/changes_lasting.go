package query

import (
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The counts of the last hours do not prove every outage that lasts. This file reads the further evidence.

const (
	// failureLookback replaces disruptionLookback while most requests fail, since such a service is not retired. With less,
	// it would look healthy after a long weekend. With more, a series of nothing but errors would cost longer reads.
	failureLookback = 7 * int64(window.Day)

	// evidenceSteps is the number of steps in which nodes or failures must show. With fewer, quiet nodes and senders that
	// lag would seem to be gone. With more, a recovery would be noticed later.
	evidenceSteps = 5
)

// addOldFailure adds the failure of a group to a result, if most requests have failed for too long for judge to see its
// start. The arguments are those of judge.
func (f disruptionFinder) addOldFailure(
	ctx context.Context, search changes.Search, s scale,
	row disruptionRow, labels []window.Label, counts []window.Requests, result *nameDisruptions,
) error {
	const hour = int64(window.Hour)
	since := window.Hour.Ceil(f.end - disruptionLookback)
	first := slices.IndexFunc(counts, func(c window.Requests) bool { return c.Span.From >= since })
	if !s.isFinest || first < 0 {
		return nil
	}

	// Most requests must have failed since then, and so must most of the latest ones.
	recent := sumRequests(counts[first:])
	latest := sumRequests(counts[max(first, len(counts)-evidenceSteps):])
	hasStopped := latest.Span.To < f.end-evidenceSteps*row.step
	if 2*recent.Failed <= recent.Count || 2*latest.Failed <= latest.Count || hasStopped || f.budget.isSpent() {
		return nil
	}

	selector, err := narrowSelector(row.whole, labels...)
	if err != nil {
		return err
	}
	hours, err := f.readHistory(ctx, selector, splitSpan(window.Span{From: since - failureLookback, To: since}, window.Hour))
	if err != nil {
		return err
	}

	// A series without a healthier hour may have only errors by design, as with the selector {code="500"}.
	share := float64(recent.Failed) / float64(recent.Count)
	healthy := slices.DeleteFunc(hours, func(c window.Requests) bool { return float64(c.Failed) > float64(c.Count)*share/2 })
	if len(healthy) == 0 {
		return nil
	}

	// The failure began in the last of them or soon after. Only that time needs single steps.
	last := healthy[len(healthy)-1].Span
	start := window.Span{From: s.step.Floor(last.From - hour), To: last.To + hour}
	rest := window.Span{From: start.To, To: f.end}
	counts, err = f.readHistory(ctx, selector, slices.Concat(splitSpan(start, s.step), splitSpan(rest, window.Hour)))
	if err != nil {
		return err
	}
	rises := search.NewTraffic(counts, start.From, s.step).FindFailures()
	rises = slices.DeleteFunc(rises, func(d changes.Disruption) bool { return d.After.Span.From >= since })
	if len(rises) == 0 {
		return nil
	}

	// A short recovery on the way has not ended it.
	row.Disruption = newDisruption(selector, rises[len(rises)-1])
	row.After = sumRequests(slices.DeleteFunc(counts, func(c window.Requests) bool { return c.Span.From < row.Since() }))
	row.HasEnded = false
	if !row.addsTo(result.rows) {
		return nil
	}
	if row.FailedLabels, err = f.findFailedLabels(ctx, selector, row.After.Span); err != nil {
		return err
	}
	result.rows = append(result.rows, row)
	return nil
}

// addLostNodes adds the falls of some traffic to a result, if lost nodes account for them.
func (f disruptionFinder) addLostNodes(ctx context.Context, history *groupTraffic, row disruptionRow, result *nameDisruptions) (err error) {
	for _, d := range history.FindHalvings() {
		// A pause of the remaining nodes does not account for those that are still lost.
		lasting := slices.DeleteFunc(slices.Clone(result.rows), func(r disruptionRow) bool { return r.HasEnded })
		row.Disruption = newDisruption(history.selector, d)
		if !f.isInScope(d) || !row.addsTo(lasting) {
			continue
		}

		row.missingNodes, err = f.describeLostNodes(ctx, history.selector, d, row.step)
		if row.missingNodes != "" {
			err = f.addUnlessDaily(ctx, history, d, row, result)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// describeLostNodes names the missing nodes, if most nodes fell silent with a fall of the traffic and account for it.
// Otherwise it returns "".
func (f disruptionFinder) describeLostNodes(ctx context.Context, selector window.Selector, fall changes.Disruption, step int64) (string, error) {
	reportFrom := func(from int64) (report window.Completeness, _ error) {
		span := window.Span{From: from, To: min(from+evidenceSteps*step, f.end)}
		err := f.source.QueryWindows(ctx, countsQuery(selector, nil, []window.Span{span}), func(part storage.WindowsPart) error {
			if part.Completeness != nil {
				report = *part.Completeness
			}
			return nil
		})
		return report, ignoreOneMetric(err)
	}

	// The first step may have their last values. An autoscaler removes nodes only some minutes after the fall.
	from := fall.After.Span.From + step
	after, err := reportFrom(from)
	lost, named := after.Lost()
	if err != nil || 2*lost <= after.Expected || after.Reported == 0 {
		return "", err
	}

	// If the others have lost much of their traffic too, the missing nodes may just have had no request.
	remaining := display.RequestRate(fall.After) / display.RequestRate(fall.Before)
	if remaining < 2.0/3*float64(after.Reported)/float64(after.Expected) {
		return "", nil
	}

	// Nodes that come and go all the time are not lost.
	before, err := reportFrom(fall.Before.Span.To - evidenceSteps*step)
	if err != nil || 4*before.Missing > before.Expected {
		return "", err
	}

	// Nor are those that have returned, or have successors.
	present, err := reportFrom(max(from, f.end-evidenceSteps*step))
	if err != nil || 2*present.Reported >= before.Reported {
		return "", err
	}

	names := make([]string, lost) // the report names only the first ones, but more than are shown
	copy(names, lists.Map(named, func(n window.MissingNode) string { return n.Node }))
	return fmt.Sprintf("%s has lost %d of %d nodes: %s", selector.Name(), lost, after.Expected, display.JoinFirst(names)), nil
}
