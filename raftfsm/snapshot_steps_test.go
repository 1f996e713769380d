package raftfsm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
)

// installTest is a cluster that cannot commit until a stopped member has installed a snapshot with other members.
type installTest struct {
	*testCluster
	absent        *testMember
	snapshotIndex uint64
	fatal         fatalErrors
}

// newInstallTest ends the log of the absent member with the given number of entries that were never committed.
func newInstallTest(t *testing.T, uncommitted int) *installTest {
	it := &installTest{fatal: fatalErrors{err: make(map[string]error)}}
	it.testCluster = startCluster(t, 3, func(o *Options) {
		o.TrailingLogs, o.HoldLog = 1, -1
		it.fatal.record(o)
	})
	it.ingest(testBatch(t, 1, 1, "n", 1))

	it.absent = it.leader()
	it.partition(it.absent)
	for range uncommitted {
		it.absent.running().raft.Apply(encodeAll(t, 1, nil), 0)
	}
	time.Sleep(time.Second)
	it.absent.kill()
	it.heal()

	leader, replaced := it.leader(), it.followers()[0]
	added := it.join("d")
	it.retire(replaced)
	it.ingestMany(1, 2, 5, "n", 1)
	snapshot(t, leader)
	it.snapshotIndex = appliedIndex(leader.running().db)
	added.kill()
	return it
}

// install starts the absent member, and calls onSync before each of its syncs from that of the snapshot's file on. It
// returns the paths of those syncs.
func (it *installTest) install(onSync func(step int) error) []string {
	var mu sync.Mutex // guards paths
	var paths []string
	stop := fileops.ObserveSyncs(it.absent.dir, func(path string) error {
		mu.Lock()
		defer mu.Unlock()
		if len(paths) == 0 && !strings.HasPrefix(filepath.Base(path), datadir.ReceivedSnapshotPrefix) {
			return nil
		}
		paths = append(paths, path)
		return onSync(len(paths) - 1)
	})

	it.absent.start()
	time.Sleep(20 * time.Second) // exceeds the leader's back-off after a failure
	stop()

	mu.Lock()
	defer mu.Unlock()
	return paths
}

// wantCaughtUp expects every value and the leader's configuration on the absent member, and no suspicion of lost data.
func (it *installTest) wantCaughtUp() {
	it.t.Helper()
	it.ingest(testBatch(it.t, 1, 6, "n", 1))
	it.awaitCounts(map[string]uint64{"n": 6})

	n := it.absent.running()
	if got, want := n.storedServers(), it.leader().running().storedServers(); !slices.Equal(got, want) {
		it.t.Errorf("servers = %v, want %v", got, want)
	}
	if hasAlarm(it.absent, "members_differ") {
		it.t.Errorf("alarms = %v", n.Status().AlarmDetails)
	}
}

// forEachInstallStep runs a test for each sync of an install, and of the first append after it. The member's log either
// ends before the snapshot, or conflicts with it and is longer.
func forEachInstallStep(t *testing.T, test func(t *testing.T, it *installTest, step int)) {
	testenv.Long(t)
	t.Parallel()
	for _, uncommitted := range []int{0, 30} {
		var paths []string
		testenv.InFakeTime(t, func(t *testing.T) {
			paths = newInstallTest(t, uncommitted).install(func(int) error { return nil })
		})

		// The number of later appends varies.
		for strings.Contains(paths[len(paths)-1], "journal") {
			paths = paths[:len(paths)-1]
		}
		for step := range paths {
			t.Run(fmt.Sprintf("%d uncommitted entries, sync %d", uncommitted, step), func(t *testing.T) {
				bubble(t, func(t *testing.T) { test(t, newInstallTest(t, uncommitted), step) })
			})
		}
	}
}

// The directory is copied at each step, as kill -9 would leave it.
func TestSnapshot_CrashAtEachStepOfAnInstall(t *testing.T) {
	forEachInstallStep(t, func(t *testing.T, it *installTest, crashStep int) {
		image := it.newDir()
		it.install(func(step int) error {
			if step == crashStep {
				if err := os.CopyFS(image, os.DirFS(it.absent.dir)); err != nil {
					t.Error(err)
				}
			}
			if step >= crashStep {
				return testenv.ErrSync // the member must acknowledge nothing that the copy lacks
			}
			return nil
		})

		it.absent.kill()
		it.absent.dir = image
		it.absent.start()
		it.wantCaughtUp()
	})
}

// The member either gets the snapshot again, completes the install, or stops and continues after a restart.
func TestSnapshot_FailedWriteAtEachStepOfAnInstall(t *testing.T) {
	f := func(name string, fails func(step, failedStep int) bool) {
		t.Run(name, func(t *testing.T) {
			forEachInstallStep(t, func(t *testing.T, it *installTest, failedStep int) {
				it.install(func(step int) error {
					if fails(step, failedStep) {
						return testenv.ErrSync
					}
					return nil
				})

				// With the new state alone, Raft would look for deleted entries, or peers would compare uncommitted ones.
				n := it.absent.running()
				if state, adopted := appliedIndex(n.db), n.raft.AppliedIndex(); state >= it.snapshotIndex && adopted < it.snapshotIndex {
					t.Errorf("the state is at %d, but Raft at %d", state, adopted)
				}

				if err := it.fatal.of(it.absent.id); errors.Is(err, testenv.ErrSync) {
					it.absent.kill()
					it.absent.start()
				} else if err != nil {
					t.Fatalf("the member stops with %v", err)
				}
				it.wantCaughtUp()
			})
		})
	}

	f("once", func(step, failedStep int) bool { return step == failedStep })
	f("from then on", func(step, failedStep int) bool { return step >= failedStep })
}

// A new member fails once to record its first snapshot in member.json. It must catch up on that, or it could not start
// and be repaired after it has lost its state file.
func TestSnapshot_FailedLogBaseIsWrittenLater(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, func(o *Options) { o.TrailingLogs, o.HoldLog = 1, -1 })
		c.ingestMany(1, 1, 5, "n", 1)
		snapshot(t, c.leader())

		var failsNext atomic.Bool
		m := c.add("d")
		defer failSyncOnce(m.dir, &failsNext)()
		m.start(joins(c.leader()), func(o *Options) { o.Logger = onMessage("state replaced", func() { failsNext.Store(true) }) })
		c.ready()
		c.ingest(testBatch(t, 1, 6, "n", 1))
		c.awaitCounts(map[string]uint64{"n": 6})

		m.kill()
		if err := os.Remove(datadir.StatePath(m.dir)); err != nil {
			t.Fatal(err)
		}
		m.start()
		c.awaitCounts(map[string]uint64{"n": 6})
	})
}

// The retry must not wait for an append, which may be far off in an idle cluster.
func TestSnapshot_FailedLogBaseIsRetriedAtOnce(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		var failsNext atomic.Bool
		m := c.followers()[0]
		m.stop()
		n := m.start(func(o *Options) { o.Logger = onMessage("state replaced", func() { failsNext.Store(true) }) })
		c.ingestMany(1, 1, 5, "n", 1)
		c.awaitCounts(map[string]uint64{"n": 5})

		defer failSyncOnce(m.dir, &failsNext)()
		if _, err := delaySnapshot(t, c.leader(), m)(); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got, want := n.memberFile.LogBase().Index, n.fsm.flushedState().Index; got != want || failsNext.Load() {
			t.Errorf("member.json has the state at %d, want %d after one failed write", got, want)
		}
	})
}

// failSyncOnce fails the next sync in dir whenever failsNext is set.
func failSyncOnce(dir string, failsNext *atomic.Bool) (stop func()) {
	return fileops.ObserveSyncs(dir, func(string) error {
		if failsNext.Swap(false) {
			return testenv.ErrSync
		}
		return nil
	})
}
