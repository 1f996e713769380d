package admission

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// budget is a weighted semaphore that admits waiters in order while any capacity is
// left. Its use therefore exceeds the capacity by at most one reservation. In return,
// a reservation of any size is admitted without waiting for all others to end.
type budget struct {
	mu       sync.Mutex // guards the fields below and the sizes of all reservations
	capacity int64
	used     int64
	queue    list.List // of *Reservation; empty while used < capacity
}

// Reservation is a number of bytes held in a budget. A nil Reservation holds nothing.
type Reservation struct {
	budget   *budget
	size     int64
	admitted chan struct{} // closed when it leaves the queue
}

// reserve waits for capacity. It returns nil after the timeout or the end of ctx.
func (b *budget) reserve(ctx context.Context, size int64, timeout time.Duration) *Reservation {
	r := &Reservation{budget: b, size: size}
	b.mu.Lock()
	if b.used < b.capacity {
		b.used += size
		b.mu.Unlock()
		return r
	}
	r.admitted = make(chan struct{})
	queued := b.queue.PushBack(r)
	b.mu.Unlock()

	select {
	case <-r.admitted:
	case <-time.After(timeout):
	case <-ctx.Done():
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case <-r.admitted: // possibly just as the wait ended
		return r
	default:
		b.queue.Remove(queued)
		return nil
	}
}

// admitQueued hands free capacity to waiters. mu is held.
func (b *budget) admitQueued() {
	for b.used < b.capacity && b.queue.Len() > 0 {
		r := b.queue.Remove(b.queue.Front()).(*Reservation)
		b.used += r.size
		close(r.admitted)
	}
}

func (b *budget) usedBytes() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// Shrink returns everything beyond size to the budget. A reservation never grows:
// holders that wait for more could deadlock.
func (r *Reservation) Shrink(size int64) {
	if r == nil {
		return
	}
	b := r.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if size < r.size {
		b.used -= r.size - size
		r.size = size
		b.admitQueued()
	}
}

// Release returns the whole reservation. It is idempotent.
func (r *Reservation) Release() { r.Shrink(0) }
