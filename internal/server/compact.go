package server

import (
	"context"
	"fmt"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// compactPollTimeout is how long one Compact request waits for the compaction. It is shorter than a
// client's timeout for one attempt; clients poll until the compaction is done.
const compactPollTimeout = 3 * time.Second

// compactionTracker tracks the compactions of the state file. At most one compaction runs at a
// time.
type compactionTracker struct {
	mu      sync.Mutex // guards the fields below
	latest  *compaction
	running sync.WaitGroup
}

type compaction struct {
	runNumber uint64
	done      chan struct{} // closed once result and err are set
	result    raftfsm.Compaction
	err       error
}

// Compact compacts the state file of this member. The request is never forwarded to the leader. A
// compaction can outlast a request, so it runs in the background, and the caller polls with the run
// number from the response.
func (s *Server) Compact(ctx context.Context, req *dmtv1.CompactRequest) (*dmtv1.CompactResponse, error) {
	c, err := s.findOrStartCompaction(req.GetRun())
	if err != nil {
		return nil, err
	}
	timer := time.NewTimer(compactPollTimeout)
	defer timer.Stop()
	res := &dmtv1.CompactResponse{Id: s.raftNode.ID(), Run: c.runNumber, File: "state"}
	select {
	case <-c.done:
		if c.err != nil {
			return nil, s.errMapper.Map(c.err)
		}
		res.Done, res.BytesBefore, res.BytesAfter, res.TookMs = true, c.result.Before, c.result.After, c.result.Took.Milliseconds()
	case <-timer.C:
		res.BytesCopied = new(s.raftNode.CompactionCopyBytes())
	case <-ctx.Done():
		return nil, s.errMapper.Map(ctx.Err())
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
		select {
		case <-c.done:
		default:
			return c, nil
		}
		next = c.runNumber + 1
	}
	if s.shuttingDown.Load() {
		return nil, s.errMapper.Map(fmt.Errorf("compact: %w", raftfsm.ErrClosed))
	}
	c := &compaction{runNumber: next, done: make(chan struct{})}
	t.latest = c
	t.running.Go(func() {
		defer close(c.done)
		// A compaction is never cancelled. Closing the member waits for it.
		c.result, c.err = s.raftNode.Compact(context.Background())
	})
	return c, nil
}

// wait blocks until the running compaction has finished. The server must be shutting down, so that
// no new compaction can start.
func (t *compactionTracker) wait() {
	t.mu.Lock() // The lock keeps findOrStartCompaction from adding to the WaitGroup during Wait.
	defer t.mu.Unlock()
	t.running.Wait()
}
