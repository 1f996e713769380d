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

// commit is the only way by which values enter the log. It enforces the
// cardinality limits, proposes the batches and records the ingest metrics.
//
// The batches are either all of producers or all of metric streams. commit
// returns one outcome for each, and adds the entries that a limit has rejected
// to their batch. field names batch i in errors. It runs on the leader.
func (in *Ingester) commit(ctx context.Context, batches []*validate.Batch, field func(i int) string) ([]storage.Outcome, error) {
	if len(batches) == 0 {
		return nil, nil
	}
	if err := in.node.Admits(); err != nil {
		return nil, err
	}
	var coarse []storage.Coarse
	for _, b := range batches {
		coarse = append(coarse, b.Coarse...)
	}
	// Without their spans, the values would appear to be known to a base bucket.
	if err := in.node.Coarsen(ctx, coarse); err != nil {
		return nil, retryAfterUpgrade(err)
	}
	release, err := in.reserve(ctx, batches, field)
	if err != nil {
		return nil, err
	}
	releaseReports, dropped := in.limiter.ReserveReports(in.node.Store(), batches)
	defer releaseReports()
	in.metrics.ObserveDroppedReports(dropped)
	propose := in.proposeNumbered
	if batches[0].Stream {
		propose = in.proposeCheckpointed
	}
	outcomes, err := propose(ctx, batches)
	applied := slices.ContainsFunc(outcomes, func(o storage.Outcome) bool { return o.Status == storage.Applied })
	release(applied || errors.Is(err, raftfsm.ErrIndeterminate))
	if err != nil {
		return nil, err
	}
	in.record(batches, outcomes)
	return outcomes, nil
}

// proposeNumbered proposes batches that are deduplicated by producer and sequence number.
func (in *Ingester) proposeNumbered(ctx context.Context, batches []*validate.Batch) ([]storage.Outcome, error) {
	list := make([]storage.Batch, len(batches))
	for i, b := range batches {
		if b.Rejected() {
			return nil, rejectedValuesError(b.Refusals[0])
		}
		list[i] = b.Data
		if b.RejectedEarlier > 0 {
			list[i].RefusedEntries = nil // the indexes of the earlier rejections are unknown
		}
	}
	outcomes, err := in.node.Ingest(ctx, list)
	if err == nil {
		in.detectLostWrites(batches, outcomes)
	}
	return outcomes, err
}

// proposeCheckpointed proposes the batches of metric streams. Those that are
// rejected or change nothing stay out of the log. The outcome is storage.Duplicate
// for all that leave their checkpoint unchanged.
func (in *Ingester) proposeCheckpointed(ctx context.Context, batches []*validate.Batch) ([]storage.Outcome, error) {
	outcomes := make([]storage.Outcome, len(batches))
	list, indexes := make([]storage.Marked, 0, len(batches)), make([]int, 0, len(batches))
	for i, b := range batches {
		if b.Rejected() || len(b.Checkpoints)+len(b.StreamFields.Reports) == 0 {
			outcomes[i].Status = storage.Duplicate
			continue
		}
		m := b.StreamFields
		m.Marks, m.Deltas = b.Checkpoints, b.Data.Deltas
		list, indexes = append(list, m), append(indexes, i)
	}
	proposed, err := in.node.IngestMarked(ctx, list)
	if err != nil {
		return nil, retryAfterUpgrade(err)
	}
	for k, i := range indexes {
		if outcomes[i] = proposed[k]; len(list[k].Marks) == 0 {
			outcomes[i].Status = storage.Duplicate // it had only reports
		}
	}
	return outcomes, nil
}

// record updates the ingest metrics after a commit.
func (in *Ingester) record(batches []*validate.Batch, outcomes []storage.Outcome) {
	var c metrics.Commit
	for i, b := range batches {
		switch status := outcomes[i].Status; {
		case status == storage.Moved: // recorded by the next attempt
		case status == storage.Applied:
			c.Applied++
			c.Sketches += len(b.Data.Deltas)
			c.Values += b.ValueCount()
			for j := range b.Data.Deltas {
				c.Bytes += len(b.Data.Deltas[j].Sketch)
			}
			in.metrics.ObserveRejected(b.Reasons)
		case b.Stream && len(b.Reasons) > 0:
			c.Rejected++
			in.metrics.ObserveRejected(b.Reasons)
		case status == storage.Duplicate:
			c.Duplicate++
		default:
			c.Rejected++
		}
	}
	in.metrics.ObserveCommit(c)
}

// detectLostWrites has the node compare the acknowledgements that producers have
// seen with the state. After a commit, the state must contain all of them.
func (in *Ingester) detectLostWrites(list []*validate.Batch, outcomes []storage.Outcome) {
	for i, c := range list {
		// An expired producer has lost nothing.
		if c.Acked > 0 && outcomes[i].Status != storage.TooOldToDeduplicate {
			in.node.Acknowledged(c.Data.Producer, c.Acked)
		}
		if b := c.PreviousIncarnation; b.GetUpTo() > 0 {
			in.node.Acknowledged(storage.ProducerID(b.GetProducer()), b.GetUpTo())
		}
	}
}

// outcomeError returns the error for a batch that the state machine has permanently
// rejected, or nil.
func outcomeError(o storage.Outcome, field string) error {
	fail := func(code connect.Code, reason, message string) error {
		return api.Error(code, api.Detail(reason, field, ""), "%s: %s", field, message)
	}
	switch o.Status {
	case storage.Applied, storage.Duplicate:
		return nil
	case storage.Conflict:
		return fail(connect.CodeAlreadyExists, api.ReasonConflict, "another batch with other content was counted under this producer and sequence")
	case storage.TooOldToDeduplicate:
		return fail(connect.CodeFailedPrecondition, api.ReasonTooOldToDeduplicate, "numbered so long ago that it may have been counted and forgotten; it is not counted now")
	case storage.SeqWindow:
		return fail(connect.CodeFailedPrecondition, api.ReasonWindow, "more than 63 batches ahead of the oldest one that is not settled; settle that first")
	case storage.TotalOverflow:
		return fail(connect.CodeResourceExhausted, api.ReasonTotalOverflow, "the cluster would hold more than 2^62 values")
	}
	return fail(connect.CodeInternal, "", fmt.Sprintf("unknown outcome %d", o.Status))
}
