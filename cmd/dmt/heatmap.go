package main

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

type heatmapArgs struct {
	binsArgs
	step string
}

func newHeatmapCmd(s cli.Streams) *cobra.Command {
	a := &heatmapArgs{}
	cmd := &cobra.Command{
		Use:   "heatmap METRIC",
		Short: "Show how the distribution of a metric changes over time",
		Long: `Heatmap draws a histogram of each step side by side, all with the same edges: the
darker a cell, the more values it has, by the square root. A step without data stays
empty. --save x.svg or x.png writes a picture instead, with a colour scale.

--bins, --edges and --closed are those of "dmt histogram". --step auto takes the shortest
round step for which there is room. Without data in the window the exit code is 3.`,
		Example: `  dmt heatmap latency_us --last 1h
  dmt heatmap latency_us --from 2026-11-23T10:00Z --to 2026-11-23T11:00Z --step 1m --bins 10
  dmt heatmap latency_us --last 1d --scale log --save latency.svg
  dmt heatmap latency_us --last 1h --step 10m -o csv`,
		Args: cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.question.Metric = args[0]
			if err := a.check(s, cmd); err != nil {
				return err
			}
			return runHeatmap(cmd.Context(), s, a)
		},
	}
	a.flags(cmd)
	a.ZoneFlag(cmd)
	cmd.Flags().StringVar(&a.step, "step", querycmd.AutoStep, "one histogram per step of this `duration`, or auto")
	return cmd
}

func runHeatmap(ctx context.Context, s cli.Streams, a *heatmapArgs) error {
	if a.step != querycmd.AutoStep {
		a.question.Step = a.step
	}
	now := time.Now()
	q, err := a.ReadQuery(&a.question, now)
	if err != nil {
		return err
	}
	// Resolved here, so that steps are those of the span that is asked.
	if q.Span, err = q.Span.At(now); err != nil {
		return err
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		answer, step, err := a.steps(ctx, c, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		if a.Format != "table" {
			if werr := a.Write(s.Out, binTable(&a.Output, answer), api.AnswerToProto(answer)); werr != nil {
				return werr
			}
		}
		a.NoteZone(s.Err, answer)
		querycmd.WarnUnmatched(s.Err, answer.Unmatched)
		querycmd.WarnUnits(s.Err, answer)
		querycmd.ExplainCounts(s.Err, &a.Output, answer)
		if err != nil {
			return querycmd.NoData(answer)
		}
		if a.Format != "table" {
			return nil
		}
		h, err := plot.HeatmapOf(answer, step)
		if err != nil {
			return err
		}
		return a.Draw(s, h.In(q.Zone), plot.TerminalOptions{Zone: a.Location()}, "")
	})
}

// steps asks for the whole window, whose edges and begin the steps then have.
// Values that come in between lie beyond the edges at worst, and are counted.
func (a *heatmapArgs) steps(ctx context.Context, c *client.Client, q window.Query) (window.Answer, window.Width, error) {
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
	q.Closed = answer.Results[0].Closed // the same for every step
	return a.Query(ctx, c, q)
}
