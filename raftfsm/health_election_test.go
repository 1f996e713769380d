package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftshim"
	"github.com/distributed-median-tracker/dmt/storage"
)

// slowDisks holds the time of a sync by member ID. It may change while the members run.
type slowDisks struct{ syncByID sync.Map }

// tune makes a member wait for its syncs when it appends, and when it stores a term or a vote.
func (d *slowDisks) tune(o *Options) {
	id := o.ID
	sync := func() {
		if took, ok := d.syncByID.Load(id); ok {
			time.Sleep(took.(time.Duration))
		}
	}
	o.beforeAppend = sync
	o.wrapStableStore = func(store raft.StableStore) raft.StableStore { return slowStableStore{store, sync} }
}

func (d *slowDisks) set(took time.Duration, members ...*testMember) {
	for _, m := range members {
		d.syncByID.Store(m.id, took)
	}
}

// timeUntilWrite returns how long it takes until some member commits a batch.
func timeUntilWrite(c *testCluster, seq uint64) time.Duration {
	c.t.Helper()
	began := time.Now()
	eventually(c.t, 2*time.Minute, func() string {
		for _, m := range c.members {
			if n := m.running(); n != nil && n.IsLeader() {
				ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
				_, err := n.Ingest(ctx, []storage.Batch{testBatch(c.t, 1, seq, "n", 1)})
				cancel()
				if err == nil {
					return ""
				}
			}
		}
		return "no member commits"
	})
	return time.Since(began)
}

// withSlowDisks runs a test on a new cluster whose disks are still fast. It uses the real transport.
func withSlowDisks(t *testing.T, size int, test func(*testing.T, *testCluster, *slowDisks)) {
	bubble(t, func(t *testing.T) {
		var disks slowDisks
		c := startCluster(t, size, disks.tune)
		time.Sleep(time.Second)
		test(t, c, &disks)
	})
}

// After each fault, a write succeeds. Elections are random, so the limit applies to the fastest of three rounds.
func TestElection_SucceedsOnSlowDisks(t *testing.T) {
	killLeader := func(c *testCluster) { c.leader().kill() }
	stopLeader := func(c *testCluster) { c.leader().stop() }
	restartAll := func(c *testCluster) {
		for _, m := range c.members {
			m.kill()
		}
		for _, m := range c.members {
			m.start()
		}
	}
	f := func(name string, size, slowCount int, sync time.Duration, fault func(*testCluster), limit time.Duration) {
		t.Run(fmt.Sprintf("%s, %d of %d disks take %v", name, slowCount, size, sync), func(t *testing.T) {
			if size > 3 {
				testenv.Long(t)
			}
			withSlowDisks(t, size, func(t *testing.T, c *testCluster, disks *slowDisks) {
				var times []time.Duration
				for round := range uint64(3) {
					disks.set(sync, append(c.followers(), c.leader())[:slowCount]...)
					began := time.Now()
					fault(c)
					timeUntilWrite(c, round+1)
					times = append(times, time.Since(began))

					disks.set(0, c.members...)
					c.startAll()
					c.awaitCounts(map[string]uint64{"n": round + 1})
				}
				if slices.Min(times) > limit {
					t.Errorf("writes resumed after %v, want at most %v", times, limit)
				}
			})
		})
	}

	f("killed leader", 3, 3, 100*time.Millisecond, killLeader, 6*time.Second)
	f("killed leader", 3, 3, simMaxSync, killLeader, 12*time.Second)
	f("killed leader", 3, 1, simMaxSync, killLeader, 12*time.Second)
	f("killed leader", 5, 5, simMaxSync, killLeader, 12*time.Second)
	f("killed leader", 5, 2, simMaxSync, killLeader, 12*time.Second)
	f("stopped leader", 3, 3, simMaxSync, stopLeader, 12*time.Second)
	f("restart", 3, 3, simMaxSync, restartAll, 12*time.Second)
	f("restart", 5, 5, simMaxSync, restartAll, 12*time.Second)
}

func TestElection_OnlyVoterWinsItsFirst(t *testing.T) {
	withSlowDisks(t, 1, func(t *testing.T, c *testCluster, disks *slowDisks) {
		m := c.members[0]
		disks.set(simMaxSync, m)
		for range 8 { // if its timer ran out, it would still win every second election
			term := m.running().raft.CurrentTerm()
			m.kill()
			c.startAll()
			if got := m.running().raft.CurrentTerm(); got != term+1 {
				t.Fatalf("term after a restart = %d, want %d", got, term+1)
			}
		}
	})
}

// faultyVotes passes each request for a vote to fault, which may delay or fail it.
type faultyVotes struct {
	raftshim.Network
	fault func() error
}

func (v faultyVotes) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if err := v.fault(); err != nil {
		return err
	}
	return v.Network.RequestVote(id, to, req, resp)
}

// On fast disks, elections fail for ten seconds, and perhaps the quorum is then lost. Writes resume as soon after the
// fault as they would without that history.
func TestElection_FailuresDoNotDelayTheNext(t *testing.T) {
	f := func(name string, losesQuorum bool, fault func() error) {
		t.Run(name, func(t *testing.T) {
			var isFaulty atomic.Bool
			tune := func(o *Options) {
				open := o.Transport
				o.Transport = func(id Identity) (raft.Transport, error) {
					trans, err := open(id)
					return faultyVotes{trans.(raftshim.Network), func() error {
						if isFaulty.Load() {
							return fault()
						}
						return nil
					}}, err
				}
			}
			inBubble(t, 3, tune, func(t *testing.T, c *testCluster) {
				follower := c.followers()[0]
				isFaulty.Store(true)
				c.leader().kill()
				time.Sleep(10 * time.Second)
				if losesQuorum {
					c.partition(follower)
					time.Sleep(6 * time.Second)
				}

				isFaulty.Store(false)
				c.heal()
				if took := timeUntilWrite(c, 1); took > 3*time.Second {
					t.Errorf("a write succeeded %v after the fault, want at most 3s", took)
				}
			})
		})
	}

	lose := func() error { time.Sleep(5 * time.Second); return errors.New("timeout") }
	f("lost votes", false, lose)
	f("lost votes, then no quorum", true, lose)
	f("rejected votes, then no quorum", true, func() error { return errors.New("refused") })
}

// A member names its own slow disk, and a candidate names that of a voter. Both forget it once they have a leader.
func TestElection_NamesTheSlowDisk(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disks slowDisks
		var log warnings
		c := startCluster(t, 3, func(o *Options) {
			disks.tune(o)
			o.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		})
		leader, slow, fast := c.leader(), c.followers()[0], c.followers()[1]
		slow.kill()
		c.ingest(testBatch(t, 1, 1, "n", 1)) // now only the fast follower can win
		leader.kill()
		disks.set(simMaxSync, slow)
		slow.start()

		for m, want := range map[*testMember]string{
			slow: "the slow disk of " + slow.id + " delays it: a vote takes 1.8s",
			fast: "the slow disk or link of " + slow.id + " delays it",
		} {
			eventually(t, time.Minute, func() string {
				alarms := m.running().Status().AlarmDetails
				if slices.ContainsFunc(alarms, func(a Alarm) bool { return a.Name == "no_leader" && strings.Contains(a.Text, want) }) {
					return ""
				}
				return fmt.Sprintf("%s has the alarms %q, want no_leader with %q", m.id, alarms, want)
			})
		}
		timeUntilWrite(c, 2)
		for _, want := range []string{`delays elections" member=` + slow.id, `delays the election" member=` + fast.id + " voter=" + slow.id} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("the log lacks %q:\n%s", want, log.String())
			}
		}
		if text := slow.running().describeSlowVotes() + fast.running().describeSlowVotes(); text != "" {
			t.Errorf("after the election, the members still report %q", text)
		}
	})
}

// A leader that has yielded begins its silence anew when another member requests its vote, and ends it once that
// member leads.
func TestElection_ProlongsAYield(t *testing.T) {
	for _, size := range []int{3, 5} {
		t.Run(fmt.Sprint(size), func(t *testing.T) { withSlowDisks(t, size, testProlongsAYield) })
	}
}

// testProlongsAYield looks at the silence between the first request for a vote and the end of the election. That takes
// as long as a slow candidate stores its own vote, or among five voters, as the slow voters store theirs.
func testProlongsAYield(t *testing.T, c *testCluster, disks *slowDisks) {
	old := c.leader().running()
	disks.set(200*time.Millisecond, c.followers()...)
	silence, term := yieldElectionTimeouts*old.o.electionTimeout(), old.raft.CurrentTerm()
	until := time.Now().Add(silence)
	old.stall.mu.Lock()
	old.stall.silentUntil = until
	old.stall.mu.Unlock()

	eventually(t, silence, func() string {
		if old.raft.CurrentTerm() == term {
			return "no election has begun"
		}
		return ""
	})
	old.stall.mu.Lock()
	prolongedUntil := old.stall.silentUntil
	old.stall.mu.Unlock()
	if !prolongedUntil.After(until) {
		t.Error("a request for a vote has not prolonged the silence")
	}

	timeUntilWrite(c, 1)
	if old.stall.isSilent() {
		t.Error("the silence continues under the next leader")
	}
}
