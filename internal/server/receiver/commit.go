package receiver

import (
	"context"

	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/storage"
)

// commit writes the batches of streams to the Raft log, on the leader, and returns one outcome per batch. It enforces
// the cardinality limits, and records rejected entries in their batch. For error messages, field(i) names batch i.
func (rc *Receiver) commit(ctx context.Context, batches []*validate.Batch, field func(i int) string) ([]storage.Outcome, error) {
	if len(batches) == 0 {
		return nil, nil
	}
	if err := rc.core.BeginCommit(ctx, batches); err != nil {
		return nil, err
	}

	rc.nameStreams(batches)
	release, err := rc.reserveCapacity(ctx, batches, field)
	if err != nil {
		return nil, err
	}
	releaseReports, dropped := rc.Limiter.ReserveReports(rc.Node.Store(), batches)
	defer releaseReports()
	rc.Metrics.ObserveDroppedReports(dropped)

	outcomes, err := rc.proposeStreamBatches(ctx, batches)
	release(rc.core.EndCommit(batches, outcomes, err))
	return outcomes, err
}

// proposeStreamBatches proposes the batches of metric streams to Raft. It skips a batch that was
// rejected or has nothing to store. A batch that changes no checkpoint gets the outcome
// storage.Duplicate.
func (rc *Receiver) proposeStreamBatches(ctx context.Context, batches []*validate.Batch) ([]storage.Outcome, error) {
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
	proposed, err := rc.Node.IngestMarked(ctx, list)
	if err != nil {
		return nil, err
	}
	rc.nameStreams(batches)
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
func (rc *Receiver) nameStreams(batches []*validate.Batch) {
	rc.Node.Store().Shares().NameStreams(func(yield func(storage.MarkKey, string) bool) {
		for _, b := range batches {
			if b.MetricName != "" && !yield(b.StreamKey, b.MetricName) {
				return
			}
		}
	})
}
