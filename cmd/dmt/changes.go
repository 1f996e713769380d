package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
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
		Use:   "changes [PATTERN...]",
		Short: "Rank the metrics that got slower, and find since when",
		Long: `Changes examines the median and the tail of every metric name, or of those that match
a pattern. It lists the names with a change that began within the window, by default
the last hour, and that exceeds the name's own variation in the four windows before.

Lasting rises come first, then those that have ended, then falls. Each has its time, the
median and p99 before and after, and the "dmt explain" command for those windows. The first
three also name the label or node that moved most.

The exit code is 0 with or without changes, and 3 if no name has values in the window.
docs/changes.md describes the output.`,
		Example: `  dmt changes
  dmt changes 'latency_*' --last 15m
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
	f.Lookup("last").Usage = "search the window of this `duration` that ends now (default 1h)"
	a.PeriodVar(cmd, &r.Period)
	f.Int32Var(&a.top, "top", window.DefaultChanges, "`number` of changes to list, at least 1")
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
		} else if err == nil {
			err = a.writeText(s.Out, changes)
		}
		a.NotePeriod(s.Err, period, changes.Span)
		querycmd.WarnSenders(s.Err, changes.Warnings)

		switch {
		case err != nil && !errors.Is(err, client.ErrNoData):
			return err
		case changes.Names == 0:
			return noNamesError(q.Names, changes)
		case changes.Omitted > 0:
			cli.Notef(s.Err, "%d more left out: raise --top", changes.Omitted)
		}
		return nil
	})
}

// noNamesError reports that no matching name has values, and offers a wider pattern.
func noNamesError(patterns []string, c window.Changes) error {
	text := fmt.Sprintf("no matching metric has values in %v", c.Span)
	switch {
	case len(patterns) == 0:
		text = fmt.Sprintf("no metric has values in %v", c.Span)
	case len(patterns) == 1 && !strings.ContainsAny(strings.TrimSuffix(patterns[0], "{*}"), "*?["):
		part := strings.TrimSuffix(patterns[0], "{*}")
		if q, ok := translate.PromQL(part); ok { // it drops a suffix such as _bucket
			part = q.Name
		}
		text += "; to match a part of a name, run: " + shell.Join("dmt", "changes", "*"+part+"*")
	}
	return cli.NoDataError(text)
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
		conditions, _ := display.MovedMost(c, false)

		row := []string{c.Name, a.Time(c.Since()), until, string(c.Change), string(c.Statistic), factor}
		for _, e := range []sketch.Estimate{c.Before.Median, c.After.Median, c.Before.P99, c.After.P99} {
			row = append(row, a.Estimate(e)...)
		}
		t.Add(append(row, conditions, a.explainCommand(c))...)
	}
	return t
}

// writeText writes a summary, and a paragraph for each change.
func (a *changesArgs) writeText(to io.Writer, changes window.Changes) error {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\nsearched: %s to %s, in steps of %s\n",
		display.ChangesSummary(changes), a.Time(changes.Span.From), a.Time(changes.Span.To), window.FormatDuration(changes.Step))

	if changes.Examined == 0 {
		b.WriteString("A shorter window has shorter steps, and a longer one has more values.\n")
	} else if len(changes.Changes) == 0 {
		b.WriteString("A change that began before that needs a longer window, such as --last 1d.\n")
	}

	for i, c := range changes.Changes {
		when := "since " + a.Time(c.Since())
		if c.HasEnded {
			when = "from " + a.Time(c.Since()) + " until " + a.Time(c.After.Span.To)
		}
		unit := plot.UnitOf(c.Name, c.Unit)
		fmt.Fprintf(&b, "\n%d. %s: %s %s\n", i+1, c.Name, display.MetricChange(c, unit.IsTime()), when)

		movement := func(before, after sketch.Estimate) string {
			return unit.Format(display.Value(before) + " → " + display.Value(after))
		}
		fmt.Fprintf(&b, "   median %s, p99 %s\n", movement(c.Before.Median, c.After.Median), movement(c.Before.P99, c.After.P99))

		if conditions, change := display.MovedMost(c, unit.IsTime()); conditions != "" {
			fmt.Fprintf(&b, "   moved most: %s (%s)\n", cli.Printable(conditions), change)
		}
		fmt.Fprintf(&b, "   %s\n", a.explainCommand(c))
	}

	_, err := io.WriteString(to, b.String())
	return err
}
