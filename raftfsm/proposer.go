package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
)

const (
	// maxSharedEntryBytes limits the size of an entry shared by several calls. The proposer never
	// waits for more calls; a caller with many small writes should coalesce them, as
	// internal/server does.
	maxSharedEntryBytes = 256 << 10

	// maxInFlight limits the entries that are proposed but not yet applied. Raft writes the entries
	// that arrive during one fsync together in the next.
	maxInFlight = 16

	// maxQueuedBytes limits the payload bytes of pending calls. Further calls fail with
	// ErrOverloaded.
	maxQueuedBytes = 64 << 20

	enqueueTimeout = 5 * time.Second
)

// proposer is the only caller of raft.Apply. It ensures that the first command of a term is a Tick
// (or Init), and packs small batches into shared entries.
type proposer struct {
	raft           *raft.Raft
	log            *slog.Logger
	clock          func() int64            // returns the log clock for the next entry
	initialCluster func() *storage.Cluster // returns the content of the Init entry, or nil once the cluster is initialised

	queue     chan *request
	wake      chan struct{}   // signalled when leadership may have changed
	onApplied func(EntryInfo) // called after an entry was applied

	ticks       <-chan struct{} // receives requests for a Tick entry
	slots       chan struct{}   // one token per entry in flight
	queuedBytes atomic.Int64    // payload bytes of pending calls
	inFlight    sync.WaitGroup

	maxSharedBytes int // size limit of a shared entry; a benchmark sets 0 for one entry per call

	// reopenTerm is set when a Tick or Init entry failed to commit, so that openTerm proposes it
	// again. Raft may accept later entries after rejecting one.
	reopenTerm atomic.Bool

	rejectEntry func(entry []byte) error // test hook: rejects an entry as if Raft had

	// These fields are owned by the run goroutine.
	openedTerm   uint64    // latest term for which the first Tick was proposed
	lastProposal time.Time // time of the latest proposal
}

// request is one call to Ingest or IngestMarked, or one command.
type request struct {
	payload codec.Payload // empty for a command
	count   int           // number of outcomes expected

	// command, if set, encodes a separate entry for this request, and payload is unused.
	command func(clockMs int64) []byte

	// afterExclusive, if set, makes the command exclusive: no other entry of this leader is in
	// flight at the same time. It is called once the entry is applied or has failed.
	afterExclusive func()

	done chan response // buffered; receives exactly one response
}

type response struct {
	outcomes []storage.Outcome
	err      error
}

func newProposer(r *raft.Raft, log *slog.Logger, clock func() int64, initial func() *storage.Cluster) *proposer {
	return &proposer{
		raft: r, log: log, clock: clock, initialCluster: initial,
		queue: make(chan *request), wake: make(chan struct{}, 1),
		slots: make(chan struct{}, maxInFlight), lastProposal: time.Now(), maxSharedBytes: maxSharedEntryBytes,
	}
}

// submit proposes batches and waits for their outcomes.
func (p *proposer) submit(ctx context.Context, done <-chan struct{}, batches []storage.Batch) ([]storage.Outcome, error) {
	payload, err := codec.BatchPayload(batches)
	if err != nil {
		return nil, payloadError(err)
	}
	return p.enqueueAndWait(ctx, done, &request{payload: payload, count: len(batches), done: make(chan response, 1)})
}

// submitMarked proposes values with their stream checkpoints and waits for the outcomes.
func (p *proposer) submitMarked(ctx context.Context, done <-chan struct{}, list []storage.Marked, format storage.ClusterFormat) ([]storage.Outcome, error) {
	payload, err := codec.MarkedPayload(list, format)
	if err != nil {
		return nil, payloadError(err)
	}
	return p.enqueueAndWait(ctx, done, &request{payload: payload, count: len(list), done: make(chan response, 1)})
}

// enqueueAndWait passes a request to the run goroutine and waits for its response.
func (p *proposer) enqueueAndWait(ctx context.Context, done <-chan struct{}, r *request) ([]storage.Outcome, error) {
	size := int64(r.payload.Size())
	if p.queuedBytes.Add(size) > maxQueuedBytes && size > 0 {
		p.queuedBytes.Add(-size)
		return nil, ErrOverloaded
	}
	defer p.queuedBytes.Add(-size)
	select {
	case p.queue <- r:
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
	case <-done:
		return nil, ErrClosed
	}
	select {
	case resp := <-r.done:
		return resp.outcomes, resp.err
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrIndeterminate, ctx.Err())
	}
}

// notify wakes the run goroutine to check whether this member has become the leader.
func (p *proposer) notify() {
	select {
	case p.wake <- struct{}{}:
	default: // a wake-up is already pending
	}
}

// requestTick makes the proposer commit a Tick entry if this member is the leader. It does not
// block.
func (n *Node) requestTick() {
	select {
	case n.ticks <- struct{}{}:
	default: // a request is already pending
	}
}

// run proposes entries until ctx ends, then waits for the entries in flight.
func (p *proposer) run(ctx context.Context) {
	defer p.inFlight.Wait()
	idle := time.NewTicker(tickEvery / 5)
	defer idle.Stop()
	var carry *request
	for {
		first := carry
		carry = nil
		if first == nil {
			select {
			case <-ctx.Done():
				return
			case <-p.wake:
				p.openTerm(ctx)
				continue
			case <-p.ticks:
				if p.openTerm(ctx) {
					p.propose(ctx, codec.EncodeTick(p.clock()), nil)
				}
				continue
			case <-idle.C:
				if p.openTerm(ctx) && time.Since(p.lastProposal) >= tickEvery {
					p.propose(ctx, codec.EncodeTick(p.clock()), nil)
				}
				continue
			case first = <-p.queue:
			}
		}
		if first.command != nil && first.afterExclusive != nil {
			p.proposeExclusive(ctx, first)
			continue
		}
		if first.command != nil {
			p.openTerm(ctx)
			p.propose(ctx, first.command(p.clock()), []*request{first})
			continue
		}
		var group []*request
		group, carry = p.gatherGroup(first)
		p.proposeGroup(ctx, group)
	}
}

// proposeExclusive waits for all entries in flight, proposes the command, and waits for it before
// any other entry is encoded.
func (p *proposer) proposeExclusive(ctx context.Context, r *request) {
	p.openTerm(ctx)
	p.inFlight.Wait()
	p.propose(ctx, r.command(p.clock()), []*request{r})
	p.inFlight.Wait()
	r.afterExclusive()
}

// openTerm proposes the first entries of a new term if necessary, and reports whether this member
// is the leader.
func (p *proposer) openTerm(ctx context.Context) bool {
	term := p.raft.CurrentTerm()
	if p.raft.State() != raft.Leader {
		return false
	}
	if term == p.openedTerm && !p.reopenTerm.Swap(false) {
		return true
	}
	// These entries are not awaited, so if Raft rejects one, a later entry may become the first of
	// the term. That is safe: batches are accepted only once the state is initialised, and reads
	// need any entry of the term, not specifically a Tick.
	p.openedTerm = term
	p.reopenTerm.Store(false)
	if c := p.initialCluster(); c != nil {
		p.propose(ctx, codec.EncodeInit(p.clock(), *c), nil)
	}
	p.propose(ctx, codec.EncodeTick(p.clock()), nil)
	return true
}

// gatherGroup groups first with the waiting requests that can share its entry. It returns the first
// request that cannot as carry, to start the next entry.
func (p *proposer) gatherGroup(first *request) (group []*request, carry *request) {
	group = []*request{first}
	size, count := first.payload.Size(), first.count
	for size < p.maxSharedBytes {
		var r *request
		select {
		case r = <-p.queue:
		default:
			return group, nil
		}
		if r.command != nil || r.payload.Kind() != first.payload.Kind() || size+r.payload.Size() > p.maxSharedBytes || count+r.count > codec.MaxBatches {
			return group, r
		}
		group = append(group, r)
		size, count = size+r.payload.Size(), count+r.count
	}
	return group, nil
}

// proposeGroup proposes one entry for a group of requests.
func (p *proposer) proposeGroup(ctx context.Context, group []*request) {
	p.openTerm(ctx)
	payloads := make([]*codec.Payload, len(group))
	for i, r := range group {
		payloads[i] = &r.payload
	}
	p.propose(ctx, codec.EncodePayloads(p.clock(), payloads...), group)
}

// propose passes one entry to Raft. A goroutine responds to the requests in group once the entry is
// applied or has failed.
func (p *proposer) propose(ctx context.Context, entry []byte, group []*request) {
	select {
	case p.slots <- struct{}{}:
	case <-ctx.Done():
		respond(group, nil, ErrClosed)
		return
	}
	p.lastProposal = time.Now()
	began := p.lastProposal
	future := p.apply(entry)
	p.inFlight.Go(func() {
		defer func() { <-p.slots }()
		err := future.Error()
		if err != nil {
			if group == nil {
				p.log.Debug("tick or init entry was not committed", "error", err)
				p.reopenTerm.Store(true)
			}
			respond(group, nil, p.writeError(err))
			return
		}
		p.onApplied(EntryInfo{Batches: countBatches(group), Bytes: len(entry), Took: time.Since(began)})
		switch r := future.Response().(type) {
		case []storage.Outcome:
			respond(group, r, nil)
		case error:
			respond(group, nil, fmt.Errorf("%w: %w", ErrIndeterminate, r))
		default:
			respond(group, nil, nil)
		}
	})
}

// apply calls raft.Apply, unless the test hook rejects the entry.
func (p *proposer) apply(entry []byte) raft.ApplyFuture {
	if p.rejectEntry != nil {
		if err := p.rejectEntry(entry); err != nil {
			return rejectedFuture{err}
		}
	}
	return p.raft.Apply(entry, enqueueTimeout)
}

// rejectedFuture is the future of an entry that was rejected before it reached Raft.
type rejectedFuture struct{ err error }

func (f rejectedFuture) Error() error  { return f.err }
func (f rejectedFuture) Index() uint64 { return 0 }
func (f rejectedFuture) Response() any { return nil }

// countBatches returns the number of batches in a group. Commands contain no batches.
func countBatches(group []*request) (n int) {
	for _, r := range group {
		if r.command == nil {
			n += r.count
		}
	}
	return n
}

// respond distributes the outcomes of an entry, or its error, to the requests that share it.
func respond(group []*request, outcomes []storage.Outcome, err error) {
	for _, r := range group {
		if err == nil && len(outcomes) < r.count {
			err = fmt.Errorf("%w: entry returned %d outcomes for %d batches", ErrIndeterminate, len(outcomes), r.count)
		}
		if err != nil {
			r.done <- response{err: err}
			continue
		}
		r.done <- response{outcomes: outcomes[:r.count:r.count]}
		outcomes = outcomes[r.count:]
	}
}

// writeError translates a Raft error. The result wraps ErrIndeterminate unless the entry was
// certainly not written.
func (p *proposer) writeError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		addr, _ := p.raft.LeaderWithID()
		if p.raft.State() == raft.Leader {
			addr = "" // this leader is stepping down
		}
		return NotLeaderError{Leader: string(addr)}
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return ErrOverloaded
	default:
		return fmt.Errorf("%w: %w", ErrIndeterminate, err)
	}
}
