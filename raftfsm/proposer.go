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
	// maxCoalescedEntryBytes limits the size of an entry shared by several calls. The proposer
	// never waits for more calls; a caller with many small writes should coalesce them, as
	// internal/server does.
	maxCoalescedEntryBytes = 256 << 10

	// maxEntriesInFlight limits the entries that are proposed but not yet applied. Raft writes the
	// entries that arrive during one fsync together in the next.
	maxEntriesInFlight = 16

	// maxQueuedBytes limits the payload bytes of pending calls. Further calls fail with
	// ErrOverloaded.
	maxQueuedBytes = 64 << 20

	enqueueTimeout = 5 * time.Second
)

// proposer submits entries to Raft, and is the only caller of raft.Apply. It packs the batches of
// concurrent calls into shared log entries.
//
// It starts each term with a Tick entry, which only carries the log clock. In a new cluster, it
// first proposes an Init entry with the cluster's settings.
type proposer struct {
	raft        *raft.Raft
	log         *slog.Logger
	nextClockMs func() int64 // returns the log clock for the next entry
	// returns the settings of a new cluster, or nil once the cluster is initialised
	newClusterSettings func() *storage.Cluster

	queue             chan *proposal
	leadershipChanged chan struct{}   // signalled when leadership may have changed
	onApplied         func(EntryInfo) // called after an entry was applied

	tickRequests    <-chan struct{} // receives requests to commit an entry that only advances the log clock
	inFlightSlots   chan struct{}   // semaphore with one token per proposed entry that is not yet applied
	queuedBytes     atomic.Int64    // total encoded size of the writes that are waiting for their result
	inFlightEntries sync.WaitGroup

	// maxCoalescedEntryBytes limits the size of a log entry that combines several writes. A
	// benchmark sets 0 to give each write its own entry.
	maxCoalescedEntryBytes int

	// mustRetryInitOrTick is set if one of the first entries of a term (Init or Tick) failed to
	// commit, and must be proposed again. Raft can reject one entry and still accept later ones in
	// the same term.
	mustRetryInitOrTick atomic.Bool

	activeTransfers atomic.Int32 // number of leadership transfers in progress; see Node.transferLeadershipTo

	injectProposalError func(entry []byte) error // test hook: a non-nil error fails the proposal as if Raft had rejected it

	// These fields are owned by the run goroutine.
	lastTickTerm   uint64 // latest term for which the initial Tick entry has been proposed
	lastProposalAt time.Time
}

// proposal is one call to Ingest or IngestMarked, or one command.
type proposal struct {
	payload      codec.Payload // encoded batches or stream values; empty for an admin command
	outcomeCount int           // number of batches or stream updates in payload, each of which gets one outcome

	// encodeCommand is set only for an admin command. It returns the command's log entry, which no
	// other proposal shares.
	encodeCommand func(clockMs int64) []byte

	// onExclusiveDone, if set, makes the command exclusive: no other entry is in flight at the same
	// time. It is called once the command is applied or has failed, before the next entry is
	// proposed.
	onExclusiveDone func()

	done chan proposalResult // receives exactly one result; buffered, so that the sender never blocks
}

type proposalResult struct {
	outcomes []storage.Outcome
	err      error
}

func newProposer(r *raft.Raft, log *slog.Logger, clock func() int64, initial func() *storage.Cluster) *proposer {
	return &proposer{
		raft: r, log: log, nextClockMs: clock, newClusterSettings: initial,
		queue: make(chan *proposal), leadershipChanged: make(chan struct{}, 1),
		inFlightSlots: make(chan struct{}, maxEntriesInFlight), lastProposalAt: time.Now(), maxCoalescedEntryBytes: maxCoalescedEntryBytes,
	}
}

// submit proposes batches and waits for their outcomes.
func (p *proposer) submit(ctx context.Context, done <-chan struct{}, batches []storage.Batch) ([]storage.Outcome, error) {
	payload, err := codec.BatchPayload(batches)
	if err != nil {
		return nil, payloadError(err)
	}
	return p.enqueueAndWait(ctx, done, &proposal{payload: payload, outcomeCount: len(batches), done: make(chan proposalResult, 1)})
}

// submitStreamValues proposes values with their stream checkpoints and waits for the outcomes.
func (p *proposer) submitStreamValues(ctx context.Context, done <-chan struct{}, list []storage.Marked, format storage.ClusterFormat) ([]storage.Outcome, error) {
	payload, err := codec.MarkedPayload(list, format)
	if err != nil {
		return nil, payloadError(err)
	}
	return p.enqueueAndWait(ctx, done, &proposal{payload: payload, outcomeCount: len(list), done: make(chan proposalResult, 1)})
}

// enqueueAndWait passes a proposal to the proposer's goroutine and waits for its result.
func (p *proposer) enqueueAndWait(ctx context.Context, done <-chan struct{}, r *proposal) ([]storage.Outcome, error) {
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

// notifyLeadershipChange wakes the run goroutine to check whether this member has become the leader.
func (p *proposer) notifyLeadershipChange() {
	select {
	case p.leadershipChanged <- struct{}{}:
	default: // a wake-up is already pending
	}
}

// requestLogClockTick makes the leader commit a Tick, an entry that only advances the log clock. It
// does not block, and has no effect on a follower.
func (n *Node) requestLogClockTick() {
	select {
	case n.tickRequests <- struct{}{}:
	default: // a request is already pending
	}
}

// run proposes entries until ctx ends, then waits for the entries in flight.
func (p *proposer) run(ctx context.Context) {
	defer p.inFlightEntries.Wait()
	idle := time.NewTicker(tickInterval / 5)
	defer idle.Stop()
	var carry *proposal
	for {
		first := carry
		carry = nil
		if first == nil {
			select {
			case <-ctx.Done():
				return
			case <-p.leadershipChanged:
				p.proposeFirstEntriesOfTerm(ctx)
				continue
			case <-p.tickRequests:
				if p.proposeFirstEntriesOfTerm(ctx) {
					p.propose(ctx, codec.EncodeTick(p.nextClockMs()), nil)
				}
				continue
			case <-idle.C:
				if p.proposeFirstEntriesOfTerm(ctx) && time.Since(p.lastProposalAt) >= tickInterval {
					p.propose(ctx, codec.EncodeTick(p.nextClockMs()), nil)
				}
				continue
			case first = <-p.queue:
			}
		}
		if first.encodeCommand != nil && first.onExclusiveDone != nil {
			p.proposeExclusive(ctx, first)
			continue
		}
		if first.encodeCommand != nil {
			p.proposeFirstEntriesOfTerm(ctx)
			p.propose(ctx, first.encodeCommand(p.nextClockMs()), []*proposal{first})
			continue
		}
		var group []*proposal
		group, carry = p.collectProposalGroup(first)
		p.proposeAsOneEntry(ctx, group)
	}
}

// proposeExclusive proposes a command while no other entry is in flight. It first waits for all
// earlier entries, and returns only when the command is applied or has failed.
func (p *proposer) proposeExclusive(ctx context.Context, r *proposal) {
	p.proposeFirstEntriesOfTerm(ctx)
	p.inFlightEntries.Wait()
	p.propose(ctx, r.encodeCommand(p.nextClockMs()), []*proposal{r})
	p.inFlightEntries.Wait()
	r.onExclusiveDone()
}

// proposeFirstEntriesOfTerm proposes the first entries of a new term if necessary, and reports
// whether this member is the leader.
func (p *proposer) proposeFirstEntriesOfTerm(ctx context.Context) bool {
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
	if c := p.newClusterSettings(); c != nil {
		p.propose(ctx, codec.EncodeInit(p.nextClockMs(), *c), nil)
	}
	p.propose(ctx, codec.EncodeTick(p.nextClockMs()), nil)
	return true
}

// collectProposalGroup returns the proposals that will share one log entry. It starts with the
// given proposal, and adds queued proposals while they fit. The second result, if not nil, was
// dequeued but did not fit, and must start the next entry.
func (p *proposer) collectProposalGroup(first *proposal) (group []*proposal, carry *proposal) {
	group = []*proposal{first}
	size, count := first.payload.Size(), first.outcomeCount
	for size < p.maxCoalescedEntryBytes {
		var r *proposal
		select {
		case r = <-p.queue:
		default:
			return group, nil
		}
		if r.encodeCommand != nil || r.payload.Kind() != first.payload.Kind() || size+r.payload.Size() > p.maxCoalescedEntryBytes || count+r.outcomeCount > codec.MaxBatches {
			return group, r
		}
		group = append(group, r)
		size, count = size+r.payload.Size(), count+r.outcomeCount
	}
	return group, nil
}

// proposeAsOneEntry proposes one log entry that contains all proposals of group.
func (p *proposer) proposeAsOneEntry(ctx context.Context, group []*proposal) {
	p.proposeFirstEntriesOfTerm(ctx)
	payloads := make([]*codec.Payload, len(group))
	for i, r := range group {
		payloads[i] = &r.payload
	}
	p.propose(ctx, codec.EncodePayloads(p.nextClockMs(), payloads...), group)
}

// propose passes one log entry to Raft. A goroutine sends the results to the proposals in group
// once the entry is applied or has failed.
func (p *proposer) propose(ctx context.Context, entry []byte, group []*proposal) {
	select {
	case p.inFlightSlots <- struct{}{}:
	case <-ctx.Done():
		respondToProposals(group, nil, ErrClosed)
		return
	}
	p.lastProposalAt = time.Now()
	began := p.lastProposalAt
	future := p.applyToRaft(entry, group != nil)
	p.inFlightEntries.Go(func() {
		defer func() { <-p.inFlightSlots }()
		err := future.Error()
		if err != nil {
			if group == nil {
				p.log.Debug("tick or init entry was not committed", "error", err)
				p.mustRetryInitOrTick.Store(true)
			}
			respondToProposals(group, nil, p.translateRaftError(err))
			return
		}
		p.onApplied(EntryInfo{Batches: countBatches(group), Bytes: len(entry), Took: time.Since(began)})
		switch r := future.Response().(type) {
		case []storage.Outcome:
			respondToProposals(group, r, nil)
		case error:
			respondToProposals(group, nil, fmt.Errorf("%w: %w", ErrIndeterminate, r))
		default:
			respondToProposals(group, nil, nil)
		}
	})
}

// applyToRaft calls raft.Apply, unless a leadership transfer or the test hook rejects the entry. A
// transfer rejects only writes, so that its target can catch up. Ticks are rare and still pass.
func (p *proposer) applyToRaft(entry []byte, isWrite bool) raft.ApplyFuture {
	if isWrite && p.activeTransfers.Load() > 0 {
		return rejectedFuture{raft.ErrLeadershipTransferInProgress}
	}
	if p.injectProposalError != nil {
		if err := p.injectProposalError(entry); err != nil {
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
func countBatches(group []*proposal) (n int) {
	for _, r := range group {
		if r.encodeCommand == nil {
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
			err = fmt.Errorf("%w: applying the log entry returned %d outcomes for %d batches", ErrIndeterminate, len(outcomes), r.outcomeCount)
		}
		if err != nil {
			r.done <- proposalResult{err: err}
			continue
		}
		r.done <- proposalResult{outcomes: outcomes[:r.outcomeCount:r.outcomeCount]}
		outcomes = outcomes[r.outcomeCount:]
	}
}

// translateRaftError converts an error of raft.Apply into an error of this package. The result
// wraps ErrIndeterminate unless the entry was certainly not written.
func (p *proposer) translateRaftError(err error) error {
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
