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

// A member that has just started does not know the current tokens: it may be
// joining, may have missed changes, or may not have applied its log yet. It holds
// requests until it has caught up with the leader, or the leader reports that there
// are no tokens.

// SyncTokens returns when this member knows the cluster's tokens, or ctx ends.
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

// leaderHasNoTokens reports whether neither this member nor the leader has tokens.
// Catching up can take long, and a cluster without tokens need not wait for it.
func (a *Authorizer) leaderHasNoTokens(ctx context.Context, leader string) bool {
	if leader == a.cfg.Node.Address() || a.HasTokens() {
		return false
	}
	res, err := forward.Probe(ctx, a.cfg.Forwarder, leader, &dmtv1.TokensRequest{}, dmtv1connect.TrackerClient.Tokens)
	return err == nil && len(res.Msg.GetTokens()) == 0 || connect.CodeOf(err) == connect.CodeUnimplemented // the leader's version has no tokens
}

// TokensSynced reports whether this member knows the cluster's tokens.
func (a *Authorizer) TokensSynced() bool {
	select {
	case <-a.synced:
		return true
	default:
		return false
	}
}

// isIsolated reports whether the member has had no leader for so long that it falls
// back on its local tokens.
func (a *Authorizer) isIsolated() bool {
	v := a.cfg.Forwarder.Leader()
	_, formed := a.cfg.Store.Cluster()
	return formed && v.Address == "" && time.Since(v.Since) > maxTokenStaleness
}

// waitTokens waits until the tokens are synced and returns them.
func (a *Authorizer) waitTokens(r *http.Request) ([]storage.Token, error) {
	if !a.TokensSynced() && !a.isIsolated() {
		wait := forward.RetryTimeout
		if ms, err := strconv.ParseInt(r.Header.Get("Connect-Timeout-Ms"), 10, 64); err == nil && ms < wait.Milliseconds() {
			wait = time.Duration(ms) * time.Millisecond * 9 / 10 // respond with the cause before the client times out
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

const (
	// refreshInterval is the least time between two refreshes. A shorter one lets invalid
	// tokens put more load on the leader; a longer one delays their rejection.
	refreshInterval = 10 * time.Millisecond

	// refreshTimeout bounds a refresh, and the wait for the previous one.
	refreshTimeout = 2 * time.Second
)

// refreshTokens catches up with the leader. It reports whether the store has all tokens
// that existed before the call. Concurrent callers share one refresh.
func (a *Authorizer) refreshTokens(ctx context.Context) bool {
	called := time.Now()
	select {
	case a.refreshing <- struct{}{}:
		defer func() { <-a.refreshing }()
	case <-time.After(refreshTimeout):
		return false
	}
	if !a.refreshStarted.After(called) {
		time.Sleep(time.Until(a.refreshStarted.Add(refreshInterval)))
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), refreshTimeout) // others use the result
		defer cancel()
		a.refreshStarted = time.Now()
		a.refreshOK = a.cfg.Node.CatchUp(ctx, window.Linearizable) == nil
	}
	return a.refreshOK
}

func errTokensNotSynced() error {
	return api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader, RetryAfterMs: api.ShortRetryMs},
		"the member that was asked has not caught up with the cluster, and cannot know yet who may do what: ask again, or ask another one")
}
