package member

import (
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

// LimitFlags holds the flags for a cluster's cardinality limits.
type LimitFlags struct {
	maxProducers, maxMetrics, maxNodes, maxSeries, maxStreams int64
}

// Flags declares --max-producers, --max-metrics, --max-nodes, --max-series and --max-streams.
func (l *LimitFlags) Flags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.Int64Var(&l.maxProducers, "max-producers", validate.DefaultMaxProducers, "maximum number of `producers`, each remembered for a week; 0 is no limit")
	f.Int64Var(&l.maxMetrics, "max-metrics", validate.DefaultMaxMetrics, "maximum number of `metrics` live in the last hour, counting each label set; 0 is no limit")
	f.Int64Var(&l.maxNodes, "max-nodes", validate.DefaultMaxNodes, "maximum number of `nodes` live in the last hour; 0 is no limit")
	f.Int64Var(&l.maxSeries, "max-series", validate.DefaultMaxSeries, "maximum number of `series` (metric and node pairs) live in the last hour; 0 is no limit")
	f.Int64Var(&l.maxStreams, "max-streams", validate.DefaultMaxStreams, "maximum number of OTLP and remote write `streams`; streams that ended or were idle for an hour are evicted, oldest first; 0 is no limit")
}

// Limits returns the limits, or an error if one is negative.
func (l *LimitFlags) Limits() (server.Limits, error) {
	var o server.Limits
	for _, limit := range []struct {
		flag string
		from int64
		to   *int64
	}{
		{"max-producers", l.maxProducers, &o.Producers}, {"max-metrics", l.maxMetrics, &o.Metrics},
		{"max-nodes", l.maxNodes, &o.Nodes}, {"max-series", l.maxSeries, &o.Series}, {"max-streams", l.maxStreams, &o.Streams},
	} {
		switch {
		case limit.from < 0:
			return o, cli.BadFlagf(limit.flag, "%d is negative", limit.from)
		case limit.from == 0:
			*limit.to = -1
		default:
			*limit.to = limit.from
		}
	}
	return o, nil
}
