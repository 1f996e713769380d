package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A batch is normally resubmitted under its original producer ID and sequence number, in log order.
// But the cluster accepts only a window of storage.WindowSize sequence numbers from the first
// missing number. If earlier batches are lost for good, a batch may lie above that window. It is
// then submitted under a derived producer ID, which window.SecondName computes from its original ID
// and number.
//
// A client uses the same derived ID if its batch is rejected as above the window, and it does not
// know whether an earlier attempt succeeded. So a batch has two IDs and two possible senders, and
// must still be ingested once:
//
//   - Above the window, the salvage and the client both use the derived ID.
//   - Within the window, the client may be about to use the derived ID, because it was
//     rejected before the salvage filled the gap. So the salvage first reserves the
//     derived ID with an empty batch that has a different hash. The first sender to use
//     the derived ID wins. The other sender gets a conflict and uses the original ID.
//   - The cluster may have given the sequence number of a request with an idempotency key
//     to another request (storage.PlaceRequest). The salvage then uses the derived ID.
//     No client knows the IDs of such a batch.

// maxClientInFlight is the number of unacknowledged batches that a client may have. It must equal
// the limit in package client.
const maxClientInFlight = 8

// resubmitWorkers is the number of goroutines that resubmit batches. Each producer is assigned to
// one worker, which keeps its batches in order.
const resubmitWorkers = 64

// BatchRefusedError reports that the cluster has permanently rejected a batch.
type BatchRefusedError struct {
	Reason  string // machine-readable reason, one word
	Message string
}

// Error returns e.Message.
func (e *BatchRefusedError) Error() string { return e.Message }

// A batch that is rejected with one of these values of BatchRefusedError.Reason is retried,
// possibly under a different producer ID.
const (
	reasonConflict = "conflict" // a different batch has the same producer ID and sequence number
	reasonWindow   = "window"   // the sequence number is too far ahead of the producer's first missing batch
)

// maxResubmitAttempts limits the attempts per batch. Two suffice unless another sender submits the
// batch concurrently.
const maxResubmitAttempts = 4

// HandedIn is the result of Salvage.HandIn.
type HandedIn struct {
	Batches uint64 // missing batches that the cluster now has
	Values  uint64 // number of values accepted
	// Refused is the number of rejected values for each reason. They are saved in the file
	// HandInOptions.Keep.
	Refused map[string]uint64
}

// HandInOptions configure HandIn.
type HandInOptions struct {
	// Keep is the path of a state file for rejected values. It is created on first use, and may
	// exist from an earlier salvage.
	Keep string
	// Progress, if not nil, is called with the number of batches processed.
	Progress func(batches uint64)
}

// HandIn resubmits the batches that Compare has found missing. It is safe to repeat, even after an
// error: every batch is ingested once. On error it returns the partial result.
func (s *Salvage) HandIn(ctx context.Context, c SalvageCluster, o HandInOptions) (HandedIn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	h := &salvageResubmitter{salvage: s, cluster: c, o: o, rejectedValues: rejectedValuesFile{path: o.Keep}}
	h.result.Refused = make(map[string]uint64)
	var workers sync.WaitGroup
	var queues [resubmitWorkers]chan loggedBatch
	for i := range queues {
		queues[i] = make(chan loggedBatch, 1)
		workers.Go(func() {
			if err := h.runWorker(ctx, queues[i]); err != nil {
				cancel(err)
			}
		})
	}
	err := s.forEachEntry(ctx, func(e *storage.Entry) error {
		for i := range e.Batches {
			if !s.isBatchMissing(e, i) {
				continue
			}
			b := &e.Batches[i]
			select {
			case queues[b.Producer[0]%resubmitWorkers] <- loggedBatch{b, e.ClockMs}:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return nil
	}, func(uint64, error) {}) // indexLoggedBatches has already reported unreadable entries
	for _, q := range queues {
		close(q)
	}
	workers.Wait()
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	if err == nil {
		err = h.resubmitStreams(ctx)
	}
	return h.result, errors.Join(err, h.rejectedValues.close())
}

// loggedBatch is a batch together with the log clock of the entry that contains it.
type loggedBatch struct {
	*storage.Batch
	clockMs int64
}

// salvageResubmitter holds the state of one call to HandIn.
type salvageResubmitter struct {
	salvage *Salvage
	cluster SalvageCluster
	o       HandInOptions

	mu               sync.Mutex // guards the fields below
	result           HandedIn
	resubmittedCount uint64
	rejectedValues   rejectedValuesFile
}

// runWorker resubmits the batches from queue in order.
func (r *salvageResubmitter) runWorker(ctx context.Context, queue <-chan loggedBatch) error {
	// states caches the deduplication state of the producers that this worker has fetched again
	// since Salvage.Compare.
	states := make(map[storage.ProducerID]storage.ProducerState)
	for b := range queue {
		if ctx.Err() != nil {
			continue // drain the queue until it is closed
		}
		lost, err := r.submitBatch(ctx, states, b.Batch)
		var refused *BatchRefusedError
		if err != nil && !errors.As(err, &refused) {
			return fmt.Errorf("resubmit batch %d of producer %v: %w", b.Seq, b.Producer, err)
		}
		if refused != nil {
			lost = make(map[int]string, len(b.Deltas))
			for i := range b.Deltas {
				lost[i] = refused.Reason
			}
		}
		if err := r.recordResult(b, lost, refused == nil); err != nil {
			return err
		}
	}
	return nil
}

// submitBatch resubmits one batch. It retries if the cluster rejects the sequence number as already
// used or as too far ahead. A retry may use a different producer ID; see submitOnce.
func (r *salvageResubmitter) submitBatch(ctx context.Context, states map[storage.ProducerID]storage.ProducerState, b *storage.Batch) (map[int]string, error) {
	var refused *BatchRefusedError
	for range maxResubmitAttempts {
		state, ok := states[b.Producer]
		if !ok {
			state = r.salvage.clusterDedupState.Producers[b.Producer]
		}
		if refused != nil || b.Seq > state.Low+storage.WindowSize {
			now, err := r.cluster.Settled(ctx, []storage.ProducerID{b.Producer})
			if err != nil {
				return nil, err
			}
			state = now.Producers[b.Producer]
			states[b.Producer] = state
		}
		// Stop if the cluster has ingested the batch meanwhile, from the client or from an earlier
		// attempt whose response was lost. The response to a resubmission would not always show
		// that: the cluster rejects a very old sequence number instead of reporting a duplicate.
		if isSeqProcessed(state, b.Seq) && !isSeqUsedByOtherRequest(state, batchID{b.Producer, b.Seq}, b.Hash) {
			return nil, nil
		}
		if refused != nil && refused.Reason != reasonConflict && refused.Reason != reasonWindow {
			break
		}
		refused = nil
		got, err := r.submitOnce(ctx, state, b)
		if !errors.As(err, &refused) {
			return got, err
		}
	}
	return nil, refused
}

// submitOnce makes one attempt to resubmit a batch. If the cluster cannot accept the batch's
// sequence number, it uses a producer ID that is derived from the original ID and number
// (window.SecondName).
func (r *salvageResubmitter) submitOnce(ctx context.Context, state storage.ProducerState, b *storage.Batch) (map[int]string, error) {
	derived := *b
	derived.Producer, derived.Seq = window.SecondName(b.Producer, b.Seq), 1
	if b.Seq > state.Low+storage.WindowSize || isSeqUsedByOtherRequest(state, batchID{b.Producer, b.Seq}, b.Hash) {
		return r.cluster.HandIn(ctx, &derived)
	}
	if !b.Producer.SharedByRequests() && b.Seq > storage.WindowSize && b.Seq+maxClientInFlight > r.salvage.lastSeqByProducer[b.Producer] {
		derived.Hash, derived.Refused, derived.Deltas = ^b.Hash, 0, nil
		_, err := r.cluster.HandIn(ctx, &derived)
		var refused *BatchRefusedError
		switch {
		case errors.As(err, &refused) && refused.Reason == reasonConflict:
			// The batch was already ingested under its derived producer ID (window.SecondName).
			// Send an empty batch under the original ID, so that its sequence numbers have no gap.
			settle := *b
			settle.Deltas = nil
			_, err = r.cluster.HandIn(ctx, &settle)
			return nil, err
		case err != nil && refused == nil:
			return nil, err
		}
		// Ignore any other rejection of the empty batch, such as for age. The cluster would reject
		// the client's batch for the same reason, so the client cannot cause a duplicate.
	}
	return r.cluster.HandIn(ctx, b)
}

// recordResult adds the outcome of a batch to the result, and saves its rejected deltas.
func (r *salvageResubmitter) recordResult(b loggedBatch, refused map[int]string, counted bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.resubmittedCount++; r.o.Progress != nil {
		r.o.Progress(r.resubmittedCount)
	}
	if counted {
		r.result.Batches++
	}
	var left []storage.Delta
	for i, d := range b.Deltas {
		if reason, ok := refused[i]; ok {
			r.result.Refused[reason] += d.Count
			left = append(left, d)
		} else {
			r.result.Values += d.Count
		}
	}
	if len(left) == 0 {
		return nil
	}
	return r.rejectedValues.add(r.salvage, b, left)
}
