package main

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/suggest"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

type watchArgs struct {
	queryArgs
	interval   time.Duration
	maxResults int
}

func newWatchCmd(s cli.Streams) *cobra.Command {
	a := &watchArgs{}
	cmd := &cobra.Command{
		Use:   "watch METRIC",
		Short: "Show a query's result live as it changes",
		Long: `Watch prints the result of a query, and prints it again whenever it changes. It runs
until Ctrl-C, or until it has printed --answers results. A window such as --last 1h or
--period this-month moves with the present. --from and --to are fixed at the start, even
if they are "now" or an age.

docs/querying.md describes the machine-readable output.`,
		Example: `  dmt watch latency_us --last 1m -q 0.5,0.99 --every 5s`,
		Args:    cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			picture := s.OutTerminal && a.request.Step != "" && a.request.By == "" && !cmd.Flags().Changed("quantile")
			return runWatch(cmd.Context(), s, a, picture)
		},
	}
	a.addFlags(cmd)
	querycmd.ByFlag(cmd, &a.request.By, "one result")
	cli.DurationVar(cmd.Flags(), &a.interval, "every", api.WatchEveryDefault, "minimum interval between results, 100ms to 1h")
	cmd.Flags().IntVar(&a.maxResults, "answers", 0, "exit after this many results; 0 runs until Ctrl-C")
	return cmd
}

func runWatch(ctx context.Context, s cli.Streams, a *watchArgs, picture bool) error {
	if a.maxResults < 0 {
		return cli.BadFlagf("answers", "%d is negative", a.maxResults)
	}
	if err := querycmd.ConvertThresholds(ctx, &a.RequestFlags, &a.request); err != nil {
		return err
	}

	q, err := a.parseQuery(time.Now())
	if err != nil {
		return err
	}
	view := newWatchView(s, a, q)
	if picture && view.plotFits() {
		view.drawsPlot, q.Quantiles = true, plot.Quantiles()
	}
	q = a.withGivenPeriod(q)
	a.OnWatchOutage = func(err error) {
		if err != nil {
			cli.Notef(view.notesOut, "warning: updates have stopped, retrying: %v", err)
		} else {
			cli.Notef(view.notesOut, "updates have resumed")
		}
	}
	c, err := a.Open()
	if err != nil {
		return err
	}
	err = a.checkQuery(ctx, s, c, q)
	if err == nil {
		err = a.printUpdates(ctx, c, q, view)
	}
	return a.WithAddresses(errors.Join(err, c.Close(context.WithoutCancel(ctx))))
}

// withGivenPeriod undoes the resolution of a period such as this-month, so that the member resolves it
// again for each result.
func (a *watchArgs) withGivenPeriod(q window.Query) window.Query {
	if q.Period != "" {
		q.Period = window.CalendarPeriod(a.request.Period)
		q.Span = window.Span{}
	}
	return q
}

// checkQuery runs the query once, so that errors are reported immediately instead of leaving an
// empty screen.
func (a *watchArgs) checkQuery(ctx context.Context, s cli.Streams, c *client.Client, q window.Query) error {
	ctx, cancel := a.WithTimeout(ctx)
	defer cancel()
	if err := a.WaitForMember(ctx, c); err != nil {
		return err
	}

	answer, err := c.Query(ctx, q)
	querycmd.WarnUnmatched(s.Err, answer.Unmatched)
	if errors.Is(err, client.ErrNoData) || errors.Is(err, client.ErrUnknownMetric) {
		a.NoteCalendar(s.Err, answer)
		cli.Notef(s.Err, "no data for %s yet; waiting", q.Metric)
		if errors.Is(err, client.ErrUnknownMetric) { // other hints are among the warnings of the results
			a.noteUnknown(ctx, s, c, err)
		}
		return nil
	}
	return err
}

// noteUnknown prints the hint or the similar names for an unknown metric, if there are any.
func (a *watchArgs) noteUnknown(ctx context.Context, s cli.Streams, c *client.Client, err error) {
	diagnosed := a.Diagnose(ctx, c, err)
	if hinted, ok := errors.AsType[cli.HintedError](diagnosed); ok {
		cli.Notef(s.Err, "warning: %s", suggest.Sentence(hinted.Hints[a.request.Metric]))
	} else if cli.HasSimilarNames(diagnosed) {
		cli.Notef(s.Err, "warning: %v", diagnosed)
	}
}

// printUpdates prints results until --answers is reached or ctx ends. Cancellation is the normal way to
// stop a watch, so it is not an error.
func (a *watchArgs) printUpdates(ctx context.Context, c *client.Client, q window.Query, view *watchView) error {
	shown := 0
	for u, err := range c.Watch(ctx, q, client.WatchOptions{Every: a.interval}) {
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		}
		if err := view.show(u); err != nil {
			return err
		}
		if shown++; shown == a.maxResults {
			return nil
		}
	}
	return nil
}

// updateToProto converts an update to its API message, for JSON output.
func updateToProto(u client.Update) *dmtv1.WatchResponse {
	return &dmtv1.WatchResponse{Answer: api.AnswerToProto(u.Answer), Gap: u.Gap}
}
