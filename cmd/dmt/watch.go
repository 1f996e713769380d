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
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

type watchArgs struct {
	queryArgs
	every   time.Duration
	answers int
}

func newWatchCmd(s cli.Streams) *cobra.Command {
	a := &watchArgs{}
	cmd := &cobra.Command{
		Use:   "watch METRIC",
		Short: "Follow medians and quantiles live, as buckets change",
		Long: `Watch shows the answer of a query, and shows it again whenever it has changed, until
Ctrl-C or --answers. docs/querying.md describes what it shows and the lines for programs.`,
		Example: `  dmt watch latency_us --last 1m -q 0.5,0.99 --every 5s`,
		Args:    cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.question.Metric = args[0]
			picture := s.OutTerminal && a.question.Step != "" && a.question.By == "" && !cmd.Flags().Changed("quantile")
			return runWatch(cmd.Context(), s, a, picture)
		},
	}
	a.flags(cmd)
	cli.DurationVar(cmd.Flags(), &a.every, "every", api.WatchEveryDefault, "least time between two answers, 100ms to 1h")
	cmd.Flags().IntVar(&a.answers, "answers", 0, "end after this many answers; 0 goes on until Ctrl-C")
	return cmd
}

func runWatch(ctx context.Context, s cli.Streams, a *watchArgs, picture bool) error {
	if a.answers < 0 {
		return cli.Usagef("--answers: %d is negative", a.answers)
	}
	q, err := a.query(time.Now())
	if err != nil {
		return err
	}
	view := newWatchView(s, a, q)
	if picture && view.fits() {
		view.picture, q.Quantiles = true, plot.Quantiles()
	}
	c, err := a.Open()
	if err != nil {
		return err
	}
	err = a.first(ctx, s, c, q)
	if err == nil {
		err = a.follow(ctx, c, q, view)
	}
	return a.Where(errors.Join(err, c.Close(context.WithoutCancel(ctx))))
}

// first asks once, so that what is wrong shows at once and not as a screen that
// stays empty.
func (a *watchArgs) first(ctx context.Context, s cli.Streams, c *client.Client, q window.Query) error {
	ctx, cancel := context.WithTimeout(ctx, a.Timeout)
	defer cancel()
	if err := a.Reach(ctx, c); err != nil {
		return err
	}
	answer, err := c.Query(ctx, q)
	querycmd.WarnUnmatched(s.Err, answer.Unmatched)
	if errors.Is(err, client.ErrNoData) || errors.Is(err, client.ErrUnknownMetric) {
		cli.Say(s.Err, "no data of %s yet, waiting for it", q.Metric)
		return nil
	}
	return err
}

// follow shows answers until there are enough or ctx ends, which is no error: so
// a watch always ends.
func (a *watchArgs) follow(ctx context.Context, c *client.Client, q window.Query, view *watchView) error {
	shown := 0
	for u, err := range c.Watch(ctx, q, client.WatchOptions{Every: a.every}) {
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		}
		if err := view.show(u); err != nil {
			return err
		}
		if shown++; shown == a.answers {
			return nil
		}
	}
	return nil
}

// updateToProto writes an update as the wire has it.
func updateToProto(u client.Update) *dmtv1.WatchResponse {
	return &dmtv1.WatchResponse{Answer: api.AnswerToProto(u.Answer), Gap: u.Gap}
}
