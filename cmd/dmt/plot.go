package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
)

type plotArgs struct {
	cli.Connection
	querycmd.Picture
	request dmtv1.QueryRequest
	step    string
	output  cli.Output // formats times and notes
}

func newPlotCmd(s cli.Streams) *cobra.Command {
	a := &plotArgs{output: cli.Output{Format: "table"}, Picture: querycmd.Picture{Rows: true}}
	cmd := &cobra.Command{
		Use:   "plot METRIC",
		Short: "Plot the median over time, in the terminal or as an image",
		Long: `Plot draws a metric over time: the median, the interquartile range (p25 to p75) and p99,
with one point per step. Steps without data stay empty.

--step auto picks the smallest round step that fits the width. --save FILE.svg or
FILE.png writes an image instead, which also shows the certified interval of the median.
The scale is logarithmic if the values have one sign and span more than three orders of
magnitude; --scale overrides this. The exit code is 3 if the window has no data.`,
		Example: `  dmt plot latency_us
  dmt plot latency_us --from 2026-11-23T10:00Z --to 2026-11-23T11:00Z --step 1m --node 'web-*'
  dmt plot latency_us --save latency.svg --width 1200`,
		SuggestFor: []string{"graph", "chart"},
		Args:       cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			return runPlot(cmd.Context(), s, a)
		},
	}
	querycmd.QueryFlags(cmd, &a.output.Times, &a.request)
	f := cmd.Flags()
	f.StringVar(&a.step, "step", querycmd.AutoStep, "`duration` between points, or auto")
	f.BoolVar(&a.output.UTC, "utc", false, "show times in UTC instead of local time")
	querycmd.VoteFlags(cmd, &a.request)
	a.Picture.Flags(cmd)
	a.Connection.Flags(cmd)
	a.AllowLongResponses(cmd)
	a.PartialFlag(cmd, &a.output)
	return cmd
}

func runPlot(ctx context.Context, s cli.Streams, a *plotArgs) error {
	if err := a.Check(s); err != nil {
		return err
	}
	if err := querycmd.SetPlotStep(&a.request, a.step); err != nil {
		return err
	}
	a.request.Quantiles = plot.Quantiles()
	q, err := querycmd.ReadPlotQuery(&a.output.Times, &a.request, time.Now())
	if err != nil {
		return err
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		answer, step, err := a.Query(ctx, c, q)
		a.output.NoteCalendar(s.Err, answer)
		querycmd.WarnUnmatched(s.Err, answer.Unmatched)
		querycmd.WarnSenders(s.Err, answer.Warnings)
		if err != nil {
			return err
		}
		querycmd.ExplainQuantiles(s.Err, &a.output, answer)
		answer.Metric = a.output.Title(answer.Metric)
		series, err := plot.SeriesOf(answer, step)
		if err != nil {
			return err
		}
		series.Zone = q.Zone
		o := a.DrawOptions(s, a.output.Location())
		return a.Draw(s, series, o, fmt.Sprintf(": %s of %v", cli.Count(uint64(len(series.Points)), "point"), series.Step))
	})
}
