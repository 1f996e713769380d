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
	// shareBytes bounds an entry that calls share. None waits for others to come: who
	// has many small ones brings them together, as internal/server does.
	shareBytes = 256 << 10

	// maxInFlight entries are given to Raft before the first is applied. Raft
	// groups those that arrive while it writes into one fsync.
	maxInFlight = 16

	// maxQueued bytes wait in the proposer before calls are refused.
	maxQueued = 64 << 20

	enqueueTimeout = 5 * time.Second
)

// proposer gives entries to Raft: it is the only one that does, so that the
// first entry of a term is a Tick (or Init), and small batches share entries.
type proposer struct {
	raft    *raft.Raft
	log     *slog.Logger
	clock   func() int64            // for the next entry
	initial func() *storage.Cluster // what Init would say, nil once initialised

	queue   chan *request
	wake    chan struct{}   // leadership may have changed
	applied func(EntryInfo) // after an entry was applied

	ticks  <-chan struct{} // somebody needs the log to move
	slots  chan struct{}   // one token per entry in flight
	queued atomic.Int64    // bytes
	flying sync.WaitGroup

	shareBytes int // a benchmark sets 0, an entry per call

	// unopened says that an entry of the leader's own was not committed: the term is
	// opened again. Raft may take what comes behind one that it refused.
	unopened atomic.Bool

	refuse func(entry []byte) error // tests refuse entries in Raft's place

	// Owned by run.
	term uint64    // that was opened with a Tick
	last time.Time // when the last entry was given to Raft
}

// request is one call to Ingest or IngestMarked, or one command.
type request struct {
	payload codec.Payload // empty for a command
	count   int           // number of outcomes expected

	// command, when it is set, encodes an entry of its own instead.
	command func(clockMs int64) []byte

	// settled, when it is set, makes command an entry with no other of this leader
	// under way before or behind it. It is called when that is applied, or lost.
	settled func()

	done chan response // buffered, answered once
}

type response struct {
	outcomes []storage.Outcome
	err      error
}

func newProposer(r *raft.Raft, log *slog.Logger, clock func() int64, initial func() *storage.Cluster) *proposer {
	return &proposer{
		raft: r, log: log, clock: clock, initial: initial,
		queue: make(chan *request), wake: make(chan struct{}, 1),
		slots: make(chan struct{}, maxInFlight), last: time.Now(), shareBytes: shareBytes,
	}
}

// submit waits for the outcomes of batches.
func (p *proposer) submit(ctx context.Context, done <-chan struct{}, batches []storage.Batch) ([]storage.Outcome, error) {
	payload, err := codec.BatchPayload(batches)
	if err != nil {
		return nil, payloadError(err)
	}
	return p.ask(ctx, done, &request{payload: payload, count: len(batches), done: make(chan response, 1)})
}

// submitMarked waits for the outcomes of values with marks.
func (p *proposer) submitMarked(ctx context.Context, done <-chan struct{}, list []storage.Marked, format storage.ClusterFormat) ([]storage.Outcome, error) {
	payload, err := codec.MarkedPayload(list, format)
	if err != nil {
		return nil, payloadError(err)
	}
	return p.ask(ctx, done, &request{payload: payload, count: len(list), done: make(chan response, 1)})
}

// ask hands a request to run and waits for its answer.
func (p *proposer) ask(ctx context.Context, done <-chan struct{}, r *request) ([]storage.Outcome, error) {
	size := int64(r.payload.Size())
	if p.queued.Add(size) > maxQueued && size > 0 {
		p.queued.Add(-size)
		return nil, ErrOverloaded
	}
	defer p.queued.Add(-size)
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

// poke makes run look whether this member leads.
func (p *proposer) poke() {
	select {
	case p.wake <- struct{}{}:
	default: // one is enough
	}
}

// askTick asks the proposer for an entry, if this member leads.
func (n *Node) askTick() {
	select {
	case n.ticks <- struct{}{}:
	default: // one is enough
	}
}

// run proposes until ctx ends, and returns once nothing of its is under way.
func (p *proposer) run(ctx context.Context) {
	defer p.flying.Wait()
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
				p.open(ctx)
				continue
			case <-p.ticks:
				if p.open(ctx) {
					p.propose(ctx, codec.EncodeTick(p.clock()), nil)
				}
				continue
			case <-idle.C:
				if p.open(ctx) && time.Since(p.last) >= tickEvery {
					p.propose(ctx, codec.EncodeTick(p.clock()), nil)
				}
				continue
			case first = <-p.queue:
			}
		}
		if first.command != nil && first.settled != nil {
			p.alone(ctx, first)
			continue
		}
		if first.command != nil {
			p.open(ctx)
			p.propose(ctx, first.command(p.clock()), []*request{first})
			continue
		}
		var group []*request
		group, carry = p.gather(first)
		p.send(ctx, group)
	}
}

// alone proposes an entry after all others are applied, and lets none be encoded
// before it is.
func (p *proposer) alone(ctx context.Context, r *request) {
	p.open(ctx)
	p.flying.Wait()
	p.propose(ctx, r.command(p.clock()), []*request{r})
	p.flying.Wait()
	r.settled()
}

// open starts a term with its first entry and says whether this member leads.
func (p *proposer) open(ctx context.Context) bool {
	term := p.raft.CurrentTerm()
	if p.raft.State() != raft.Leader {
		return false
	}
	if term == p.term && !p.unopened.Swap(false) {
		return true
	}
	// The entries are under way when the next one is proposed, not committed. Should
	// Raft refuse one, what follows may come before it: batches only do once the
	// state is initialised, and to a read any entry of the term is as good as a Tick.
	p.term = term
	p.unopened.Store(false)
	if c := p.initial(); c != nil {
		p.propose(ctx, codec.EncodeInit(p.clock(), *c), nil)
	}
	p.propose(ctx, codec.EncodeTick(p.clock()), nil)
	return true
}

// gather collects requests for one entry, all that wait. One that no longer fits is
// carried into the next entry.
func (p *proposer) gather(first *request) (group []*request, carry *request) {
	group = []*request{first}
	size, count := first.payload.Size(), first.count
	for size < p.shareBytes {
		var r *request
		select {
		case r = <-p.queue:
		default:
			return group, nil
		}
		if r.command != nil || r.payload.Kind() != first.payload.Kind() || size+r.payload.Size() > p.shareBytes || count+r.count > codec.MaxBatches {
			return group, r
		}
		group = append(group, r)
		size, count = size+r.payload.Size(), count+r.count
	}
	return group, nil
}

// send proposes one entry for a group of requests.
func (p *proposer) send(ctx context.Context, group []*request) {
	p.open(ctx)
	payloads := make([]*codec.Payload, len(group))
	for i, r := range group {
		payloads[i] = &r.payload
	}
	p.propose(ctx, codec.EncodePayloads(p.clock(), payloads...), group)
}

// propose gives one entry to Raft and answers its requests when it is applied.
func (p *proposer) propose(ctx context.Context, entry []byte, group []*request) {
	select {
	case p.slots <- struct{}{}:
	case <-ctx.Done():
		answer(group, nil, ErrClosed)
		return
	}
	p.last = time.Now()
	began := p.last
	future := p.apply(entry)
	p.flying.Go(func() {
		defer func() { <-p.slots }()
		err := future.Error()
		if err != nil {
			if group == nil {
				p.log.Debug("entry of the leader was not committed", "error", err)
				p.unopened.Store(true)
			}
			answer(group, nil, p.writeError(err))
			return
		}
		p.applied(EntryInfo{Batches: batchesOf(group), Bytes: len(entry), Took: time.Since(began)})
		switch r := future.Response().(type) {
		case []storage.Outcome:
			answer(group, r, nil)
		case error:
			answer(group, nil, fmt.Errorf("%w: %w", ErrIndeterminate, r))
		default:
			answer(group, nil, nil)
		}
	})
}

// apply gives an entry to Raft.
func (p *proposer) apply(entry []byte) raft.ApplyFuture {
	if p.refuse != nil {
		if err := p.refuse(entry); err != nil {
			return refused{err}
		}
	}
	return p.raft.Apply(entry, enqueueTimeout)
}

// refused is the future of an entry that Raft did not see.
type refused struct{ err error }

func (f refused) Error() error  { return f.err }
func (f refused) Index() uint64 { return 0 }
func (f refused) Response() any { return nil }

// batchesOf counts the batches of a group; a command has none.
func batchesOf(group []*request) (n int) {
	for _, r := range group {
		if r.command == nil {
			n += r.count
		}
	}
	return n
}

// answer deals the outcomes of an entry out to its requests.
func answer(group []*request, outcomes []storage.Outcome, err error) {
	for _, r := range group {
		if err == nil && len(outcomes) < r.count {
			err = fmt.Errorf("%w: %d outcomes for %d batches", ErrIndeterminate, len(outcomes), r.count)
		}
		if err != nil {
			r.done <- response{err: err}
			continue
		}
		r.done <- response{outcomes: outcomes[:r.count:r.count]}
		outcomes = outcomes[r.count:]
	}
}

// writeError sorts Raft's errors into nothing was written, and nobody knows.
func (p *proposer) writeError(err error) error {
	switch {
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		addr, _ := p.raft.LeaderWithID()
		if p.raft.State() == raft.Leader {
			addr = "" // on the way out
		}
		return NotLeaderError{Leader: string(addr)}
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return ErrOverloaded
	default:
		return fmt.Errorf("%w: %w", ErrIndeterminate, err)
	}
}
