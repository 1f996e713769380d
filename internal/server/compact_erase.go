package server

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// maxErasureRestarts is how often an erasure may begin again after an error, such as a change of leader. More
// restarts outlast more elections, but delay a compaction whose erasure fails each time.
const maxErasureRestarts = 3

// erasureRun is a sweep of unused names that the leader runs for one compaction, of any member.
type erasureRun struct {
	requestID uint64
	done      chan struct{} // closed once result and err are set
	result    raftfsm.Erasure
	err       error
}

// eraseNames makes the leader erase the unused names, and waits for the result. A new leader begins again.
func (s *Server) eraseNames(ctx context.Context) (*dmtv1.EraseNamesResponse, error) {
	req := &dmtv1.EraseNamesRequest{ClusterId: s.raftNode.ClusterID(), Id: rand.Uint64()}
	askLeader := func(ctx context.Context, c *peer.Clients, req *dmtv1.EraseNamesRequest) (*dmtv1.EraseNamesResponse, error) {
		return c.Peer.EraseNames(ctx, req)
	}
	return awaitErasure(ctx, s.forwarder, func(ctx context.Context) (*dmtv1.EraseNamesResponse, error) {
		return forward.Attempt(ctx, s.forwarder, false, req, s.pollErasure, askLeader)
	})
}

// awaitErasure polls until an erasure is done. A poll that follows an error restarts the erasure.
func awaitErasure(
	ctx context.Context, f *forward.Forwarder, poll func(context.Context) (*dmtv1.EraseNamesResponse, error),
) (*dmtv1.EraseNamesResponse, error) {
	for restarts := 0; ; {
		var lastErr error
		res, err := forward.Retry(ctx, f, false, func(ctx context.Context) (*dmtv1.EraseNamesResponse, error) {
			res, err := poll(ctx)
			lastErr = cmp.Or(err, lastErr)
			return res, err
		})
		if err != nil || res.GetErasure() != nil {
			return res, err
		}

		if lastErr != nil {
			restarts++
		}
		if restarts > maxErasureRestarts {
			return nil, lastErr
		}
	}
}

// EraseNames erases the unused names for a follower that is about to compact its files.
func (p peerService) EraseNames(ctx context.Context, req *dmtv1.EraseNamesRequest) (*dmtv1.EraseNamesResponse, error) {
	if err := p.checkClusterID(req.GetClusterId()); err != nil {
		return nil, err
	}
	res, err := p.pollErasure(ctx, req)
	return res, p.errMapper.Map(err)
}

// pollErasure returns the result of the request's erasure, or an empty response if that is not done yet.
func (s *Server) pollErasure(ctx context.Context, req *dmtv1.EraseNamesRequest) (*dmtv1.EraseNamesResponse, error) {
	run, err := s.findOrStartErasure(req.GetId())
	if err != nil {
		return nil, err
	}

	select {
	case <-run.done:
	case <-time.After(compactPollTimeout):
		return new(dmtv1.EraseNamesResponse), nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	switch {
	case run.requestID != req.GetId(): // it may have begun before the caller's delete
		return new(dmtv1.EraseNamesResponse), nil
	case run.err != nil:
		return nil, run.err
	}

	kept := run.result.Kept
	return &dmtv1.EraseNamesResponse{Index: run.result.Index, Erasure: &dmtv1.Erasure{
		LabelSets: uint64(run.result.LabelSets), Nodes: uint64(run.result.Nodes),
		KeptLabelSetsWithValues: uint64(kept.LabelSetsWithValues), KeptNodesWithValues: uint64(kept.NodesWithValues),
		KeptQuarantined: uint64(kept.Quarantined), KeptWritten: uint64(kept.Written),
	}}, nil
}

// findOrStartErasure returns the running erasure, which may belong to another request, or the successful one of this
// request. Otherwise it starts one.
func (s *Server) findOrStartErasure(requestID uint64) (*erasureRun, error) {
	t := &s.compactions
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.shuttingDown.Load() {
		return nil, fmt.Errorf("erase names: %w", raftfsm.ErrClosed)
	}
	if run := t.latestErasure; run != nil && (!isClosed(run.done) || run.requestID == requestID && run.err == nil) {
		return run, nil
	}

	run := &erasureRun{requestID: requestID, done: make(chan struct{})}
	t.latestErasure = run
	t.running.Go(func() {
		defer close(run.done)
		run.result, run.err = s.raftNode.PreparePurge(s.shutdownCtx, s.receiver.ListWaiting)
	})
	return run, nil
}
