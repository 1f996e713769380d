package storage

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// slowStreamGrace is how long a streamed query may pin pages on a full disk, and how long a slow consumer may hold up a
// write. A shorter time aborts ordinary queries, and a longer one delays writes.
const slowStreamGrace = 30 * time.Second

// partStream connects a read of the file to its consumer.
type partStream[T any] struct {
	db     *DB
	ctx    context.Context
	cancel context.CancelCauseFunc
	parts  chan T
	file   *boltfile.File // set by pin

	waitBudget time.Duration // ignored with Options.UntimedConsumers
}

// streamParts runs produce on a new goroutine, and calls onPart for each part that it sends. The
// goroutine that reads the file thus never runs the consumer's code.
func streamParts[T any](ctx context.Context, db *DB, onPart func(T) error, produce func(context.Context, *partStream[T]) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	s := &partStream[T]{db: db, ctx: ctx, cancel: cancel, parts: make(chan T), waitBudget: initialWaitBudget}

	var produceErr error
	var producing sync.WaitGroup
	producing.Go(func() {
		defer close(s.parts)
		produceErr = produce(ctx, s)
	})
	defer producing.Wait()
	defer cancel(nil)

	for part := range s.parts {
		if err := onPart(part); err != nil {
			return err
		}
	}
	if cause := context.Cause(ctx); produceErr != nil && errors.Is(cause, ErrSlowReader) {
		return cause
	}
	return produceErr
}

// pin subjects the read's view to BoundExports once it is older than grace, until release is called. An aborted read
// returns cause, which must match ErrSlowReader. pin must precede send.
func (s *partStream[T]) pin(v *view, grace time.Duration, cause error) (release func()) {
	s.file = v.file
	reader := &exportReader{pin: v.file.Pin(v.tx), abort: func() { s.cancel(cause) }, sparedUntil: time.Now().Add(grace)}
	s.db.exportReaders.add(reader)
	return func() {
		s.db.exportReaders.remove(reader)
		reader.pin.Release()
	}
}

// send is a sendFunc.
func (s *partStream[T]) send(part T, extraWait time.Duration) error {
	began := time.Now()
	for {
		select {
		case s.parts <- part:
			s.waitBudget += extraWait - time.Since(began)
			return nil
		case <-s.ctx.Done():
			return s.ctx.Err()
		case <-s.db.stopped:
			return s.db.stoppedError()
		case <-time.After(time.Second):
		}

		isOverBudget := !s.db.hasUntimedConsumers && time.Since(began) >= s.waitBudget
		if isOverBudget || s.file.RemapWait() >= slowStreamGrace {
			return ErrSlowReader
		}
	}
}
