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
	cli.Asker
	selector string
	read     string
}

func newMetricsCmd(s cli.Streams) *cobra.Command {
	a := &metricsArgs{}
	cmd := &cobra.Command{
		Use:   "metrics [SELECTOR]",
		Short: "List what is measured",
		Long: `Metrics lists the metrics, with how many values and nodes each has, when its
first bucket begins and its last one ends. With none the exit code is 3.

A selector lists what a question with it is about: NAME{*} every metric of the
name, NAME{route="/cart",*} those with the label, NAME{route=~"/c.*"} those whose
label matches as a whole (also != and !~), NAME alone the one without labels.

The table shows resource labels, such as the service and the unit of OpenTelemetry,
without their prefix __res_; JSON and CSV keep it. Both forms work as selectors. A
selector includes all values of the resource labels that it does not mention.`,
		Example: "  dmt metrics\n  dmt metrics 'latency_us{*}'\n  dmt metrics 'latency_us{route=~\"/c.*\"}' --json",
		Args:    cli.AtMost("SELECTOR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				if a.selector = args[0]; a.selector == "" {
					return cli.Usagef("SELECTOR is empty")
				}
			}
			return runMetrics(cmd.Context(), s, a)
		},
	}
	querycmd.ReadFlag(cmd, &a.read)
	a.Asker.Flags(cmd)
	return cmd
}

func runMetrics(ctx context.Context, s cli.Streams, a *metricsArgs) error {
	if a.selector != "" { // before anything is dialled
		if _, err := api.SelectorFromProto(a.selector); err != nil {
			return err
		}
	}
	read, err := window.ParseRead(a.read)
	if err != nil {
		return err
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, answer := api.WithAnswer(ctx)
		infos, err := a.list(ctx, c, read)
		if err != nil {
			return err
		}
		if err := a.Write(s.Out, metricsTable(&a.Output, infos), *answer); err != nil {
			return err
		}
		if len(infos) == 0 {
			if a.selector != "" {
				return cli.NoDataError("no metric matches " + a.selector)
			}
			return cli.NoDataError("no metrics yet")
		}
		return nil
	})
}

// metricsTable has a row per metric.
func metricsTable(o *cli.Output, infos []client.MetricInfo) cli.Table {
	t := cli.Table{Header: []string{"metric", "count", "nodes", "buckets", "first", "last"}}
	for _, m := range infos {
		if o.Format == "table" { // programs get the stored text
			m.Metric = m.Metric.Short()
		}
		t.Add(string(m.Metric), strconv.FormatUint(m.Count, 10), strconv.Itoa(m.Nodes), strconv.FormatUint(m.Buckets, 10),
			o.Time(m.First.Unix()), o.Time(m.Last.Unix()))
	}
	return t
}

func (a *metricsArgs) list(ctx context.Context, c *client.Client, read window.Read) ([]client.MetricInfo, error) {
	if a.selector == "" {
		return c.Metrics(ctx, read)
	}
	return c.MetricsOf(ctx, a.selector, read)
}
