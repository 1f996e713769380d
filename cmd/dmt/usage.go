package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/render/display/usageview"
)

type usageArgs struct {
	cli.RequestFlags
	pattern string
	sort    string
	limit   int
}

func newUsageCmd(s cli.Streams) *cobra.Command {
	a := &usageArgs{}
	cmd := &cobra.Command{
		Use:   "usage [PATTERN]",
		Short: "Show which names use the disk and the limits, and when the disk will be full",
		Long: `Usage lists the metric names with the largest share of one member's disk or of any
cardinality limit, shows the use of each limit, and forecasts when the disk will be full.
It also works while writes are rejected. PATTERN selects names, with *, ? and [a-z].

Bytes are estimated from a sample of the state file, and lack the values of the last few
minutes. Daily growth is the expected change in the next 24 hours, after expiry. A label
set or series is live if it was written in the last hour. Each node counts once, as an own
node of the name of its first live series. Streams are those of OTLP and remote write. The
top label is the one with the most values.`,
		Example: "  dmt usage\n  dmt usage 'http_*' --limit 100\n  dmt usage --sort live_series\n  dmt usage --json",
		Args:    cli.AtMost("PATTERN"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				a.pattern = args[0]
				if a.pattern == "" {
					return cli.Usagef("PATTERN is empty")
				}
			}
			if a.limit < 1 || a.limit > api.MaxUsageNames {
				return cli.Usagef("--limit must be between 1 and %d", api.MaxUsageNames)
			}
			if !usage.Order(a.sort).IsValid() {
				return cli.Usagef("--sort must be one of %s", strings.Join(usage.Columns, ", "))
			}
			return runUsage(cmd.Context(), s, a)
		},
	}
	cmd.Flags().IntVar(&a.limit, "limit", api.DefaultUsageNames, "maximum `number` of names")
	cmd.Flags().StringVar(&a.sort, "sort", "",
		"choose and sort the names by this `column`, in reverse after a minus sign: "+strings.Join(usage.Columns, ", "))
	a.Flags(cmd)
	return cmd
}

func runUsage(ctx context.Context, s cli.Streams, a *usageArgs) error {
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		res, err := clienthook.Of(c).Usage(ctx, a.pattern, a.sort, uint32(a.limit))
		if err != nil {
			return err
		}
		report := usageview.New(res)
		if a.pattern != "" {
			report.KeepNearLimits()
		}

		if a.Format == "table" {
			err = writeUsageText(s.Out, report)
		} else {
			err = a.Write(s.Out, usageCSVTable(res), res)
		}
		if err != nil || a.Format == "json" {
			return err
		}

		for _, note := range a.listNotes(report) {
			cli.Notef(s.Err, "%s", note)
		}
		return nil
	})
}

// writeUsageText writes the names, the state of the disk, and the limits.
func writeUsageText(w io.Writer, report usageview.Report) error {
	t := cli.Table{Header: usage.Columns}
	for _, r := range report.Rows {
		t.Add(r.Name, r.Bytes, r.DailyGrowth, r.LiveLabelSets, r.PastLabelSets, r.LiveSeries, r.OwnNodes, r.Streams, r.TopLabel)
	}
	if err := t.WriteText(w); err != nil || report.Disk == "" {
		return err
	}

	lines := []string{cli.Cell(report.Disk), report.Forecast}
	if len(report.Rows) > 0 {
		lines = append([]string{""}, lines...)
	}
	if len(report.Limits) > 0 {
		lines = append(lines, "")
	}
	if _, err := fmt.Fprintln(w, strings.Join(lines, "\n")); err != nil {
		return err
	}

	limits := cli.Table{Header: []string{"limit", "used", "maximum", "share", "largest_user"}}
	for _, l := range report.Limits {
		users := lists.Map(l.Users, func(u usageview.User) string { return fmt.Sprintf("%s (%s)", u.Pattern, u.Used) })
		limits.Add(l.Name, l.Used, l.Maximum, l.Share, cmp.Or(strings.Join(users, ", "), "-"))
	}
	return limits.WriteText(w)
}

// listNotes returns the remarks on a report, and the next step.
func (a *usageArgs) listNotes(report usageview.Report) []string {
	notes := report.Notes
	if report.Omitted > 0 {
		notes = append(notes, fmt.Sprintf("Names that are not shown: %d. Raise --limit, or pass a PATTERN or --sort.", report.Omitted))
	}

	switch {
	case len(report.Rows) == 0 && a.pattern != "":
		notes = append(notes, "No name matches the pattern. It must match the whole name, without labels, _bucket, _count or _sum.")
	case len(report.Rows) == 0:
		notes = append(notes, "No names were found.")
	case a.Format == "table":
		notes = append(notes,
			`To free space, keep less of a name with "dmt retention limit NAME AGE", or remove it with "dmt delete 'NAME{*}'".`)
	}
	return notes
}

func usageCSVTable(res *dmtv1.UsageResponse) cli.Table {
	t := cli.Table{Header: []string{
		"name", "bytes", "daily_growth_bytes", "live_label_sets", "past_label_sets", "live_series", "streams", "top_label", "top_label_values",
		"own_nodes",
	}}
	for _, n := range res.GetNames() {
		var growth string
		if n.DailyGrowthBytes != nil {
			growth = fmt.Sprint(n.GetDailyGrowthBytes())
		}
		row := cli.Text(n.GetName()).Numbers(fmt.Sprint(n.GetBytes()), growth)
		row = row.Numbers(fmt.Sprint(n.GetLiveLabelSets()), fmt.Sprint(n.GetPastLabelSets()), fmt.Sprint(n.GetLiveSeries()), fmt.Sprint(n.GetStreams()))
		t.AddRow(row.Text(n.GetTopLabel()).Numbers(fmt.Sprint(n.GetTopLabelValues()), fmt.Sprint(n.GetOwnNodes())))
	}
	return t
}
