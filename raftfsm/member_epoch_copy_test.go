package raftfsm

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"
)

// resumeTime is long enough for a cluster to resume after a copy has left.
const resumeTime = minCopyAbsence + 3*healthCheckInterval

// startCopy stops a member, and runs a restored copy with the given ID at its address. The result stops
// the copy, and gives the member its directory back.
func (c *splitCluster) startCopy(m *testMember, id string) (stop func()) {
	c.t.Helper()
	m.kill()
	own := m.dir
	m.dir = c.newDir()
	c.restore(m, RestoreOptions{ID: id}, withoutJoinList)
	return func() {
		m.kill()
		m.dir = own
	}
}

// relocate moves a member to a new address and leaves it stopped. It returns a server for the former address.
func (c *splitCluster) relocate(m *testMember) *testMember {
	m.kill()
	former := &testMember{c: c.testCluster, id: "former", dir: c.newDir(), addr: m.addr}
	m.move()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members = append(c.members, former)
	c.byAddr[former.addr] = former
	return former
}

// replaceRestored replaces the member c.restored with a new one at another address, and returns that.
func (c *splitCluster) replaceRestored() *testMember {
	c.t.Helper()
	added := c.add("d")
	added.start(func(o *Options) { o.BootstrapExpect = 0 })
	c.ready()
	c.restored.kill()
	c.undo()
	return added
}

func TestCopy_ClusterResumesWhenTheMemberIsBack(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		stopCopy := c.startCopy(c.restored, "copy")
		copyDir := c.restored.dir
		time.Sleep(2 * healthCheckInterval)
		c.wantSplitAlarm(c.old[0], "if it is only a copy", "resume by themselves", "to keep the restore", "to undo it")

		// A real restore may be absent for a reboot.
		stopCopy()
		for _, m := range c.old {
			m.kill()
			m.start()
		}
		time.Sleep(resumeTime)
		c.wantSplit("without the member", true, c.old...)

		own := c.restored.dir
		c.restored.dir = c.newDir()
		c.restored.start()
		time.Sleep(resumeTime)
		c.wantSplit("with the member on another directory", true, c.old...)

		c.restored.kill()
		c.restored.dir = own
		c.restored.start()
		time.Sleep(resumeTime)
		c.wantSplit("after the member's return", false, c.members...)
		c.wantSplitAlarm(c.leader())
		c.ingest(testBatch(t, 1, 2, "n", 1))
		c.awaitCounts(map[string]uint64{"n": 6})

		// If the copy returns, it is the one that stops.
		c.restored.kill()
		c.restored.dir = copyDir
		c.restored.start(withoutJoinList, func(o *Options) { o.ID = "" })
		time.Sleep(2 * healthCheckInterval)
		c.wantSplit("after the copy's return", false, c.old...)
		c.wantSplit("after the copy's return", true, c.restored)
	})
}

func TestCopy_ClusterWaitsUntilTheCopyHasLeft(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		members := slices.Clone(c.members)
		former := c.relocate(c.restored)
		c.startCopy(former, "copy")
		time.Sleep(2 * healthCheckInterval)

		// The join list names the copy, which must not keep the member from reporting its address.
		c.restored.start()
		time.Sleep(evictionCheckAfter - time.Second)
		if s, _ := c.old[0].running().storedServer(c.restored.running().localID); string(s.Address) != c.restored.addr {
			t.Errorf("the member has the address %s, want %s", s.Address, c.restored.addr)
		}
		time.Sleep(resumeTime)
		c.wantSplit("while the copy runs", true, members...)

		former.kill()
		time.Sleep(minCopyAbsence - time.Second)
		former.start(withoutJoinList, func(o *Options) { o.ID = "" })
		time.Sleep(resumeTime)
		c.wantSplit("after a short absence of the copy", true, members...)

		former.kill()
		time.Sleep(resumeTime)
		c.wantSplit("after the copy has left", false, members...)
	})
}

// Under the member's own ID it is a real restore, wherever the old directory is started.
func TestCopy_SameIDNeedsTheOperator(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		members := slices.Clone(c.members)
		stopCopy := c.startCopy(c.relocate(c.restored), c.restored.id)
		time.Sleep(2 * healthCheckInterval)
		stopCopy()

		c.restored.start()
		time.Sleep(2 * resumeTime)
		c.wantSplit("after the member's return", true, members...)
	})
}

func TestCopy_AnySignOfARealRestoreNeedsTheOperator(t *testing.T) {
	t.Parallel()
	for _, sign := range []string{"join list", "ID of another member", "all members stopped"} {
		t.Run(sign, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startSplitCluster(t, nil)
				m := c.restored
				m.kill()

				id, settings := "new", withoutJoinList
				switch sign {
				case "join list":
					settings = func(o *Options) { o.Join, o.BootstrapExpect = []string{"alias:1"}, 0 }
				case "ID of another member":
					id = c.old[1].id
				case "all members stopped":
					c.killAll()
					c.old[0].start()
					c.old[1].start()
					time.Sleep(2 * healthCheckInterval)
				}

				own, restored := m.dir, c.newDir()
				m.dir = restored
				c.restore(m, RestoreOptions{ID: id}, settings)

				// In the second round, the others have seen the member at its address.
				for range 2 {
					time.Sleep(2 * healthCheckInterval)
					m.kill()
					m.dir = own
					m.start()
					time.Sleep(resumeTime)
					c.wantSplit("after the member's return", true, c.members...)
					c.wantSplitAlarm(c.old[0], "has started a later cluster", "to keep the restore", "to undo it")

					m.kill()
					m.dir = restored
					m.start(settings, func(o *Options) { o.ID = "" })
				}
			})
		})
	}
}

func TestCopy_EveryAddressOfTheEpochCounts(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.old[0].running().epochs.add([]LaterEpoch{
			{History: "later", Member: c.restored.id, Address: c.restored.addr, Confirmed: true, Outsider: true},
			{History: "later", Member: c.old[1].id, Address: c.old[1].addr, Confirmed: true},
		})
		time.Sleep(resumeTime)
		c.wantSplit("with one record under the member's own ID", true, c.members...)
	})
}

// A follower may be the only member that cannot reach the copy.
func TestCopy_OnlyTheLeaderResumes(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		n := c.old[1].running()
		n.epochs.add([]LaterEpoch{{History: "later", Member: n.id, Address: "former:1", Confirmed: true, Outsider: true}})
		n.undoDepartedCopies(nil, map[string]time.Time{"later": {}})
		c.wantSplit("on a follower", true, c.old[1])
	})
}

// The mark is permanent and stops the copy, so it must not rest on an outdated configuration.
func TestCopy_UnconfirmedRecordIsNotUndone(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := startCluster(t, 1, nil).members[0].running()
		n.epochs.add([]LaterEpoch{{History: "later", Member: n.id, Address: "former:1", Outsider: true}})
		n.undoDepartedCopies(nil, map[string]time.Time{"later": {}})
		if got := n.epochs.list(); isUndone(got, "later") {
			t.Errorf("records %+v, want none undone", got)
		}
	})
}

// Until a leader commits a move, either address may turn out to be the member's.
func TestCopy_BothAddressesOfAMovingMemberCount(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		n, moving := c.old[1].running(), c.restored.running().localID
		c.old[1].stop() // ends the background loop, which would drop the override
		n.addresses.overrideAddress(moving, "new:1")
		for address, want := range map[string]bool{c.restored.addr: false, "new:1": false, "other:1": true} {
			if got := n.outdatedFilter()(LaterEpoch{History: "later", Member: c.restored.id, Address: address}); got != want {
				t.Errorf("a record at %s is outdated: %v, want %v", address, got, want)
			}
		}
	})
}

func TestCopy_OutdatedConfigurationStopsNobody(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"replaced", "moved"} {
		t.Run(how, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startSplitCluster(t, nil)
				leader, outdated := c.old[0], c.old[1]
				third, former := c.restored, c.restored
				if how == "replaced" {
					outdated.kill()
					third = c.replaceRestored()
				} else {
					former = c.relocate(third)
					outdated.kill()
					third.start()
					time.Sleep(4 * healthCheckInterval)
				}
				c.startCopy(former, c.restored.id)

				// The member records the copy, and the others ask it before it has caught up.
				record := LaterEpoch{History: former.running().Identity().History, Member: c.restored.id, Address: former.addr}
				n := outdated.start()
				n.learnEpochs(former.addr, former.running().newHello())
				reply := n.newHello()
				if !slices.Contains(reply.LaterEpochs, record) {
					t.Fatalf("the outdated member has the records %+v, want %+v", reply.LaterEpochs, record)
				}
				leader.running().learnEpochs(outdated.addr, reply)
				c.wantSplit("at the member's return", false, leader, third)

				time.Sleep(2 * evictionCheckAfter)
				c.wantSplit("after the member's return", false, leader, third, outdated, former)
				if got := n.memberFile.LaterEpochs(); len(got) > 0 {
					t.Errorf("member.json has %+v, want no record", got)
				}
			})
		})
	}
}

// A member that cannot catch up may know a leader, but must not vouch for its own configuration.
func TestCopy_ConfirmationNeedsTheCurrentConfiguration(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		n := c.old[1].running()
		c.old[0].kill()
		c.restored.kill()
		n.epochs.add([]LaterEpoch{{History: "later", Member: c.restored.id, Address: c.restored.addr}})
		n.confirmRecords(t.Context())
		if got := n.epochs.list(); got[0].Confirmed {
			t.Errorf("without a quorum, the records are %+v, want them unconfirmed", got)
		}
	})
}

func TestCopy_LeaderConfirmsBeforeAChangeOfMembership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		n := c.old[0].running()
		n.epochs.add([]LaterEpoch{
			{History: "later", Member: c.restored.id, Address: c.restored.addr},
			{History: "outdated", Member: c.restored.id, Address: "former:1"},
		})
		unlock, err := n.lockMembershipChanges(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		unlock()
		for _, e := range n.epochs.list() {
			if e.Confirmed != (e.History == "later") {
				t.Errorf("record %+v, want only the epoch at the current address confirmed", e)
			}
		}
	})
}

// A peer that keeps an outdated record advises a removal.
func TestCopy_RemoveUndoesARecordThatOnlyAPeerHas(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.old[1].running().epochs.add([]LaterEpoch{{History: "later", Member: "gone", Address: "former:1", Confirmed: true}})
		if err := c.old[0].running().Remove(t.Context(), "gone"); err != nil {
			t.Fatalf("Remove(gone) = %v, want nil", err)
		}
		time.Sleep(healthCheckInterval)
		c.wantSplit("after the removal", false, c.members...)

		// The records of a server that is no member do not count.
		c.startCopy(c.restored, "copy")
		c.restored.running().epochs.add([]LaterEpoch{{History: "latest", Member: "stranger", Confirmed: true}})
		if err := c.old[0].running().Remove(t.Context(), "stranger"); !errors.Is(err, ErrUnknownMember) {
			t.Errorf("Remove(stranger) = %v, want ErrUnknownMember", err)
		}
	})
}

// The harness fails the test if a member stops.
func TestCopy_MemberWithoutAQuorumWaits(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		m := c.old[0]
		added := c.replaceRestored()
		c.startCopy(c.restored, c.restored.id)
		c.old[1].kill()
		added.kill()

		m.kill()
		m.start()
		time.Sleep(2 * evictionCheckAfter)
		if !slices.ContainsFunc(m.running().Status().AlarmDetails, func(a Alarm) bool {
			return a.Name == "no_leader" && strings.Contains(a.Text, c.restored.addr+": if it is only a copy") && strings.Contains(a.Text, keepDirAdvice)
		}) {
			t.Errorf("alarms %q, want no_leader to name the copy", m.running().Status().AlarmDetails)
		}

		// A copy under another ID stops no process at a member's address either. But all members were stopped, as
		// for a real restore, so the operator must decide.
		stopCopy := c.startCopy(added, "copy")
		time.Sleep(2 * evictionCheckAfter)
		stopCopy()
		added.start()
		time.Sleep(resumeTime)
		c.wantSplit("with a quorum", true, m, added)
	})
}

func TestCopy_NewServerJoinsTheWorkingCluster(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.replaceRestored()
		c.startCopy(c.restored, "copy")
		n := c.add("e").start(func(o *Options) { o.BootstrapExpect = 0 })
		c.ready()
		if got := n.Identity().History; got != "" {
			t.Errorf("the new server is in the epoch %q, want the first", got)
		}
	})
}

func TestIsCopyAtFormerAddress(t *testing.T) {
	f := func(desc string, change func(earlier, later *Hello), want bool) {
		t.Helper()
		earlier := Hello{Address: "a:1", LeaderAddress: "a:1", JoinList: []string{"a:1", "b:1"}}
		later := Hello{Address: "b:1", History: "later"}
		change(&earlier, &later)
		if got := isCopyAtFormerAddress(later, []Hello{earlier, later}); got != want {
			t.Errorf("%s: isCopyAtFormerAddress = %v, want %v", desc, got, want)
		}
	}
	f("a copy", func(_, _ *Hello) {}, true)
	f("no leader", func(earlier, _ *Hello) { earlier.LeaderAddress = "" }, false)
	f("a recorded restore", func(earlier, _ *Hello) { earlier.LaterEpochs = []LaterEpoch{{History: "later"}} }, false)
	f("a restore at a new address", func(_, later *Hello) { later.Address = "c:1" }, false)
	f("a restore with the usual settings", func(earlier, later *Hello) { later.JoinList = earlier.JoinList }, false)
	f("the same epoch", func(_, later *Hello) { later.History = "" }, false)
	f("another cluster", func(_, later *Hello) { later.ClusterID = "other" }, false)
}

func TestLaterEpochError(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		for _, m := range c.members {
			m.kill()
		}
		m := c.old[0]
		later := Hello{ID: "other", Address: "later:1", LeaderAddress: "later:1", History: "later"}

		f := func(desc string, join []string, prepare func(*Node, map[string]Hello), wantStop bool) {
			t.Helper()
			n := m.start(func(o *Options) { o.Join, o.BootstrapExpect = join, 0 })
			defer m.kill()
			later.ClusterID = n.ClusterID()
			replies := map[string]Hello{later.Address: later}
			prepare(n, replies)
			if err := n.laterEpochError(later, replies); errors.As(err, new(*HistoryError)) != wantStop {
				t.Errorf("%s: laterEpochError = %v, want an error: %v", desc, err, wantStop)
			}
		}
		usual, only := []string{m.addr, later.Address}, []string{later.Address}
		nothing := func(*Node, map[string]Hello) {}

		f("a stranger in the usual join list", usual, nothing, false)
		f("no join list", nil, nothing, false)
		f("the only address to join", only, nothing, true)
		f("a join list of aliases", []string{"alias:1", later.Address}, func(n *Node, r map[string]Hello) { r["alias:1"] = n.newHello() }, false)
		f("dmt join", usual, func(n *Node, _ map[string]Hello) { n.HandleHello(later) }, true)
		f("a member's ID", usual, func(_ *Node, r map[string]Hello) { r["b:1"] = Hello{ID: c.restored.id, History: later.History} }, true)
		f("a leader of its own", only, func(n *Node, r map[string]Hello) {
			r["b:1"] = Hello{ClusterID: n.ClusterID(), LeaderAddress: "b:1"}
		}, false)
		f("ready before", only, func(n *Node, _ map[string]Hello) { n.readyOnce.Do(func() { close(n.ready) }) }, false)
	})
}

// A record that 0.6.0 has stored lacks the marks.
func TestMergeLaterEpochs_KeepsMarks(t *testing.T) {
	bare := LaterEpoch{History: "later", Member: "a", Address: "a:1"}
	marked, elsewhere := bare, bare
	marked.Confirmed, marked.Outsider = true, true
	elsewhere.Address = "b:1"
	want := []LaterEpoch{marked, elsewhere}
	if got := mergeLaterEpochs([]LaterEpoch{bare, elsewhere}, []LaterEpoch{marked}); !slices.Equal(got, want) {
		t.Errorf("mergeLaterEpochs = %+v, want %+v", got, want)
	}
}
