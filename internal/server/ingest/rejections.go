package ingest

import (
	"context"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The leader decides which parts of a write to reject, and lists them in its response. Only the
// member that the client called counts and logs them. A rejection is thus counted once, even if the
// write was forwarded several times.

func rejectionsToProto(summaries intake.RejectionSummaries) []*dmtv1.PeerRefusal {
	const maxTextBytes = 1 << 10
	list := make([]*dmtv1.PeerRefusal, len(summaries))
	for i, r := range summaries {
		list[i] = &dmtv1.PeerRefusal{
			Reason: r.Reason, Count: r.Count, Metric: intake.Shorten(r.Metric, maxTextBytes), Message: intake.Shorten(r.Message, maxTextBytes),
		}
	}
	return list
}

// recordRejectedPoints records the rejected points of an OTLP or remote write request.
func recordRejectedPoints(ctx context.Context, rejections []*dmtv1.PeerRefusal) {
	for _, r := range rejections {
		rejection.RecordPoints(ctx, intake.RejectionSummary{Reason: r.GetReason(), Count: r.GetCount(), Metric: r.GetMetric(), Message: r.GetMessage()})
		if r.GetReason() == api.ReasonLimited {
			auth.AuditDenial(ctx, api.ReasonLimited)
		}
	}
}

// recordRejectedEntries records the rejected entries of one batch of sketches.
func recordRejectedEntries(ctx context.Context, entries []*dmtv1.Entry, rejections []*dmtv1.Refusal) {
	for _, r := range rejections {
		var point outcome.Point
		if r.GetEntry() < uint32(len(entries)) {
			point = describeEntry(entries[r.GetEntry()])
		}
		rejection.RecordSketch(ctx, r.GetReason(), r.GetMessage(), point)
	}
}

func describeEntry(e *dmtv1.Entry) outcome.Point {
	point := outcome.Point{Metric: window.Metric(e.GetMetric()), Node: e.GetNode(), At: toPointTime(e.GetStart())}
	if header, err := sketch.ReadHeader(e.GetSketch()); err == nil { // a corrupt sketch has no known count
		point.Values = header.Count
	}
	return point
}

// toPointTime converts a time for outcome.Point.At.
func toPointTime(unixSeconds int64) int64 {
	if unixSeconds <= 0 || unixSeconds >= math.MaxInt64/int64(time.Second) {
		return 0
	}
	return unixSeconds * int64(time.Second)
}
