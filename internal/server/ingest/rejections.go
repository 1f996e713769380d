package ingest

import (
	"context"
	"math"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The leader decides which parts of a write to reject, and lists them in its response. Only the
// member that the client called counts and logs them. A rejection is thus counted once, even if the
// write was forwarded several times.

// RecordRejectedEntries records the rejected entries of one batch of sketches.
func RecordRejectedEntries(ctx context.Context, entries []*dmtv1.Entry, rejections []*dmtv1.Refusal) {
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
