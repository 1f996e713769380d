package receiver

import (
	"context"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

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
