package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// changesArgs holds the flags of "dmt changes", mostly as an API request.
type changesArgs struct {
	cli.RequestFlags
	request dmtv1.ChangesRequest
	top     int32

	sharedFlags []string // the given flags that the suggested commands need too
}

func newChangesCmd(s cli.Streams) *cobra.Command {
	a := &changesArgs{}
	cmd := &cobra.Command{
		Use:   "changes [PATTERN|SELECTOR...]",
		Short: "List the services that stopped, are failing or got slower, and since when",
		Long: `Changes examines the median and the tail of every metric name, and of each service
within it. It lists the changes that began within the window, by default the last hour,
and that exceed the variation in the four windows before. An argument is a pattern of
names, which may end with the conditions of a selector.

Disruptions come first: services whose steady traffic has ended or fallen to a small
part, metrics without a job that have lost most of their nodes, and services whose share
of failed requests has clearly risen. They are also listed if they began before the
window: up to six hours ago, or a week if most requests still fail. A request has failed
if it has an error_type, an HTTP status of 5xx, a server error of gRPC or the error status
of a span; --failed replaces that rule. CSV has no disruptions.

Lasting rises and falls to a tenth or less follow, unless they change each value by
less than 1 ms on average. Among durations, those that add more time rank higher. Each
change has its time, the median and p99 before and after, the label or node that moved
most, and the "dmt explain" command for those windows. Smaller falls share one line.

The exit code is 0 with or without changes, 3 if no name has values in the window, and 7
if the search has left out names or services, as for lack of time.
docs/changes.md describes the output.`,
		Example: `  dmt changes
  dmt changes 'latency_*' --last 15m
  dmt changes --exclude 'go_*' --group-by route
  dmt changes --failed 'grpc_code=~"Internal|Unavailable|ResourceExhausted"'
  dmt changes --last 1d --top 5 --json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Names = args
			a.request.Top = &a.top
			a.sharedFlags = cli.GivenFlags(cmd, func(name string) bool {
				return cli.IsConnectionFlag(name) || name == "partial" || name == "read"
			})
			return runChanges(cmd.Context(), s, a)
		},
	}

	r, f := &a.request, cmd.Flags()
	a.WindowVars(cmd, &r.Last, &r.From, &r.To)
	f.Lookup("last").Usage = "search the window of this `duration` that ends now, or at --to (default 1h)"
	a.PeriodVar(cmd, &r.Period)
	f.StringSliceVar(&r.GroupBy, "group-by", nil, "examine the groups of these `labels` instead of the services")
	f.StringArrayVar(&r.Exclude, "exclude", nil, "leave out the metric names that match this `glob`; may be repeated")
	f.StringArrayVar(&r.Failed, "failed", nil, "count the requests that meet these `conditions` as failed, such as 'code=~\"5..\"'; may be repeated")
	f.Int32Var(&a.top, "top", window.DefaultChanges, "`number` of changes to list, and of disruptions, at least 1")
	querycmd.FreshFlags(cmd, &r.Read, &r.MaxStaleness)
	a.RequestFlags.Flags(cmd)
	a.PartialFlag(cmd, &a.Output)
	return cmd
}

func runChanges(ctx context.Context, s cli.Streams, a *changesArgs) error {
	now := time.Now()
	period, err := a.ReplacePeriod(now, "")
	if err != nil {
		return err
	}
	q, err := api.ChangesQueryFromProto(&a.request, now)
	if err != nil {
		return err
	}

	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		changes, err := c.Changes(ctx, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}

		if a.Format != "table" {
			err = a.Write(s.Out, a.csvTable(changes), api.ChangesToProto(changes))
		} else if err == nil || len(changes.Disruptions) > 0 {
			err = a.writeText(s.Out, changes)
		}
		a.NotePeriod(s.Err, period, changes.Span)
		querycmd.WarnSenders(s.Err, changes.Warnings)

		// Output without the disruptions must not pass for a healthy system.
		if a.Format == "csv" && len(changes.Disruptions) > 0 {
			cli.Notef(s.Err, "some services have stopped or are failing, which CSV does not list: use --json or the table")
		}

		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		if n := changes.Omitted + changes.OmittedDisruptions; n > 0 {
			cli.Notef(s.Err, "%d more left out: raise --top", n)
		}
		return searchError(q, changes)
	})
}

// searchError returns the error of a search that was partial or found no names, or nil.
func searchError(q window.ChangesQuery, c window.Changes) error {
	switch {
	case slices.ContainsFunc(c.Warnings, query.IsOmissionWarning):
		return cli.ExitError{Code: cli.ExitPartial, Err: errors.New("the search is partial; follow the warnings, or leave out their names with --exclude")}
	case c.Names == 0:
		return noNamesError(q, c)
	}
	return nil
}

// noNamesError reports that no matching name has values, and offers a wider pattern.
func noNamesError(q window.ChangesQuery, c window.Changes) error {
	patterns := q.Names
	text := fmt.Sprintf("no matching metric has values in %v", c.Span)
	switch {
	case len(patterns)+len(q.Exclude) == 0:
		text = fmt.Sprintf("no metric has values in %v", c.Span)
	case hasConditionOn(patterns, func(label string) bool { return label == "__name__" }):
		text += `; __name__ is not a label: put the name or its pattern before the braces, as in 'http_*{job="cart"}'`
	case hasConditionOn(patterns, translate.IsNodeLabel):
		text += "; " + display.NodeIsNoLabel
	case len(patterns) == 1 && len(q.Exclude) == 0 && !strings.ContainsAny(strings.TrimSuffix(patterns[0], "{*}"), "*?[{"):
		part := strings.TrimSuffix(patterns[0], "{*}")
		if q, ok := translate.PromQL(part); ok { // it drops a suffix such as _bucket
			part = q.Name
		}
		text += "; to match a part of a name, run: " + shell.Join("dmt", "changes", "*"+part+"*")
	}
	return cli.NoDataError(text)
}

// hasConditionOn reports whether a valid pattern ends with a condition on one of some labels.
func hasConditionOn(patterns []string, isLabel func(string) bool) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		conditions, err := translate.PatternConditions(pattern)
		return err == nil && slices.ContainsFunc(conditions, func(c window.Condition) bool { return isLabel(c.Label()) })
	})
}

func (a *changesArgs) explainCommand(c window.MetricChange) string {
	return shell.Join(append(api.ExplainCommand(c), a.sharedFlags...)...)
}

// csvTable has a row for each change, with plain numbers.
func (a *changesArgs) csvTable(changes window.Changes) cli.Table {
	t := cli.Table{Header: []string{"name", "since", "until", "change", "statistic", "factor"}}
	for _, column := range []string{"median_before", "median_after", "p99_before", "p99_after"} {
		t.Header = append(t.Header, column, column+"_lower", column+"_upper")
	}
	t.Header = append(t.Header, "labels", "explain")

	for _, c := range changes.Changes {
		var until, factor string
		if c.HasEnded {
			until = a.Time(c.After.Span.To)
		}
		if c.Factor != 0 {
			factor = strconv.FormatFloat(c.Factor, 'g', 4, 64)
		}

		row := cli.Text(c.Name, a.Time(c.Since()), until, string(c.Change), string(c.Statistic)).Numbers(factor)
		for _, e := range []sketch.Estimate{c.Before.Median, c.After.Median, c.Before.P99, c.After.P99} {
			row = row.Numbers(a.Estimate(e)...)
		}
		t.AddRow(row.Text(locateChange(c), a.explainCommand(c)))
	}
	return t
}

// locateChange returns the conditions of a change's selector, such as its job, and then those that moved most.
func locateChange(c window.MetricChange) string {
	var parts []string
	selector, _ := window.ParseSelector(string(c.Metric)) // after an error, it has no conditions
	for _, condition := range selector.Conditions() {
		if condition.Label() != window.UnitLabel {
			parts = append(parts, condition.String())
		}
	}

	if conditions, _ := display.MovedMost(c, false); conditions != "" {
		parts = append(parts, conditions)
	}
	return strings.Join(parts, ", ")
}

// adviseLongerWindow says how to find a change that began before the searched window.
func (a *changesArgs) adviseLongerWindow(searched window.Span) string {
	const advice = "A change that began before that needs a longer window"
	if a.request.GetLast() == "" && a.request.GetFrom()+a.request.GetTo() != "" {
		return advice + ", with an earlier --from."
	}

	for _, days := range []int64{1, 7, 30, 90, 365} {
		if days*int64(window.Day) >= 2*searched.Seconds() {
			return fmt.Sprintf("%s, such as --last %dd.", advice, days)
		}
	}
	return advice + "."
}

// writeText writes a summary, a paragraph for each disruption and each change, and a line for the ordinary falls.
func (a *changesArgs) writeText(to io.Writer, changes window.Changes) error {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\nsearched: %s to %s, in steps of %s\n",
		display.ChangesSummary(changes), a.Time(changes.Span.From), a.Time(changes.Span.To), window.FormatDuration(changes.Step))

	switch {
	case len(changes.Disruptions) > 0:
	case changes.Examined == 0:
		b.WriteString("A shorter window has shorter steps, and a longer one has more values.\n")
	case len(changes.Changes) == 0:
		b.WriteString(a.adviseLongerWindow(changes.Span) + "\n")
	}

	for i, d := range changes.Disruptions {
		a.writeDisruption(&b, i+1, d, changes.Changes)
	}

	rows, falls := display.FoldChanges(changes)
	for i, index := range rows {
		a.writeChange(&b, len(changes.Disruptions)+i+1, changes.Changes[index])
	}
	if len(falls) > 0 {
		fmt.Fprintf(&b, "\nOrdinary falls: %s\n", a.listChanges(changes.Changes, falls))
	}

	_, err := io.WriteString(to, b.String())
	return err
}

// describeTime says when something began, and when it ended if it has.
func (a *changesArgs) describeTime(span window.Span, hasEnded bool) string {
	if hasEnded {
		return "from " + a.Time(span.From) + " until " + a.Time(span.To)
	}
	return "since " + a.Time(span.From)
}

// listChanges describes some of the changes within one line.
func (a *changesArgs) listChanges(changes []window.MetricChange, indexes []int) string {
	return cli.Printable(display.JoinFirst(lists.Map(indexes, func(i int) string {
		c := changes[i]
		size := display.MetricChange(c, plot.UnitOf(c.Name, c.Unit).IsTime())
		return fmt.Sprintf("%s (%s %s)", match.Plain(c.Metric), size, a.describeTime(c.After.Span, c.HasEnded))
	})))
}

func (a *changesArgs) writeDisruption(b *strings.Builder, number int, d window.Disruption, changes []window.MetricChange) {
	name := cli.Printable(match.Plain(d.Metric))
	fmt.Fprintf(b, "\n%d. %s: %s %s\n", number, name, cli.Printable(display.DisruptionState(d)), a.describeTime(d.After.Span, d.HasEnded))

	figure, before, after := display.DisruptionFigures(d)
	fmt.Fprintf(b, "   %s %s → %s (%s)\n", figure, before, after, cli.Printable(display.DisruptionCounts(d)))

	if others := display.OtherNames(d); others != "" {
		fmt.Fprintf(b, "   also in: %s\n", cli.Printable(others))
	}
	if len(d.Effects) > 0 {
		fmt.Fprintf(b, "   as a result: %s\n", a.listChanges(changes, d.Effects))
	}
	fmt.Fprintf(b, "   %s\n", shell.Join(append(api.DisruptionCommand(d), a.sharedFlags...)...))
}

func (a *changesArgs) writeChange(b *strings.Builder, number int, c window.MetricChange) {
	unit := plot.UnitOf(c.Name, c.Unit)
	name := cli.Printable(match.Plain(c.Metric))
	fmt.Fprintf(b, "\n%d. %s: %s %s\n", number, name, display.MetricChange(c, unit.IsTime()), a.describeTime(c.After.Span, c.HasEnded))

	movement := func(before, after sketch.Estimate) string {
		return unit.Format(display.Value(before) + " → " + display.Value(after))
	}
	fmt.Fprintf(b, "   median %s, p99 %s\n", movement(c.Before.Median, c.After.Median), movement(c.Before.P99, c.After.P99))

	if conditions, change := display.MovedMost(c, unit.IsTime()); conditions != "" {
		fmt.Fprintf(b, "   moved most: %s (%s)\n", cli.Printable(conditions), change)
	}
	fmt.Fprintf(b, "   %s\n", a.explainCommand(c))
}
