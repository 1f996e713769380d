package slocmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/slo"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The possible verdicts on a service level objective.
const (
	sloMet       = "met"
	sloMissed    = "missed"
	sloUndecided = "undecided"
)

// sloReport holds all that "dmt slo" finds out about an objective.
type sloReport struct {
	query     window.Query // with one range, that of the good values
	objective sketch.Billionths
	rule      *failure.Rule // nil without --failed

	now     time.Time     // when the answer arrived
	answer  window.Answer // with a rule, its good values exclude the failed requests
	noData  error         // the error of a query without results
	budgets []errorBudget // one for each result
	totals  []sloTotal    // one for each group and node

	catchesFailures bool     // the rule has matched a request that the default rule matches too
	absentLabels    []string // those of the rule that no value of the window has
	labels          []string // see listLabels

	hasUnjudgedTime bool // a part of the window may have values, but has no verdict

	steps    *slo.Timeline // nil without steps
	coverage *slo.Coverage // nil if its query has failed
	notes    []string
}

// judge reads the counts of the report, and sets its budgets.
func (r *sloReport) judge(ctx context.Context, c slo.Cluster) error {
	answer, err := c.Query(ctx, r.query, clienthook.QueryOptions{})
	if err != nil && !errors.Is(err, client.ErrNoData) {
		return err
	}
	r.answer, r.noData = answer, err
	r.now = time.Now()

	// One threshold judges all results.
	if err := plot.CheckUnits(answer.Metric.Name(), answer.AllUnits()); err != nil {
		return err
	}

	for _, result := range r.answer.Results {
		if len(result.Counts) != 1 {
			return fmt.Errorf("decode response: got %d counts, want 1", len(result.Counts))
		}
	}

	var failed []uint64
	if r.rule != nil && len(r.answer.Results) > 0 {
		f, err := slo.CountFailures(ctx, slo.Without(c, answer.MissingClusters), r.query, r.answer, *r.rule)
		if err != nil {
			return err
		}
		r.answer, failed = f.Answer, f.Failed
		r.catchesFailures = f.MatchesDefault
		r.absentLabels = f.AbsentLabels
		if f.Unjudged > 0 {
			r.notef("warning: no verdict covers %s of groups, nodes or steps that appeared during the report; run it again",
				cli.Count(f.Unjudged, "value"))
		}
	}

	r.budgets = newErrorBudgets(r.answer.Results, failed, r.objective)
	r.totals = sumSteps(r.answer.Results, failed, r.objective)
	if r.query.HasSteps() {
		if r.steps, err = slo.StepsOf(r.query, r.answer, r.now); err != nil {
			return err
		}
	}

	r.withholdWidenedSteps()
	r.withholdExpired()
	r.withholdLost()
	if stated := r.answer.AllUnits(); plot.MixedUnits(r.answer.Metric.Name(), stated) != nil {
		r.withholdMet("some values have an unknown unit; judge each unit apart, as with " + plot.UnitCondition(stated[0]))
	}
	if slices.ContainsFunc(r.answer.Unmatched, func(m window.NodeMatch) bool { return !m.Exclude }) {
		r.withholdMet("--node names a node without any values; correct or omit it")
	}
	return nil
}

// sloVerdicts is a list of verdicts.
type sloVerdicts []string

func (r *sloReport) ofResults() sloVerdicts { return lists.Map(r.budgets, errorBudget.verdict) }

// ofAllTime returns the verdicts that decide the exit code.
func (r *sloReport) ofAllTime() sloVerdicts {
	if r.hasUnjudgedTime && len(r.budgets) > 0 {
		return append(r.ofResults(), sloUndecided)
	}
	return r.ofResults()
}

func (r *sloReport) ofWholeWindow() sloVerdicts {
	return lists.Map(r.totals, func(t sloTotal) string { return t.budget.verdict() })
}

// worst returns the combined verdict, or "" if the list is empty.
func (l sloVerdicts) worst() string {
	for _, verdict := range []string{sloMissed, sloUndecided, sloMet} {
		if slices.Contains(l, verdict) {
			return verdict
		}
	}
	return ""
}

// worstOrNil returns nil instead of "", which is null in JSON.
func (l sloVerdicts) worstOrNil() *string {
	if len(l) == 0 {
		return nil
	}
	return new(l.worst())
}

// tally counts the verdicts that are not "met". empty is the number of further items, which have no values.
func (l sloVerdicts) tally(noun string, empty int64) string {
	counts := make(map[string]int)
	for _, verdict := range l {
		counts[verdict]++
	}

	text := fmt.Sprintf("%d of %d %s missed, %d undecided", counts[sloMissed], int64(len(l))+empty, noun, counts[sloUndecided])
	if empty > 0 {
		text += fmt.Sprintf(", %d without values", empty)
	}
	return text
}

// describe returns the verdict of the whole window, whose time is span, and the tally of the steps if there
// are several. The two are separate, because a bad day need not spoil the month.
func (r *sloReport) describe(span string) (whole, steps string) {
	var empty int64
	for _, t := range r.totals {
		empty += r.stepsOf(t).Empty()
	}

	verdicts := r.ofWholeWindow()
	whole = verdicts.worst() + " " + span
	if len(r.budgets) > len(r.totals) || empty > 0 {
		whole = verdicts.worst() + " as a whole " + span
		steps = r.ofResults().tally("steps", empty)
	}

	if len(verdicts) > 1 {
		whole += ": " + verdicts.tally("results", 0)
	}
	return whole + r.qualifyByGaps(), steps
}

// exitError returns an error with the exit code for the worst verdict of any result, or nil if all are met.
// isStated tells that the output already has its text.
func (r *sloReport) exitError(span string, isStated bool) error {
	whole, steps := r.describe(span)
	text := fmt.Sprintf("the objective for %s is %s", r.answer.Metric, whole)
	if steps != "" {
		text = steps + "; " + text
	}

	switch r.ofAllTime().worst() {
	case sloMissed:
		return cli.ExitError{Code: cli.ExitFailure, Err: cli.Failuref("%s", text), IsInResult: isStated}
	case sloUndecided:
		return cli.ExitError{Code: cli.ExitUndecided, Err: errors.New(text), IsInResult: isStated}
	}
	return nil
}
