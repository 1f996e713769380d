package server_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

func TestCompareLoad_ConcernsOnlyWhatTheTokenMayWrite(t *testing.T) {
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
		f := func(token *dmtv1.Token, nodes []string, want rejection, wantResponse *dmtv1.CompareLoadResponse) {
			t.Helper()
			now := time.Now().Unix()
			tracker := admin.withToken(admin.createToken(t, token)).tracker()
			res, err := tracker.CompareLoad(t.Context(), &dmtv1.CompareLoadRequest{Name: "m", From: now - 60, To: now, Nodes: nodes})
			if got := rejectionOf(err); got != want || err == nil && !proto.Equal(res, wantResponse) {
				t.Errorf("CompareLoad of %q with the token %v = %v, %v, want %v, %v", nodes, token, res, got, wantResponse, want)
			}
		}

		ok, limited := rejection{code: "ok"}, rejection{code: "permission_denied", reason: api.ReasonLimited}
		a, empty := []string{"a"}, new(dmtv1.CompareLoadResponse)
		f(&dmtv1.Token{Name: "all", Role: tokens.RoleWrite}, nil, ok, empty)
		f(&dmtv1.Token{Name: "own", Role: tokens.RoleWrite, Metrics: []string{"m"}, Nodes: a}, a, ok, empty)
		f(&dmtv1.Token{Name: "metric", Role: tokens.RoleWrite, Metrics: []string{"x"}}, a, limited, nil)
		f(&dmtv1.Token{Name: "node", Role: tokens.RoleWrite, Nodes: []string{"b"}}, a, limited, nil)
		f(&dmtv1.Token{Name: "reader", Role: tokens.RoleRead}, a, rejection{code: "permission_denied", reason: api.ReasonRole}, nil)

		// A limited token learns nothing about the other nodes.
		f(&dmtv1.Token{Name: "any", Role: tokens.RoleWrite, Nodes: a}, nil, ok, &dmtv1.CompareLoadResponse{MayHaveValues: true})
	})
}
