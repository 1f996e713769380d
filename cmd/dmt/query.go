package main

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datacmd"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/internal/server/hint"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// queryArgs holds the flags of "dmt query". They are stored as an API request, so that the command
// line and the HTTP API share one parser.
type queryArgs struct {
	cli.RequestFlags
	request    dmtv1.QueryRequest
	quantiles  querycmd.Quantiles
	backupFile string
	ranking    querycmd.Ranking // not for "dmt watch"
}

func newQueryCmd(s cli.Streams) *cobra.Command {
	a := &queryArgs{}
	cmd := &cobra.Command{
		Use:   "query METRIC",
		Short: "Query medians and other quantiles over a time window",
		Long: `Query prints quantiles of METRIC, each with an interval that is certain to contain the
true value. Above the last edge of a classic histogram the interval is open, and is
shown as, for example, "above 10".

On a terminal, each group or step has one row, and each quantile a column with its unit
and bound. A pipe gets one row for each quantile, with the same columns for every query.

--sort and --top rank the results of --group-by or --by. With --step, they rank
them over the whole window, and show all steps of the first --top groups.

Times without a zone, steps of a day or more, --period, --hours, --except, --by hour and
--by weekday follow the clocks of --tz, or else of the local zone.

If the flags do not show which time the result covers, as with
--period last-month, a note states it. --utc changes only how times are shown.

docs/querying.md describes results, selectors, steps, counts and votes.`,
		Example: `  dmt query latency_us --last 1h -q 0.5,0.9,0.99
  dmt query latency_us --node 'web-*' --by node --json
  dmt query latency_us --by node --sort p99 --top 3
  dmt query latency_us --last 90d --by hour
  dmt query latency_us --last 7d --step 1d --group-by route -q p50,p99 --spreadsheet
  dmt query latency_us --from 2026-01-01 --step month -q p99
  dmt query latency_us --period 2026-11 --hours 'Mon-Fri 09:00-17:00'`,
		SuggestFor: []string{"quantile", "percentile", "median", "top", "promql"},
		Args:       cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			return cmp.Or(runQuery(cmd.Context(), s, a), a.UnknownValueError())
		},
	}
	a.OffersValue = true
	a.addFlags(cmd)
	querycmd.ByWeekFlag(cmd, &a.request.By, "one result per node, or per part of the week", "node", "hour", "weekday")
	a.ranking.Flags(cmd)
	a.SpreadsheetFlag(cmd, "local times, a column for each label and quantile, and rounded numbers")
	a.PartialFlag(cmd, &a.Output)
	cmd.Flags().StringVar(&a.backupFile, "file", "", "query this `backup` file instead of a cluster")
	return cmd
}

// addFlags registers the query, connection and output flags.
func (a *queryArgs) addFlags(cmd *cobra.Command) {
	f := cmd.Flags()
	querycmd.QueryFlags(cmd, &a.Times, &a.request)
	querycmd.HoursFlags(cmd, &a.request)
	querycmd.OffsetFlags(cmd, &a.request.Exclude, &a.request.Offset)
	querycmd.AlignFlag(cmd, &a.request.Align, "outward", "strict")
	a.quantiles.Flag(cmd)
	f.StringSliceVar(&a.request.GroupBy, "group-by", nil, "return one result per combination of values of these `labels`")
	f.StringVar(&a.request.Step, "step", "", "return one result per step of this `duration`, or per calendar week, month, quarter or year")
	f.StringVar(&a.request.Range, "range", "", "with --step: compute each result over this `duration`, ending with the step")
	f.BoolVar(&a.request.Quarantined, "quarantined", false, `query only the values excluded by "dmt quarantine"`)
	querycmd.ShapeFlags(cmd, &a.request)
	querycmd.VoteFlags(cmd, &a.request)
	a.RequestFlags.Flags(cmd)
	a.AllowLongResponses(cmd)
}

func runQuery(ctx context.Context, s cli.Streams, a *queryArgs) error {
	if a.backupFile != "" {
		return cli.WithFileOnDisk(s, a.backupFile, func(path string) error {
			a.backupFile = path
			return queryFile(ctx, s, a)
		})
	}
	if err := querycmd.ConvertThresholds(ctx, &a.RequestFlags, &a.request); err != nil {
		return err
	}
	q, err := a.parseRankedQuery(time.Now())
	if err != nil {
		return err
	}

	if q.ByNode && !a.ranking.IsSet() {
		return a.streamByNode(ctx, s, q)
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		source := func(q window.Query) iter.Seq2[window.Answer, error] {
			if q.ByNode {
				return c.QueryStream(ctx, q)
			}
			return onePart(c.Query(ctx, q))
		}
		return a.queryAndShow(s, q, source)
	})
}

// parseRankedQuery is parseQuery with --sort and --top.
func (a *queryArgs) parseRankedQuery(now time.Time) (window.Query, error) {
	q, err := a.parseQuery(now)
	if err == nil && a.ranking.IsSet() {
		err = a.ranking.Apply(&q)
	}
	return q, err
}

func onePart(answer window.Answer, err error) iter.Seq2[window.Answer, error] {
	return func(yield func(window.Answer, error) bool) { yield(answer, err) }
}

// queryAndShow runs q and prints its result. Without a ranking, the source must yield one part.
func (a *queryArgs) queryAndShow(s cli.Streams, q window.Query, source querycmd.Source) (err error) {
	var answer window.Answer
	groups := 0
	if a.ranking.IsSet() {
		answer, groups, err = a.ranking.Query(source, q)
	} else {
		for answer, err = range source(q) {
			break
		}
	}
	if err != nil && !errors.Is(err, client.ErrNoData) {
		return err
	}

	err = showAnswer(s, &a.Output, answer, a.table(s, q, answer), err)
	if note := a.ranking.Note(q, groups); note != "" {
		cli.Notef(s.Err, "%s", note)
	}
	return err
}

// table lays out the result of q, or a part of it. Programs get the same columns for every query.
func (a *queryArgs) table(s cli.Streams, q window.Query, answer window.Answer) cli.Table {
	if a.IsForPeople(s) {
		return querycmd.WideTable(&a.Output, q, answer)
	}
	return querycmd.Table(&a.Output, answer)
}

// showAnswer prints a query result to stdout and its notes to stderr. noData is the error of an empty result.
func showAnswer(s cli.Streams, o *cli.Output, answer window.Answer, t cli.Table, noData error) error {
	if err := o.Write(s.Out, t, api.AnswerToProto(answer)); err != nil {
		return err
	}
	querycmd.PrintNotes(s.Err, o, answer)
	var coarse querycmd.CoarseNotes
	coarse.Add(answer.Results)
	coarse.Write(s.Err, o)
	if len(answer.Results) == 0 {
		return querycmd.NoData(answer, noData)
	}
	return nil
}

// parseQuery builds the query from the flags and validates it.
func (a *queryArgs) parseQuery(now time.Time) (_ window.Query, err error) {
	if a.request.Quantiles, err = a.quantiles.Parse(); err != nil {
		return window.Query{}, err
	}
	// The cluster checks the step and alignment again, because the width of its finest bucket is
	// not known here.
	return a.ReadQuery(&a.request, now)
}

// streamByNode runs a per-node query and prints results as they arrive.
func (a *queryArgs) streamByNode(ctx context.Context, s cli.Streams, q window.Query) error {
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		out := cli.NewAsyncWriter(s.Out)
		w := querycmd.StreamWriter{
			PartWriter: cli.PartWriter{Output: &a.Output, To: out},
			Table:      func(part window.Answer) cli.Table { return a.table(s, q, part) },
		}
		head, err := w.WriteAll(c.QueryStream(ctx, q))
		if werr := out.Close(); werr != nil {
			return werr
		}
		querycmd.PrintNotes(s.Err, &a.Output, head)
		w.Coarse.Write(s.Err, &a.Output)
		if errors.Is(err, client.ErrNoData) {
			return querycmd.NoData(head, err)
		}
		return err
	})
}

// queryFile runs the query against the backup given by --file.
func queryFile(ctx context.Context, s cli.Streams, a *queryArgs) (err error) {
	datacmd.AnnounceConversion(s, a.backupFile)
	db, cluster, err := datacmd.OpenBackup(a.backupFile)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	now := time.UnixMilli(db.ClockMs())
	if _, _, err := api.ReadFromProto(a.request.Read, a.request.MaxStaleness); err != nil {
		return err
	}
	// consistency options do not apply to a file
	a.request.Read, a.request.MaxStaleness = window.Stale.String(), ""

	units := backupUnitFinder(db, cluster.Tiers.Base(), now)
	if err := units.ConvertThresholds(ctx, &a.Output, &a.request, now); err != nil {
		return err
	}
	q, err := a.parseRankedQuery(now)
	if err != nil {
		return err
	}
	q, err = query.CheckAndRead(q, now, cluster.Tiers.Base(), func(q window.Query, split error) (_ window.Query, err error) {
		if split != nil {
			_, err = db.Query(ctx, q)
		}
		return q, cmp.Or(err, split)
	})
	if err != nil {
		return err
	}

	source := func(q window.Query) iter.Seq2[window.Answer, error] { return onePart(queryBackup(ctx, db, q, now)) }
	err = a.queryAndShow(s, q, source)
	if q.Quarantined {
		return datacmd.BackupError(a.backupFile, err)
	}

	hinted, ok := errors.AsType[cli.HintedError](cli.WithHints(ctx, []string{a.request.Metric}, err, hint.CatalogueOf(db).ForUnknown))
	if !ok {
		return datacmd.BackupError(a.backupFile, err)
	}
	hinted.Err = datacmd.BackupError(a.backupFile, err)
	return hinted
}

// queryBackup returns the result of q with the warnings and hints that a member would add.
func queryBackup(ctx context.Context, db *storage.DB, q window.Query, now time.Time) (window.Answer, error) {
	hints := hint.CatalogueOf(db)
	answer, err := db.Query(ctx, q)
	if err != nil {
		err = hints.ExtendError(ctx, q, err)
		return answer, api.HintError{Err: err, Hint: hint.OfError(err)}
	}
	if err := plot.CheckUnits(answer.Metric.Name(), answer.Units); err != nil {
		return answer, err
	}

	advice := hints.Advise(ctx, q, now, answer.Results)
	answer.Warnings = append(answer.Warnings, advice.Warnings...)
	answer.Warnings = append(answer.Warnings, plot.UnitWarnings(answer.Metric.Name(), answer.Units)...)
	answer.Warnings = append(answer.Warnings, display.ExpiryWarnings(answer.Metric, answer.ExpiredBefore)...)

	nodes, err := hint.CheckNodes(ctx, db, q, false)
	answer.Unmatched = nodes.Unmatched
	answer.Warnings = append(answer.Warnings, nodes.Warnings...)
	if err == nil && advice.Hint != nil {
		err = api.HintError{Err: client.ErrNoData, Hint: advice.Hint}
	}
	return answer, err
}

func backupUnitFinder(db *storage.DB, base window.Width, now time.Time) querycmd.UnitFinder {
	return func(ctx context.Context, q window.Query) (window.Answer, error) {
		q, err := q.Check(now, base)
		if err != nil {
			return window.Answer{}, err
		}
		return db.Query(ctx, q)
	}
}
