package slocmd

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/slo"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/widening"
	"github.com/distributed-median-tracker/dmt/window"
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

// withholdWidened withholds the verdicts on much more time than was asked for. Those hold for each of their parts only
// if all values are good, or all are bad.
func (r *sloReport) withholdWidened() {
	isWindowWidened := slices.ContainsFunc(r.answer.Warnings, func(w string) bool { return widening.IsWarning(w) && !widening.IsStepWarning(w) })
	steps := r.query.Steps(nil)

	r.withhold("the buckets cover other time too; choose a window and steps on their edges", func(span window.Span, b errorBudget, isStep bool) bool {
		exceedsWindow := isWindowWidened && span.Intersect(r.answer.Asked) != span

		// Old steps are joined, or move to the days of UTC. Their middle tells which one was requested.
		exceedsStep := isStep && widening.ExceedsTolerance(steps.At(span.From+span.Seconds()/2), span)
		return (exceedsWindow || exceedsStep) && b.used.Upper > 0 && b.used.Lower < b.count
	})

	// A period that has moved to the days of UTC lacks some of its own time.
	if slices.ContainsFunc(r.answer.Warnings, widening.IsMoveWarning) {
		r.hasUnjudgedTime = true
		r.withhold("the buckets lack a part of the period; add --tz UTC", func(_ window.Span, b errorBudget, isStep bool) bool {
			return !isStep && b.verdict() == sloMet
		})
	}
}

// withholdExpired withholds "met" for the window and the step of which a part has expired.
func (r *sloReport) withholdExpired() {
	cutoff := r.answer.ExpiredBefore
	if cutoff == 0 {
		return
	}

	r.hasUnjudgedTime = true
	r.withhold("a part of the window has expired; begin it at "+window.FormatTime(cutoff), func(span window.Span, b errorBudget, isStep bool) bool {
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
			r.notef("undecided: a step has only such values")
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
