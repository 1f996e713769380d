package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// queryArgs is the command line of query. The question is spelled as on the
// wire, so that both mean the same.
type queryArgs struct {
	cli.Asker
	question  dmtv1.QueryRequest
	quantiles []string
	file      string
}

func newQueryCmd(s cli.Streams) *cobra.Command {
	a := &queryArgs{}
	cmd := &cobra.Command{
		Use:   "query METRIC",
		Short: "Ask for medians and quantiles over a window",
		Long: `Query answers with a quantile of METRIC, and the interval that is certain to hold it.
Beyond the last edge of a classic histogram the interval is open: "above 10".
docs/querying.md describes answers, selectors such as 'name{*}', steps, counts and votes.`,
		Example: `  dmt query latency_us --last 1h -q 0.5,0.9,0.99
  dmt query latency_us --node 'web-*' --by node --json`,
		Args: cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.question.Metric = args[0]
			return runQuery(cmd.Context(), s, a)
		},
	}
	a.flags(cmd)
	cmd.Flags().StringVar(&a.file, "file", "", "ask this `backup`, not a cluster")
	return cmd
}

// flags are those of a question, its cluster and its output.
func (a *queryArgs) flags(cmd *cobra.Command) {
	f := cmd.Flags()
	querycmd.QueryFlags(cmd, &a.question)
	querycmd.OffsetFlags(cmd, &a.question.Exclude, &a.question.Offset)
	querycmd.AlignFlag(cmd, &a.question.Align, "outward", "strict")
	f.StringSliceVarP(&a.quantiles, "quantile", "q", []string{"0.5"}, "`quantiles`, each from 0 to 1, or like p99 or 99%")
	cli.Renamed(cmd, "quantiles", "quantile")
	querycmd.ByFlag(cmd, &a.question.By, "one answer")
	f.StringSliceVar(&a.question.GroupBy, "group-by", nil, "one answer per combination of the values of these `labels`")
	f.StringVar(&a.question.Step, "step", "", "one answer per step of this `duration`")
	f.StringVar(&a.question.Range, "range", "", "with --step: answer over the window of this `duration` that ends with the step")
	f.BoolVar(&a.question.Quarantined, "quarantined", false, `ask about what "dmt quarantine" has set aside, and nothing else`)
	querycmd.ShapeFlags(cmd, &a.question)
	querycmd.VoteFlags(cmd, &a.question)
	a.Asker.Flags(cmd)
	a.ZoneFlag(cmd)
}

func runQuery(ctx context.Context, s cli.Streams, a *queryArgs) error {
	if a.file != "" {
		return queryFile(ctx, s, a)
	}
	q, err := a.query(time.Now())
	if err != nil {
		return err
	}
	if q.ByNode {
		return a.stream(ctx, s, q)
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		answer, err := c.Query(ctx, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		return a.show(s, answer)
	})
}

// show writes an answer.
func (a *queryArgs) show(s cli.Streams, answer window.Answer) error {
	if err := a.Write(s.Out, querycmd.Table(&a.Output, answer), api.AnswerToProto(answer)); err != nil {
		return err
	}
	querycmd.Note(s.Err, &a.Output, answer)
	var coarse querycmd.CoarseNotes
	coarse.Add(answer.Results)
	coarse.Write(s.Err, &a.Output)
	if len(answer.Results) == 0 {
		return querycmd.NoData(answer)
	}
	return nil
}

// query reads the question, refusing what no cluster would answer.
func (a *queryArgs) query(now time.Time) (window.Query, error) {
	a.question.Quantiles = a.question.Quantiles[:0]
	for _, text := range a.quantiles {
		q, err := cli.ParseQuantile(text)
		if err != nil {
			return window.Query{}, cli.Usagef("--quantile: %v", err)
		}
		a.question.Quantiles = append(a.question.Quantiles, q)
	}
	// How wide the cluster's finest bucket is, only the cluster knows: it
	// checks steps and alignment once more.
	return a.ReadQuery(&a.question, now)
}

// stream answers by node, and writes the answer as it comes.
func (a *queryArgs) stream(ctx context.Context, s cli.Streams, q window.Query) error {
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		out := cli.NewOutbox(s.Out)
		w := querycmd.StreamWriter{PartWriter: cli.PartWriter{Output: &a.Output, To: out}}
		head, err := w.WriteAll(c.QueryStream(ctx, q))
		if werr := out.Close(); werr != nil {
			return werr
		}
		querycmd.Note(s.Err, &a.Output, head)
		w.Coarse.Write(s.Err, &a.Output)
		if errors.Is(err, client.ErrNoData) {
			return querycmd.NoData(head)
		}
		return err
	})
}

// openBackup opens a backup, or the database of a member that does not run.
func openBackup(path string) (*storage.DB, storage.Cluster, error) {
	db, err := storage.OpenReadOnly(path)
	if err != nil {
		return nil, storage.Cluster{}, cli.DirError(err)
	}
	cluster, ok := db.Cluster()
	if !ok {
		return nil, cluster, errors.Join(cli.Failuref("%s holds no cluster", path), db.Close())
	}
	return db, cluster, nil
}

// backupError says what to do where a backup does not answer.
func backupError(path string, err error) error {
	switch {
	case errors.Is(err, window.ErrUnknownMetric):
		return cli.NoDataError(fmt.Sprintf("%v; \"dmt inspect %s\" lists what there is", err, shell.Quote(path)))
	case errors.Is(err, storage.ErrReadOnly):
		return cli.Failuref("%s was copied from a member in the middle of a delete: start that member until it is done, or restore the file", path)
	}
	return err
}

// queryFile answers a question from a backup.
func queryFile(ctx context.Context, s cli.Streams, a *queryArgs) (err error) {
	cli.AnnounceConversion(s, a.file)
	db, cluster, err := openBackup(a.file)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	now := time.UnixMilli(db.ClockMs())
	if _, _, err := api.ReadFromProto(a.question.Read, a.question.MaxStaleness); err != nil {
		return err
	}
	a.question.Read, a.question.MaxStaleness = window.Stale.String(), "" // it is as it is
	q, err := a.query(now)
	if err != nil {
		return err
	}
	if q, err = q.Check(now, cluster.Tiers.Base()); err != nil {
		return err
	}
	answer, err := db.Query(ctx, q)
	if err != nil {
		return backupError(a.file, err)
	}
	if answer.Unmatched, err = db.UnmatchedNodes(ctx, q); err != nil {
		return err
	}
	return a.show(s, answer)
}
