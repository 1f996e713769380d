// Package proposer turns the writes and commands of a leader into log entries.
package proposer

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
	// DefaultSharedEntryBytes limits the size of an entry shared by several calls. The proposer
	// never waits for more calls; a caller with many small writes should coalesce them, as
	// internal/server does.
	DefaultSharedEntryBytes = 256 << 10

	// maxEntriesInFlight limits the entries that are proposed but not yet applied. Raft writes the
	// entries that arrive during one fsync together in the next.
	maxEntriesInFlight = 16

	// maxQueuedBytes limits the payload bytes of pending calls. Further calls fail with
	// ErrQueueFull.
	maxQueuedBytes = 64 << 20

	enqueueTimeout = 5 * time.Second
)

// Nothing was written after these errors. Calls also pass on the errors of Raft, of the state machine
// and of their context.
var (
	ErrQueueFull = errors.New("too many bytes are waiting to be proposed")
	ErrNotQueued = errors.New("the context ended before the proposal was queued")
	ErrStopped   = errors.New("the proposer has stopped")
)

// Raft is the part of *raft.Raft that a Proposer uses.
type Raft interface {
	State() raft.RaftState
	CurrentTerm() uint64
	Apply(entry []byte, timeout time.Duration) raft.ApplyFuture
}

// Config holds the dependencies and settings of a Proposer. All fields are required.
type Config struct {
	NextClockMs        func() int64            // returns the log clock for the next entry
	NewClusterSettings func() *storage.Cluster // returns nil once the cluster is initialised
	OnApplied          func(batches, bytes int, took time.Duration)
	Log                *slog.Logger
	Stopping           <-chan struct{} // closed to end Run
	TickInterval       time.Duration   // longest gap between two entries of a leader
	SharedEntryBytes   int             // size limit of an entry that combines several writes
}

// Proposer submits entries to Raft, and is the only caller of raft.Apply. It packs the batches of
// concurrent calls into shared log entries.
//
// It starts each term with a Tick entry, which only carries the log clock. In a new cluster, it
// first proposes an Init entry with the cluster's settings.
type Proposer struct {
	cfg Config

	queue             chan *proposal
	leadershipChanged chan struct{} // signalled when leadership may have changed

	tickRequests    chan struct{} // receives requests to commit an entry that only advances the log clock
	inFlightSlots   chan struct{} // semaphore with one token per proposed entry that is not yet applied
	queuedBytes     atomic.Int64  // total encoded size of the writes that are waiting for their result
	inFlightEntries sync.WaitGroup

	// mustRetryInitOrTick is set if one of the first entries of a term (Init or Tick) failed to
	// commit, and must be proposed again. Raft can reject one entry and still accept later ones in
	// the same term.
	mustRetryInitOrTick atomic.Bool

	activeTransfers   atomic.Int32 // number of leadership transfers in progress
	tickPostponements atomic.Int32 // number of calls of PostponeTicks that have not ended

	// These fields are owned by the goroutine of Run.
	raft           Raft
	lastTickTerm   uint64 // latest term for which the initial Tick entry has been proposed
	lastProposalAt time.Time
}

// Command is an admin command.
type Command struct {
	Encode       func(clockMs int64) []byte // returns the log entry
	OutcomeCount int                        // number of outcomes that applying the entry yields
	// OnExclusiveDone, if set, makes the command exclusive: no other entry is in flight at the same
	// time. It is called once the command is applied or has failed, before the next entry is
	// proposed.
	OnExclusiveDone func()
}

// proposal is one call to Write or Commit.
type proposal struct {
	payload      codec.Payload // encoded batches or stream values; empty for an admin command
	outcomeCount int           // number of batches or stream updates in payload, each of which gets one outcome

	command Command // zero for a write

	done chan proposalResult // receives exactly one result; buffered, so that the sender never blocks
}

type proposalResult struct {
	outcomes []storage.Outcome
	err      error
}

// New returns a Proposer. Calls that commit an entry block until Run is called.
func New(cfg Config) *Proposer {
	return &Proposer{
		cfg: cfg, queue: make(chan *proposal), leadershipChanged: make(chan struct{}, 1), tickRequests: make(chan struct{}, 1),
		inFlightSlots: make(chan struct{}, maxEntriesInFlight),
	}
}

// Write commits a payload of count batches or stream updates, and returns their outcomes.
func (p *Proposer) Write(ctx context.Context, payload codec.Payload, count int) ([]storage.Outcome, error) {
	return p.enqueueAndWait(ctx, &proposal{payload: payload, outcomeCount: count})
}

// Commit commits a command in an entry of its own, and returns its outcomes.
func (p *Proposer) Commit(ctx context.Context, c Command) ([]storage.Outcome, error) {
	return p.enqueueAndWait(ctx, &proposal{command: c, outcomeCount: c.OutcomeCount})
}

// BeginTransfer rejects writes and commands until end is called, so that the target of a leadership
// transfer can catch up and win its election. Ticks still pass.
func (p *Proposer) BeginTransfer() (end func()) {
	p.activeTransfers.Add(1)
	return func() { p.activeTransfers.Add(-1) }
}

// PostponeTicks keeps an idle leader from appending periodic ticks until end is called. Requested ones still pass.
func (p *Proposer) PostponeTicks() (end func()) {
	p.tickPostponements.Add(1)
	return func() { p.tickPostponements.Add(-1) }
}

// Backlog returns the number of entries in flight, and the payload bytes of all pending calls.
func (p *Proposer) Backlog() (entries int, bytes int64) {
	return len(p.inFlightSlots), p.queuedBytes.Load()
}

// enqueueAndWait passes a proposal to the proposer's goroutine and waits for its result.
func (p *Proposer) enqueueAndWait(ctx context.Context, r *proposal) ([]storage.Outcome, error) {
	r.done = make(chan proposalResult, 1)
	size := int64(r.payload.Size())
	if p.queuedBytes.Add(size) > maxQueuedBytes && size > 0 {
		p.queuedBytes.Add(-size)
		return nil, ErrQueueFull
	}
	defer p.queuedBytes.Add(-size)
	select {
	case p.queue <- r:
	case <-ctx.Done():
		return nil, ErrNotQueued
	case <-p.cfg.Stopping:
		return nil, ErrStopped
	}
	select {
	case resp := <-r.done:
		return resp.outcomes, resp.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// NotifyLeadershipChange wakes the run goroutine to check whether this member has become the leader.
func (p *Proposer) NotifyLeadershipChange() {
	select {
	case p.leadershipChanged <- struct{}{}:
	default: // a wake-up is already pending
	}
}

// RequestTick makes the leader commit a Tick, an entry that only advances the log clock. It
// does not block, and has no effect on a follower.
func (p *Proposer) RequestTick() {
	select {
	case p.tickRequests <- struct{}{}:
	default: // a request is already pending
	}
}

// Run proposes entries until Config.Stopping is closed, then waits for the entries in flight.
func (p *Proposer) Run(r Raft) {
	p.raft, p.lastProposalAt = r, time.Now()
	defer p.inFlightEntries.Wait()
	idle := time.NewTicker(p.cfg.TickInterval / 5)
	defer idle.Stop()
	var carry *proposal
	for {
		first := carry
		carry = nil
		if first == nil {
			select {
			case <-p.cfg.Stopping:
				return
			case <-p.leadershipChanged:
				p.proposeFirstEntriesOfTerm()
				continue
			case <-p.tickRequests:
				if p.proposeFirstEntriesOfTerm() {
					p.propose(codec.EncodeTick(p.cfg.NextClockMs()), nil)
				}
				continue
			case <-idle.C:
				isDue := p.proposeFirstEntriesOfTerm() && time.Since(p.lastProposalAt) >= p.cfg.TickInterval
				if isDue && p.tickPostponements.Load() == 0 {
					p.propose(codec.EncodeTick(p.cfg.NextClockMs()), nil)
				}
				continue
			case first = <-p.queue:
			}
		}
		p.proposeFirstEntriesOfTerm()
		switch {
		case first.command.OnExclusiveDone != nil:
			p.inFlightEntries.Wait()
			p.propose(first.command.Encode(p.cfg.NextClockMs()), []*proposal{first})
			p.inFlightEntries.Wait()
			first.command.OnExclusiveDone()
		case first.command.Encode != nil:
			p.propose(first.command.Encode(p.cfg.NextClockMs()), []*proposal{first})
		default:
			var group []*proposal
			group, carry = p.collectProposalGroup(first)
			p.proposeAsOneEntry(group)
		}
	}
}

// proposeFirstEntriesOfTerm proposes the first entries of a new term if necessary, and reports
// whether this member is the leader.
func (p *Proposer) proposeFirstEntriesOfTerm() bool {
	term := p.raft.CurrentTerm()
	if p.raft.State() != raft.Leader {
		return false
	}
	if term == p.lastTickTerm && !p.mustRetryInitOrTick.Swap(false) {
		return true
	}
	// There is no need to wait until the Init and Tick entries commit. If Raft rejects one, a later
	// entry safely becomes the first of the term: batches are not accepted until Init is applied,
	// and linearizable reads only need some entry of the term.
	p.lastTickTerm = term
	p.mustRetryInitOrTick.Store(false)
	if c := p.cfg.NewClusterSettings(); c != nil {
		p.propose(codec.EncodeInit(p.cfg.NextClockMs(), *c), nil)
	}
	p.propose(codec.EncodeTick(p.cfg.NextClockMs()), nil)
	return true
}

// collectProposalGroup returns the proposals that will share one log entry. It starts with the
// given proposal, and adds queued proposals while they fit. The second result, if not nil, was
// dequeued but did not fit, and must start the next entry.
func (p *Proposer) collectProposalGroup(first *proposal) (group []*proposal, carry *proposal) {
	group = []*proposal{first}
	size, count := first.payload.Size(), first.outcomeCount
	for size < p.cfg.SharedEntryBytes {
		var r *proposal
		select {
		case r = <-p.queue:
		default:
			return group, nil
		}
		if r.command.Encode != nil || r.payload.Kind() != first.payload.Kind() ||
			size+r.payload.Size() > p.cfg.SharedEntryBytes || count+r.outcomeCount > codec.MaxBatches {
			return group, r
		}
		group = append(group, r)
		size, count = size+r.payload.Size(), count+r.outcomeCount
	}
	return group, nil
}

// proposeAsOneEntry proposes one log entry that contains all proposals of group.
func (p *Proposer) proposeAsOneEntry(group []*proposal) {
	payloads := make([]*codec.Payload, len(group))
	for i, r := range group {
		payloads[i] = &r.payload
	}
	p.propose(codec.EncodePayloads(p.cfg.NextClockMs(), payloads...), group)
}

// propose passes one log entry to Raft. A goroutine sends the results to the proposals in group
// once the entry is applied or has failed.
func (p *Proposer) propose(entry []byte, group []*proposal) {
	select {
	case p.inFlightSlots <- struct{}{}:
	case <-p.cfg.Stopping:
		respondToProposals(group, nil, ErrStopped)
		return
	}
	p.lastProposalAt = time.Now()
	began := p.lastProposalAt
	if group != nil && p.activeTransfers.Load() > 0 {
		<-p.inFlightSlots
		respondToProposals(group, nil, raft.ErrLeadershipTransferInProgress)
		return
	}
	future := p.raft.Apply(entry, enqueueTimeout)
	p.inFlightEntries.Go(func() {
		defer func() { <-p.inFlightSlots }()
		err := future.Error()
		if err != nil {
			if group == nil {
				p.cfg.Log.Debug("tick or init entry was not committed", "error", err)
				p.mustRetryInitOrTick.Store(true)
			}
			respondToProposals(group, nil, err)
			return
		}
		p.cfg.OnApplied(countBatches(group), len(entry), time.Since(began))
		outcomes, _ := future.Response().([]storage.Outcome)
		err, _ = future.Response().(error)
		respondToProposals(group, outcomes, err)
	})
}

// countBatches returns the number of batches in a group. Commands contain no batches.
func countBatches(group []*proposal) (n int) {
	for _, r := range group {
		if r.command.Encode == nil {
			n += r.outcomeCount
		}
	}
	return n
}

// respondToProposals distributes the outcomes of a log entry, or its error, to the proposals that
// share the entry.
func respondToProposals(group []*proposal, outcomes []storage.Outcome, err error) {
	for _, r := range group {
		if err == nil && len(outcomes) < r.outcomeCount {
			err = fmt.Errorf("applying the log entry returned %d outcomes for %d batches", len(outcomes), r.outcomeCount)
		}
		if err != nil {
			r.done <- proposalResult{err: err}
			continue
		}
		r.done <- proposalResult{outcomes: outcomes[:r.outcomeCount:r.outcomeCount]}
		outcomes = outcomes[r.outcomeCount:]
	}
}
