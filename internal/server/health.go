package server

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"
	"connectrpc.com/grpchealth"

	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// healthService serves the health checks of a member or a gateway.
type healthService struct {
	checkLive  func() error
	checkReady func(ctx context.Context, requireLeader bool) error
}

// serveHealthz is the liveness check. It responds with 200 while the member works, and with 503
// after a fatal error such as a broken disk. It ignores the state of the cluster, so that a
// supervisor does not kill members during a cluster outage.
func (s healthService) serveHealthz(w http.ResponseWriter, _ *http.Request) {
	writeHealthResponse(w, s.checkLive())
}

// serveReadyz is the readiness check. It responds with 200 if the member belongs to a cluster with
// a leader, follows that leader, has the current tokens, and is not awaiting a repair, replaced by a
// restore, or shutting down. With ?noleader it does not require a leader, which suits rolling restarts.
func (s healthService) serveReadyz(w http.ResponseWriter, r *http.Request) {
	writeHealthResponse(w, s.checkReady(r.Context(), !r.URL.Query().Has("noleader")))
}

func writeHealthResponse(w http.ResponseWriter, err error) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = fmt.Fprintln(w, err) // fails only if the client has disconnected
		return
	}
	_, _ = fmt.Fprintln(w, "ok") // fails only if the client has disconnected
}

// checkReady returns the reason why the member cannot serve requests, or nil if it is ready.
func (s *Server) checkReady(ctx context.Context, requireLeader bool) error {
	if err := s.Err(); err != nil {
		return err
	}
	if s.shuttingDown.Load() {
		return errors.New("member is shutting down")
	}
	// At the level stale, CatchUp does not wait, and fails if the member leaves reads to healthier ones.
	if h := s.raftNode.Store().Health(); h.Halted || h.Damage != nil && s.raftNode.CatchUp(s.shutdownCtx, window.Stale) != nil {
		return errors.New("state file is damaged and awaits repair")
	}
	if _, formed := s.raftNode.Store().Cluster(); !formed {
		return errors.New("not a member of a cluster yet")
	}
	if err := s.raftNode.Admits(); errors.Is(err, raftfsm.ErrSplitCluster) {
		return errors.New(rpcerr.Message(err))
	}
	if !requireLeader {
		return nil
	}

	if _, address := s.raftNode.Leader(); address == "" {
		return errors.New("no leader")
	}
	if !s.auth.TokensSynced() {
		return errors.New("member has not yet synchronised its access tokens with the leader")
	}
	if s.auth.HasTokens() && s.auth.IsOutdated() {
		return errors.New(`member lags too far to check access tokens, see "dmt status"`)
	}
	return s.checkFollowing(ctx)
}

const (
	// maxReadyLag is how far a ready member may lag. With a smaller value, a burst of writes takes
	// followers out of service. With a larger one, clients get outdated results for longer.
	maxReadyLag = 20 * time.Second

	// readyCatchUpTimeout limits the wait of a member that seems to lag. It allows for two of the
	// longest round trips: one to the leader, and one from there to a quorum.
	readyCatchUpTimeout = 3 * raftfsm.MaxRoundTrip
)

// checkFollowing returns an error if this member has no vote, or lags behind the entries that the others
// commit. Neither holds for a leader that has caught up, so a cluster that accepts writes has a ready member.
func (s *Server) checkFollowing(ctx context.Context) error {
	// Operators and disruption budgets stop another member once this one is ready.
	isOwnVote := func(m raftfsm.Member) bool { return m.ID == s.raftNode.ID() && m.Voter }
	if !slices.ContainsFunc(s.raftNode.Members(), isOwnVote) {
		return errors.New("member is not a voter yet")
	}

	// A follower whose disk hangs delays every read, long before its state counts as old.
	lag := s.raftNode.CheckAge(maxReadyLag)
	if leader, _ := s.raftNode.Leader(); lag == nil && leader != s.raftNode.ID() && s.raftNode.HandleHeartbeat().DiskStalled {
		lag = errors.New("a write to its log hangs")
	}
	if lag == nil {
		return nil
	}

	// An old state is still current if the cluster has committed nothing since, so ask the leader.
	ctx, cancel := context.WithTimeout(ctx, readyCatchUpTimeout)
	defer cancel()
	if err := s.raftNode.CatchUp(ctx, window.Linearizable); err != nil {
		return fmt.Errorf(`member does not keep up with the leader, see "dmt status": %w; %w`, lag, err)
	}
	return nil
}

// Check implements the gRPC health protocol. The request must name the Tracker service, or no
// service to check the whole server.
func (s healthService) Check(ctx context.Context, req *grpchealth.CheckRequest) (*grpchealth.CheckResponse, error) {
	if req.Service != "" && req.Service != dmtv1connect.TrackerName {
		return nil, connect.NewError(connect.CodeNotFound, fmt.Errorf("unknown service %q", req.Service))
	}
	status := grpchealth.StatusServing
	if s.checkReady(ctx, true) != nil {
		status = grpchealth.StatusNotServing
	}
	return &grpchealth.CheckResponse{Status: status}, nil
}
