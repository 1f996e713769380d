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

// compactFor is how long one request waits for a compaction: less than what clients give
// one try. They ask again.
const compactFor = 3 * time.Second

// compactions are those of this process, of which one runs at a time.
type compactions struct {
	mu     sync.Mutex // guards the fields below
	latest *compaction
	work   sync.WaitGroup
}

type compaction struct {
	run    uint64
	done   chan struct{} // closed when the two below are set
	result raftfsm.Compaction
	err    error
}

// Compact compacts the file of this member; it is never passed on. A compaction
// lasts longer than a request may, so that it runs beside it, and the caller comes
// back with its number.
func (s *Server) Compact(ctx context.Context, req *connect.Request[dmtv1.CompactRequest]) (*connect.Response[dmtv1.CompactResponse], error) {
	c, err := s.compaction(req.Msg.GetRun())
	if err != nil {
		return nil, err
	}
	timer := time.NewTimer(compactFor)
	defer timer.Stop()
	res := &dmtv1.CompactResponse{Id: s.node.ID(), Run: c.run, File: "state"}
	select {
	case <-c.done:
		if c.err != nil {
			return nil, s.errs.Map(c.err)
		}
		res.Done, res.BytesBefore, res.BytesAfter, res.TookMs = true, c.result.Before, c.result.After, c.result.Took.Milliseconds()
	case <-timer.C:
	case <-ctx.Done():
		return nil, s.errs.Map(ctx.Err())
	}
	return connect.NewResponse(res), nil
}

// compaction returns the one of a number, for 0 the one that runs, else a new one.
func (s *Server) compaction(run uint64) (*compaction, error) {
	t := &s.compactions
	t.mu.Lock()
	defer t.mu.Unlock()
	if run != 0 {
		if t.latest == nil || t.latest.run != run {
			return nil, api.Error(connect.CodeNotFound, api.Detail(api.ReasonUnknownRun, "run", ""),
				"run: %d is not known here: the member was started again, or compacted since", run)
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
		next = c.run + 1
	}
	if s.closing.Load() {
		return nil, s.errs.Map(fmt.Errorf("compact: %w", raftfsm.ErrClosed))
	}
	c := &compaction{run: next, done: make(chan struct{})}
	t.latest = c
	t.work.Go(func() {
		defer close(c.done)
		// Nobody cuts a copy short; closing the member waits for it.
		c.result, c.err = s.node.Compact(context.Background())
	})
	return c, nil
}

// wait returns when no compaction runs. Nobody may begin one any more.
func (t *compactions) wait() {
	t.mu.Lock() // whoever began one has it counted
	defer t.mu.Unlock()
	t.work.Wait()
}
