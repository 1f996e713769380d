package ingest

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// commit writes batches to the Raft log, and returns one outcome per batch. All values enter the
// log through commit, on the leader. It enforces the cardinality limits, records rejected entries
// in their batch, and updates the ingest metrics.
//
// One call must not mix the batches of producers with the batches of metric streams. For error
// messages, field(i) returns the name of batch i.
func (in *Ingester) commit(ctx context.Context, batches []*validate.Batch, field func(i int) string) ([]storage.Outcome, error) {
	if len(batches) == 0 {
		return nil, nil
	}
	if err := in.raftNode.Admits(); err != nil {
		return nil, err
	}
	var coarse []storage.Coarse
	for _, b := range batches {
		coarse = append(coarse, b.Coarse...)
	}
	// Before committing coarse values, record in the log which time spans they cover. Otherwise
	// queries would treat their timestamps as accurate to one base bucket.
	if err := in.raftNode.Coarsen(ctx, coarse); err != nil {
		return nil, makeFormatErrorRetryable(err)
	}
	in.nameStreams(batches)
	release, err := in.reserveCapacity(ctx, batches, field)
	if err != nil {
		return nil, err
	}
	releaseReports, dropped := in.cardinalityLimiter.ReserveReports(in.raftNode.Store(), batches)
	defer releaseReports()
	in.metrics.ObserveDroppedReports(dropped)
	propose := in.proposeProducerBatches
	if batches[0].Stream {
		propose = in.proposeStreamBatches
	}
	outcomes, err := propose(ctx, batches)
	applied := slices.ContainsFunc(outcomes, func(o storage.Outcome) bool { return o.Status == storage.Applied })
	release(applied || errors.Is(err, raftfsm.ErrIndeterminate))
	if err != nil {
		return nil, err
	}
	in.observeCommit(batches, outcomes)
	return outcomes, nil
}

// proposeProducerBatches proposes batches that are deduplicated by producer and sequence number.
func (in *Ingester) proposeProducerBatches(ctx context.Context, batches []*validate.Batch) ([]storage.Outcome, error) {
	list := make([]storage.Batch, len(batches))
	for i, b := range batches {
		if b.Rejected() {
			return nil, rejectedValuesError(b.Rejections[0])
		}
		list[i] = b.Data
		if b.RejectedEarlier > 0 {
			// The original commit of this salvaged batch rejected some entries, whose indexes are
			// no longer known. The list of rejected entries would be incomplete, so omit it.
			list[i].RefusedEntries = nil
		}
	}
	outcomes, err := in.raftNode.Ingest(ctx, list)
	if err == nil {
		in.detectLostWrites(batches, outcomes)
	}
	return outcomes, err
}

// proposeStreamBatches proposes the batches of metric streams to Raft. It skips a batch that was
// rejected or has nothing to store. A batch that changes no checkpoint gets the outcome
// storage.Duplicate.
func (in *Ingester) proposeStreamBatches(ctx context.Context, batches []*validate.Batch) ([]storage.Outcome, error) {
	outcomes := make([]storage.Outcome, len(batches))
	indexes := make([]int, 0, len(batches))
	for i, b := range batches {
		if b.Rejected() || len(b.Checkpoints)+len(b.StreamFields.Reports) == 0 {
			outcomes[i].Status = storage.Duplicate
			continue
		}
		indexes = append(indexes, i)
	}

	list := make([]storage.Marked, len(indexes))
	for k, i := range indexes {
		list[k] = batches[i].StreamFields
		list[k].Marks, list[k].Deltas = batches[i].Checkpoints, batches[i].Data.Deltas
	}
	proposed, err := in.raftNode.IngestMarked(ctx, list)
	if err != nil {
		return nil, makeFormatErrorRetryable(err)
	}
	in.nameStreams(batches)
	for k, i := range indexes {
		outcomes[i] = proposed[k]
		if len(list[k].Marks) == 0 {
			// The batch had only liveness reports. Mark it as a duplicate, like every batch that
			// changes no checkpoint.
			outcomes[i].Status = storage.Duplicate
		}
	}
	return outcomes, nil
}

// nameStreams makes those streams of the batches that have a checkpoint count for their names. A new
// leader learns the names of old streams before it checks the limits, and of new ones after their commit.
func (in *Ingester) nameStreams(batches []*validate.Batch) {
	if !batches[0].Stream {
		return
	}

	in.raftNode.Store().Shares().NameStreams(func(yield func(storage.MarkKey, string) bool) {
		for _, b := range batches {
			if b.MetricName != "" && !yield(b.StreamKey, b.MetricName) {
				return
			}
		}
	})
}

// observeCommit updates the ingest metrics after a commit.
func (in *Ingester) observeCommit(batches []*validate.Batch, outcomes []storage.Outcome) {
	var c metrics.Commit
	for i, b := range batches {
		switch status := outcomes[i].Status; {
		case status == storage.Moved: // the checkpoint changed concurrently; only the retry of the batch is counted
		case status == storage.Applied:
			c.Applied++
			c.Sketches += len(b.Data.Deltas)
			c.Values += b.ValueCount()
			for j := range b.Data.Deltas {
				c.Bytes += len(b.Data.Deltas[j].Sketch)
			}
			in.metrics.ObserveRejectedSketches(b.RejectedByReason)
		case b.Stream && len(b.RejectedByReason) > 0:
			c.Rejected++
			in.metrics.ObserveRejectedSketches(b.RejectedByReason)
		case status == storage.Duplicate:
			c.Duplicate++
		default:
			c.Rejected++
		}
	}
	in.metrics.ObserveCommit(c)
}

// detectLostWrites tells the Raft node up to which sequence number each producer has received
// acknowledgements. If the deduplication table lacks one of those batches, the cluster has lost
// acknowledged writes.
func (in *Ingester) detectLostWrites(batches []*validate.Batch, outcomes []storage.Outcome) {
	for i, batch := range batches {
		// Skip a producer that has expired from the deduplication table. Its batches are missing
		// from the table although they were not lost.
		if batch.Acked > 0 && outcomes[i].Status != storage.TooOldToDeduplicate {
			in.raftNode.Acknowledged(batch.Data.Producer, batch.Acked)
		}
		if previous := batch.PreviousIncarnation; previous.GetUpTo() > 0 {
			in.raftNode.Acknowledged(storage.ProducerID(previous.GetProducer()), previous.GetUpTo())
		}
	}
}

// errorForOutcome returns the error for a batch that the state machine has permanently
// rejected, or nil.
func errorForOutcome(o storage.Outcome, field string) error {
	fail := func(code connect.Code, reason, message string) error {
		return api.FieldError(code, api.Detail(reason, field, ""), "%s", message)
	}
	switch o.Status {
	case storage.Applied, storage.Duplicate:
		return nil
	case storage.Conflict:
		return fail(connect.CodeAlreadyExists, api.ReasonConflict, "a batch with different content was already ingested under this producer and sequence number")
	case storage.TooOldToDeduplicate:
		return fail(connect.CodeFailedPrecondition, api.ReasonTooOldToDeduplicate, "the batch is too old to deduplicate and may have been ingested before; it was not ingested now")
	case storage.SeqWindow:
		return fail(connect.CodeFailedPrecondition, api.ReasonWindow, "the batch is more than 63 sequence numbers after the producer's oldest unresolved batch; resend that batch first")
	case storage.TotalOverflow:
		return fail(connect.CodeResourceExhausted, api.ReasonTotalOverflow, "the cluster would hold more than 2^62 values")
	}
	return fail(connect.CodeInternal, "", fmt.Sprintf("unknown batch outcome %d", o.Status))
}
