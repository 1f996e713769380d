package raftfsm

import (
	"strings"
	"testing"
)

// A server outside the join list must not form a cluster, because the listed servers form their own.
func TestBootstrap_ChecksTheJoinList(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newInmemCluster(t, 1, nil)
		f := func(desc, want string, join ...string) {
			t.Helper()
			m := c.members[0]
			n := m.start(func(o *Options) { o.Join, o.BootstrapExpect = join, len(join) })
			defer m.stop()

			peer := func(id string) Hello {
				return Hello{
					ID: id, UUID: "uuid of " + id, Life: "life of " + id, Address: id + ":1",
					Empty: true, JoinList: join, BootstrapExpect: len(join), Precision: n.o.Precision,
				}
			}
			known := map[string]Hello{"b:1": peer("b"), "alias-of-b:1": peer("b"), "c:1": peer("c"), "alias-of-a:1": n.newHello()}
			replies := make(map[string]Hello)
			for _, addr := range join {
				if reply, ok := known[addr]; ok {
					replies[addr] = reply
				}
			}

			if got := n.reasonNotToBootstrap(replies); !strings.Contains(got, want) || (got == "") != (want == "") {
				t.Errorf("%s: reasonNotToBootstrap = %q, want %q", desc, got, want)
			}
		}
		f("listed", "", "a:1", "b:1", "c:1")
		f("listed under another name", "", "alias-of-a:1", "b:1", "c:1")
		f("not listed", "not in its own join list", "b:1", "c:1")
		f("listed twice", "a:1 and alias-of-a:1 are the same server", "a:1", "alias-of-a:1", "b:1")
		f("peer listed twice", "alias-of-b:1 and b:1 are the same server", "a:1", "alias-of-b:1", "b:1")
		f("silent peer", "an answer from d:1", "a:1", "b:1", "d:1")
	})
}
