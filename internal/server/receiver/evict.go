package receiver

import (
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
)

// The leader evicts the checkpoints of metric streams through the Raft log, in two cases. A stream
// expires when it has not changed for a week. Ended or silent streams are also evicted, oldest
// first, when new streams would exceed the stream limit.

const (
	// maxEvictionsPerEntry bounds the streams that one log entry evicts. Each stream adds up to 600
	// bytes to the entry.
	maxEvictionsPerEntry = 4096

	// expiryScanInterval is how often the leader scans for expired streams. Each scan blocks writes
	// for about 10 ms at the default stream limit.
	expiryScanInterval = 10 * time.Minute

	// maxExpiredPerScan bounds the streams that one scan evicts, and thus the memory of their list.
	maxExpiredPerScan = 1 << 20
)

// reserveCapacity reserves capacity for batches under the cardinality limits, by calling
// Limiter.Reserve. If new streams would exceed the stream limit, it first evicts streams that have
// ended or gone silent.
func (rc *Receiver) reserveCapacity(ctx context.Context, batches []*validate.Batch, field func(int) string) (release func(bool), err error) {
	store := rc.Node.Store()
	newStreamCount, newestMs := validate.CountNewStreams(batches)
	if newStreamCount == 0 {
		return rc.Limiter.Reserve(store, batches, field)
	}
	// Hold the lock until the freed capacity is reserved, so that no other request takes it.
	unlock, err := rc.lockEviction(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	for {
		excess := rc.Limiter.ExcessStreams(store, newStreamCount)
		if excess == 0 {
			break
		}
		keysInRequest := existingCheckpointKeys(batches)
		idle := slices.DeleteFunc(store.EndedStreams(newestMs, excess+len(keysInRequest)), func(s storage.IdleStream) bool { return keysInRequest[s.Key] })
		if len(idle) == 0 {
			break
		}
		if err := rc.evictStreams(ctx, idle[:min(len(idle), excess)]); err != nil {
			return nil, err
		}
	}
	return rc.Limiter.Reserve(store, batches, field)
}

func existingCheckpointKeys(batches []*validate.Batch) map[storage.MarkKey]bool {
	keys := make(map[storage.MarkKey]bool)
	for _, b := range batches {
		for _, c := range b.Checkpoints {
			if c.Before != storage.MarkHash(nil) {
				keys[c.Key] = true
			}
		}
	}
	return keys
}

func (rc *Receiver) lockEviction(ctx context.Context) (unlock func(), err error) {
	select {
	case rc.evictionLock <- struct{}{}:
		return func() { <-rc.evictionLock }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// evictStreams removes the checkpoints of streams, except for streams that have changed since they
// were listed.
func (rc *Receiver) evictStreams(ctx context.Context, streams []storage.IdleStream) error {
	for chunk := range slices.Chunk(streams, maxEvictionsPerEntry) {
		session := stream.NewSession(streamStore{ctx, rc.Node.Store()}, rc.Node.Now(), nil)
		list := make([]storage.Marked, len(chunk))
		for i, s := range chunk {
			if err := session.Forget(s.Sender, s.LastMs); err != nil {
				return err
			}
			list[i] = storage.Marked{Marks: []storage.Mark{{Key: s.Key, Before: s.Hash}}, Forget: true}
		}
		for i, s := range chunk {
			list[i].Sender = streamWriteToMark(session.SenderWrite(s.Sender))
		}
		outcomes, err := rc.Node.IngestMarked(ctx, list)
		if err != nil {
			return err
		}
		rc.Metrics.ObserveEvictedStreams(len(slices.DeleteFunc(outcomes, func(o storage.Outcome) bool { return o.Status != storage.Applied })))
	}
	return nil
}

// runStreamExpiryLoop evicts expired streams while this member leads. It runs until ctx ends.
func (rc *Receiver) runStreamExpiryLoop(ctx context.Context) {
	for range throttle.Ticks(ctx, expiryScanInterval) {
		if !rc.Node.IsLeader() {
			continue
		}
		if err := rc.evictStreams(ctx, rc.Node.Store().ExpiredStreams(maxExpiredPerScan)); err != nil && ctx.Err() == nil {
			rc.Errors.Log.Info("eviction of expired metric streams failed, will retry", "error", err)
		}
	}
}
