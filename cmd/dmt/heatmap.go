package main

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

type heatmapArgs struct {
	histogramArgs
	step     string
	quantile string // with --by
}

func newHeatmapCmd(s cli.Streams) *cobra.Command {
	a := &heatmapArgs{}
	cmd := &cobra.Command{
		Use:   "heatmap METRIC",
		Short: "Show how the distribution of a metric changes over time",
		Long: `Heatmap draws one histogram per time step, side by side and with the same bin edges.
Darker cells have more values, on a square-root scale. Steps without data stay empty.
--save FILE.svg or FILE.png writes an image with a colour scale instead.

--bins, --edges and --closed work as in "dmt histogram". --step auto picks the smallest
round step that fits the width. The exit code is 3 if the window has no data.

--by weekday,hour draws the week instead: 7 by 24 cells, coloured by one quantile. The
hours are those of --tz, or else local. JSON and CSV are then as in "dmt query".`,
		Example: `  dmt heatmap latency_us --last 1h
  dmt heatmap latency_us --from 2026-11-23T10:00Z --to 2026-11-23T11:00Z --step 1m --bins 10
  dmt heatmap latency_us --last 1d --scale log --save latency.svg
  dmt heatmap latency_us --last 90d --by weekday,hour -q p99
  dmt heatmap latency_us --last 1h --step 10m -o csv`,
		Args: cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			if a.request.By != "" {
				return runWeekHeatmap(cmd, s, a)
			}
			if cmd.Flags().Changed("quantile") {
				return cli.Usagef("--quantile needs --by weekday,hour")
			}
			if err := a.check(s, cmd); err != nil {
				return err
			}
			return runHeatmap(cmd.Context(), s, a)
		},
	}
	a.addFlags(cmd)
	cmd.Flags().StringVar(&a.step, "step", querycmd.AutoStep, "`duration` of each column, or auto")
	querycmd.ByWeekFlag(cmd, &a.request.By, "draw a quantile for each hour of the week")
	cmd.Flags().StringVarP(&a.quantile, "quantile", "q", "0.5", "with --by: the `quantile`, 0 to 1 or a form like p99")
	cmd.Flags().Lookup("scale").Usage += ", or of the colours with --by"
	return cmd
}

func runHeatmap(ctx context.Context, s cli.Streams, a *heatmapArgs) error {
	if err := querycmd.SetPlotStep(&a.request, a.step); err != nil {
		return err
	}
	if err := querycmd.ConvertThresholds(ctx, &a.RequestFlags, &a.request); err != nil {
		return err
	}

	q, err := querycmd.ReadPlotQuery(&a.Times, &a.request, time.Now())
	if err != nil {
		return err
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		answer, step, err := a.querySteps(ctx, c, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		if a.Format != "table" {
			if werr := a.Write(s.Out, binTable(&a.Output, answer), api.AnswerToProto(answer)); werr != nil {
				return werr
			}
		}
		querycmd.NoteCounts(s.Err, &a.Output, answer)
		if err != nil {
			return querycmd.NoData(answer, err)
		}
		if a.Format != "table" {
			return nil
		}
		answer.Metric = a.Title(answer.Metric)
		h, err := plot.HeatmapOf(answer, step)
		if err != nil {
			return err
		}
		return a.Draw(s, h.In(q.Zone), plot.TerminalOptions{Zone: a.Location()}, "")
	})
}

// querySteps runs the two queries of a heat map. The first covers the whole window, and determines
// the bin edges and the start of the data. The second returns one histogram per step, with those
// edges. Values that arrive between the two queries are still counted, at worst outside the edges.
func (a *heatmapArgs) querySteps(ctx context.Context, c *client.Client, q window.Query) (window.Answer, window.Width, error) {
	whole := q
	whole.Step = 0
	answer, err := c.Query(ctx, whole)
	if err != nil {
		return answer, 0, err
	}
	if q.Span.IsAll() {
		q.Span = answer.Span
	}
	if h := answer.Results[0].Histogram; q.Bins > 0 && h != nil {
		q.Edges, q.Bins, q.BinScale = h.Edges, 0, window.AutoBins
	}
	// Closed decides which bin counts a value that lies exactly on an edge. Use the same rule for
	// all steps.
	q.Closed = answer.Results[0].Closed
	return a.Query(ctx, c, q)
}

func runWeekHeatmap(cmd *cobra.Command, s cli.Streams, a *heatmapArgs) error {
	for _, name := range []string{"step", "bins", "edges", "closed"} {
		if cmd.Flags().Changed(name) {
			return cli.Usagef("--%s cannot be combined with --by, whose cells each show one quantile", name)
		}
	}
	if err := a.checkOutput(s); err != nil {
		return err
	}

	quantile, err := display.ParseQuantile(a.quantile)
	if err != nil {
		return cli.BadFlagf("quantile", "%v", err)
	}
	a.request.Quantiles = []float64{quantile}
	a.request.Closed = nil
	q, err := a.ReadQuery(&a.request, time.Now())
	if err != nil {
		return err
	}

	return a.WithClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
		answer, err := c.Query(ctx, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		if a.Data || err != nil {
			return showAnswer(s, &a.Output, answer, querycmd.Table(&a.Output, answer), err)
		}

		querycmd.PrintNotes(s.Err, &a.Output, answer)
		querycmd.ExplainQuantiles(s.Err, &a.Output, answer)
		week, err := plot.WeekOf(answer, quantile)
		if err != nil {
			return err
		}
		week.Title = a.Title(answer.Metric)
		if len(q.Nodes) > 0 {
			week.Title += window.Metric(" on " + strings.Join(q.Nodes, ", "))
		}
		return a.Draw(s, week, a.DrawOptions(s, a.Location()), "")
	})
}
