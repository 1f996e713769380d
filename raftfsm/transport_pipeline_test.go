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

// refusing rejects some appends, as a follower with a different log does.
type refusing struct {
	*transport.Router
	some     *atomic.Int32
	consumer chan raft.RPC
}

func (r *refusing) Consumer() <-chan raft.RPC { return r.consumer }

func (r *refusing) run(done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case rpc := <-r.Router.Consumer():
			if a, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && r.some.Load() > 0 {
				r.some.Add(-1)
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

// A follower refuses appends while the leader has more to send, again and again. It
// gets everything in the end, and the leader stops when it is asked to.
func TestReplication_GoesOnAfterRefusals(t *testing.T) {
	bubble(t, func(t *testing.T) {
		stopped := make(chan struct{})
		t.Cleanup(func() { close(stopped) }) // runs after the members have stopped
		c := newCluster(t, 3, nil)
		refusals := make(map[string]*atomic.Int32)
		for _, m := range c.members {
			ident, err := loadMember(m.dir, m.id)
			if err != nil {
				t.Fatal(err)
			}
			layer := transport.NewLayer(m.addr, anyMember{ident.ServerID()}, m.dial)
			r := &refusing{transport.NewRaftTransport(layer, slog.New(slog.DiscardHandler)), new(atomic.Int32), make(chan raft.RPC)}
			refusals[m.addr], m.upgrade = r.some, layer
			go r.run(stopped)
			m.start(func(o *Options) { o.Transport = func(Identity) (raft.Transport, error) { return r, nil } })
		}
		c.ready()
		follower := c.followers()[0]
		l := load{c: c}
		l.start(8)
		for range 20 {
			refusals[follower.addr].Store(3)
			l.more(100)
		}
		l.end()
		c.equal(l.acked)
		c.leader().stop()
	})
}
