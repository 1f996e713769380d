package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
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

// sloArgs holds the flags of "dmt slo".
type sloArgs struct {
	cli.RequestFlags
	request          dmtv1.QueryRequest
	objective        string
	hasBudgetColumns bool
}

func newSLOCmd(s cli.Streams) *cobra.Command {
	a := &sloArgs{}
	cmd := &cobra.Command{
		Use:   "slo METRIC",
		Short: "Check a service level objective",
		Long: `Slo checks a service level objective: that at least the fraction --objective of all
values is good. A good value is at most a threshold (--at-most), below a threshold
(--below) or in a range (--between). A threshold may have a unit, such as 300ms or 10kB,
if the sender or the name gives the metric's unit. A plain number is in the metric's unit.

The verdict is "met" or "missed" if the certified bounds prove it, and "undecided"
otherwise. The exit code is 0 if met, 1 if missed, 6 if undecided and 3 without data.
With --by node, --group-by or --step, each result has its own verdict; the exit code is 1
if any is missed, or else 6 if any is undecided. If a part of the window has expired, the
verdict covers only the rest, and a warning says so.

The error budget is the number of bad values that the objective allows among the values
so far, and how many are used and left. With --step, slo also gives the verdict of the
whole window, which does not affect the exit code, and the steps that used most.

For classic histograms, --at-most is exact at their bucket edges. docs/reports.md has
a monthly report, and docs/querying.md describes the JSON output.`,
		Example: `  dmt slo latency_us --at-most 20ms --objective 0.99 --last 1h
  dmt slo latency_us --below 20000 --objective 0.999 --last 30d --step 1d
  dmt slo latency_us --at-most 20ms --objective 99% --period 2026-11 --hours 'Mon-Fri 09:00-17:00'
  dmt slo latency_us --between '[0,20000)' --objective 0.95 --by node --json`,
		Args: cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			return runSLO(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.StringSliceVar(&a.request.AtMost, "at-most", nil, "values <= this `number` are good")
	f.StringSliceVar(&a.request.Below, "below", nil, "values < this `number` are good")
	f.StringArrayVar(&a.request.Between, "between", nil, "values in this `range`, such as '[10,20)', are good")
	f.StringVar(&a.objective, "objective", "", "`fraction` of values that must be good, such as 0.99 or 99%")
	querycmd.QueryFlags(cmd, &a.Times, &a.request)
	querycmd.HoursFlags(cmd, &a.request)
	querycmd.AlignFlag(cmd, &a.request.Align, "outward", "strict")
	querycmd.ByFlag(cmd, &a.request.By, "one verdict")
	querycmd.ExcludeFlag(cmd, &a.request.Exclude)
	f.StringSliceVar(&a.request.GroupBy, "group-by", nil, "return one verdict per combination of values of these `labels`")
	f.BoolVar(&a.hasBudgetColumns, "budget", false, "add the error budget of each result to the columns of the table or CSV")
	f.StringVar(&a.request.Step, "step", "", "return one verdict per step of this `duration`, or per calendar week or month")
	a.RequestFlags.Flags(cmd)
	a.PartialFlag(cmd, &a.Output)
	return cmd
}

func runSLO(ctx context.Context, s cli.Streams, a *sloArgs) error {
	objective, err := a.parseObjective()
	if err != nil {
		return err
	}
	if err := querycmd.ConvertThresholds(ctx, &a.RequestFlags, &a.request); err != nil {
		return err
	}

	q, err := a.ReadQuery(&a.request, time.Now())
	if err != nil {
		return err
	}
	if len(q.Counts) != 1 {
		return cli.Usagef("got %d ranges of good values; pass exactly one of --at-most, --below and --between", len(q.Counts))
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		answer, err := c.Query(ctx, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		v, verr := newSLOReport(answer, objective, q.HasSteps())
		if verr != nil {
			return verr
		}
		if serr := a.show(s, q.Counts[0], objective, v, answer); serr != nil {
			return serr
		}
		if a.Format == "table" && err == nil {
			if err := writeBudgets(s.Out, &a.Output, v.totals, v.hasSteps); err != nil {
				return err
			}
			unit := querycmd.UnitFinder(c.Query).Unit(ctx, answer.Metric, answer.Span, answer.AllUnits())
			if err := a.writeObjective(s.Out, q.Counts[0], objective, unit, v, answer); err != nil {
				return err
			}
		}

		querycmd.NoteCounts(s.Err, &a.Output, answer)
		if err != nil {
			return querycmd.NoData(answer)
		}
		return v.exitError(answer.Metric, a.describeSpan(answer))
	})
}

// writeObjective restates the objective if the unit is known, which exposes a threshold in the wrong unit. It also
// does so if the verdict covers only a part of the window, or if steps have verdicts of their own.
func (a *sloArgs) writeObjective(
	w io.Writer, good window.Range, objective sketch.Billionths, unit plot.Unit, v sloReport, answer window.Answer,
) error {
	if unit.String() == "" && answer.ExpiredBefore == 0 && !v.hasSteps {
		return nil
	}

	verdict, steps := v.describe(a.describeSpan(answer))
	if steps != "" {
		verdict += "; " + steps
	}
	_, err := fmt.Fprintf(w, "\nThe objective that %s of the values are %s is %s.\n",
		sloPercent(objective), querycmd.DescribeRange(good, unit), verdict)
	return err
}

// describeSpan names the time that a verdict covers.
func (a *sloArgs) describeSpan(answer window.Answer) string {
	text := "from " + a.Time(answer.Span.From) + " to " + a.Time(answer.Span.To)
	if c := answer.Calendar; c != nil && len(c.Hours) > 0 {
		text += " in the given hours"
	}
	if c := answer.Calendar; c != nil && len(c.Except) > 0 {
		text += " without the exceptions"
	}
	if answer.ExpiredBefore != 0 {
		text += " (earlier values have expired)"
	}
	return text
}

// parseObjective parses --objective.
func (a *sloArgs) parseObjective() (sketch.Billionths, error) {
	if a.objective == "" {
		return 0, cli.Usagef("--objective is missing")
	}
	objective, err := window.ParseShare(a.objective)
	if err != nil {
		return 0, cli.Usagef("%v", window.InField(err, "--objective"))
	}
	return objective, nil
}

// sloReport holds the budget of each result, and those of the whole window.
type sloReport struct {
	budgets  []errorBudget
	totals   []sloTotal // one for each group and node
	hasSteps bool
}

func newSLOReport(answer window.Answer, objective sketch.Billionths, hasSteps bool) (sloReport, error) {
	v := sloReport{budgets: []errorBudget{}, hasSteps: hasSteps}
	for _, r := range answer.Results {
		if len(r.Counts) != 1 {
			return v, fmt.Errorf("the cluster returned %d counts instead of 1; it may be running an older version", len(r.Counts))
		}
		v.budgets = append(v.budgets, newErrorBudget(r.Counts[0].Ranks, r.Count, objective))
	}

	v.totals = sumSteps(answer.Results, objective)
	return v, nil
}

// sloVerdicts is a list of verdicts.
type sloVerdicts []string

func (v sloReport) ofResults() sloVerdicts { return lists.Map(v.budgets, errorBudget.verdict) }

func (v sloReport) ofWholeWindow() sloVerdicts {
	return lists.Map(v.totals, func(t sloTotal) string { return t.budget.verdict() })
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

// tally counts the verdicts that are not "met".
func (l sloVerdicts) tally(noun string) string {
	counts := make(map[string]int)
	for _, verdict := range l {
		counts[verdict]++
	}
	return fmt.Sprintf("%d of %d %s missed, %d undecided", counts[sloMissed], len(l), noun, counts[sloUndecided])
}

// describe returns the verdict of the whole window, whose time is span, and the tally of the steps if there
// are several. The two are separate, because a bad day need not spoil the month.
func (v sloReport) describe(span string) (whole, steps string) {
	verdicts := v.ofWholeWindow()
	whole = verdicts.worst() + " " + span
	if len(v.budgets) > len(v.totals) {
		whole = verdicts.worst() + " as a whole " + span
		steps = v.ofResults().tally("steps")
	}

	if len(verdicts) > 1 {
		whole += ": " + verdicts.tally("results")
	}
	return whole, steps
}

// exitError returns an error with the exit code for the worst verdict of any result, or nil if all are met.
func (v sloReport) exitError(metric window.Metric, span string) error {
	whole, steps := v.describe(span)
	text := fmt.Sprintf("the objective for %s is %s", metric, whole)
	if steps != "" {
		text = steps + "; " + text
	}

	switch v.ofResults().worst() {
	case sloMissed:
		return cli.Failuref("%s", text)
	case sloUndecided:
		return cli.ExitError{Code: cli.ExitUndecided, Err: errors.New(text)}
	}
	return nil
}

func (a *sloArgs) show(s cli.Streams, good window.Range, objective sketch.Billionths, v sloReport, answer window.Answer) error {
	if a.Format != "json" {
		return a.Write(s.Out, a.table(objective, v, answer), nil)
	}
	raw, err := api.MarshalJSON(api.AnswerToProto(answer))
	if err != nil {
		return err
	}

	type wholeWindow struct {
		Verdict *string    `json:"verdict"`
		Results []sloTotal `json:"results"`
	}
	verdicts := v.ofResults()
	object := struct {
		Range           string          `json:"range"`
		Objective       json.RawMessage `json:"objective"`
		Verdict         *string         `json:"verdict"`
		Verdicts        []string        `json:"verdicts"`
		Answer          json.RawMessage `json:"answer"`
		Budgets         []errorBudget   `json:"budgets"`
		Whole           *wholeWindow    `json:"whole,omitempty"`
		MissingClusters []string        `json:"missing_clusters,omitempty"`
	}{good.String(), json.RawMessage(objective.String()), verdicts.worstOrNil(), append([]string{}, verdicts...), raw, v.budgets, nil, a.MissingClusters}
	if v.hasSteps {
		object.Whole = &wholeWindow{v.ofWholeWindow().worstOrNil(), append([]sloTotal{}, v.totals...)}
	}

	e := json.NewEncoder(s.Out)
	e.SetEscapeHTML(false) // match the JSON output of "dmt query"
	return e.Encode(object)
}

// table returns one row per result. CSV shows good values as counts, and the text table as
// percentages.
func (a *sloArgs) table(objective sketch.Billionths, v sloReport, answer window.Answer) cli.Table {
	t := cli.Table{Header: []string{"from", "to", "node", "nodes", "count", "good", "value", "lower", "upper", "objective", "verdict"}}

	// Scripts may count the columns of CSV, so there the labels come last.
	isGrouped, labelsColumn := len(a.request.GroupBy) > 0, 2
	if a.Format == "csv" {
		labelsColumn = len(t.Header)
	}
	if isGrouped {
		t.Header = slices.Insert(t.Header, labelsColumn, "labels")
	}
	if a.hasBudgetColumns {
		t.Header = append(t.Header, budgetColumns(a.Format)...)
	}

	number := func(count, n uint64, mode big.RoundingMode) string {
		if a.Format == "csv" {
			return strconv.FormatUint(count, 10)
		}
		return querycmd.Percent(count, n, mode) + " %"
	}
	for i, r := range answer.Results {
		c := r.Counts[0]
		text := objective.String()
		if a.Format == "table" {
			text = sloPercent(objective)
		}
		row := []string{
			a.Time(r.Span.From), a.Time(r.Span.To), r.Node, a.NodeCount(r.Nodes, r.NodesUpperBound),
			strconv.FormatUint(r.Count, 10), querycmd.RangeName(c.Range),
			number(c.Value, r.Count, big.ToNearestEven), number(c.Lower, r.Count, big.ToZero), number(c.Upper, r.Count, big.AwayFromZero),
			text, v.budgets[i].verdict(),
		}
		if isGrouped {
			row = slices.Insert(row, labelsColumn, display.Labels(r.Labels))
		}
		if a.hasBudgetColumns {
			row = append(row, v.budgets[i].cells(a.Format)...)
		}
		t.Add(row...)
	}
	return t
}

// sloPercent formats an objective as a percentage, without rounding.
func sloPercent(b sketch.Billionths) string {
	return strconv.FormatFloat(float64(b)/1e7, 'f', -1, 64) + " %"
}
