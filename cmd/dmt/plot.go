package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

type plotArgs struct {
	cli.Connection
	querycmd.Picture
	question dmtv1.QueryRequest
	step     string
	shown    cli.Output // of times
}

func newPlotCmd(s cli.Streams) *cobra.Command {
	a := &plotArgs{shown: cli.Output{Format: "table"}, Picture: querycmd.Picture{Rows: true}}
	cmd := &cobra.Command{
		Use:   "plot METRIC",
		Short: "Draw the median over time, in the terminal or as a picture",
		Long: `Plot draws a metric over time: the median, the middle half of the values (p25 to
p75) and p99, one answer for each step. A step without data stays empty.

--step auto takes the shortest round step for which there is room. --save x.svg or
x.png writes a picture instead, with the certified interval of the median. Values of
one sign that span more than three decades get a logarithmic scale, unless --scale
says otherwise. Without data in the window the exit code is 3.`,
		Example: `  dmt plot latency_us
  dmt plot latency_us --from 2026-11-23T10:00Z --to 2026-11-23T11:00Z --step 1m --node 'web-*'
  dmt plot latency_us --save latency.svg --width 1200`,
		Args: cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.question.Metric = args[0]
			return runPlot(cmd.Context(), s, a)
		},
	}
	querycmd.QueryFlags(cmd, &a.question)
	f := cmd.Flags()
	f.StringVar(&a.step, "step", querycmd.AutoStep, "one point per step of this `duration`, or auto")
	f.BoolVar(&a.shown.UTC, "utc", false, "times in UTC instead of local time")
	a.shown.ZoneFlag(cmd)
	querycmd.VoteFlags(cmd, &a.question)
	a.Picture.Flags(cmd)
	a.Connection.Flags(cmd)
	return cmd
}

func runPlot(ctx context.Context, s cli.Streams, a *plotArgs) error {
	if err := a.Check(s); err != nil {
		return err
	}
	q, err := a.query(time.Now())
	if err != nil {
		return err
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		answer, step, err := a.Query(ctx, c, q)
		querycmd.WarnUnmatched(s.Err, answer.Unmatched)
		if err != nil {
			return err
		}
		a.shown.NoteZone(s.Err, answer)
		querycmd.WarnUnits(s.Err, answer)
		querycmd.ExplainQuantiles(s.Err, &a.shown, answer)
		series, err := plot.FromAnswer(answer, step)
		if err != nil {
			return err
		}
		series.Zone = q.Zone
		scale := map[string]plot.Scale{"linear": plot.Linear, "log": plot.Log}[a.Scale] // else Auto
		o := plot.TerminalOptions{Scale: scale, Zone: a.shown.Location(), Colour: s.OutTerminal && os.Getenv("NO_COLOR") == ""}
		return a.Draw(s, series, o, fmt.Sprintf(": %s of %v", cli.Count(uint64(len(series.Points)), "point"), series.Step))
	})
}

// query reads the question. A step of 0 means auto.
func (a *plotArgs) query(now time.Time) (window.Query, error) {
	a.question.Step = a.step
	if a.step == querycmd.AutoStep {
		a.question.Step = ""
	}
	a.question.Quantiles = plot.Quantiles()
	q, err := a.shown.ReadQuery(&a.question, now)
	if err != nil {
		return q, err
	}
	// Resolved here, so that steps are those of the span that is asked.
	q.Span, err = q.Span.At(now)
	return q, err
}
