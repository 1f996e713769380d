package raftfsm

import (
	"log/slog"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"
)

// refusing rejects some appends, as a follower with a different log does.
type refusing struct {
	*raft.NetworkTransport
	some     *atomic.Int32
	consumer chan raft.RPC
}

func (r *refusing) Consumer() <-chan raft.RPC { return r.consumer }

func (r *refusing) run(done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case rpc := <-r.NetworkTransport.Consumer():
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
		c := newCluster(t, 3, nil)
		refusals := make(map[string]*atomic.Int32)
		for _, m := range c.members {
			id := serverID("any", uuidA)
			layer := newStreamLayer(m.addr, fixedNames{cluster: "c", id: id, targets: map[string]string{c.members[0].addr: string(id), c.members[1].addr: string(id), c.members[2].addr: string(id)}}, m.dial)
			r := &refusing{networkTransport(layer, slog.New(slog.DiscardHandler)), new(atomic.Int32), make(chan raft.RPC)}
			refusals[m.addr], m.upgrade = r.some, layer
			go r.run(t.Context().Done())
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
