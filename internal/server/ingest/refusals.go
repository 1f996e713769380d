package ingest

import (
	"context"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/refusal"
)

// The leader decides which parts of a write to reject. The member that the client
// reached records them from the leader's response, once for all of its attempts.

func tallyToProto(t intake.Tally) []*dmtv1.PeerRefusal {
	const maxTextBytes = 1 << 10
	list := make([]*dmtv1.PeerRefusal, len(t))
	for i, r := range t {
		list[i] = &dmtv1.PeerRefusal{
			Reason: r.Reason, Count: r.Count, Metric: intake.Shorten(r.Metric, maxTextBytes), Message: intake.Shorten(r.Message, maxTextBytes),
		}
	}
	return list
}

// recordRejectedPoints records the refusals of an OTLP or remote write request.
func recordRejectedPoints(ctx context.Context, refusals []*dmtv1.PeerRefusal) {
	for _, r := range refusals {
		refusal.RecordPoints(ctx, intake.Rejected{Reason: r.GetReason(), Count: r.GetCount(), Metric: r.GetMetric(), Message: r.GetMessage()})
		if r.GetReason() == api.ReasonLimited {
			auth.AuditDenial(ctx, api.ReasonLimited)
		}
	}
}

// recordRejectedEntries records the refusals of one batch of sketches.
func recordRejectedEntries(ctx context.Context, entries []*dmtv1.Entry, refusals []*dmtv1.Refusal) {
	for _, r := range refusals {
		rejected := intake.Rejected{Reason: r.GetReason(), Count: 1, Message: r.GetMessage()}
		if r.GetEntry() < uint32(len(entries)) {
			rejected.Metric = entries[r.GetEntry()].GetMetric()
		}
		refusal.RecordPoints(ctx, rejected)
	}
}
