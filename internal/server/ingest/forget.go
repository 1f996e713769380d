package ingest

import (
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/storage"
)

// The leader forgets metric streams through the log: those that have not changed for a
// week, and ended or silent ones, oldest first, when new streams need their room.

const (
	// forgetPerEntry bounds the streams that one log entry forgets, at up to 600 bytes each.
	forgetPerEntry = 4096

	// expireEvery is the interval at which the leader looks for expired streams. Each look
	// holds up writes for about 10 ms at the default limit.
	expireEvery = 10 * time.Minute

	// expireAtOnce bounds the streams that one look forgets, and the memory of their list.
	expireAtOnce = 1 << 20
)

// reserve is Limiter.Reserve, after making room for the new streams among the batches.
func (in *Ingester) reserve(ctx context.Context, batches []*validate.Batch, field func(int) string) (release func(bool), err error) {
	store := in.node.Store()
	starts, newestMs := validate.NewStreams(batches)
	if starts == 0 {
		return in.limiter.Reserve(store, batches, field)
	}
	// Held until the room is reserved, so that no other request takes it.
	unlock, err := in.lockForgetting(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	for {
		excess := in.limiter.ExcessStreams(store, starts)
		if excess == 0 {
			break
		}
		own := checkpointKeys(batches)
		idle := slices.DeleteFunc(store.EndedStreams(newestMs, excess+len(own)), func(s storage.IdleStream) bool { return own[s.Key] })
		if len(idle) == 0 {
			break
		}
		if err := in.forget(ctx, idle[:min(len(idle), excess)]); err != nil {
			return nil, err
		}
	}
	return in.limiter.Reserve(store, batches, field)
}

func checkpointKeys(batches []*validate.Batch) map[storage.MarkKey]bool {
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

func (in *Ingester) lockForgetting(ctx context.Context) (unlock func(), err error) {
	select {
	case in.forgetting <- struct{}{}:
		return func() { <-in.forgetting }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// forget removes streams, except those that have changed since they were listed.
func (in *Ingester) forget(ctx context.Context, streams []storage.IdleStream) error {
	for chunk := range slices.Chunk(streams, forgetPerEntry) {
		session := stream.NewSession(streamStore{ctx, in.node.Store()}, in.node.Now(), nil)
		list := make([]storage.Marked, len(chunk))
		for i, s := range chunk {
			if err := session.Forget(s.Sender, s.LastMs); err != nil {
				return err
			}
			list[i] = storage.Marked{Marks: []storage.Mark{{Key: s.Key, Before: s.Hash}}, Forget: true}
		}
		for i, s := range chunk {
			list[i].Sender = markOf(session.SenderWrite(s.Sender))
		}
		outcomes, err := in.node.IngestMarked(ctx, list)
		if err != nil {
			return err
		}
		in.metrics.ObserveForgotten(len(slices.DeleteFunc(outcomes, func(o storage.Outcome) bool { return o.Status != storage.Applied })))
	}
	return nil
}

// expireStreams forgets expired streams while this member leads, until ctx ends.
func (in *Ingester) expireStreams(ctx context.Context) {
	for tick := time.Tick(expireEvery); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
		if !in.node.IsLeader() {
			continue
		}
		if err := in.forget(ctx, in.node.Store().ExpiredStreams(expireAtOnce)); err != nil && ctx.Err() == nil {
			in.errs.Log.Info("expired metric streams not forgotten, will retry", "error", err)
		}
	}
}
