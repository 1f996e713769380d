package raftfsm

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

// testPacketBytes is the most entry data that a link with a wrong MTU carries in one request.
const testPacketBytes = 1400

// isLargerThan reports whether a Raft request is a snapshot, or has more than limitBytes of entry data.
func isLargerThan(request any, limitBytes int) bool {
	size := 0
	switch req := request.(type) {
	case *raft.InstallSnapshotRequest:
		return true
	case *raft.AppendEntriesRequest:
		for _, e := range req.Entries {
			size += len(e.Data)
		}
	}
	return size > limitBytes
}

// progressTest is a cluster of three in which links can drop large requests, and state machines can
// hang.
type progressTest struct {
	*testCluster
	isNarrow atomic.Pointer[func(from, to string) bool] // selects links by member ID
	hanging  sync.Map                                   // channel that releases a state machine, by member ID
	seq      uint64
}

type hangingFSM struct {
	raft.BatchingFSM
	wait func()
}

func (f hangingFSM) ApplyBatch(entries []*raft.Log) []any {
	f.wait()
	return f.BatchingFSM.ApplyBatch(entries)
}

func runProgressTest(t *testing.T, test func(*testing.T, *progressTest)) {
	bubble(t, func(t *testing.T) {
		p := new(progressTest)
		p.testCluster = startInmemCluster(t, 3, p.tune)
		p.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(2 * healthCheckInterval)
		test(t, p)
	})
}

func (p *progressTest) tune(o *Options) {
	id := o.ID
	o.maxUnappliedBytes = 64 << 10
	dropAppends(func(to raft.ServerAddress, req *raft.AppendEntriesRequest) bool {
		isNarrow := p.isNarrow.Load()
		return isNarrow != nil && isLargerThan(req, testPacketBytes) && (*isNarrow)(roster.MemberID(raft.ServerID(req.ID)), string(to[:1]))
	})(o)
	o.wrapFSM = func(f raft.FSM) raft.FSM {
		return hangingFSM{f.(raft.BatchingFSM), func() {
			if released, ok := p.hanging.Load(id); ok {
				<-released.(chan struct{})
			}
		}}
	}
}

func (p *progressTest) narrow(selects func(from, to string) bool) { p.isNarrow.Store(&selects) }

// hang stops the state machines of members until release is called, or the test ends.
func (p *progressTest) hang(members ...*testMember) (release func()) {
	released := make(chan struct{})
	for _, m := range members {
		p.hanging.Store(m.id, released)
	}
	release = sync.OnceFunc(func() { close(released) })
	p.t.Cleanup(release)
	return release
}

// tryLargeWrite offers a large batch to each member, and reports whether one has committed it.
func (p *progressTest) tryLargeWrite() bool {
	p.seq++
	batch := wideBatch(p.t, p.seq, 16<<10)
	defer time.Sleep(time.Second)

	return slices.ContainsFunc(p.members, func(m *testMember) bool {
		if m.running() == nil {
			return false
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_, err := m.running().Ingest(ctx, []storage.Batch{batch})
		return err == nil
	})
}

// writeFor tries large writes for the given time, and returns how many were committed.
func (p *progressTest) writeFor(d time.Duration) (committed int) {
	for began := time.Now(); time.Since(began) < d; {
		if p.tryLargeWrite() {
			committed++
		}
	}
	return committed
}

func hasAlarm(m *testMember, name string) bool {
	return slices.Contains(m.running().Status().Alarms, name)
}

func TestProgress_LeaderWithNarrowLinksYields(t *testing.T) {
	testenv.Long(t)
	runProgressTest(t, func(t *testing.T, p *progressTest) {
		old := p.leader()
		p.narrow(func(from, to string) bool { return from == old.id || to == old.id })
		if p.writeFor(commitStallLimit-2*time.Second) > 0 || p.leader() != old || hasAlarm(old, alarmCommitStalled) {
			t.Fatal("the leader has committed, yielded or raised its alarm before the limit")
		}

		if p.writeFor(8*time.Second) == 0 || p.leader() == old {
			t.Fatal("writes have not resumed under another leader")
		}
		next := p.leader()
		if !hasAlarm(next, alarmCommitStalled) {
			t.Errorf("alarms after the election = %v, want %s", next.running().Status().Alarms, alarmCommitStalled)
		}

		p.writeFor(maxApplyLag + tickInterval)
		if got := next.running().Status().Alarms; !slices.Equal(got, []string{"behind"}) || p.leader() != next {
			t.Errorf("alarms = %v with the leader %s, want behind with %s", got, p.leader().id, next.id)
		}
		if err := old.running().CheckAge(maxApplyLag); !errors.Is(err, ErrTooStale) {
			t.Errorf("CheckAge on the member without entries = %v, want ErrTooStale", err)
		}
	})
}

func TestProgress_AllLinksNarrowKeepsTheAlarmAndFewElections(t *testing.T) {
	testenv.Long(t)
	runProgressTest(t, func(t *testing.T, p *progressTest) {
		first := p.leader().running().Status().Term
		p.narrow(func(string, string) bool { return true })
		p.writeFor(commitStallLimit + 2*time.Second)

		var term uint64
		for range 60 {
			p.writeFor(4 * time.Second)
			for _, m := range p.members {
				if s := m.running().Status(); s.State == "leader" && s.Term == term && !slices.Contains(s.Alarms, alarmCommitStalled) {
					t.Fatalf("alarms of the leader %s = %v, want %s", m.id, s.Alarms, alarmCommitStalled)
				}
			}
			term = p.members[0].running().Status().Term
		}
		// Each member may yield after 15 s and after a minute. Without the back-off there are over 12 terms.
		if term-first > 9 {
			t.Errorf("%d terms in four minutes, want at most 9", term-first)
		}

		p.isNarrow.Store(nil)
		if p.writeFor(yieldAlarmDuration+5*time.Second) == 0 || len(p.leader().running().Status().Alarms) > 0 {
			t.Errorf("on healed links: no write, or alarms %v", p.leader().running().Status().Alarms)
		}
	})
}

// In these cases an election would not help.
func TestProgress_LeaderStays(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		fault     func(p *progressTest, followers []*testMember)
		isStalled bool
	}{
		"one narrow link": {fault: func(p *progressTest, followers []*testMember) {
			p.narrow(func(_, to string) bool { return to == followers[0].id })
		}},
		"no quorum without the leader": {isStalled: true, fault: func(p *progressTest, followers []*testMember) {
			followers[0].kill()
			p.narrow(func(string, string) bool { return true })
		}},
		"all state machines hang": {isStalled: true, fault: func(p *progressTest, _ []*testMember) { p.hang(p.members...) }},
	} {
		t.Run(name, func(t *testing.T) {
			runProgressTest(t, func(t *testing.T, p *progressTest) {
				leader := p.leader()
				term := leader.running().Status().Term
				c.fault(p, p.followers())
				p.tryLargeWrite()
				time.Sleep(applyStallLimit + commitStallLimit)

				s := leader.running().Status()
				if s.State != "leader" || s.Term != term || hasAlarm(leader, alarmCommitStalled) != c.isStalled || s.FailuresTolerated != 0 {
					t.Errorf("%s in term %d with alarms %v, tolerates %d failures; want leader in term %d, stalled: %v, none tolerated",
						s.State, s.Term, s.Alarms, s.FailuresTolerated, term, c.isStalled)
				}
				if stops := s.WriteStop != ""; stops != c.isStalled {
					t.Errorf("WriteStop = %v, want one: %v", s.WriteStop, c.isStalled)
				}
			})
		})
	}
}

// Requests to overloaded followers time out just like those on a bad link.
func TestProgress_BusyFollowersCauseNoElection(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, cause := range []string{"state machine", "disk"} {
		t.Run(cause, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				p := new(progressTest)
				var disks [3]stuckDisk
				p.testCluster = startCluster(t, 3, func(o *Options) {
					id, transport := o.ID, o.Transport
					p.tune(o)
					o.Transport = transport
					o.beforeAppend = func() { disks[id[0]-'a'].beforeAppend(id) }
				})
				leader := p.leader()
				term := leader.running().Status().Term

				var releases []func()
				for _, m := range p.followers() {
					if cause == "disk" {
						releases = append(releases, disks[m.id[0]-'a'].stall(m.id))
					} else {
						releases = append(releases, p.hang(m))
					}
				}
				p.writeFor(90 * time.Second)
				isStalled := hasAlarm(leader, alarmCommitStalled)
				for _, release := range releases {
					release()
				}

				committed := p.writeFor(commitStallLimit)
				if s := leader.running().Status(); !isStalled || committed == 0 || s.Term != term || len(s.Alarms) > 0 {
					t.Errorf("stalled: %v, then %d writes, term %d, alarms %v; want a stall, then writes in term %d without alarms",
						isStalled, committed, s.Term, s.Alarms, term)
				}
			})
		})
	}
}

func TestProgress_SlowLinksCauseNoElection(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		leader := c.leader().running()
		term := leader.Status().Term
		c.links.mu.Lock()
		c.links.rate = make(map[string]int)
		for _, addr := range c.addrs() {
			c.links.rate[addr] = 270 << 10
		}
		c.links.mu.Unlock()

		tolerated := make(chan int, 1)
		time.AfterFunc(commitStallLimit+2*time.Second, func() { tolerated <- leader.Status().FailuresTolerated })

		began := time.Now()
		_, err := leader.Ingest(t.Context(), []storage.Batch{wideBatch(t, 1, 5<<20)})
		if took := time.Since(began); err != nil || took < commitStallLimit+time.Second || leader.Status().Term != term {
			t.Errorf("Ingest = %v after %v in term %d, want success after the stall limit in term %d", err, took, leader.Status().Term, term)
		}
		if got := <-tolerated; got != 0 {
			t.Errorf("the stalled leader tolerates %d failures, want 0", got)
		}
	})
}

func TestProgress_FollowerDoesNotStall(t *testing.T) {
	runProgressTest(t, func(t *testing.T, p *progressTest) {
		p.hang(p.followers()[0])
		time.Sleep(maxApplyLag + 2*tickInterval)
		if got := p.leader().running().Status().Alarms; !slices.Equal(got, []string{"behind"}) {
			t.Errorf("alarms = %v, want only behind", got)
		}
	})
}

func TestProgress_LeaderWithAHangingStateMachineYields(t *testing.T) {
	runProgressTest(t, func(t *testing.T, p *progressTest) {
		old := p.leader()
		p.hang(old)
		p.writeFor(applyStallLimit - 5*time.Second)
		if s := old.running().Status(); s.State != "leader" || !hasAlarm(old, alarmCommitStalled) {
			t.Errorf("before the limit: %s with alarms %v, want a leader with %s", s.State, s.Alarms, alarmCommitStalled)
		}
		if p.writeFor(12*time.Second) == 0 {
			t.Error("writes have not resumed")
		}
	})
}

func TestStallTracker_YieldDelayGrowsAndIsForgotten(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var tracker stallTracker
		term := uint64(0)
		f := func(want time.Duration) {
			t.Helper()
			term++
			stalledFor := tracker.record(progressSample{term, 1}, false)
			for !tracker.tryYield(time.Second) {
				time.Sleep(progressCheckInterval)
				stalledFor = tracker.record(progressSample{term, 1}, false)
			}
			if stalledFor != want {
				t.Errorf("yield %d came after %v, want %v", term, stalledFor, want)
			}
		}
		for _, want := range []time.Duration{commitStallLimit, time.Minute, 4 * time.Minute, maxYieldDelay, maxYieldDelay} {
			f(want)
		}
		time.Sleep(yieldMemory)
		f(commitStallLimit)
	})
}

func TestStallTracker_BusyFollowersRestartTheWait(t *testing.T) {
	var tracker stallTracker
	for range 100 {
		tracker.record(progressSample{1, 1}, true)
	}
	tracker.record(progressSample{1, 1}, false)
	if !tracker.isStalled() || tracker.tryYield(0) {
		t.Error("right after the followers have recovered, the leader is not stalled, or yields")
	}
}

// Raft elects a member by its log, however far its state machine lags.
func TestCheckAge_DetectsANewLeaderThatLags(t *testing.T) {
	runProgressTest(t, func(t *testing.T, p *progressTest) {
		old, stopped := p.leader().running(), p.followers()[0]
		release := p.hang(stopped)
		p.ingest(testBatch(t, 1, 2, "n", 1))
		time.Sleep(4 * tickInterval)

		n := stopped.running()
		if err := old.raft.LeadershipTransferToServer(n.localID, raft.ServerAddress(stopped.addr)).Error(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
		if err := n.CheckAge(2 * tickInterval); n.raft.State() != raft.Leader || !errors.Is(err, ErrTooStale) {
			t.Errorf("CheckAge on the %v = %v, want ErrTooStale on the leader", n.raft.State(), err)
		}

		release()
		time.Sleep(100 * time.Millisecond)
		if err := n.CheckAge(time.Millisecond); err != nil {
			t.Errorf("CheckAge after catching up = %v, want nil", err)
		}
	})
}

// Two leaders in a row replicate only the no-op of their term. Neither lacks a write, so each must serve at once.
func TestCheckAge_NewLeaderNeedsNoCommit(t *testing.T) {
	bubble(t, func(t *testing.T) {
		var disks slowDisks
		var dropsCommands atomic.Bool
		c := startInmemCluster(t, 3, func(o *Options) {
			disks.tune(o)
			dropAppends(func(_ raft.ServerAddress, req *raft.AppendEntriesRequest) bool {
				return dropsCommands.Load() && isLargerThan(req, 0)
			})(o)
		})
		disks.set(10*time.Millisecond, c.members...) // the no-op leaves before the first command is stored
		c.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(time.Second)
		dropsCommands.Store(true)

		old := c.leader()
		if err := old.running().raft.LeadershipTransfer().Error(); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			time.Sleep(2 * time.Second)
			i := slices.IndexFunc(c.members, func(m *testMember) bool { return m.running() != nil && m.running().IsLeader() })
			if i < 0 {
				t.Fatal("no member leads")
			}
			if err := c.members[i].running().CheckAge(time.Millisecond); err != nil {
				t.Errorf("CheckAge on the leader %s = %v, want nil", c.members[i].id, err)
			}
			c.members[i].kill()
		}
	})
}

func TestCheckAge_DetectsAStoppedFollowerWhileTheLogClockStandsStill(t *testing.T) {
	bubble(t, func(t *testing.T) {
		p := new(progressTest)
		var ahead atomic.Int64
		ahead.Store(int64(30 * time.Minute))
		p.testCluster = startInmemCluster(t, 3, func(o *Options) {
			p.tune(o)
			o.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		})
		time.Sleep(2 * tickInterval)
		synctest.Wait() // a step during a health check would look like skew, and move the leadership
		ahead.Store(0)

		stopped, idle := p.followers()[0], p.followers()[1]
		p.hang(stopped)
		time.Sleep(4 * tickInterval)
		if err := stopped.running().CheckAge(2 * tickInterval); !errors.Is(err, ErrTooStale) {
			t.Errorf("CheckAge on the stopped follower = %v, want ErrTooStale", err)
		}
		if err := idle.running().CheckAge(2 * time.Second); err != nil {
			t.Errorf("CheckAge on the idle follower = %v, want nil", err)
		}
	})
}
