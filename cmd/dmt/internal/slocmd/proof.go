package slocmd

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/slo"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/widening"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/senders"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// withhold makes the verdicts undecided that the counts alone do not prove, and notes the reason if there are any.
// isUnproved gets each result, and the whole window of each group and node.
func (r *sloReport) withhold(reason string, isUnproved func(span window.Span, b errorBudget, isStep bool) bool) {
	isWithheld := false
	examine := func(span window.Span, b *errorBudget, isStep bool) {
		if b.verdict() != sloUndecided && isUnproved(span, *b, isStep) {
			b.isUnproved, isWithheld = true, true
		}
	}

	for i, result := range r.answer.Results {
		examine(result.Span, &r.budgets[i], r.steps != nil)
	}
	for i := range r.totals {
		examine(r.answer.Span, &r.totals[i].budget, false)
	}
	if isWithheld {
		r.notef("undecided: %s", reason)
	}
}

// withholdMet withholds every verdict "met".
func (r *sloReport) withholdMet(reason string) {
	r.withhold(reason, func(_ window.Span, b errorBudget, _ bool) bool { return b.verdict() == sloMet })
}

// withholdWidenedSteps withholds the verdicts of steps that cover much more time than was asked for. Those hold for each
// of their parts only if all values are good, or all are bad.
func (r *sloReport) withholdWidenedSteps() {
	isWindowWidened := slices.ContainsFunc(r.answer.Warnings, func(w string) bool { return widening.IsWarning(w) && !widening.IsStepWarning(w) })
	steps := r.query.Steps(nil)

	const reason = "the buckets of a step cover other time too; omit --step, or choose a window and steps on their edges, such as days with --tz UTC"
	r.withhold(reason, func(span window.Span, b errorBudget, isStep bool) bool {
		if !isStep || b.used.Upper == 0 || b.used.Lower == b.count {
			return false
		}
		exceedsWindow := isWindowWidened && span.Intersect(r.answer.Asked) != span

		// Old steps are joined, or move to the days of UTC. Their middle tells which one was requested.
		return exceedsWindow || widening.ExceedsTolerance(steps.At(span.From+span.Seconds()/2), span)
	})
}

// withholdCutEnds withholds the verdicts on the whole window that the buckets at its ends could tip.
func (r *sloReport) withholdCutEnds(ctx context.Context, c slo.Cluster) error {
	ends, err := slo.CountEnds(ctx, c, r.query, r.answer, r.rule, r.now)
	reason := "old buckets do not fit the window, and the values at its ends could tip the verdict; replace it with " + windowFlags(r.answer.Span)
	r.withhold(reason, func(span window.Span, b errorBudget, isStep bool) bool {
		isTipped := (!isStep || span == r.answer.Span) && (err != nil || b.isTippedBy(ends[b.series], r.objective))
		r.hasUnjudgedTime = r.hasUnjudgedTime || isTipped
		return isTipped
	})

	// A group may have values only in the time that the answer lacks.
	for _, t := range r.totals {
		delete(ends, t.budget.series)
	}
	if slices.ContainsFunc(slices.Collect(maps.Values(ends)), func(e slo.Ends) bool { return e.Lacking.Bad > 0 }) {
		r.hasUnjudgedTime = true
		r.notef("undecided: %s", reason)
	}
	return err
}

// isTippedBy reports whether some choice of the values at the ends would change the verdict of a decided budget.
func (b errorBudget) isTippedBy(e slo.Ends, objective sketch.Billionths) bool {
	isMet := func(good, bad uint64) bool {
		return newErrorBudget(sketch.Ranks{Value: good, Lower: good, Upper: good}, good+bad, objective).verdict() == sloMet
	}

	if b.verdict() == sloMet {
		good := b.count - b.used.Upper
		return !isMet(good-min(good, e.Surplus.Good), b.used.Upper+e.Lacking.Bad)
	}
	good := b.count - b.used.Lower + e.Lacking.Good
	return good > 0 && isMet(good, b.used.Lower-min(b.used.Lower, e.Surplus.Bad))
}

func windowFlags(s window.Span) string {
	return "--from " + window.FormatTime(s.From) + " --to " + window.FormatTime(s.To)
}

// withholdLost withholds "met" for the recent time if the cluster knows that it has lost values of the name. It
// does not know their number, and a limit rejects just the new label sets, such as those of failures.
func (r *sloReport) withholdLost() {
	name := r.answer.Metric.Name()
	since := window.Minute.Floor(r.now.Add(-rejection.Recent).Unix())
	isRecent := r.answer.Asked.IsAll() || r.answer.Asked.To > since+int64(window.Minute) // the advised end must pass
	if !isRecent || !slices.ContainsFunc(r.answer.Warnings, senders.IsLossWarning) {
		return
	}

	r.hasUnjudgedTime = true
	reason := fmt.Sprintf("recent values were lost; remove the cause that %s shows and wait for %s, or end the window with --to %s",
		shell.Join("dmt", "senders", name), window.FormatDuration(rejection.Recent), window.FormatTime(since))
	r.withhold(reason, func(span window.Span, b errorBudget, isStep bool) bool {
		return b.verdict() == sloMet && (!isStep || span.To > since)
	})
}

// withholdExpired withholds "met" for the window and the step of which a part has expired.
func (r *sloReport) withholdExpired() {
	cutoff := r.answer.ExpiredBefore
	if cutoff == 0 {
		return
	}

	r.hasUnjudgedTime = true
	reason := "a part of the window has expired; replace it with " + windowFlags(r.answer.Span)
	r.withhold(reason, func(span window.Span, b errorBudget, isStep bool) bool {
		return b.verdict() == sloMet && (!isStep || r.steps.At(span.From).From < cutoff)
	})
}

// withholdIfTipped withholds "met" where the budget has no room for some further values, which may be bad.
func (r *sloReport) withholdIfTipped(reason string, doubtful []window.Result) {
	if r.steps != nil {
		var judged spanset.Set
		for _, result := range r.answer.Results {
			judged = spanset.Add(judged, result.Span)
		}
		if slices.ContainsFunc(doubtful, func(d window.Result) bool { return !spanset.Overlaps(judged, d.Span) }) {
			r.hasUnjudgedTime = true
			r.notef("undecided: a step has only such values; omit --step")
		}
	}

	countIn := slo.NewTally(doubtful)
	r.withhold(reason, func(span window.Span, b errorBudget, isStep bool) bool {
		if !isStep { // the span of all time encloses only the judged values
			span = window.Span{From: window.MinTime, To: window.MaxTime}
		}
		return b.verdict() == sloMet && countIn(span) > b.allowed-b.used.Upper
	})
}
