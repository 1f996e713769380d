package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// fatalErrors records the fatal error of each member.
type fatalErrors struct {
	mu  sync.Mutex // guards err
	err map[string]error
}

func (f *fatalErrors) record(o *Options) {
	id := o.ID
	o.OnFatal = func(err error) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.err[id] = err
	}
}

func (f *fatalErrors) of(id string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err[id]
}

func (c *testCluster) remove(m *testMember) {
	c.t.Helper()
	eventually(c.t, 20*time.Second, func() string {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		err := c.leader().running().Remove(ctx, m.id)
		if err != nil && !errors.Is(err, ErrUnknownMember) { // an earlier attempt may have removed the member
			return err.Error()
		}
		return ""
	})
}

// A removed member stops with ErrRemoved, also after a restart. Other members keep running, even
// after a partition.
func TestRemoved_MemberStops(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, role := range []string{"follower", "leader"} {
		synctest.Test(t, func(t *testing.T) {
			f := fatalErrors{err: make(map[string]error)}
			c := startInmemCluster(t, 3, f.record)
			c.ingest(testBatch(t, 1, 1, "n", 1))
			cutOff := c.followers()[0]
			c.partition(cutOff)
			time.Sleep(2 * time.Minute)
			c.heal()
			for _, m := range c.members {
				if err := f.of(m.id); err != nil {
					t.Fatalf("member %s stops after a partition: %v", m.id, err)
				}
			}
			gone := c.followers()[1]
			if role == "leader" {
				gone = c.leader()
			}
			c.remove(gone)
			stops := func(when string) {
				eventually(t, 30*time.Second, func() string {
					if err := f.of(gone.id); !errors.Is(err, ErrRemoved) {
						return when + ": a removed " + role + " keeps running"
					}
					return ""
				})
			}
			stops("after the removal")
			if a := gone.running().Status().Alarms; !slices.Contains(a, "removed") {
				t.Errorf("alarms of the removed member: %v", a)
			}
			gone.kill()
			f.mu.Lock()
			clear(f.err)
			f.mu.Unlock()
			gone.start()
			stops("after a restart")
			c.ingest(testBatch(t, 1, 2, "n", 1))
			for _, m := range c.members {
				if err := f.of(m.id); m != gone && err != nil {
					t.Errorf("member %s stops: %v", m.id, err)
				}
			}
		})
	}
}

// A joining member has the entry that adds it in its log before Raft adopts that configuration. It
// must not conclude that it was removed.
func TestRemoved_NotWhileItJoins(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 1, nil)
		n := c.add("d").start(func(o *Options) { o.Join, o.BootstrapExpect = []string{"nobody:1"}, 0 })
		leader := raft.Server{ID: roster.ServerID("a", n.uuid), Address: "a:1"}
		f := func(desc string, index uint64, removed bool, servers ...raft.Server) {
			t.Helper()
			conf := raft.EncodeConfiguration(raft.Configuration{Servers: servers})
			if err := n.logStore.StoreLog(&raft.Log{Index: index, Term: 1, Type: raft.LogConfiguration, Data: conf}); err != nil {
				t.Fatal(err)
			}
			if got := n.isFormerMember(); got != removed {
				t.Errorf("%s: removed = %v", desc, got)
			}
		}
		f("the leader alone", 1, false, leader)
		f("added", 2, false, leader, raft.Server{ID: n.localID, Address: "d:1"})
		f("removed", 3, true, leader)
	})
}

func TestRemoved_WhileItWasDown(t *testing.T) {
	t.Parallel()
	for desc, end := range map[string]func(*testMember){"stopped": (*testMember).stop, "killed": (*testMember).kill} {
		synctest.Test(t, func(t *testing.T) {
			f := fatalErrors{err: make(map[string]error)}
			c := startInmemCluster(t, 3, f.record)
			c.ingest(testBatch(t, 1, 1, "n", 1))
			gone := c.followers()[0]
			end(gone)
			c.remove(gone)
			time.Sleep(time.Minute) // until Raft stops replicating to the removed member
			gone.start()
			eventually(t, 30*time.Second, func() string {
				if err := f.of(gone.id); !errors.Is(err, ErrRemoved) {
					return fmt.Sprintf("%s and removed, the member goes on: %v", desc, err)
				}
				return ""
			})
			if err := f.of(gone.id); !strings.Contains(err.Error(), "dmt salvage") {
				t.Errorf("%s: the member stops with %q, want the advice to salvage after a rollback", desc, err)
			}
			if list := c.leader().running().Members(); len(list) != 2 {
				t.Errorf("%s: members after the removal: %+v", desc, list)
			}
		})
	}
}

// Without a quorum no leader can confirm the removal, so the member keeps running.
func TestRemoved_NotWithoutAQuorum(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := fatalErrors{err: make(map[string]error)}
		c := startInmemCluster(t, 3, f.record)
		gone := c.followers()[0]
		c.remove(gone)
		for _, m := range c.members {
			if m != gone {
				m.kill()
			}
		}
		time.Sleep(time.Minute)
		if err := f.of(gone.id); err != nil {
			t.Errorf("the member stopped without a confirmed leader: %v", err)
		}
	})
}
