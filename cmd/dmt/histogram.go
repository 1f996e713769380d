package main

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// binsArgs are the flags that histogram and heatmap share.
type binsArgs struct {
	cli.Asker
	querycmd.Picture
	question dmtv1.QueryRequest
	bins     int
}

func (a *binsArgs) flags(cmd *cobra.Command) {
	f := cmd.Flags()
	querycmd.QueryFlags(cmd, &a.question)
	f.IntVar(&a.bins, "bins", 20, "round edges that make at most this `number` of bins")
	f.StringSliceVar(&a.question.Edges, "edges", nil, "`edges` of the bins instead, ascending")
	a.question.Closed = new(string)
	cli.ChoiceVar(cmd, a.question.Closed, "closed", "which edge a bin includes; auto is right for classic histograms", "auto", "left", "right")
	a.Picture.Flags(cmd)
	f.Lookup("scale").Usage = "how round edges are spaced"
	a.Asker.Flags(cmd)
}

// check refuses what cannot be drawn, and completes the question.
func (a *binsArgs) check(s cli.Streams, cmd *cobra.Command) error {
	if len(a.question.Edges) == 0 {
		if a.bins < window.MinBins || a.bins > window.MaxEdges {
			return cli.Usagef("--bins: %d is not in %d..%d", a.bins, window.MinBins, window.MaxEdges)
		}
		a.question.Bins, a.question.BinScale = uint32(a.bins), a.Scale
	} else if cmd.Flags().Changed("bins") || cmd.Flags().Changed("scale") {
		return cli.Usagef("--edges excludes --bins and --scale")
	}
	if a.Data = a.Format != "table"; a.Data && a.Save != "" {
		return cli.Usagef("--save excludes -o %s", a.Format)
	}
	return a.Picture.Check(s)
}

func newHistogramCmd(s cli.Streams) *cobra.Command {
	a := &binsArgs{}
	cmd := &cobra.Command{
		Use:   "histogram METRIC",
		Short: "Show how the values of a metric are distributed",
		Long: `Histogram counts the values of a metric in bins, over any window, and draws a bar
for each: solid for what is certain, shaded for what is possible. --save x.svg or
x.png writes a picture instead.

--bins makes round edges; --edges takes your own. A bin from a to b holds the values
a <= value < b; values beyond the edges are counted too, so that the counts add up to
all values. Without data in the window the exit code is 3.

If most values came in classic histograms, a bin holds a < value <= b as their buckets
do, and --bins prefers their edges, at which counts are exact. --closed overrides this.

docs/querying.md describes the counts in JSON and CSV.`,
		Example: `  dmt histogram latency_us --last 1h
  dmt histogram latency_us --edges 0,100,500,1000,5000 --by node
  dmt histogram latency_us --bins 50 --scale log --save latency.svg
  dmt histogram latency_us -o csv`,
		Args: cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.question.Metric = args[0]
			if err := a.check(s, cmd); err != nil {
				return err
			}
			return runHistogram(cmd.Context(), s, a)
		},
	}
	a.flags(cmd)
	querycmd.ByFlag(cmd, &a.question.By, "one histogram")
	return cmd
}

func runHistogram(ctx context.Context, s cli.Streams, a *binsArgs) error {
	q, err := api.QueryFromProto(&a.question, time.Now())
	if err != nil {
		return err
	}
	if q.ByNode && a.Save != "" {
		return cli.Usagef("--save excludes --by node: a picture shows one histogram")
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		answer, err := c.Query(ctx, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		if serr := a.show(s, answer); serr != nil {
			return serr
		}
		querycmd.WarnUnmatched(s.Err, answer.Unmatched)
		querycmd.WarnUnits(s.Err, answer)
		querycmd.ExplainCounts(s.Err, &a.Output, answer)
		if err != nil {
			return querycmd.NoData(answer)
		}
		return nil
	})
}

// show writes the histograms, a blank line between two for people.
func (a *binsArgs) show(s cli.Streams, answer window.Answer) error {
	if a.Format != "table" {
		return a.Write(s.Out, binTable(&a.Output, answer), api.AnswerToProto(answer))
	}
	for i, r := range answer.Results {
		h, err := plot.HistogramOf(answer.Metric, r)
		if err != nil {
			return err
		}
		if i > 0 {
			if _, err := s.Out.Write([]byte("\n")); err != nil {
				return err
			}
		}
		if err := a.Draw(s, h, plot.TerminalOptions{Zone: a.Location()}, ""); err != nil {
			return err
		}
	}
	return nil
}

// binTable has one row per result and bin.
func binTable(o *cli.Output, answer window.Answer) cli.Table {
	t := cli.Table{Header: []string{"from", "to", "node", "nodes", "count", "bin_from", "bin_to", "values", "lower", "upper", "below", "below_lower", "below_upper"}}
	right := slices.ContainsFunc(answer.Results, func(r window.Result) bool { return r.Closed == window.ClosedRight })
	if right {
		t.Header = append(t.Header, "closed")
	}
	for _, r := range answer.Results {
		h := r.Histogram
		if h == nil {
			continue
		}
		from := sketch.Inf(-1)
		for i, c := range h.Counts {
			to, below := sketch.Inf(1), sketch.Ranks{Lower: r.Count, Upper: r.Count, Value: r.Count}
			if i < len(h.Edges) {
				to, below = h.Edges[i].Real(), h.Below[i]
			}
			row := []string{o.Time(r.Span.From), o.Time(r.Span.To), r.Node, strconv.Itoa(r.Nodes), strconv.FormatUint(r.Count, 10), from.String(), to.String()}
			for _, n := range []uint64{c.Value, c.Lower, c.Upper, below.Value, below.Lower, below.Upper} {
				row = append(row, strconv.FormatUint(n, 10))
			}
			if right {
				row = append(row, r.Closed.String())
			}
			t.Add(row...)
			from = to
		}
	}
	return t
}
