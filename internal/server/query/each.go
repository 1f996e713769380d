package query

import (
	"context"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

// Concurrency implements Source. A member reads one metric at a time, which leaves its other cores to ingestion.
func (r *Reader) Concurrency() int { return 1 }

// ReadEach calls read for each index below count, in ascending order and as concurrently as suits the source. It stops
// at the first error, or when ctx ends, and returns that cause.
func ReadEach(ctx context.Context, source Source, count int, read func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	indexes := make(chan int, count)
	for i := range count {
		indexes <- i
	}
	close(indexes)

	var readers sync.WaitGroup
	for worker := range source.Concurrency() {
		ctx := querymem.ForWorker(ctx, worker)
		readers.Go(func() {
			for i := range indexes {
				if ctx.Err() != nil {
					return
				}
				if err := read(ctx, i); err != nil {
					cancel(err)
				}
			}
		})
	}

	readers.Wait()
	return context.Cause(ctx)
}
