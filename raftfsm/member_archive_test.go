package raftfsm

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// beforeArchive makes a member report the formats of version 0.4.0, which cannot read an archive.
func beforeArchive(o *Options) {
	secondRelease(o)
	o.reportedFormats[clusterFormatKey] = uint32(storage.ClusterFormat7)
	o.Version = "0.4.0"
	holdUpgrade(o)
}

// holdUpgrade gives a member the setting of --hold-upgrade.
func holdUpgrade(o *Options) { o.Storage.HoldUpgrade = true }

// addCrowd commits enough past nodes for an archive, which a member creates at its next start.
func (c *testCluster) addCrowd() {
	c.t.Helper()
	at := window.TenSeconds.Floor(time.Now().Add(-3 * time.Hour).Unix())
	if _, err := c.leader().running().IngestMarked(c.t.Context(), crowd(at)); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(time.Second) // the followers apply it
}

func (m *testMember) wantArchive(want bool) {
	m.c.t.Helper()
	if got := m.running().Store().HasArchive(); got != want {
		m.c.t.Fatalf("member %s: HasArchive = %v, want %v", m.id, got, want)
	}
}

// startAgedMixedCluster is startMixedCluster with an old member of version 0.4.0, and with a crowd
// that the others have had the chance to archive.
func startAgedMixedCluster(t *testing.T, tune ...func(*Options)) *mixedCluster {
	c := startMixedCluster(t, beforeArchive, tune...)
	c.wantFormat(storage.ClusterFormat7)
	c.addCrowd()

	for _, m := range c.members[:2] {
		m.restartAs(c.watch)
	}
	c.ready()
	return c
}

func TestWithhold_ArchiveWaitsForTheUpgrade(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		c := startAgedMixedCluster(t)
		c.leader().wantArchive(true)

		c.old.start(beforeArchive)
		c.awaitVoter(c.old, "old_member, needs_upgrade c", 0, true)
		c.wantIdle(c.old)
		if got := c.leader().running().Status().AlarmDetails; !strings.Contains(fmt.Sprint(got), `version "0.4.0" cannot read: upgrade`) {
			t.Errorf("alarms = %v, want the version and the next step", got)
		}
		if got, want := countsByNode(t, c.old.running().db), map[string]uint64{"*": 1, "n": 1}; !maps.Equal(got, want) {
			t.Errorf("the old member holds %v, want %v", got, want)
		}

		c.old.restartAs()
		c.awaitCounts(map[string]uint64{"n": 5})
		c.awaitVoter(c.old, "", 1, true)
		c.old.wantArchive(true)
	})
}

// The snapshot would end the member's way back to version 0.4.0.
func TestWithhold_ArchiveWaitsWhileTheUpgradeIsHeld(t *testing.T) {
	testenv.Long(t)
	bubble(t, func(t *testing.T) {
		c := startAgedMixedCluster(t)
		c.leader().wantArchive(true)

		c.old.start(holdUpgrade)
		c.awaitVoter(c.old, "needs_upgrade c", 0, true)
		c.old.wantArchive(false)
		if got := c.leader().running().Status().AlarmDetails; !strings.Contains(fmt.Sprint(got), "without --hold-upgrade") {
			t.Errorf("alarms = %v, want the flag and the next step", got)
		}
		if log := c.log.String(); strings.Count(log, "without --hold-upgrade") != 1 || strings.Contains(log, "too old") {
			t.Errorf("the log has\n%s\nwant one warning that names the flag, and none about the member's age", log)
		}

		c.old.restartAs()
		c.awaitCounts(map[string]uint64{"n": 5})
		c.old.wantArchive(true)
	})
}

// beforeEndsHoldKey makes a member report the formats of version 0.5.0, which does not announce its archive.
func beforeEndsHoldKey(o *Options) {
	secondRelease(o)
	o.reportedFormats[clusterFormatKey] = uint32(storage.ClusterFormat8)
	o.reportedFormats[archiveKey] = 1
}

func TestRepair_HeldMemberRefusesAnArchive(t *testing.T) {
	f := func(name string, sourceRelease func(*Options), wantDownload bool) {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				r := &repairTest{testCluster: startOldCluster(t, holdUpgrade)}
				converted, absent, damaged := r.members[0], r.members[1], r.members[2]

				var hasDownloaded atomic.Bool
				r.setTamper(func(b []byte) []byte {
					hasDownloaded.Store(true)
					return b
				})
				damaged.restartAs(holdUpgrade, func(o *Options) { o.Peers = tamperingPeers{o.Peers.(memPeers), r} })
				r.ready()

				r.addCrowd()
				r.write(3)
				converted.restartAs(sourceRelease)
				r.ready()
				converted.wantArchive(true)

				absent.stop()
				r.write(1)
				r.wantHealthy()

				r.damageRow(damaged)
				r.wantAlarm(damaged, "without --hold-upgrade")
				r.wantRepairs(damaged, 0)
				if got := hasDownloaded.Load(); got != wantDownload {
					t.Errorf("the member has downloaded a copy: %v, want %v", got, wantDownload)
				}

				absent.start(holdUpgrade)
				r.wantHealthy()
				r.wantRepairs(damaged, 1)
				damaged.wantArchive(false)
			})
		})
	}
	f("announced", func(*Options) {}, false)
	f("found in the copy", beforeEndsHoldKey, true)
}

// A member that has converted its file has no way back to protect.
func TestRepair_HeldMemberWithAnArchiveAcceptsOne(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := &repairTest{testCluster: startOldCluster(t, holdUpgrade)}
		r.addCrowd()
		r.write(3)

		// At any time, the other members hold the cluster format.
		for _, m := range r.members {
			m.restartAs()
			r.ready()
			m.restartAs(holdUpgrade)
			r.ready()
			m.wantArchive(true)
		}
		r.write(1)
		r.wantHealthy()
		r.wantFormat(formatOfVersion0_4)

		damaged := r.followers()[0]
		r.damageRow(damaged)
		r.wantHealthy()
		r.wantRepairs(damaged, 1)
	})
}

// A member without a state file does not know that the cluster has passed the held format.
func TestRepair_LateHoldAcceptsAnArchive(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := &repairTest{testCluster: startCluster(t, 3, nil)}
		r.addCrowd()
		r.write(3)
		for _, m := range r.members {
			m.restartAs()
			r.ready()
		}

		late := r.followers()[0]
		r.flip(late, "meta")
		late.kill()
		late.start(holdUpgrade)

		r.wantHealthy()
		r.wantRepairs(late, 1)
		late.wantArchive(true)
	})
}

func TestWithhold_HeldLayoutIsSentToTheOldMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startAgedMixedCluster(t, holdUpgrade)
		c.old.start(beforeArchive)
		c.awaitCounts(map[string]uint64{"n": 5})
		c.awaitVoter(c.old, "old_member", 1, true)

		synctest.Wait() // for the end of the install
		if got := c.old.running().Stats().Installs; got != 1 {
			t.Errorf("the old member installed %d snapshots, want 1", got)
		}
		c.old.wantArchive(false)
	})
}

func TestRestore_KeepsTheLayoutOfTheBackup(t *testing.T) {
	testenv.Long(t)
	for name, isHeld := range map[string]bool{"archive": false, "held layout": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startInmemCluster(t, 3, func(o *Options) { o.Storage.HoldUpgrade = isHeld })
				c.addCrowd()
				c.ingest(testBatch(t, 1, 1, "n", 5))

				first := c.followers()[0]
				first.restartAs()
				c.ready()
				first.wantArchive(!isHeld)
				path, _ := first.backup(window.Linearizable)

				for _, m := range c.members {
					m.kill()
				}
				first.dir = c.newDir()
				if _, err := Restore(t.Context(), path, first.dir, RestoreOptions{ID: first.id}); err != nil {
					t.Fatalf("Restore: %v", err)
				}

				first.start()
				c.ingest(testBatch(t, 1, 2, crowdNode(0), 2)) // recalls the node
				c.regrow(first, map[string]uint64{"n": 5, crowdNode(0): 2})

				for _, m := range c.members {
					m.wantArchive(!isHeld)
					nodes, err := m.running().Store().NodeIDs(t.Context(), storage.Filter{Names: []string{"crowd"}})
					if want := len(crowd(0)[0].Reports); err != nil || len(nodes) != want {
						t.Errorf("member %s lists %d nodes of the crowd, %v, want %d", m.id, len(nodes), err, want)
					}
				}
			})
		})
	}
}

// Before format 9, Apply has no limit, so a command that reached the log could exhaust the memory of every member.
func TestRemoval_LeaderRejectsTooManyPastLabelSets(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 1, func(o *Options) {
			beforeEndsHoldKey(o)
			o.Storage.ArchiveMemoryBytes = 1
		})
		c.addCrowd()
		c.leader().restartAs()
		c.ready()

		n := c.leader().running()
		crowd := Delete{Metric: "crowd{*}"}
		_, deleteErr := n.Delete(t.Context(), crowd)
		_, quarantineErr := n.Quarantine(t.Context(), Quarantine{Delete: crowd, Reason: "test"})

		for command, err := range map[string]error{"Delete": deleteErr, "Quarantine": quarantineErr} {
			if input, ok := errors.AsType[*window.InputError](err); !ok || input.Reason != window.ReasonTooMany {
				t.Errorf("%s = %v, want the reason too_many", command, err)
			}
		}
		if got := n.Store().Stats().ArchivedMetrics; got != 1 {
			t.Errorf("%d label sets are archived afterwards, want 1", got)
		}
	})
}
