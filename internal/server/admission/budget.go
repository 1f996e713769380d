package admission

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// fifoEvery is the share of admissions, one in this many, that ignore earlier attempts. They serve
// senders whose retries cannot be recognised. A smaller number lengthens the wait of all others.
const fifoEvery = 8

// byteBudget is a weighted semaphore that admits a waiter whenever any capacity is free. Usage can
// therefore exceed the capacity by one reservation. In return, a very large reservation does not have
// to wait until all others are released.
//
// Waiters are admitted in the order of their first attempts, so a request that keeps retrying
// eventually precedes all others.
type byteBudget struct {
	mu            sync.Mutex // guards the fields below and the sizes of all reservations
	capacityBytes int64
	usedBytes     int64
	waiters       list.List // queue of the *Reservation values that wait for capacity; empty while capacity is free
	dequeuedCount uint64
}

// Reservation is a number of bytes held in a budget. A nil Reservation holds nothing.
type Reservation struct {
	budget       *byteBudget
	sizeBytes    int64
	firstArrival time.Time     // of the request's first attempt
	admitted     chan struct{} // closed when the reservation is granted after waiting in the queue
}

// reserve waits for capacity and reserves size bytes. It returns nil if the timeout expires or ctx
// ends first.
func (b *byteBudget) reserve(ctx context.Context, size int64, firstArrival time.Time, timeout time.Duration) *Reservation {
	r := &Reservation{budget: b, sizeBytes: size, firstArrival: firstArrival}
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
		next := b.waiters.Front()
		if b.dequeuedCount++; b.dequeuedCount%fifoEvery != 0 {
			next, _ = b.oldestWaiter()
		}
		r := b.waiters.Remove(next).(*Reservation)
		b.usedBytes += r.sizeBytes
		close(r.admitted)
	}
}

// oldestWaiter returns the waiter with the earliest first attempt, or nil. The caller holds mu.
func (b *byteBudget) oldestWaiter() (oldest *list.Element, firstArrival time.Time) {
	for e := b.waiters.Front(); e != nil; e = e.Next() {
		if at := e.Value.(*Reservation).firstArrival; oldest == nil || at.Before(firstArrival) {
			oldest, firstArrival = e, at
		}
	}
	return oldest, firstArrival
}

// hasOlderWaiter reports whether a waiter made its first attempt before the given time.
func (b *byteBudget) hasOlderWaiter(than time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	oldest, at := b.oldestWaiter()
	return oldest != nil && at.Before(than)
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
