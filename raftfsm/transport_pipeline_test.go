package raftfsm

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/transport"
)

// anyMember is a transport.Member that accepts every other anyMember.
type anyMember struct{ id raft.ServerID }

func (anyMember) ClusterID() string                                                    { return "any" }
func (m anyMember) LocalID() raft.ServerID                                             { return m.id }
func (anyMember) PeerAddress(_ raft.ServerID, a raft.ServerAddress) raft.ServerAddress { return a }
func (anyMember) ValidID(raft.ServerID) bool                                           { return true }
func (anyMember) Handshake(uint64) transport.Handshake                                 { return transport.Handshake{} }
func (anyMember) CheckHandshake(raft.ServerID, transport.Handshake) error              { return nil }

func (anyMember) RejectionError(_ string, _ int, reason string) error { return errors.New(reason) }

// rejectingTransport rejects some appends, as a follower with a different log does.
type rejectingTransport struct {
	*transport.Router
	remaining *atomic.Int32
	consumer  chan raft.RPC
}

func (r *rejectingTransport) Consumer() <-chan raft.RPC { return r.consumer }

func (r *rejectingTransport) run(done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case rpc := <-r.Router.Consumer():
			if a, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && r.remaining.Load() > 0 {
				r.remaining.Add(-1)
				rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: a.RPCHeader, Term: a.Term, LastLog: a.PrevLogEntry, NoRetryBackoff: true}, nil)
				continue
			}
			select {
			case r.consumer <- rpc:
			case <-done:
				return
			}
		}
	}
}

// A follower repeatedly rejects appends while the leader has more to send. It must still catch up,
// and the leader must still shut down.
func TestReplication_ContinuesAfterRejections(t *testing.T) {
	bubble(t, func(t *testing.T) {
		stopped := make(chan struct{})
		t.Cleanup(func() { close(stopped) }) // runs after the members have stopped
		c := newCluster(t, 3, nil)
		refusals := make(map[string]*atomic.Int32)
		for _, m := range c.members {
			ident, err := loadOrCreateMemberFile(m.dir, m.id)
			if err != nil {
				t.Fatal(err)
			}
			layer := transport.NewLayer(m.addr, anyMember{ident.ServerID()}, m.dial)
			r := &rejectingTransport{transport.NewRaftTransport(layer, slog.New(slog.DiscardHandler)), new(atomic.Int32), make(chan raft.RPC)}
			refusals[m.addr], m.upgrade = r.remaining, layer
			go r.run(stopped)
			m.start(func(o *Options) { o.Transport = func(Identity) (raft.Transport, error) { return r, nil } })
		}
		c.ready()
		follower := c.followers()[0]
		l := load{c: c}
		l.start(8)
		for range 20 {
			refusals[follower.addr].Store(3)
			l.awaitMore(100)
		}
		l.end()
		c.awaitCounts(l.acked)
		c.leader().stop()
	})
}
