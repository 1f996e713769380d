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
	q, err := QueryFromProto(&dmtv1.QueryRequest{
		Metric: r.GetMetric(), Last: r.GetLast(), From: r.GetFrom(), To: r.GetTo(), Nodes: r.GetNodes(),
		Read: r.GetRead(), Align: r.GetAlign(), MaxStaleness: r.GetMaxStaleness(), Exclude: r.GetExclude(), Offset: r.GetOffset(),
		NodeSyntax: r.NodeSyntax, Period: r.GetPeriod(), Tz: r.GetTz(), Only: r.Only, DateOffsets: r.GetDateOffsets(),
	}, now)
	q.Period = "" // Span has it now
	return q, err
}

// SketchesToProto validates a query, and converts it to a SketchesRequest. Fields that do not select
// sketches are ignored. Errors are *window.InputErrors.
func SketchesToProto(query window.Query, now time.Time) (*dmtv1.SketchesRequest, error) {
	valid, err := query.Check(now, 1)
	if err != nil {
		return nil, err
	}
	if query.Period != "" { // the request has only its span
		query.Span = valid.Span
	}

	q := QueryToProto(query)
	if query.OmitsTime() {
		field := CalendarField(q)
		return nil, &window.InputError{Field: field, Reason: ReasonConflict, Message: "does not apply to an export, whose window has no gaps"}
	}
	if query.Quarantined {
		return nil, &window.InputError{Field: "quarantined", Reason: ReasonConflict, Message: "does not apply to an export: release the values first"}
	}
	return &dmtv1.SketchesRequest{
		Metric: q.GetMetric(), Last: q.GetLast(), From: q.GetFrom(), To: q.GetTo(), Nodes: q.GetNodes(),
		Read: q.GetRead(), Align: q.GetAlign(), MaxStaleness: q.GetMaxStaleness(), Exclude: q.GetExclude(), Offset: q.GetOffset(),
		NodeSyntax: q.NodeSyntax, Only: q.Only, MaxEncoding: LayeredEncoding, DateOffsets: q.GetDateOffsets(),
	}, nil
}
