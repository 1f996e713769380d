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
func (a *Authorizer) SyncTokens(ctx context.Context) {
	for {
		view := a.cfg.Forwarder.Leader()
		if view.Address != "" && (a.leaderHasNoTokens(ctx, view.Address) || a.cfg.Node.CatchUp(ctx, window.Linearizable) == nil) {
			close(a.synced)
			return
		}
		select {
		case <-view.Changed.Done():
		case <-time.After(recheckInterval):
		case <-ctx.Done():
			return
		}
	}
}

// leaderHasNoTokens asks the leader whether the cluster has no tokens, as this member has none. Catching up
// may take long, and a cluster without tokens need not wait for it.
func (a *Authorizer) leaderHasNoTokens(ctx context.Context, leader string) bool {
	if leader == a.cfg.Node.Address() || a.HasTokens() {
		return false
	}
	res, err := forward.Probe(ctx, a.cfg.Forwarder, leader, &dmtv1.TokensRequest{}, dmtv1connect.TrackerClient.Tokens)
	return err == nil && len(res.Msg.GetTokens()) == 0 || connect.CodeOf(err) == connect.CodeUnimplemented // it is from before there were any
}

func (a *Authorizer) TokensSynced() bool {
	select {
	case <-a.synced:
		return true
	default:
		return false
	}
}

// isIsolated reports whether nobody can tell this member of tokens: it finds no leader. It goes by
// those that it has then.
func (a *Authorizer) isIsolated() bool {
	v := a.cfg.Forwarder.Leader()
	_, formed := a.cfg.Store.Cluster()
	return formed && v.Address == "" && time.Since(v.Since) > maxTokenStaleness
}

// waitTokens returns the tokens of the cluster, and holds a request until this member knows them.
func (a *Authorizer) waitTokens(r *http.Request) ([]storage.Token, error) {
	if !a.TokensSynced() && !a.isIsolated() {
		wait := forward.RetryTimeout
		if ms, err := strconv.ParseInt(r.Header.Get("Connect-Timeout-Ms"), 10, 64); err == nil && ms < wait.Milliseconds() {
			wait = time.Duration(ms) * time.Millisecond * 9 / 10 // an error that explains is worth more than the caller's time-out
		}
		ctx, cancel := context.WithTimeout(r.Context(), wait)
		defer cancel()
		select {
		case <-a.synced:
		case <-ctx.Done():
			return nil, errTokensNotSynced()
		}
	}
	return a.cfg.Store.Tokens(), nil
}

func errTokensNotSynced() error {
	return api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader, RetryAfterMs: api.ShortRetryMs},
		"the member that was asked has not caught up with the cluster, and cannot know yet who may do what: ask again, or ask another one")
}
