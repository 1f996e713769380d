package api

import (
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// LayeredEncoding is the newest sketch encoding version that this program can read. It is the
// version that layered sketches use.
const LayeredEncoding = 2

// SketchesFromProto converts a SketchesRequest to a query, and performs all validation that needs
// no cluster state. Errors are *window.InputErrors.
func SketchesFromProto(r *dmtv1.SketchesRequest, now time.Time) (window.Query, error) {
	return QueryFromProto(&dmtv1.QueryRequest{
		Metric: r.GetMetric(), Last: r.GetLast(), From: r.GetFrom(), To: r.GetTo(), Nodes: r.GetNodes(),
		Read: r.GetRead(), Align: r.GetAlign(), MaxStaleness: r.GetMaxStaleness(), Exclude: r.GetExclude(), Offset: r.GetOffset(),
		NodeSyntax: r.NodeSyntax,
	}, now)
}

// SketchesToProto converts a query to a SketchesRequest. Fields that do not select sketches are
// ignored.
func SketchesToProto(query window.Query) *dmtv1.SketchesRequest {
	q := QueryToProto(query)
	return &dmtv1.SketchesRequest{
		Metric: q.GetMetric(), Last: q.GetLast(), From: q.GetFrom(), To: q.GetTo(), Nodes: q.GetNodes(),
		Read: q.GetRead(), Align: q.GetAlign(), MaxStaleness: q.GetMaxStaleness(), Exclude: q.GetExclude(), Offset: q.GetOffset(),
		NodeSyntax: q.NodeSyntax, MaxEncoding: LayeredEncoding,
	}
}
