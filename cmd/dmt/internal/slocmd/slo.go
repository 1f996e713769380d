// Package slocmd implements "dmt slo": its flags, the verdict, the error budget and their output.
package slocmd

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// sloArgs holds the flags of "dmt slo".
type sloArgs struct {
	cli.RequestFlags
	request          dmtv1.QueryRequest
	objective        string
	failed           []string
	hasBudgetColumns bool
}

// New returns the command "dmt slo".
func New(s cli.Streams) *cobra.Command {
	a := &sloArgs{}
	cmd := &cobra.Command{
		Use:   "slo METRIC",
		Short: "Check a service level objective",
		Long: `Slo checks a service level objective: that at least the fraction --objective of all
values is good. A good value is at most a threshold (--at-most), below a threshold
(--below) or in a range (--between). A threshold may have a unit, such as 300ms or 10kB,
if the sender or the name gives the metric's unit. A plain number is in the metric's unit.

A request that fails quickly is a good value too, unless --failed matches its labels. Then
it is bad, and failed and slow requests are shown apart. All conditions of one --failed must
hold, and any of several --failed.

The verdict is "met" or "missed" if the certified bounds prove it, and "undecided"
otherwise. The exit code is 0 if met, 1 if missed, 6 if undecided and 3 without data.
With --by node, --group-by or --step, each result has its own verdict; the exit code is 1
if any is missed, or else 6 if any is undecided.

A note gives the reason for "undecided", and a remedy: the threshold cuts a bin, old
buckets do not fit the window or a step, values have expired, were lost or have lost their
labels, the selector or --failed names an unknown label, or a check did not finish.

A verdict judges only the values that exist. If past days of the window have none, slo gives
the days with values and the longest gap, or hours in a window under two days. Gaps do not
affect the exit code.

The error budget is the number of bad values that the objective allows among the values
so far, and how many are used and left. With --step, slo also gives the verdict of the
whole window, which does not affect the exit code, and the steps that used most.

For classic histograms, --at-most is exact at their bucket edges. An undecided verdict names
the edges of the bin that the threshold cuts. docs/reports.md has a monthly report, and
docs/querying.md describes the JSON output.`,
		Example: `  dmt slo latency_us --at-most 20ms --objective 0.99 --last 1h
  dmt slo latency_us --below 20000 --objective 0.999 --last 30d --step 1d
  dmt slo latency_us --at-most 20ms --objective 99% --period 2026-11 --hours 'Mon-Fri 09:00-17:00'
  dmt slo latency_us --at-most 20ms --objective 99% --failed 'status=~"5.."' --period last-month --spreadsheet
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
	f.StringArrayVar(&a.failed, "failed", nil, "count requests as bad if their labels meet these `conditions`, such as 'status=~\"5..\"'; may be repeated")
	querycmd.QueryFlags(cmd, &a.Times, &a.request)
	querycmd.HoursFlags(cmd, &a.request)
	querycmd.AlignFlag(cmd, &a.request.Align, "outward", "strict")
	querycmd.ByFlag(cmd, &a.request.By, "one verdict")
	querycmd.ExcludeFlag(cmd, &a.request.Exclude)
	f.StringSliceVar(&a.request.GroupBy, "group-by", nil, "return one verdict per combination of values of these `labels`")
	f.BoolVar(&a.hasBudgetColumns, "budget", false, "add the error budget of each result to the columns of the table or CSV")
	a.SpreadsheetFlag(cmd, "local dates, percentages, the budget, the days with values, and a row for the whole window")
	f.StringVar(&a.request.Step, "step", "", "return one verdict per step of this `duration`, or per calendar week, month, quarter or year")
	a.RequestFlags.Flags(cmd)
	a.PartialFlag(cmd, &a.Output)
	return cmd
}

func runSLO(ctx context.Context, s cli.Streams, a *sloArgs) error {
	objective, err := a.parseObjective()
	if err != nil {
		return err
	}
	rule, err := a.parseFailed()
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
	if _, err := a.Zone(); err != nil { // the report of gaps counts days
		return err
	}
	if len(q.Counts) != 1 {
		return cli.Usagef("got %d ranges of good values; pass exactly one of --at-most, --below and --between", len(q.Counts))
	}

	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		r := &sloReport{query: q, objective: objective, rule: rule}
		if err := r.judge(ctx, clienthook.Of(c)); err != nil {
			return err
		}
		if err := a.examine(ctx, clienthook.Of(c), r); err != nil {
			return err
		}

		isStated, err := a.show(s.Out, r)
		if err != nil {
			return err
		}
		a.printNotes(s.Err, r)

		if len(r.answer.Results) == 0 {
			return querycmd.NoData(r.answer, r.noData)
		}
		return r.exitError(a.describeSpan(r.answer), isStated)
	})
}

// patternSyntax matches the parts of a regular expression that hardly occur in a label's value.
var patternSyntax = lazy.Regexp(`\.[.*+]|\||\[0-9\]|\\d`)

// parseFailed parses --failed. It returns nil without that flag.
func (a *sloArgs) parseFailed() (*failure.Rule, error) {
	if len(a.failed) == 0 {
		return nil, nil
	}
	rule, err := failure.Parse(a.failed)
	if err != nil {
		return nil, err
	}

	// With = for =~, the rule would match nothing, and all requests would pass.
	for _, conditions := range rule.Split(rule.Labels()) {
		for _, c := range conditions {
			if value, ok := c.Equals(); ok && patternSyntax().MatchString(value) {
				return nil, cli.BadFlagf("failed", "%s has a pattern, which needs =~ instead of =; for that very text, escape it after =~", c)
			}
		}
	}
	return &rule, nil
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
