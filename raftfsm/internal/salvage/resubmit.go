package salvage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/producerid"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A salvage normally resubmits each batch under its original producer ID and sequence number, in
// log order. But the cluster accepts only a window of storage.WindowSize sequence numbers, which
// starts at the first missing number. If earlier batches are lost for good, a batch may lie above
// that window. The salvage then uses the batch's derived producer ID (producerid.Derive).
//
// The client may be retrying the same batch, and it too switches to the derived ID above the
// window. So a batch has two IDs and two possible senders. Three rules ensure that it is ingested
// once:
//
//  1. Above the window, both senders use the derived ID, so the cluster deduplicates the batch.
//  2. Within the window, the salvage first reserves the derived ID with an empty batch. The client
//     may be about to use that ID, if it was rejected before the salvage filled the gap. The
//     sender that comes second gets a conflict, and uses the original ID.
//  3. If the cluster has reused the sequence number for another request, the salvage uses the
//     derived ID. This affects only requests with idempotency keys (storage.PlaceRequest), whose
//     producer IDs no client knows.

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

// HandedIn counts the batches and values that Salvage.HandIn has resubmitted to the cluster.
type HandedIn struct {
	Batches uint64 // number of missing batches that are now in the cluster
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
// error: every batch is ingested once. It ends with another Compare. On error it returns the partial result.
func (s *Salvage) HandIn(ctx context.Context, c Cluster, o HandInOptions) (HandedIn, error) {
	done, err := s.resubmitMissing(ctx, c, o)
	if err == nil {
		err = s.Compare(ctx, c)
	}
	if err != nil || s.Missing == 0 || len(done.Refused) > 0 {
		return done, err
	}

	// A client has resent its last batches under derived IDs, while their numbers were above the
	// window. These are within it now, and only need to be settled (rule 2).
	settled, err := s.resubmitMissing(ctx, c, HandInOptions{Keep: o.Keep})
	done.Refused = settled.Refused
	if err != nil {
		return done, err
	}
	return done, s.Compare(ctx, c)
}

func (s *Salvage) resubmitMissing(ctx context.Context, c Cluster, o HandInOptions) (HandedIn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	h := &resubmitter{salvage: s, cluster: c, o: o, rejectedValues: rejectedValuesFile{path: o.Keep}}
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

// resubmitter holds the state of one call to HandIn.
type resubmitter struct {
	salvage *Salvage
	cluster Cluster
	o       HandInOptions

	mu               sync.Mutex // guards the fields below
	result           HandedIn
	resubmittedCount uint64
	rejectedValues   rejectedValuesFile
}

// runWorker resubmits the batches from queue in order.
func (r *resubmitter) runWorker(ctx context.Context, queue <-chan loggedBatch) error {
	// Producer states that this worker has fetched from the cluster. They are newer than the states
	// from Salvage.Compare.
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
func (r *resubmitter) submitBatch(
	ctx context.Context, states map[storage.ProducerID]storage.ProducerState, b *storage.Batch,
) (map[int]string, error) {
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
		// Stop if the cluster has the batch by now. The client may have sent it, or an earlier
		// attempt may have succeeded without a response. Sending it again would not always reveal
		// that, because the cluster rejects a very old sequence number instead of reporting a
		// duplicate.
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

// submitOnce makes one attempt to resubmit a batch. If the cluster cannot accept the original
// sequence number, submitOnce sends the batch under its derived producer ID (producerid.Derive).
func (r *resubmitter) submitOnce(ctx context.Context, state storage.ProducerState, b *storage.Batch) (map[int]string, error) {
	derived := *b
	derived.Producer, derived.Seq = producerid.Derive(b.Producer, b.Seq), 1
	if b.Seq > state.Low+storage.WindowSize || isSeqUsedByOtherRequest(state, batchID{b.Producer, b.Seq}, b.Hash) {
		return r.cluster.HandIn(ctx, &derived)
	}
	if !b.Producer.SharedByRequests() && b.Seq > storage.WindowSize && b.Seq+maxClientInFlight > r.salvage.lastSeqByProducer[b.Producer] {
		derived.Hash, derived.Refused, derived.Deltas = ^b.Hash, 0, nil
		_, err := r.cluster.HandIn(ctx, &derived)
		var refused *BatchRefusedError
		switch {
		case errors.As(err, &refused) && refused.Reason == reasonConflict:
			// The cluster already has the values, under the derived producer ID. Send an empty
			// batch under the original ID, to fill the gap in that producer's sequence numbers.
			settle := *b
			settle.Deltas = nil
			_, err = r.cluster.HandIn(ctx, &settle)
			return nil, err
		case err != nil && refused == nil:
			return nil, err
		}
		// Continue if the derived ID could not be reserved for another reason, such as the batch's
		// age. The cluster would reject the client's attempt too, so no duplicate can arise.
	}
	return r.cluster.HandIn(ctx, b)
}

// recordResult adds the outcome of a batch to the result, and saves its rejected deltas.
func (r *resubmitter) recordResult(b loggedBatch, refused map[int]string, counted bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resubmittedCount++
	if r.o.Progress != nil {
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

// rejectedValuesFile is a separate state file for salvaged values that the cluster rejects. Like a
// backup, it can be queried or restored. Its data never expires.
type rejectedValuesFile struct {
	path         string
	db           *storage.DB // open file; nil until the first rejected value
	appliedIndex uint64
}

// rejectFlushInterval is the flush interval of a rejectedValuesFile. A crash loses the values since the
// last flush, but they remain in the salvaged directory.
const rejectFlushInterval = time.Second

// add stores the given deltas of a batch. Adding the same batch again has no effect.
func (f *rejectedValuesFile) add(s *Salvage, b loggedBatch, deltas []storage.Delta) error {
	if f.db == nil {
		if err := f.open(s, deltas[0].Sketch); err != nil {
			return fmt.Errorf("raftfsm: save rejected values: %w", err)
		}
	}
	f.appliedIndex++
	kept := storage.Batch{
		// Give each batch its own producer, so that the file's deduplication table accepts the
		// batches in any order.
		Producer: producerid.Derive(b.Producer, b.Seq), Seq: 1,
		SeenMs: time.Now().UnixMilli(), Hash: b.Hash, Deltas: deltas,
	}
	_, err := f.db.Apply(&storage.Entry{Index: f.appliedIndex, Term: 1, ClockMs: b.clockMs, Kind: storage.KindBatches, Batches: []storage.Batch{kept}})
	return err
}

func (f *rejectedValuesFile) open(s *Salvage, sample []byte) error {
	cluster := s.cluster
	if cluster.ID == "" { // the cluster settings were unreadable, so take the precision from a sketch
		header, err := sketch.ReadHeader(sample)
		if err != nil {
			return err
		}
		cluster = storage.Cluster{ID: s.ClusterID, Precision: header.Precision, Tiers: window.ForeverTiers()}
	}
	cluster.Tiers = slices.Clone(cluster.Tiers)
	for i := range cluster.Tiers {
		cluster.Tiers[i].KeepNode, cluster.Tiers[i].KeepFleet = 0, 0
	}
	// OnFatal does nothing, because Apply and Close return the same error.
	db, err := storage.Open(f.path, storage.Options{FlushEvery: rejectFlushInterval, KeepLayout: true, OnFatal: func(error) {}})
	if err != nil {
		return err
	}
	if f.appliedIndex, _ = db.Applied(); f.appliedIndex == 0 {
		f.appliedIndex = 1
		if _, err := db.Apply(&storage.Entry{Index: 1, Term: 1, Kind: storage.KindInit, Cluster: &cluster}); err != nil {
			return errors.Join(err, db.Close())
		}
	}
	if c, _ := db.Cluster(); c.ID != s.ClusterID {
		return errors.Join(fmt.Errorf("%s belongs to cluster %q: name another file", f.path, c.ID), db.Close())
	}
	f.db = db
	return nil
}

func (f *rejectedValuesFile) close() error {
	if f.db == nil {
		return nil
	}
	if err := f.db.Close(); err != nil {
		return fmt.Errorf("raftfsm: save rejected values: %w", err)
	}
	return nil
}
