package member

import (
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

// LimitFlags bound what clients may make a cluster remember.
type LimitFlags struct {
	producers, metrics, nodes, series, streams int64
}

// Flags declares --max-producers and the others.
func (l *LimitFlags) Flags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.Int64Var(&l.producers, "max-producers", validate.DefaultMaxProducers, "most `clients` remembered at once, each for a week; 0 is no limit, as for metrics, nodes and series")
	f.Int64Var(&l.metrics, "max-metrics", validate.DefaultMaxMetrics, "most `metrics` alive in the last hour, every combination of labels being one")
	f.Int64Var(&l.nodes, "max-nodes", validate.DefaultMaxNodes, "most `nodes` alive in the last hour")
	f.Int64Var(&l.series, "max-series", validate.DefaultMaxSeries, "most `pairs` of a metric and a node alive in the last hour")
	f.Int64Var(&l.streams, "max-streams", validate.DefaultMaxStreams, "most metric `streams` of OTLP and remote write; ended ones and those silent for an hour make room, oldest first; 0 is no limit")
}

// Limits returns the limits, or an error if one is negative.
func (l *LimitFlags) Limits() (server.Limits, error) {
	var o server.Limits
	for _, limit := range []struct {
		flag string
		from int64
		to   *int64
	}{
		{"max-producers", l.producers, &o.Producers}, {"max-metrics", l.metrics, &o.Metrics},
		{"max-nodes", l.nodes, &o.Nodes}, {"max-series", l.series, &o.Series}, {"max-streams", l.streams, &o.Streams},
	} {
		switch {
		case limit.from < 0:
			return o, cli.Usagef("--%s: %d is negative", limit.flag, limit.from)
		case limit.from == 0:
			*limit.to = -1
		default:
			*limit.to = limit.from
		}
	}
	return o, nil
}
