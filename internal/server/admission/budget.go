package admission

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// byteBudget is a weighted FIFO semaphore that admits a waiter whenever any capacity is free. Usage
// can therefore exceed the capacity by one reservation. In return, a very large reservation does
// not have to wait until all others are released.
type byteBudget struct {
	mu            sync.Mutex // guards the fields below and the sizes of all reservations
	capacityBytes int64
	usedBytes     int64
	waiters       list.List // queue of the *Reservation values that wait for capacity; empty while capacity is free
}

// Reservation is a number of bytes held in a budget. A nil Reservation holds nothing.
type Reservation struct {
	budget    *byteBudget
	sizeBytes int64
	admitted  chan struct{} // closed when the reservation is granted after waiting in the queue
}

// reserve waits for capacity and reserves size bytes. It returns nil if the timeout expires or ctx
// ends first.
func (b *byteBudget) reserve(ctx context.Context, size int64, timeout time.Duration) *Reservation {
	r := &Reservation{budget: b, sizeBytes: size}
	b.mu.Lock()
	if b.usedBytes < b.capacityBytes {
		b.usedBytes += size
		b.mu.Unlock()
		return r
	}
	r.admitted = make(chan struct{})
	queued := b.waiters.PushBack(r)
	b.mu.Unlock()

	select {
	case <-r.admitted:
	case <-time.After(timeout):
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case <-r.admitted: // check again, because the reservation may have been granted just as the wait ended
		return r
	default:
		b.waiters.Remove(queued)
		return nil
	}
}

// admitQueued grants free capacity to queued reservations. The caller holds mu.
func (b *byteBudget) admitQueued() {
	for b.usedBytes < b.capacityBytes && b.waiters.Len() > 0 {
		r := b.waiters.Remove(b.waiters.Front()).(*Reservation)
		b.usedBytes += r.sizeBytes
		close(r.admitted)
	}
}

func (b *byteBudget) loadUsedBytes() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.usedBytes
}

// Shrink reduces the reservation to size bytes, and returns the rest to the budget. A reservation
// never grows, because holders that wait for more could deadlock.
func (r *Reservation) Shrink(size int64) {
	if r == nil {
		return
	}
	b := r.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if size < r.sizeBytes {
		b.usedBytes -= r.sizeBytes - size
		r.sizeBytes = size
		b.admitQueued()
	}
}

// Release returns the whole reservation. It is idempotent.
func (r *Reservation) Release() { r.Shrink(0) }
