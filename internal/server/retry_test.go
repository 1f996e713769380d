package server

import (
	"testing"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// startSingle starts a cluster of one member.
func startSingle(t *testing.T, l validate.Limits) *Server {
	t.Helper()
	srv, err := Start(t.Context(), Options{Listen: "127.0.0.1:0", Limits: l, Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, Tiers: window.ForeverTiers()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(srv.Kill)
	if err := srv.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return srv
}

// The first try may have been another leader's.
func TestRevokeToken_SecondTryFindsNone(t *testing.T) {
	t.Parallel()
	srv := startSingle(t, validate.Limits{})
	gone := &dmtv1.RevokeTokenRequest{Name: "gone"}
	if _, err := srv.revokeToken(t.Context(), gone); connect.CodeOf(srv.errs.Map(err)) != connect.CodeNotFound {
		t.Errorf("RevokeToken of no token = %v, want not_found", err)
	}
	if _, err := srv.revokeToken(raftfsm.Repeated(t.Context(), 0), gone); err != nil {
		t.Errorf("RevokeToken, repeated = %v", err)
	}
}
