package raftfsm

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/window"
)

// restoreEach stops all members, and restores the given ones within one second. It returns them sorted
// by epoch. If idOf is set, they get empty directories and the IDs that it returns.
func (c *splitCluster) restoreEach(idOf func(*testMember) string, members ...*testMember) []*testMember {
	c.t.Helper()
	c.killAll()
	for _, m := range members {
		o := RestoreOptions{Force: true}
		if idOf != nil {
			m.dir, m.id = c.newDir(), idOf(m)
			o.ID = m.id
		}
		if _, err := Restore(c.t.Context(), c.backup, m.dir, o); err != nil {
			c.t.Fatal(err)
		}
	}
	return c.sortedByEpoch(members)
}

func (c *splitCluster) killAll() {
	for _, m := range c.members {
		m.kill()
	}
}

func (c *splitCluster) sortedByEpoch(members []*testMember) []*testMember {
	return slices.SortedFunc(slices.Values(members), func(a, b *testMember) int {
		first, firstErr := datadir.ReadIdentity(a.dir)
		second, secondErr := datadir.ReadIdentity(b.dir)
		if err := errors.Join(firstErr, secondErr); err != nil {
			c.t.Fatal(err)
		}
		return cmp.Compare(first.History, second.History)
	})
}

// wantOnlyWriter checks that one member accepts values, and that the other running ones reject them.
func (c *splitCluster) wantOnlyWriter(when string, writer *testMember) {
	c.t.Helper()
	for _, m := range c.members {
		if m.running() != nil {
			c.wantSplit(when, m != writer, m)
		}
	}
}

// followAdviceToUndo runs the removals that the alarm of a member advises.
func (c *splitCluster) followAdviceToUndo(m *testMember) {
	c.t.Helper()
	alarms := m.running().epochAlarms()
	commands := regexp.MustCompile(`"dmt remove (\S+) --addr (\S+?)"`).FindAllStringSubmatch(fmt.Sprint(alarms), -1)
	if len(commands) == 0 {
		c.t.Fatalf("member %s has the alarms %q, want one that advises a removal", m.id, alarms)
	}
	for _, command := range commands {
		at := slices.IndexFunc(c.members, func(m *testMember) bool { return m.addr == command[2] })
		if at < 0 {
			c.t.Fatalf("%s names no single member", command[0])
		}
		if err := c.members[at].running().Remove(c.t.Context(), command[1]); err != nil {
			c.t.Fatalf("%s: %v", command[0], err)
		}
	}
	time.Sleep(2 * healthCheckInterval)
}

func newID(m *testMember) string { return "new-" + m.id }

func TestRivals_OnlyTheLatestAcceptsValues(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"no join list", "new IDs", "new IDs and aliases", "new addresses", "backup of one member", "recover"} {
		t.Run(how, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startSplitCluster(t, nil)
				var rivals []*testMember
				settings := func(*Options) {}
				addressOf := func(m *testMember) string { return m.addr }
				switch how {
				case "no join list":
					rivals, settings = c.restoreEach(nil, c.members...), withoutJoinList
				case "new IDs":
					rivals = c.restoreEach(newID, c.members...)
				case "new IDs and aliases":
					rivals = c.restoreEach(newID, c.members...)
					addressOf = func(m *testMember) string { return m.id + ":1" }
					for _, m := range rivals {
						c.byAddr[addressOf(m)] = m
					}
					settings = func(o *Options) { o.Join = lists.Map(rivals, addressOf) }
				case "new addresses":
					rivals = c.restoreEach(nil, c.members...)
					for _, m := range rivals {
						m.move()
					}
				case "backup of one member":
					c.backup, _ = startCluster(t, 1, nil).members[0].backup(window.Linearizable)
					rivals = c.restoreEach(nil, c.members...)
				case "recover":
					c.killAll()
					for _, m := range c.old {
						mustRecover(t, m.dir, RecoverOptions{})
					}
					rivals, settings = c.sortedByEpoch(c.old), withoutJoinList
				}

				// The earlier members do not wait for their next poll.
				for _, m := range rivals {
					m.start(settings)
					time.Sleep(healthCheckInterval / 10)
					c.wantOnlyWriter("after the start of "+m.id, m)
				}
				time.Sleep(2 * healthCheckInterval)
				latest := rivals[len(rivals)-1]
				for _, m := range rivals {
					c.wantSplitAlarm(m, "to keep the restore at "+addressOf(latest), "to undo it")
				}

				// Neither a restart nor the absence of the latest member changes the outcome.
				c.killAll()
				for _, m := range rivals[:len(rivals)-1] {
					m.start(settings)
				}
				time.Sleep(resumeTime)
				c.wantOnlyWriter("without the latest member", nil)
			})
		})
	}
}

func TestRivals_KeepTheLatest(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		rivals := c.restoreEach(nil, c.members...)
		c.startAll()
		rivals[0].kill()
		rivals[1].kill()
		c.regrow(rivals[2], map[string]uint64{"n": 5})
		time.Sleep(healthCheckInterval)
		c.wantSplitAlarm(rivals[2])
		if got := rivals[2].running().memberFile.FormerVoters(); len(got) > 0 {
			t.Errorf("the regrown cluster remembers the former voters %v", got)
		}
	})
}

func TestRivals_AdviceToUndoWorks(t *testing.T) {
	t.Parallel()
	for adviser, wantWriter := range []int{0, 1, 1} {
		t.Run(fmt.Sprint("alarm of epoch ", adviser), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startSplitCluster(t, nil)
				rivals := c.restoreEach(func(*testMember) string { return "same" }, c.members...)
				c.startAll()
				time.Sleep(healthCheckInterval)
				c.followAdviceToUndo(rivals[adviser])
				c.wantOnlyWriter("after the removals", rivals[wantWriter])
			})
		})
	}
}

// The first epoch must not advise keeping one that was undone while it was down.
func TestRivals_UndoReachesAnEarlierEpoch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		rivals := c.restoreEach(nil, c.members...)
		c.startAll()
		time.Sleep(healthCheckInterval)
		rivals[0].kill()
		rivals[2].kill()
		c.followAdviceToUndo(rivals[1])

		rivals[0].start()
		time.Sleep(healthCheckInterval)
		c.wantSplitAlarm(rivals[0], "to keep the restore at "+rivals[1].addr)
	})
}

func TestRivals_UndoneEpochSupersedesNobody(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		undone := []LaterEpoch{{History: "later", Undone: true}}
		n := c.old[0].running()
		n.learnEpochs(c.restored.addr, Hello{ClusterID: n.ClusterID(), History: "later", HoldsData: true, LaterEpochs: undone})
		c.wantSplit("after a reply from an undone epoch", false, c.old[0])
	})
}

func TestRivals_PartlyRegrownClusterCounts(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		rivals := c.restoreEach(nil, c.old...)
		rivals[0].start()
		c.restored.dir = c.newDir()
		c.restored.start()
		c.ready()

		rivals[1].start()
		time.Sleep(2 * healthCheckInterval)
		c.wantOnlyWriter("after the start of the rival", rivals[1])

		// Emptying the rival is a decision too.
		rivals[1].kill()
		rivals[1].dir, rivals[1].id = c.newDir(), newID(rivals[1])
		rivals[1].start()
		time.Sleep(resumeTime)
		c.wantSplit("after the rival has joined", false, c.members...)
	})
}

// Otherwise the address would still count after the removal of the new member.
func TestRivals_RejoinUnderANewIDEndsTheWatch(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		n := c.old[0].running()
		n.epochs.add([]LaterEpoch{{History: "later", Member: "rival", Address: c.restored.addr, Undone: true}})
		if got := n.markRejoined(c.restored.id); len(got) != 1 {
			t.Errorf("markRejoined = %+v, want the record of that address", got)
		}
	})
}

// A joining server passes through early configurations that lack it, whatever the size of the cluster is.
func TestRivals_OnlyAMemberWatchesForThem(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		first := c.restoreEach(nil, c.old[0])[0].start()
		c.restored.dir = c.newDir()
		c.restored.start()
		c.ready()
		c.remove(c.old[0])
		time.Sleep(time.Second) // it receives its removal
		if first.isRegrowing() {
			t.Error("outside the configuration, isRegrowing = true, want false")
		}
	})
}

func TestRivals_CopyIsNone(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		m := c.restoreEach(nil, c.old[0])[0]
		m.start()
		time.Sleep(time.Second)

		c.startCopy(c.restored, "copy")
		time.Sleep(2 * healthCheckInterval)
		c.wantSplit("with a copy at a former address", false, m)

		rehearsal := c.add("rehearsal")
		c.restore(rehearsal, RestoreOptions{ID: c.old[1].id}, withoutJoinList)
		m.running().probeEpochs([]string{rehearsal.addr})
		c.wantSplit("with a former ID at another address", false, m)
		rehearsal.kill()

		// Once the cluster has regrown, even the former ID and settings do not count.
		c.restored.kill()
		for _, joiner := range []*testMember{c.old[1], rehearsal} {
			joiner.dir = c.newDir()
			joiner.start(joins(m))
		}
		c.ready()
		c.restore(c.restored, RestoreOptions{ID: c.restored.id})
		time.Sleep(2 * healthCheckInterval)
		c.wantSplit("after the cluster has regrown", false, m, c.old[1], rehearsal)
		c.wantSplitAlarm(c.restored, "if this server is only a copy")
	})
}

func TestRecover_RemembersTheVotersWhenRepeated(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		m := c.restored
		m.stop()
		path := filepath.Join(m.dir, "member.json")
		before, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}

		// A crash before the last step leaves the old member.json.
		mustRecover(t, m.dir, RecoverOptions{})
		if err := os.WriteFile(path, before, 0o600); err != nil {
			t.Fatal(err)
		}
		mustRecover(t, m.dir, RecoverOptions{})
		if got := m.start().memberFile.FormerVoters(); len(got) != len(c.members) {
			t.Errorf("former voters %v, want all three", got)
		}
	})
}
