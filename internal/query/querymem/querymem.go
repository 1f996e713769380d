// Package querymem shares one memory budget among the queries of a process.
//
// The cost of a query is known only while it runs. So each request has an Account in its context, and
// the code that allocates declares its needs there. If the budget has no room, the attempt is
// cancelled and frees its memory. The request then waits for a reservation, and runs again. A waiting
// request holds neither memory nor a read transaction, so there is no deadlock.
//
// The budget is divided among classes of cost, so that cheap queries never wait for expensive ones.
// Each class has a queue in order of arrival. A query may grow while the others of its class hold less
// than the class's share. A class thus exceeds its share by at most one query, and no query is too
// large to run.
package querymem

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// DefaultBytes is the budget of a process that is sized for 1 GiB.
	DefaultBytes = 256 << 20

	// reserveFactor is the ratio of a reservation to the need that found no room. A larger value
	// restarts queries less often, and runs fewer at once.
	reserveFactor = 4

	// maxQueued limits the queue of a class. Longer queues would take all requests in flight from writes.
	maxQueued = 1000

	// maxWait limits the time until a request's last attempt. It leaves time for a response within
	// the server's write timeout.
	maxWait = time.Minute
)

// ErrExhausted reports that the budget has no room for a query.
var ErrExhausted = errors.New("other queries hold the memory for queries: retry, narrow the query, or raise --query-memory")

// Use is a purpose of memory. A request reuses the memory of each, so its cost is the sum of their peaks.
type Use uint8

// These are the uses of memory.
const (
	Scan      Use = iota // decoded blocks of the state file
	LabelSets            // the metrics that a query reads
	Rows                 // rows that wait to be merged
	Sketches             // merged sketches of nodes and subwindows
	Results              // results, and their encoding
	List                 // a listing, and its encoding
	Points               // the series of a PromQL expression
	Upstream             // a response of the upstream Prometheus
	useCount
)

// Stats describes one class of cost.
type Stats struct {
	Class                 string
	ShareBytes, UsedBytes int64
	Queued                int
	Restarts, Rejections  int64         // attempts that found no room, and those that were not repeated
	Waited                time.Duration // sum of all finished waits
}

type class struct {
	Stats
	maxQueryBytes int64
	queue         []*Account // oldest first; empty while UsedBytes < ShareBytes
}

// Budget is the memory of all queries. It is safe for concurrent use.
type Budget struct {
	stop     <-chan struct{}
	arrivals atomic.Uint64

	mu              sync.Mutex // guards the fields below and all accounts
	classes         []*class
	cache           Cache // see LendTo; may be nil
	cacheLimitBytes int64
}

// New returns a budget of sizeBytes, where 0 means DefaultBytes and a negative size has no limit. Once
// stop is closed, no query waits.
func New(sizeBytes int64, stop <-chan struct{}) *Budget {
	if sizeBytes < 0 {
		sizeBytes = math.MaxInt64
	}
	quarter := max(1, cmp.Or(sizeBytes, DefaultBytes)/4)
	return &Budget{stop: stop, classes: []*class{
		{Stats: Stats{Class: "small", ShareBytes: quarter}, maxQueryBytes: 1 << 20},
		{Stats: Stats{Class: "medium", ShareBytes: quarter}, maxQueryBytes: 16 << 20},
		{Stats: Stats{Class: "large", ShareBytes: 2 * quarter}, maxQueryBytes: math.MaxInt64},
	}}
}

// Stats returns the state of each class.
func (b *Budget) Stats() (list []Stats) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range b.classes {
		c.Queued = len(c.queue)
		list = append(list, c.Stats)
	}
	return list
}

func (b *Budget) classOf(bytes int64) *class {
	return b.classes[slices.IndexFunc(b.classes, func(c *class) bool { return bytes <= c.maxQueryBytes })]
}

// Account is the memory of one request. It is safe for concurrent use. A nil Account has no limit.
type Account struct {
	budget *Budget
	peaks  [useCount]atomic.Int64

	arrival     uint64
	class       *class
	heldBytes   int64
	wantedBytes int64              // the reservation to wait for; 0 unless the attempt has found no room
	cancel      context.CancelFunc // ends the attempt; nil if it cannot be repeated
	admitted    chan struct{}      // closed when the account gets its reservation
}

type accountKey struct{}

// Open returns an empty account, and a context that carries it. The caller must end with Shrink(0).
func (b *Budget) Open(ctx context.Context) (context.Context, *Account) {
	a := &Account{budget: b, class: b.classes[0]}
	return context.WithValue(ctx, accountKey{}, a), a
}

// From returns the account of a request, or nil.
func From(ctx context.Context) *Account {
	a, _ := ctx.Value(accountKey{}).(*Account)
	return a
}

// Need declares that the request needs count times sizeBytes for a use. It never blocks. If there is no
// room, it cancels the current attempt of Run and returns ErrExhausted.
func (a *Account) Need(use Use, count, sizeBytes int) error {
	bytes := int64(count) * int64(sizeBytes)
	if a == nil || bytes <= a.peaks[use].Load() {
		return nil
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.peaks[use].Store(max(a.peaks[use].Load(), bytes+bytes/16)) // the margin keeps most calls off the mutex
	total := a.neededBytes()
	c := a.budget.classOf(total)
	others := c.UsedBytes
	if c == a.class {
		others -= a.heldBytes
	}
	if a.wantedBytes > 0 || total > a.heldBytes && others >= c.ShareBytes && a.cancel != nil {
		a.wantedBytes = min(reserveFactor*total, c.maxQueryBytes)
		a.cancel()
		return ErrExhausted
	}
	if total > a.heldBytes {
		a.hold(c, total)
	}
	return nil
}

func (a *Account) neededBytes() (total int64) {
	for i := range a.peaks {
		total += a.peaks[i].Load()
	}
	return total
}

// hold replaces the memory that a holds, and admits the queries that then have room. Budget.mu is held.
func (a *Account) hold(c *class, bytes int64) {
	left := a.class
	left.UsedBytes -= a.heldBytes
	c.UsedBytes += bytes
	a.class, a.heldBytes = c, bytes
	for ; len(left.queue) > 0 && left.UsedBytes < left.ShareBytes; left.queue = left.queue[1:] {
		next := left.queue[0]
		next.heldBytes, next.wantedBytes = next.wantedBytes, 0
		left.UsedBytes += next.heldBytes
		close(next.admitted)
	}
	a.budget.resizeCache()
}

// Shrink returns all memory beyond the given size to the budget.
func (a *Account) Shrink(bytes int64) {
	if a != nil {
		a.budget.mu.Lock()
		defer a.budget.mu.Unlock()
		a.hold(a.class, min(a.heldBytes, bytes))
	}
}

// Commit makes the current attempt of Run the last, or returns ErrExhausted if it has found no room. A
// stream calls it before it sends anything. Later needs are always granted, so it must have declared its peak.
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
	a.hold(a.class, min(a.heldBytes, a.neededBytes()))
	return nil
}

// DelaysOthers reports whether queries are waiting for the memory that a holds.
func (a *Account) DelaysOthers() bool {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.heldBytes > 0 && len(a.class.queue) > 0
}

// Run calls attempt until all its needs are granted, and returns the result of that call. The account in
// ctx keeps the memory for the response. If the wait for memory fails, the error wraps ErrExhausted and any
// error of ctx. Calls for one account must not overlap.
func Run[T any](ctx context.Context, attempt func(context.Context) (T, error)) (zero T, _ error) {
	a := From(ctx)
	if a == nil {
		return attempt(ctx)
	}
	a.arrival = a.budget.arrivals.Add(1)
	for deadline := time.Now().Add(maxWait); ; {
		attemptCtx, cancel := context.WithCancel(ctx)
		a.beginAttempt(cancel)
		result, err := attempt(attemptCtx)
		cancel()
		if a.Commit() == nil {
			return result, err
		}
		if err := a.waitForReservation(ctx, deadline); err != nil {
			return zero, err
		}
	}
}

func (a *Account) beginAttempt(cancel context.CancelFunc) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	a.cancel, a.wantedBytes = cancel, 0
	for i := range a.peaks {
		a.peaks[i].Store(0)
	}
}

// enqueue frees the memory of an attempt, and queues for a reservation. It reports whether the queue is too long.
func (a *Account) enqueue() (full bool) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	c := a.budget.classOf(a.wantedBytes)
	at, _ := slices.BinarySearchFunc(c.queue, a, func(x, y *Account) int { return cmp.Compare(x.arrival, y.arrival) })
	if c != a.class {
		a.hold(c, 0)
	}
	c.Restarts++
	c.queue, a.admitted = slices.Insert(c.queue, at, a), make(chan struct{})
	a.hold(c, 0) // this admits a at once if there is room by now
	return at >= maxQueued
}

func (a *Account) waitForReservation(ctx context.Context, deadline time.Time) error {
	began := time.Now()
	if full := a.enqueue(); !full {
		select {
		case <-a.admitted:
		case <-ctx.Done():
		case <-a.budget.stop:
		case <-time.After(time.Until(deadline)):
		}
	}
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	c := a.class
	c.Waited += time.Since(began)
	if a.wantedBytes == 0 {
		return nil
	}
	c.Rejections++
	c.queue = slices.DeleteFunc(c.queue, func(o *Account) bool { return o == a })
	if ctx.Err() != nil {
		return fmt.Errorf("%w: %w", ctx.Err(), ErrExhausted)
	}
	return ErrExhausted
}
