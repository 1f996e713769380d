package main

import (
	"context"
	"errors"
	"math"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// outliersArgs is the command line of outliers, spelled as on the wire.
type outliersArgs struct {
	cli.Asker
	question dmtv1.OutliersRequest
	top      int32
}

func newOutliersCmd(s cli.Streams) *cobra.Command {
	a := &outliersArgs{}
	cmd := &cobra.Command{
		Use:   "outliers METRIC",
		Short: "Rank the nodes that move the median the most",
		Long: `Outliers ranks nodes by how far each moves the median of all. The first line is that of
all nodes. Then come, for each node, its share of all values, its own median, the
median of all others (WITHOUT), and the shift, which is the difference that the node
makes. A shift whose interval holds 0 is not certain.

MADS is how far the node's own median lies from that of all nodes, each node counted
once, in units of the median such distance: 1 is usual, 10 is far. Without data in the
window the exit code is 3.

With --exclude, nodes are left out as if they had never been there, which shows the
next suspect.`,
		Example: `  dmt outliers latency_us
  dmt outliers latency_us --from 2026-11-23T10:00Z --to 2026-11-23T11:00Z --top 3
  dmt outliers latency_us --last 1h --offset 1d --exclude 'canary-*'
  dmt outliers latency_us --node 'web-*' --min-count 1 --json`,
		Args: cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.question.Metric = args[0]
			return runOutliers(cmd.Context(), s, a)
		},
	}
	r, f := &a.question, cmd.Flags()
	querycmd.WindowFlags(cmd, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	querycmd.OffsetFlags(cmd, &r.Exclude, &r.Offset)
	querycmd.AlignFlag(cmd, &r.Align, "outward", "strict")
	querycmd.FreshFlags(cmd, &r.Read, &r.MaxStaleness)
	f.Int32Var(&a.top, "top", window.DefaultOutliers, "how many nodes to list, a `number` from 1 on")
	f.Uint64Var(&r.MinCount, "min-count", 0, "do not rank nodes with fewer values than this `number`")
	a.Asker.Flags(cmd)
	return cmd
}

func runOutliers(ctx context.Context, s cli.Streams, a *outliersArgs) error {
	a.question.Top = &a.top
	q, err := api.OutliersFromProto(&a.question, time.Now())
	if err != nil {
		return err
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		o, err := c.Outliers(ctx, q)
		if err != nil && !errors.Is(err, client.ErrNoData) {
			return err
		}
		if werr := a.Write(s.Out, outliersTable(&a.Output, o), api.OutliersAnswerToProto(o)); werr != nil {
			return werr
		}
		querycmd.WarnUnmatched(s.Err, o.Unmatched)
		var widths display.Widths
		widths.Add(o.Resolutions)
		querycmd.Explain(s.Err, &a.Output, &widths)
		if err != nil {
			return querycmd.NoData(window.Answer{Metric: o.Metric, Asked: o.Asked})
		}
		return nil
	})
}

// outliersTable has a row for all nodes and one for each that is ranked.
func outliersTable(o *cli.Output, answer window.Outliers) cli.Table {
	t := cli.Table{Header: []string{"node", "count", "share", "median", "lower", "upper", "without", "shift", "shift_lower", "shift_upper", "mads"}}
	if answer.Nodes == 0 {
		return t
	}
	row := func(node string, count uint64, share float64, median sketch.Estimate, rest ...string) {
		t.Add(append(append([]string{node, strconv.FormatUint(count, 10), o.Share(share)}, o.Estimate(median)...), rest...)...)
	}
	row(window.AllNodes, answer.Count, 1, answer.Median, "", "", "", "", "")
	interval := o.Interval
	if answer.Resolutions != nil {
		interval = o.OpenInterval
	}
	for _, n := range answer.List {
		rest := []string{"", "", "", ""}
		if n.Shift.Defined() {
			rest = append(o.Estimate(n.Without)[:1], interval(n.Shift)...)
		}
		mads := o.Float(n.Distance, 0)
		if o.Format == "table" && !math.IsInf(n.Distance, 0) {
			mads = strconv.FormatFloat(n.Distance, 'f', 1, 64)
		}
		row(n.Node, n.Count, n.Share, n.Median, append(rest, mads)...)
	}
	return t
}
