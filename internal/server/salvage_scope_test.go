package server_test

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// A stream key does not show its metric, so a limited token could read or replace any checkpoint.
func TestHandInStreams_NeedsAnUnlimitedToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv, err := startServer(t, server.Options{Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}})
		if err != nil {
			t.Fatal(err)
		}
		defer srv.Kill()
		if err := srv.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}

		admin := newAuthClient(t, srv.Addr(), nil)
		admin.secret = admin.createToken(t, &dmtv1.Token{Name: "admin", Role: tokens.RoleAdmin})
		f := func(token *dmtv1.Token, want rejection) {
			t.Helper()
			tracker := admin.withToken(admin.createToken(t, token)).tracker()
			_, err := tracker.HandInStreams(t.Context(), new(dmtv1.HandInStreamsRequest))
			if got := rejectionOf(err); got != want {
				t.Errorf("HandInStreams with the token %v = %v, want %v", token, got, want)
			}
		}

		limited := rejection{code: "permission_denied", reason: api.ReasonLimited}
		f(&dmtv1.Token{Name: "all", Role: tokens.RoleWrite}, rejection{code: "ok"})
		f(&dmtv1.Token{Name: "metrics", Role: tokens.RoleWrite, Metrics: []string{"m"}}, limited)
		f(&dmtv1.Token{Name: "nodes", Role: tokens.RoleWrite, Nodes: []string{"n"}}, limited)
		f(&dmtv1.Token{Name: "reader", Role: tokens.RoleRead, Metrics: []string{"m"}}, limited)
	})
}
