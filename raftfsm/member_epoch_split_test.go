package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// splitCluster has three members with five values, and a backup of them.
type splitCluster struct {
	*testCluster
	backup   string
	restored *testMember
	old      []*testMember // the leader first
}

func startSplitCluster(t *testing.T, tune func(*Options)) *splitCluster {
	t.Helper()
	c := &splitCluster{testCluster: startCluster(t, 3, tune)}
	c.ingest(testBatch(t, 1, 1, "n", 5))
	c.awaitCounts(map[string]uint64{"n": 5})
	c.restored = c.followers()[0]
	c.old = []*testMember{c.leader(), c.followers()[1]}
	c.backup, _ = c.restored.backup(window.Linearizable)
	return c
}

// restore replaces the directory of a member with the backup, and starts the member.
func (c *splitCluster) restore(m *testMember, o RestoreOptions, tune ...func(*Options)) {
	c.t.Helper()
	m.kill()
	o.Force = true
	if _, err := Restore(c.t.Context(), c.backup, m.dir, o); err != nil {
		c.t.Fatal(err)
	}
	m.start(append(tune, func(o *Options) { o.ID = "" })...)
}

// undo removes the restored member from the old cluster.
func (c *splitCluster) undo() {
	c.t.Helper()
	eventually(c.t, 10*time.Second, func() string {
		for _, m := range c.old {
			if n := m.running(); n != nil && n.Remove(c.t.Context(), c.restored.id) == nil {
				return ""
			}
		}
		return "no old member removes the restored one"
	})
}

// wantSplit checks whether members reject values and are not ready, because of a split.
func (c *splitCluster) wantSplit(when string, want bool, members ...*testMember) {
	c.t.Helper()
	for _, m := range members {
		n := m.running()
		_, err := n.Ingest(c.t.Context(), []storage.Batch{})
		if ready := n.Status().Ready; errors.Is(err, ErrSplitCluster) != want || want && ready {
			c.t.Fatalf("%s: member %s: Ingest = %v, ready = %v, want a split: %v", when, m.id, err, ready, want)
		}
	}
}

// wantSplitAlarm checks that a member has one split_cluster alarm with all the given parts, or none if
// there are no parts.
func (c *splitCluster) wantSplitAlarm(m *testMember, parts ...string) {
	c.t.Helper()
	details := m.running().Status().AlarmDetails
	details = slices.DeleteFunc(details, func(a Alarm) bool { return a.Name != alarmSplitCluster })
	if len(details) != min(1, len(parts)) || slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(details[0].Text, p) }) {
		c.t.Errorf("member %s has the alarms %q, want %q", m.id, details, parts)
	}
}

func withoutJoinList(o *Options) { o.Join, o.BootstrapExpect = nil, 0 }

// peersWithoutHello keeps a member from learning of other epochs.
type peersWithoutHello struct{ Peers }

func (peersWithoutHello) Hello(context.Context, string, Hello) (Hello, error) {
	return Hello{}, errors.New("dropped")
}

func dropAllHellos(o *Options) { o.Peers = peersWithoutHello{o.Peers} }

func TestSplit_KeepTheRestore(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"restore", "restore under another ID", "recover"} {
		t.Run(how, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startSplitCluster(t, nil)
				switch how {
				case "restore":
					c.restore(c.restored, RestoreOptions{})
				case "restore under another ID":
					c.restore(c.restored, RestoreOptions{ID: "other"}, withoutJoinList)
				case "recover":
					c.restored.kill()
					mustRecover(t, c.restored.dir, RecoverOptions{})
					c.restored.start()
				}
				time.Sleep(3 * healthCheckInterval)

				c.wantSplit("after the restore", true, c.old...)
				c.wantSplit("after the restore", false, c.restored)
				for _, m := range c.members {
					c.wantSplitAlarm(m, "to keep the restore", "to undo it", "dmt remove "+c.restored.id+" --addr", c.old[0].addr, c.old[1].addr)
					if got := m.running().Status().Alarms; len(got) != 1 {
						t.Errorf("member %s has the alarms %q, want only split_cluster", m.id, got)
					}
				}
				for _, m := range c.old {
					m.backup(window.Linearizable)
				}

				c.ingest(testBatch(t, 1, 2, "n", 1))
				for _, m := range c.old {
					m.kill()
				}
				time.Sleep(maxSightingAge + time.Second)
				c.wantSplitAlarm(c.restored)
				c.regrow(c.restored, map[string]uint64{"n": 6})
			})
		})
	}
}

func TestSplit_UndoTheRestore(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.ingest(testBatch(t, 1, 2, "n", 1))
		c.restore(c.restored, RestoreOptions{}, withoutJoinList)
		time.Sleep(healthCheckInterval + time.Second)

		// Losing the quorum stops no member, although the restored one leads a later epoch.
		c.old[0].kill()
		time.Sleep(2 * evictionCheckAfter)
		c.restored.kill()
		c.old[1].kill()

		for _, m := range c.old {
			m.start()
			c.wantSplit("after a restart", true, m)
		}
		time.Sleep(maxSightingAge + time.Second)
		c.wantSplit("without the restored member", true, c.old...)
		if got := c.leader().running().Status().Alarms; !slices.Equal(got, []string{alarmSplitCluster}) {
			t.Errorf("the leader has the alarms %q, want only split_cluster", got)
		}

		c.undo()
		time.Sleep(100 * time.Millisecond)
		c.wantSplit("after the removal", false, c.old...)
		c.ingest(testBatch(t, 1, 3, "n", 1))
		c.awaitCounts(map[string]uint64{"n": 7})

		// The restored member returns, and learns of the decision for good.
		c.restored.start(withoutJoinList)
		time.Sleep(healthCheckInterval + time.Second)
		c.wantSplit("after its return", true, c.restored)
		c.wantSplitAlarm(c.restored, "was undone", "dmt salvage", keepDirAdvice)
		time.Sleep(2 * healthCheckInterval)
		c.wantSplitAlarm(c.old[0])
		c.restored.kill()
		c.restored.start(withoutJoinList, dropAllHellos)
		c.wantSplit("after its restart", true, c.restored)
		replies := map[string]Hello{"peer": c.restored.running().newHello()}
		c.restored.running().dropUndoneReplies(replies)
		if len(replies) == 0 {
			t.Error("the members of an undone epoch ignore each other")
		}

		// An old member without a quorum does not stop for an undone epoch, and a new server does not join it.
		for _, m := range c.old {
			m.kill()
		}
		c.old[0].start()
		time.Sleep(2 * evictionCheckAfter)
		c.old[1].start()
		added := c.add("d")
		added.start(func(o *Options) { o.BootstrapExpect = 0 })
		time.Sleep(5 * time.Second)
		if st := added.running().Status(); !st.Ready || st.History != "" {
			t.Errorf("a new server is ready: %v, in the epoch %q, want the first", st.Ready, st.History)
		}
		c.wantSplit("in the end", false, c.old[0], c.old[1], added)
	})
}

// The member was removed to undo the first restore, so the configuration no longer has its address.
func TestSplit_SecondRestoreNeedsItsOwnDecision(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		for i := range 2 {
			c.restore(c.restored, RestoreOptions{})
			time.Sleep(2 * healthCheckInterval)
			c.wantSplit(fmt.Sprint("after restore ", i), true, c.old...)
			c.wantSplit(fmt.Sprint("after restore ", i), false, c.restored)

			// The decision is on the leader's disk when Remove returns.
			c.undo()
			c.old[0].kill()
			c.old[0].start()
			c.wantSplit(fmt.Sprint("after removal ", i), false, c.old[0])
			time.Sleep(2 * healthCheckInterval)
			c.wantSplit(fmt.Sprint("after removal ", i), false, c.old...)
			c.wantSplit(fmt.Sprint("after removal ", i), true, c.restored)
			if !c.old[0].running().IsLeader() {
				slices.Reverse(c.old)
			}
		}
	})
}

// Once the member has rejoined, a later removal frees its address like that of any other member.
func TestSplit_RejoinEndsTheWatchOnTheAddress(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.restore(c.restored, RestoreOptions{})
		time.Sleep(2 * healthCheckInterval)
		c.undo()

		c.restored.kill()
		if err := os.RemoveAll(c.restored.dir); err != nil {
			t.Fatal(err)
		}
		c.restored.start(func(o *Options) { o.BootstrapExpect = 0 })
		time.Sleep(5 * healthCheckInterval)
		if st := c.restored.running().Status(); !st.Ready || st.History != "" {
			t.Fatalf("the member is ready: %v, in the epoch %q, want it in the first", st.Ready, st.History)
		}

		c.restored.kill()
		c.undo()
		c.old[0].kill()
		c.old[0].start()

		c.restore(c.restored, RestoreOptions{}, withoutJoinList)
		time.Sleep(3 * healthCheckInterval)
		c.wantSplit("during a rehearsal at the free address", false, c.old...)
	})
}

func TestSplit_RemovedMemberHasNotRejoined(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.restore(c.restored, RestoreOptions{})
		time.Sleep(2 * healthCheckInterval)
		n := c.old[0].running()
		if got := n.markRejoined(c.restored.id); len(got) > 0 {
			t.Errorf("before the undo, markRejoined = %+v, want nothing", got)
		}

		c.undo()
		if got := n.markRejoined(c.restored.id); len(got) > 0 {
			t.Errorf("outside the configuration, markRejoined = %+v, want nothing", got)
		}
	})
}

// A member that returns alone stops as it always has, but remembers why, and tells the others.
func TestSplit_OneWitnessIsEnough(t *testing.T) {
	bubble(t, func(t *testing.T) {
		f := fatalErrors{err: make(map[string]error)}
		c := startSplitCluster(t, f.record)
		witness, other := c.old[0], c.old[1]
		witness.kill()
		other.kill()
		c.restore(c.restored, RestoreOptions{})
		witness.start()
		time.Sleep(2 * evictionCheckAfter)
		if err := f.of(witness.id); !errors.As(err, new(*HistoryError)) || !strings.Contains(err.Error(), "to undo the restore") {
			t.Errorf("the lone member stops with %v, want a HistoryError that names both ways out", err)
		}
		witness.kill()
		c.restored.kill()

		other.start()
		time.Sleep(healthCheckInterval + discoveryInterval/2)
		witness.start()
		time.Sleep(time.Millisecond)
		c.wantSplit("before an election", true, other)
	})
}

func TestSplit_RehearsalDisturbsNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		rehearsal := c.add("rehearsal")
		c.restore(rehearsal, RestoreOptions{}, func(o *Options) { o.Join, o.BootstrapExpect = o.Join[:3], 0 })
		time.Sleep(2 * healthCheckInterval)
		c.wantSplitAlarm(rehearsal)

		// Requests prove nothing, whichever address and records they claim.
		leader := c.old[0].running()
		claim := rehearsal.running().newHello()
		claim.Address = c.restored.addr
		leader.HandleHello(claim)
		records := []LaterEpoch{{History: claim.History, Member: c.restored.id, Address: c.restored.addr}}
		claim = c.old[1].running().newHello()
		claim.LaterEpochs = records
		leader.HandleHello(claim)

		// Neither does a reply from an address that is only in the join list.
		leader.probeEpochs([]string{rehearsal.addr})

		// A copy with a new cluster ID may even use a member's address.
		c.restore(c.restored, RestoreOptions{NewCluster: true})
		time.Sleep(2 * healthCheckInterval)
		c.wantSplit("during rehearsals", false, c.members...)
		c.wantSplitAlarm(c.old[0])
	})
}

// Members whose Hellos are lost copy no records.
func TestSplit_AlarmsAboutMembersThatDoNotCooperate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.restore(c.restored, RestoreOptions{}, dropAllHellos)
		time.Sleep(2 * healthCheckInterval)
		c.undo()
		time.Sleep(2 * healthCheckInterval)
		c.wantSplitAlarm(c.old[0], "still accepts values", keepDirAdvice)

		for _, m := range c.old {
			m.kill()
			m.start(dropAllHellos)
		}
		c.restore(c.restored, RestoreOptions{})
		time.Sleep(maxSightingAge + time.Second)
		c.wantSplitAlarm(c.restored, "to keep the restore", "to undo it")
	})
}

func TestSplit_HealthCheckNeverCallsARestoreAWrongDirectory(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.restore(c.restored, RestoreOptions{}, withoutJoinList)
		leader := c.old[0].running()
		leader.pollMembers(leader.currentServers())
		if got := leader.Status().Alarms; !slices.Equal(got, []string{alarmSplitCluster}) {
			t.Errorf("the leader has the alarms %q, want only split_cluster", got)
		}
	})
}

func TestSplit_RecordIsSavedOnceTheDiskAllows(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		m := c.old[1]
		path := filepath.Join(m.dir, "member.json")
		if err := errors.Join(os.Remove(path), os.Mkdir(path, 0o700)); err != nil {
			t.Fatal(err)
		}
		c.restore(c.restored, RestoreOptions{})
		time.Sleep(2 * healthCheckInterval)
		c.wantSplit("without a disk", true, m)

		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * healthCheckInterval)
		m.kill()
		m.start(dropAllHellos)
		c.wantSplit("after a restart", true, m)
	})
}

func TestEpochTable_BoundsItsSightings(t *testing.T) {
	table := epochTable{sightings: make(map[string]sighting)}
	if table.addSighting(Hello{Address: "not an address"}) {
		t.Error("addSighting accepts an invalid address")
	}
	for i := range 2 * maxSightings {
		table.addSighting(Hello{Address: fmt.Sprint("a:", i)})
	}
	if got := len(table.sightings); got != maxSightings {
		t.Errorf("%d sightings, want %d", got, maxSightings)
	}
}

// A server that is joining has the cluster ID, but perhaps not the epoch, and no data.
func TestSplit_JoiningServerIsNoOldMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		for _, m := range c.old {
			m.kill()
		}
		c.restore(c.restored, RestoreOptions{})
		n := c.restored.running()
		joining := Hello{ID: "new", Address: c.old[0].addr, ClusterID: n.ClusterID()}
		n.HandleHello(joining)
		c.wantSplitAlarm(c.restored)
		n.learnEpochs(joining.Address, joining)
		c.wantSplitAlarm(c.restored)
	})
}

// The leader polls the address of a removed member, where an empty server may wait for another cluster.
func TestSplit_ProbeInvitesNoServer(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, nil)
		empty := c.add("empty")
		n := empty.start(func(o *Options) { o.Join, o.BootstrapExpect = []string{"127.0.0.1:1"}, 0 })
		c.members[0].running().probeEpochs([]string{empty.addr})
		time.Sleep(time.Second)
		if id := n.ClusterID(); id != "" {
			t.Errorf("the empty server has joined the cluster %s", id)
		}
	})
}

func TestSplit_RemovingAnotherMemberUndoesNothing(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.restore(c.restored, RestoreOptions{})
		time.Sleep(2 * healthCheckInterval)
		if err := c.old[0].running().Remove(t.Context(), "nobody"); !errors.Is(err, ErrUnknownMember) {
			t.Errorf("Remove(nobody) = %v, want ErrUnknownMember", err)
		}
		c.wantSplit("after the removal", true, c.old...)
	})
}

// Each member may crash right after it has changed its records.
func TestSplit_RecordsAreSavedAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		m := c.old[1]
		n := m.running()
		m.stop() // ends the background loop, which would save them too
		reply := Hello{ClusterID: n.ClusterID(), History: "later", HoldsData: true}

		n.learnEpochs(c.restored.addr, reply)
		if got := n.memberFile.LaterEpochs(); len(got) != 1 || got[0].Undone {
			t.Errorf("member.json has %+v, want one later epoch", got)
		}
		if _, err := n.undoEpochsOf(c.restored.id); err != nil {
			t.Fatal(err)
		}
		if got := n.memberFile.LaterEpochs(); len(got) != 1 || !got[0].Undone {
			t.Errorf("member.json has %+v, want one undone epoch", got)
		}
	})
}

func TestSplit_EarlierEpochCanOnlyUndoOurs(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.killAll()
		c.restore(c.restored, RestoreOptions{}, withoutJoinList)
		n := c.restored.running()

		ours := LaterEpoch{History: n.Identity().History, Member: n.id, Address: c.restored.addr, Undone: true}
		other := LaterEpoch{History: ours.History + "-later", Member: c.old[1].id, Address: c.old[1].addr, Undone: true}
		n.learnEpochs(c.old[0].addr, Hello{ClusterID: n.ClusterID(), HoldsData: true, LaterEpochs: []LaterEpoch{ours, other}})
		if got := n.epochs.list(); !slices.Equal(got, []LaterEpoch{ours}) {
			t.Errorf("the member has the records %+v, want only %+v", got, ours)
		}
	})
}
