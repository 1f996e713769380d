package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/display/senderview"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// maxNameColumnBytes keeps one overlong name from widening every row.
const maxNameColumnBytes = 100

type sendersArgs struct {
	cli.RequestFlags
	name, node string
	all        bool
}

func newSendersCmd(s cli.Streams) *cobra.Command {
	a := &sendersArgs{}
	cmd := &cobra.Command{
		Use:   "senders [NAME]",
		Short: "Show which points were counted, and why others were not",
		Long: `Senders shows the outcome of every histogram point from OTLP and remote write, the
rejected writes of all protocols, and the losses on nodes, by metric name and reason.
Problems come first, and their remedies follow the table. Each member counts from its
start. With NAME, it also lists the rejected requests that may have held that metric.

NAME is a metric name, a node, or a pattern of either, with *, ? and [a-z]. A name may be
spelt as by its sender, such as http.server.duration or latency_bucket. A problem has a
line for each node. An expected outcome adds up all nodes, and is found only by its example.

Outcomes:
  counted    the point's new values are stored
  duplicate  the point has no new values, or another point delivers them
  baseline   the point's values may be old, so only later increases are counted
  ignored    the point is not counted, and its sender received no error
  rejected   the point is not counted, and its sender received an error
  dropped    a Go client or an agent has lost the values, and has reported that

The effect is expected, suspect (counts may be wrong) or loss (values are missing).
The lag is the age of the example point when it was processed. The reasons clock_behind
and clock_ahead name a node with a wrong clock, and their lag is that clock's error.`,
		Example: "  dmt senders\n  dmt senders http_request_duration_seconds\n  dmt senders 'http_*' --node web-1\n  dmt senders --json",
		Args:    cli.AtMost("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				if a.name = args[0]; a.name == "" {
					return cli.Usagef("NAME is empty")
				}
			}
			if cmd.Flags().Changed("node") && a.node == "" {
				return cli.Usagef("--node is empty")
			}
			return runSenders(cmd.Context(), s, a)
		},
	}
	cmd.Flags().BoolVar(&a.all, "all", false, "list every node and explain every routine row, instead of adding them up if there are many")
	cmd.Flags().StringVar(&a.node, "node", "", "show only this `node`, or the nodes that match this pattern")
	a.Flags(cmd)
	a.AllowLongResponses(cmd)
	a.PartialFlag(cmd, &a.Output)
	return cmd
}

func runSenders(ctx context.Context, s cli.Streams, a *sendersArgs) error {
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		res, err := clienthook.Of(c).Senders(ctx, a.name, a.node)
		if err != nil {
			return err
		}
		view := senderview.New(res, a.all || a.name != "" || a.node != "" || a.Format != "table", a.Time)
		if view.Folded {
			view.Notes = append(view.Notes, "Routine rows are added up: pass a NAME or --all to list them.")
		}
		if len(view.Rows) == 0 {
			view.Notes = append(view.Notes, senderview.DescribeEmpty(a.name, a.node))
		}
		if a.Format != "json" {
			defer cli.Notef(s.Err, "%s", strings.Join(view.Notes, "\n"))
		}
		if a.Format == "table" {
			return writeSendersText(s.Out, view.Rows)
		}
		return a.Write(s.Out, sendersCSVTable(&a.Output, res), res)
	})
}

// writeSendersText writes the rows, and then the first remedy for each reason.
func writeSendersText(w io.Writer, rows []senderview.Row) error {
	t := cli.Table{Header: []string{"name", "outcome", "reason", "effect", "points", "values", "last", "lag", "example"}}
	remedies := cli.Table{Header: []string{"reason", "remedy"}}
	explained := make(map[[2]string]bool)
	for _, r := range rows {
		t.Add(intake.Shorten(r.Title, maxNameColumnBytes), r.Outcome, r.Reason, r.Effect, r.Points, r.Values, r.Last, r.Lag, r.Example)
		if key := [2]string{r.Outcome, r.Reason}; r.Remedy != "" && !explained[key] {
			explained[key] = true
			remedies.Add(r.Reason, r.Remedy)
		}
	}
	if err := t.WriteText(w); err != nil || len(remedies.Rows) == 0 {
		return err
	}
	if _, err := fmt.Fprintln(w); err != nil {
		return err
	}
	return remedies.WriteText(w)
}

func sendersCSVTable(o *cli.Output, res *dmtv1.SendersResponse) cli.Table {
	t := cli.Table{Header: []string{
		"name", "outcome", "reason", "effect", "continuing", "points", "values", "requests", "last", "lag_ms", "metric", "node", "remedy",
		"nodes",
	}}
	for _, r := range res.GetOutcomes() {
		lag := ""
		if r.LagMs != nil {
			lag = fmt.Sprint(r.GetLagMs())
		}
		t.AddRow(cli.Text(r.GetName(), r.GetOutcome(), r.GetReason(), r.GetEffect(), fmt.Sprint(r.GetContinuing())).
			Numbers(fmt.Sprint(r.GetPoints()), fmt.Sprint(r.GetValues()), fmt.Sprint(r.GetRequests()), o.Time(r.GetLast().GetSeconds()), lag).
			Text(r.GetMetric(), r.GetNode(), r.GetRemedy(), strings.Join(lists.Map(r.GetNodes(), (*dmtv1.NodeOutcome).GetNode), ",")))
	}
	return t
}
