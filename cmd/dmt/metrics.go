package main

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/window"
)

type metricsArgs struct {
	cli.RequestFlags
	selector  string
	readLevel string
}

func newMetricsCmd(s cli.Streams) *cobra.Command {
	a := &metricsArgs{}
	cmd := &cobra.Command{
		Use:   "metrics [SELECTOR]",
		Short: "List the stored metrics",
		Long: `Metrics lists the stored metrics with their numbers of values and nodes and their time
ranges. The exit code is 3 if there are none.

With SELECTOR, it lists the metrics that a query with that selector would read:
  NAME                    the metric without labels
  NAME{*}                 every metric with that name
  NAME{route="/cart",*}   metrics with that label value
  NAME{route=~"/c.*"}     metrics whose label fully matches (also != and !~)

The table shows resource labels, such as the OpenTelemetry service and unit, without
their __res_ prefix; JSON and CSV keep it. Both forms work in selectors. A selector
matches any value of the resource labels that it does not mention.`,
		Example:    "  dmt metrics\n  dmt metrics 'latency_us{*}'\n  dmt metrics 'latency_us{route=~\"/c.*\"}' --json",
		SuggestFor: []string{"labels", "series", "list", "ls"},
		Args:       cli.AtMost("SELECTOR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				if a.selector = args[0]; a.selector == "" {
					return cli.Usagef("SELECTOR is empty")
				}
			}
			return runMetrics(cmd.Context(), s, a)
		},
	}
	querycmd.ReadFlag(cmd, &a.readLevel)
	a.RequestFlags.Flags(cmd)
	a.AllowLongResponses(cmd)
	a.PartialFlag(cmd, &a.Output)
	return cmd
}

func runMetrics(ctx context.Context, s cli.Streams, a *metricsArgs) error {
	if a.selector != "" { // validate the selector before connecting
		if _, err := api.SelectorFromProto(a.selector); err != nil {
			return err
		}
	}
	read, err := window.ParseRead(a.readLevel)
	if err != nil {
		return err
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, answer := api.WithRawResponse(ctx)
		infos, err := a.list(ctx, c, read)
		if err != nil {
			return err
		}
		if err := a.Write(s.Out, metricsTable(&a.Output, infos), *answer); err != nil {
			return err
		}
		if len(infos) == 0 {
			if a.selector != "" {
				return cli.NoMatchError(a.selector)
			}
			return cli.NoDataError("no metrics yet")
		}
		return nil
	})
}

// metricsTable returns a table with one row per metric.
func metricsTable(o *cli.Output, infos []client.MetricInfo) cli.Table {
	t := cli.Table{Header: []string{"metric", "count", "nodes", "buckets", "first", "last"}}
	for _, m := range infos {
		if o.Format == "table" { // CSV and JSON keep the prefix of resource labels
			m.Metric = m.Metric.Short()
		}
		t.Add(string(m.Metric), strconv.FormatUint(m.Count, 10), o.NodeCount(m.Nodes, m.NodesUpperBound),
			o.NodeCount(int(m.Buckets), m.NodesUpperBound), o.Time(m.First.Unix()), o.Time(m.Last.Unix()))
	}
	return t
}

func (a *metricsArgs) list(ctx context.Context, c *client.Client, read window.Read) ([]client.MetricInfo, error) {
	if a.selector == "" {
		return c.Metrics(ctx, read)
	}
	return c.MetricsOf(ctx, a.selector, read)
}
