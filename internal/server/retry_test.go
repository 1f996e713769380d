package server

import (
	"testing"
	"testing/synctest"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// startSingleMember starts a one-member cluster on an in-memory network. It works inside and
// outside a synctest bubble.
func startSingleMember(t *testing.T) (*Server, *memnet.Network) {
	t.Helper()
	network := new(memnet.Network)
	l, err := network.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv, err := Start(t.Context(), Options{Listener: l, Dial: network.Dial, Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(srv.Kill)
	if err := srv.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return srv, network
}

// A retried revocation succeeds although the token is gone, because a previous leader may have
// applied the first attempt.
func TestRevokeToken_RetrySucceedsWithoutTheToken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv, _ := startSingleMember(t)
		gone := &dmtv1.RevokeTokenRequest{Name: "gone"}
		if _, err := srv.revokeToken(t.Context(), gone); connect.CodeOf(srv.errMapper.Map(err)) != connect.CodeNotFound {
			t.Errorf("RevokeToken of no token = %v, want not_found", err)
		}
		if _, err := srv.revokeToken(raftfsm.Repeated(t.Context(), 0), gone); err != nil {
			t.Errorf("RevokeToken, repeated = %v", err)
		}
	})
}
