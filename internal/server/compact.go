package server

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// compactPollTimeout is how long one request waits for a compaction or an erasure. It is shorter than the
// timeout of a client or follower for one attempt; they poll until the work is done.
const compactPollTimeout = 3 * time.Second

// compactionTracker tracks the compactions of this member, and the erasures that it runs as the leader. At most one
// of each runs at a time.
type compactionTracker struct {
	mu            sync.Mutex // guards the fields below, and compaction.isJoined
	latest        *compaction
	latestErasure *erasureRun
	running       sync.WaitGroup
}

type compaction struct {
	runNumber    uint64
	erasedBefore uint64        // the member's ErasedNameCount at the start
	isJoined     bool          // a second request waits for the current pass
	done         chan struct{} // closed, under the tracker's lock, once the fields below are set

	erasure *dmtv1.Erasure // nil unless the names were erased, and the purge has run
	result  raftfsm.Purge
	err     error
}

// Compact compacts the files of this member. The request is never forwarded to the leader. A
// compaction can outlast a request, so it runs in the background, and the caller polls with the run
// number from the response.
func (s *Server) Compact(ctx context.Context, req *dmtv1.CompactRequest) (*dmtv1.CompactResponse, error) {
	c, err := s.findOrStartCompaction(req.GetRun())
	if err != nil {
		return nil, err
	}

	select {
	case <-c.done:
	case <-time.After(compactPollTimeout):
		copied := s.raftNode.CompactionCopyBytes()
		return &dmtv1.CompactResponse{
			Id: s.raftNode.ID(), Run: c.runNumber, File: "state", BytesCopied: &copied,
			RemovalBacklog: uint64(s.raftNode.Store().Stats().RemovalBacklog), NamesErased: s.raftNode.ErasedNameCount() - c.erasedBefore,
		}, nil
	case <-ctx.Done():
		return nil, s.errMapper.Map(ctx.Err())
	}
	if c.err != nil {
		return nil, s.errMapper.Map(c.err)
	}

	describe := func(file string, r raftfsm.Compaction) *dmtv1.CompactResponse {
		return &dmtv1.CompactResponse{
			Id: s.raftNode.ID(), Run: c.runNumber, File: file, Done: true, BytesBefore: r.Before, BytesAfter: r.After, TookMs: r.Took.Milliseconds(),
		}
	}
	res := describe("state", c.result.State)
	res.Erasure = c.erasure
	res.DamagedBytesRemoved = c.result.DamagedBytes
	if c.result.Log.Before > 0 {
		res.Log = describe("log", c.result.Log)
	}

	switch {
	case c.result.Incomplete != nil:
		res.Incomplete = rpcerr.Message(c.result.Incomplete)
	case c.erasure != nil && s.raftNode.StateReplacements() != c.result.Replacements:
		res.Incomplete = "it has since received the state file of another member"
	}
	return res, nil
}

// findOrStartCompaction returns the compaction that a Compact request refers to. A client that
// polls passes the compaction's number as run. The number 0 selects the running compaction, and
// starts one if necessary.
func (s *Server) findOrStartCompaction(run uint64) (*compaction, error) {
	t := &s.compactions
	t.mu.Lock()
	defer t.mu.Unlock()
	if run != 0 {
		if t.latest == nil || t.latest.runNumber != run {
			return nil, api.FieldError(connect.CodeNotFound, api.Detail(api.ReasonUnknownRun, "run", ""),
				"compaction %d is unknown: the member has restarted or has begun another compaction since", run)
		}
		return t.latest, nil
	}
	next := uint64(1)
	if c := t.latest; c != nil {
		if !isClosed(c.done) {
			c.isJoined = true
			return c, nil
		}
		next = c.runNumber + 1
	}
	if s.shuttingDown.Load() {
		return nil, s.errMapper.Map(fmt.Errorf("compact: %w", raftfsm.ErrClosed))
	}
	c := &compaction{runNumber: next, erasedBefore: s.raftNode.ErasedNameCount(), done: make(chan struct{})}
	t.latest = c
	t.running.Go(func() { s.runCompaction(c) })
	return c, nil
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// runCompaction sets the results of c. No request cancels it, and closing the member waits for its copy.
func (s *Server) runCompaction(c *compaction) {
	for isDone := false; !isDone; {
		lastRemoval := s.raftNode.LastRemovalIndex()
		earlier, damagedBytes := c.erasure, c.result.DamagedBytes
		c.erasure, c.result, c.err = s.compactFiles(s.shutdownCtx)

		// The response covers all passes.
		c.result.DamagedBytes += damagedBytes
		if c.erasure != nil {
			c.erasure.LabelSets += earlier.GetLabelSets()
			c.erasure.Nodes += earlier.GetNodes()
		}

		// A caller who has joined expects that its earlier deletes are covered.
		s.compactions.mu.Lock()
		isDone = c.err != nil || !c.isJoined || s.raftNode.LastRemovalIndex() == lastRemoval
		c.isJoined = false
		if isDone {
			close(c.done)
		}
		s.compactions.mu.Unlock()
	}
}

// compactFiles erases the unused names, and purges this member of them. If no name can be erased, it compacts only
// the state file, because the caller may need the disk space. The erasure is then nil.
func (s *Server) compactFiles(ctx context.Context) (erasure *dmtv1.Erasure, p raftfsm.Purge, err error) {
	erased, err := s.eraseNames(ctx)
	if err != nil {
		p.Incomplete = fmt.Errorf("the leader has not erased them: %w", err)
		p.State, err = s.raftNode.Compact(ctx)
		return nil, p, err
	}

	if p, err = s.raftNode.Purge(ctx, erased.GetIndex()); err != nil {
		return nil, p, err
	}
	if p.Incomplete == nil {
		p.Incomplete = s.forgetDeletedSenders(ctx)
	}
	return erased.GetErasure(), p, nil
}

// forgetDeletedSenders takes the deleted names out of this member's part of "dmt senders".
func (s *Server) forgetDeletedSenders(ctx context.Context) error {
	table := s.rejectionReporter.Table
	names := table.DeletedNames()
	if len(names) > 0 {
		withValues, err := s.raftNode.Store().Names(ctx, storage.Filter{Names: names})
		if err != nil {
			return fmt.Errorf(`"dmt senders" may list them: %w`, err)
		}
		names = slices.DeleteFunc(names, func(name string) bool {
			_, hasValues := withValues[name]
			return hasValues
		})
	}

	table.ForgetDeleted(names)
	return nil
}

// wait blocks until the running compaction and erasure have finished. The server must be shutting down.
func (t *compactionTracker) wait() {
	// A later holder of the lock sees the shutdown, and adds nothing to the WaitGroup.
	t.mu.Lock()
	t.latestErasure = nil
	t.mu.Unlock()

	t.running.Wait()
}
