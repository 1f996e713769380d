package auth

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A member that was just started cannot know which tokens the cluster has: it joins, or some
// were made or revoked while it was down, or the log that says so is not applied yet. It judges
// nobody by them until it has caught up with the leader, or the leader says that there are none.

// SyncTokens closes informed once this member knows the tokens, or returns when the server ends.
func (s *Authorizer) SyncTokens(ctx context.Context) {
	for {
		view := s.cfg.Forwarder.Leader()
		if view.Address != "" && (s.hasNoTokens(ctx, view.Address) || s.cfg.Node.CatchUp(ctx, window.Linearizable) == nil) {
			close(s.informed)
			return
		}
		select {
		case <-view.Changed.Done():
		case <-time.After(lookAgain):
		case <-ctx.Done():
			return
		}
	}
}

// hasNoTokens asks the leader whether the cluster has no tokens, as this member has none. Catching up
// may take long, and a cluster without tokens need not wait for it.
func (s *Authorizer) hasNoTokens(ctx context.Context, leader string) bool {
	if leader == s.cfg.Node.Address() || s.HasTokens() {
		return false
	}
	res, err := forward.Probe(ctx, s.cfg.Forwarder, leader, &dmtv1.TokensRequest{}, dmtv1connect.TrackerClient.Tokens)
	return err == nil && len(res.Msg.GetTokens()) == 0 || connect.CodeOf(err) == connect.CodeUnimplemented // it is from before there were any
}

func (s *Authorizer) TokensSynced() bool {
	select {
	case <-s.informed:
		return true
	default:
		return false
	}
}

// isAlone reports whether nobody can tell this member of tokens: it finds no leader. It goes by
// those that it has then.
func (s *Authorizer) isAlone() bool {
	v := s.cfg.Forwarder.Leader()
	_, formed := s.cfg.Store.Cluster()
	return formed && v.Address == "" && time.Since(v.Since) > silentFor
}

// learned returns the tokens of the cluster, and holds a request until this member knows them.
func (s *Authorizer) learned(r *http.Request) ([]storage.Token, error) {
	if !s.TokensSynced() && !s.isAlone() {
		wait := forward.RetryTimeout
		if ms, err := strconv.ParseInt(r.Header.Get("Connect-Timeout-Ms"), 10, 64); err == nil && ms < wait.Milliseconds() {
			wait = time.Duration(ms) * time.Millisecond * 9 / 10 // an error that explains is worth more than the caller's time-out
		}
		ctx, cancel := context.WithTimeout(r.Context(), wait)
		defer cancel()
		select {
		case <-s.informed:
		case <-ctx.Done():
			return nil, errUninformed()
		}
	}
	return s.cfg.Store.Tokens(), nil
}

func errUninformed() error {
	return api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader, RetryAfterMs: api.ShortRetryMs},
		"the member that was asked has not caught up with the cluster, and cannot know yet who may do what: ask again, or ask another one")
}
