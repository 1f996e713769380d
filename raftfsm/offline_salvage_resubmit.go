package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A batch is handed in under its own name, in the order of the log, as its producer did.
// That fails where numbers before it are missing for good: their entries are gone from
// the log, and the cluster takes no number more than storage.WindowSize above the first
// missing one. Such a batch goes in under its second name (window.SecondName). The
// producer does the same when it hears of that window and does not know whether an
// earlier try was counted. So there are two names for one batch, and two who may use
// them:
//
//   - Above the window, everybody uses the second name. So does a request with an id whose
//     number the cluster has given to another one since (storage.PlaceRequest): nobody
//     but a salvage knows its names.
//   - Within it, the producer may still be about to use the second name, because it was
//     told of the window before a salvage has closed the gap. Before the own name is used,
//     the second one is claimed: by an empty batch with another hash. Who comes first
//     wins, and the other one hears of a conflict and uses the other name.

// clientsAhead is how many numbers a client may have in doubt. It is as many as
// client.sendAhead.
const clientsAhead = 8

// handInWorkers hand in batches at once. Those of one producer stay in order.
const handInWorkers = 64

// BatchRefusedError says that a batch will never be counted.
type BatchRefusedError struct {
	Reason  string // one word
	Message string
}

// Error is the message.
func (e *BatchRefusedError) Error() string { return e.Message }

// Reasons of a BatchRefusedError after which the other name is tried.
const (
	reasonConflict = "conflict" // another batch has the name
	reasonWindow   = "window"   // the number is too far above the first missing one
)

// handInTries is how often a batch is offered under changing names. Two are enough
// while nobody else hands it in.
const handInTries = 4

// HandedIn is what became of all batches that were missing.
type HandedIn struct {
	Batches uint64 // that are counted now
	Values  uint64 // in them
	// Refused is how many values the cluster does not take, by reason. They are in the
	// file.
	Refused map[string]uint64
}

// HandInOptions tune HandIn.
type HandInOptions struct {
	// Keep is the file for what the cluster refuses. It is made when there is something
	// for it, and may be there from a salvage before.
	Keep string
	// Progress, unless it is nil, is told how many batches are done.
	Progress func(batches uint64)
}

// HandIn hands in what Compare has found missing. It may be repeated, after an error too:
// every batch is counted once. With an error it says what was done until then.
func (s *Salvage) HandIn(ctx context.Context, c SalvageCluster, o HandInOptions) (HandedIn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	h := &handIn{salvage: s, cluster: c, o: o, kept: keptFile{path: o.Keep}}
	h.result.Refused = make(map[string]uint64)
	var workers sync.WaitGroup
	var queues [handInWorkers]chan loggedBatch
	for i := range queues {
		queues[i] = make(chan loggedBatch, 1)
		workers.Go(func() {
			if err := h.work(ctx, queues[i]); err != nil {
				cancel(err)
			}
		})
	}
	err := s.entries(ctx, func(e *storage.Entry) error {
		for i := range e.Batches {
			if !s.isMissing(e, i) {
				continue
			}
			b := &e.Batches[i]
			select {
			case queues[b.Producer[0]%handInWorkers] <- loggedBatch{b, e.ClockMs}:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return nil
	}, func(uint64, error) {}) // read has told
	for _, q := range queues {
		close(q)
	}
	workers.Wait()
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	if err == nil {
		err = h.handInStreams(ctx)
	}
	return h.result, errors.Join(err, h.kept.close())
}

// loggedBatch is a batch with the clock of its entry.
type loggedBatch struct {
	*storage.Batch
	clockMs int64
}

// handIn is one run of HandIn.
type handIn struct {
	salvage *Salvage
	cluster SalvageCluster
	o       HandInOptions

	mu     sync.Mutex // guards what follows
	result HandedIn
	done   uint64
	kept   keptFile
}

// work hands in the batches of some producers.
func (h *handIn) work(ctx context.Context, queue <-chan loggedBatch) error {
	states := make(map[storage.ProducerID]storage.ProducerState) // newer than the salvage's
	for b := range queue {
		if ctx.Err() != nil {
			continue // until the queue is closed
		}
		lost, err := h.give(ctx, states, b.Batch)
		var refused *BatchRefusedError
		if err != nil && !errors.As(err, &refused) {
			return fmt.Errorf("hand in batch %d of producer %v: %w", b.Seq, b.Producer, err)
		}
		if refused != nil {
			lost = make(map[int]string, len(b.Deltas))
			for i := range b.Deltas {
				lost[i] = refused.Reason
			}
		}
		if err := h.book(b, lost, refused == nil); err != nil {
			return err
		}
	}
	return nil
}

// give has one batch counted, under one of its names.
func (h *handIn) give(ctx context.Context, states map[storage.ProducerID]storage.ProducerState, b *storage.Batch) (map[int]string, error) {
	var refused *BatchRefusedError
	for range handInTries {
		state, ok := states[b.Producer]
		if !ok {
			state = h.salvage.known.Producers[b.Producer]
		}
		if refused != nil || b.Seq > state.Low+storage.WindowSize {
			now, err := h.cluster.Settled(ctx, []storage.ProducerID{b.Producer})
			if err != nil {
				return nil, err
			}
			state = now.Producers[b.Producer]
			states[b.Producer] = state
		}
		// The producer may have been quicker, or an earlier try whose answer was lost:
		// a number that is settled for long is refused without a word of that.
		if settled(state, b.Seq) && !taken(state, batchName{b.Producer, b.Seq}, b.Hash) {
			return nil, nil
		}
		if refused != nil && refused.Reason != reasonConflict && refused.Reason != reasonWindow {
			break
		}
		refused = nil
		got, err := h.offer(ctx, state, b)
		if !errors.As(err, &refused) {
			return got, err
		}
	}
	return nil, refused
}

// offer hands in a batch by what the cluster knows of its producer.
func (h *handIn) offer(ctx context.Context, state storage.ProducerState, b *storage.Batch) (map[int]string, error) {
	second := *b
	second.Producer, second.Seq = window.SecondName(b.Producer, b.Seq), 1
	if b.Seq > state.Low+storage.WindowSize || taken(state, batchName{b.Producer, b.Seq}, b.Hash) {
		return h.cluster.HandIn(ctx, &second)
	}
	if !b.Producer.SharedByRequests() && b.Seq > storage.WindowSize && b.Seq+clientsAhead > h.salvage.last[b.Producer] {
		second.Hash, second.Refused, second.Deltas = ^b.Hash, 0, nil
		_, err := h.cluster.HandIn(ctx, &second)
		var refused *BatchRefusedError
		switch {
		case errors.As(err, &refused) && refused.Reason == reasonConflict:
			// Counted under that name. What is left is to settle the number.
			settle := *b
			settle.Deltas = nil
			_, err = h.cluster.HandIn(ctx, &settle)
			return nil, err
		case err != nil && refused == nil:
			return nil, err
		}
		// What is refused for another reason, for its age, is so for the producer too.
	}
	return h.cluster.HandIn(ctx, b)
}

// book writes down what became of a batch, and keeps what was refused.
func (h *handIn) book(b loggedBatch, refused map[int]string, counted bool) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.done++; h.o.Progress != nil {
		h.o.Progress(h.done)
	}
	if counted {
		h.result.Batches++
	}
	var left []storage.Delta
	for i, d := range b.Deltas {
		if reason, ok := refused[i]; ok {
			h.result.Refused[reason] += d.Count
			left = append(left, d)
		} else {
			h.result.Values += d.Count
		}
	}
	if len(left) == 0 {
		return nil
	}
	return h.kept.add(h.salvage, b, left)
}
