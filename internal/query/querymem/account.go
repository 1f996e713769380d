package querymem

import (
	"context"
	"errors"
	"sync/atomic"
)

// marginDivisor sets the margin that is added to each need. A larger margin keeps more calls of Need off the
// mutex, and overstates the queries more.
const marginDivisor = 32

// ErrExhausted reports that the budget has no room for a query.
var ErrExhausted = errors.New("other queries hold the memory for queries: retry, narrow the query, or raise --query-memory")

// Use is a purpose of memory. A request reuses the memory of each, so its cost is the sum of their peaks.
// Structures that exist at the same time need different uses.
type Use uint8

// These are the uses of memory.
const (
	Patterns  Use = iota // compiled regular expressions
	Plan                 // windows, and the nodes of each group
	Nodes                // the nodes that are being read or examined
	Cover                // the stored buckets that make up the windows
	Scan                 // decoded blocks of the state file
	LabelSets            // the metrics that a query reads
	Rows                 // rows that wait to be merged
	Sketches             // merged sketches of nodes and subwindows
	Results              // results of an evaluation
	List                 // the result of one listing
	Union                // the results of several listings
	Points               // series that are kept for a further computation
	Upstream             // a response of the upstream Prometheus
	Response             // a message and its encoding
	useCount
)

// request is the state that the accounts of one request share. Budget.mu guards it.
type request struct {
	budget  *Budget
	arrival uint64

	class       *class
	heldBytes   int64              // in class; it may be a reservation, and exceed neededBytes
	slowBytes   int64              // heldBytes, if MarkSlow was called since it last changed
	neededBytes int64              // the sum of the attempt's peaks
	peakBytes   int64              // the largest neededBytes of any attempt
	wantedBytes int64              // the need to wait for; 0 unless the attempt has found no room
	cancel      context.CancelFunc // ends the attempt; nil if it cannot be repeated
	admitted    chan struct{}      // closed when the request gets its reservation

	limitBytes int64 // of the attempt's class, and so of the attempt
	basis      limitBasis
}

// Account is the memory of one request. It is safe for concurrent use. A nil Account has no limit.
type Account struct {
	*request
	peaks   [useCount]atomic.Int64
	workers []*Account // see ForWorker; guarded by Budget.mu
}

type accountKey struct{}

// Open returns an empty account, and a context that carries it. The caller must end with Shrink(0).
func (b *Budget) Open(ctx context.Context) (context.Context, *Account) {
	a := &Account{request: &request{budget: b, class: b.classes[0]}}
	a.reset()
	return context.WithValue(ctx, accountKey{}, a), a
}

// From returns the account of a request, or nil.
func From(ctx context.Context) *Account {
	a, _ := ctx.Value(accountKey{}).(*Account)
	return a
}

// ForWorker returns the context for the nth of several goroutines that read at once. Its needs add to all others
// of the request. The nth goroutine of a later group reuses its memory.
func ForWorker(ctx context.Context, n int) context.Context {
	a := From(ctx)
	if a == nil {
		return ctx
	}

	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	for len(a.workers) <= n {
		a.workers = append(a.workers, &Account{request: a.request})
	}
	return context.WithValue(ctx, accountKey{}, a.workers[n])
}

// reset forgets the needs of an attempt, but keeps the memory that it holds. Budget.mu is held, or a is new.
func (a *Account) reset() {
	for i := range a.peaks {
		a.peaks[i].Store(0)
	}
	a.workers = nil
	a.neededBytes = 0
	a.wantedBytes = 0

	a.limitBytes = a.budget.process.maxQueryBytes
	a.basis = maximum
}

// Need declares that the request needs count times sizeBytes for a use. It never waits for other queries.
//
// It returns a *TooLargeError if the request would not fit even on its own, and the need then does not count.
// If there is no room for now, it cancels the current attempt of Run and returns ErrExhausted.
func (a *Account) Need(use Use, count, sizeBytes int) error {
	bytes := int64(count) * int64(sizeBytes)
	if a == nil || bytes <= a.peaks[use].Load() {
		return nil
	}
	bytes += bytes / marginDivisor

	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	total := a.neededBytes + max(0, bytes-a.peaks[use].Load())
	if total > b.process.unmeasuredBytes && a.basis == maximum {
		a.estimateLimit()
	}

	switch {
	case total > b.process.maxQueryBytes, total > a.limitBytes && a.basis == ownCollectionAlone:
		return a.tooLargeError(use, bytes)
	case a.wantedBytes > 0 || !b.hasRoom(a.request, total):
		if a.cancel != nil {
			a.wantedBytes = max(a.wantedBytes, total)
			a.cancel()
		}
		return ErrExhausted
	}

	a.peaks[use].Store(max(a.peaks[use].Load(), bytes))
	a.neededBytes = total
	a.peakBytes = max(a.peakBytes, total)
	if total > a.heldBytes {
		b.hold(a.request, b.classOf(total), total)
	}
	return nil
}

// PeakBytes returns the most that the request has needed at once.
func (a *Account) PeakBytes() int64 {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.peakBytes
}

// Shrink returns all memory beyond the given size to the budget.
func (a *Account) Shrink(bytes int64) {
	if a == nil {
		return
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.budget.hold(a.request, a.class, min(a.heldBytes, bytes))
}

// Commit makes the current attempt of Run the last, or returns ErrExhausted if it has found no room. A
// stream calls it before it sends anything. A later need cannot wait, and fails if the process has no room for it,
// so a stream should have declared its peak.
func (a *Account) Commit() error {
	if a == nil {
		return nil
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if a.wantedBytes > 0 {
		return ErrExhausted
	}

	a.cancel = nil
	a.budget.hold(a.request, a.class, min(a.heldBytes, a.neededBytes))
	return nil
}

// MarkSlow records that a slow client keeps the memory of a. It reports whether the request must
// give way to waiting queries.
func (a *Account) MarkSlow() (delaysOthers bool) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	c := a.class
	c.slowBytes += a.heldBytes - a.slowBytes
	a.slowBytes = a.heldBytes

	// A query that waits although the share has room needs the class to drain.
	mustDrain := c.UsedBytes < c.ShareBytes
	return a.heldBytes > 0 && len(c.queue) > 0 && (mustDrain || c.slowBytes > c.ShareBytes/slowShareDivisor)
}
