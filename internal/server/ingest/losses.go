package ingest

import (
	"context"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	reasonDamagedSpool = "damaged_spool"
	reasonOther        = "other"

	remedyForOtherLoss  = "the node's log gives the cause"
	remedyForUnknownEnd = "the node gave up a batch that may have been counted; it is a copy of another, " +
		"was offline for a week, or has reached another cluster"
)

// remedyByNodeLoss has the reasons that a client may report. Any other is listed as "other".
var remedyByNodeLoss = map[string]string{
	"memory":                      "the node's backlog exceeded its limit; raise --max-pending or Options.MaxPendingBytes",
	"age":                         "values were in the node's spool for too long; see Options.SpoolAge",
	"closed":                      "the program added values after it had closed their recorder or tracker",
	reasonDamagedSpool:            "the node's spool was partly unreadable; check its disk",
	api.ReasonTooManySeries:       "the agent has reached --max-series; raise it, or send fewer label sets",
	api.ReasonBadLine:             "the agent has received invalid lines; its log quotes them with the cause",
	api.ReasonKernelDropped:       "the agent's receive buffer was full, so datagrams were dropped; its log has the remedy",
	api.ReasonBadMetric:           "the program uses an invalid metric name or label, or adds durations to a name without a unit of time",
	api.ReasonBadNode:             "the program uses an invalid node ID",
	api.ReasonNotFinite:           "the program added NaN or an infinity",
	api.ReasonRange:               "the program added too many values to one bucket, or a time that is out of range",
	api.ReasonCorruptSketch:       "sketches on the node were unreadable; upgrade it if it has 32 bits",
	api.ReasonTooLarge:            "a single sketch was too large for the cluster or a proxy",
	api.ReasonConflict:            remedyForUnknownEnd,
	api.ReasonWindow:              remedyForUnknownEnd,
	api.ReasonClusterID:           remedyForUnknownEnd,
	api.ReasonTooOldToDeduplicate: remedyForUnknownEnd,
}

// recordNodeLosses lists the losses that a client has reported with a batch. If that is a duplicate, an earlier
// attempt has probably counted them. They are then listed without their numbers, in case it has not.
func recordNodeLosses(ctx context.Context, losses []*dmtv1.LossReport, isDuplicate bool) {
	caller := auth.CallerOf(ctx)
	for _, l := range losses[:min(len(losses), api.MaxLossReports)] {
		if !caller.MayReport(l.GetMetric(), l.GetNode()) {
			continue
		}

		reason := outcome.Reason{Kind: outcome.Dropped, Effect: outcome.Loss, Code: l.GetReason(), Remedy: remedyByNodeLoss[l.GetReason()]}
		if reason.Remedy == "" {
			reason.Code, reason.Remedy = reasonOther, remedyForOtherLoss
		}
		// No quantile includes NaN, and a program may add it at every interval.
		if l.GetMayBeCounted() || reason.Code == api.ReasonNotFinite || reason.Code == api.ReasonConflict {
			reason.Effect = outcome.Suspect
		}

		loss := &outcome.Summary{Reason: reason, Example: outcome.Point{Metric: window.Metric(l.GetMetric()), Node: l.GetNode()}}
		if !isDuplicate {
			loss.Points, loss.Values = uint64(l.GetPoints()), l.GetValues()
		}
		if l.GetMetric() == "" && isLossOfValidNames(reason) {
			rejection.RecordUnnamedNodeLoss(ctx, loss, caller.MetricPatterns)
		} else {
			rejection.RecordNodeLoss(ctx, loss)
		}
	}
}

// isLossOfValidNames reports whether a loss without a name is the rest of a full report, and has certainly cost values
// of valid metrics. Others may not concern any such metric, or can last for as long as one program generates names.
func isLossOfValidNames(r outcome.Reason) bool {
	isUnknown := r.Code == api.ReasonKernelDropped || r.Code == reasonDamagedSpool || r.Code == reasonOther
	return r.Effect == outcome.Loss && !isUnknown && !api.IsRejectedName(r.Code)
}

// recordFaultyEntry describes the entry for which a request is rejected, if its error names one.
func recordFaultyEntry(ctx context.Context, batches []*dmtv1.Batch, err error) {
	detail, _ := api.FromError(err) // nil if the error has no api.ErrorDetail
	field := detail.GetField()

	b, hasBatch := api.IndexInField(field, "batches")
	e, hasEntry := api.IndexInField(field, "entries")
	if !hasBatch || !hasEntry || b >= len(batches) || e >= len(batches[b].GetEntries()) {
		return
	}

	id := rejection.BatchID{Producer: [api.ProducerBytes]byte(batches[b].GetProducer()), Seq: batches[b].GetSeq()}
	rejection.SetFaultyEntry(ctx, id, describeEntry(batches[b].GetEntries()[e]))
}
