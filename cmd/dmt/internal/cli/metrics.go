package cli

import (
	"strconv"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// MetricsTable returns a table with one row per metric.
func MetricsTable(o *Output, infos []*dmtv1.MetricInfo) Table {
	t := Table{Header: []string{"metric", "count", "nodes", "buckets", "first", "last"}}
	for _, m := range infos {
		metric := window.Metric(m.GetMetric())
		if o.Format == "table" { // CSV and JSON keep the prefix of resource labels
			metric = metric.Short()
		}
		t.Add(string(metric), strconv.FormatUint(m.GetCount(), 10), o.NodeCount(int(m.GetNodes()), m.GetNodesUpperBound()),
			o.NodeCount(int(m.GetBuckets()), m.GetNodesUpperBound()), o.Time(m.GetFirst().GetSeconds()), o.Time(m.GetLast().GetSeconds()))
	}
	return t
}
