package transport

import (
	"log/slog"
	"maps"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// startVoter runs a member that grants every vote, and returns its address.
func startVoter(t *testing.T, id raft.ServerID) raft.ServerAddress {
	t.Helper()
	layer, address := serveLayer(t, fakeMember{cluster: "c1", id: id})
	router := NewRaftTransport(layer, slog.New(slog.DiscardHandler))
	t.Cleanup(func() { router.Close() })

	go func() {
		for {
			select {
			case rpc := <-router.Consumer():
				rpc.Respond(&raft.RequestVoteResponse{Granted: true}, nil)
			case <-t.Context().Done():
				return
			}
		}
	}()
	return raft.ServerAddress(address)
}

func TestRouter_ClosesOnlyUnusedConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := serverID("b", uuidB)
		before := raft.Server{ID: b, Address: startVoter(t, b)}
		moved := raft.Server{ID: b, Address: startVoter(t, b)}

		layer := dialer(t, "c1")
		router := NewRaftTransport(layer, slog.New(slog.DiscardHandler))
		defer router.Close()
		call := func(s raft.Server) error {
			return router.RequestVote(s.ID, s.Address, new(raft.RequestVoteRequest), new(raft.RequestVoteResponse))
		}
		connsAfterCall := func(s raft.Server) map[*raftConn]struct{} {
			t.Helper()
			if err := call(s); err != nil {
				t.Fatalf("RequestVote to %s = %v", s.Address, err)
			}

			layer.mu.Lock()
			defer layer.mu.Unlock()
			return maps.Clone(layer.conns)
		}

		want := connsAfterCall(moved)
		connsAfterCall(before)
		router.CloseUnused([]raft.Server{moved})
		if got := connsAfterCall(moved); !maps.Equal(got, want) {
			t.Errorf("the connections are %v, want only the first one to the new address, %v", got, want)
		}

		// Raft still sends to a member that it is removing.
		if got := connsAfterCall(before); len(got) != 2 {
			t.Errorf("%d connections after a request to the old address, want 2", len(got))
		}

		router.Close()
		if err := call(moved); err == nil {
			t.Error("RequestVote after Close = nil, want an error")
		}
	})
}
