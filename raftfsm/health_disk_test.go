package raftfsm

import (
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/diskreserve"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// smallReserve is the reserve in a fullDiskTest. The data exceeds it.
const smallReserve = 512 << 10

// fullDiskTest is a cluster with flushed data that a test can delete.
type fullDiskTest struct {
	*testCluster
	disks testDisks
}

func runFullDiskTest(t *testing.T, members int, test func(*testing.T, *fullDiskTest)) {
	bubble(t, func(t *testing.T) {
		f := new(fullDiskTest)
		f.testCluster = startInmemCluster(t, members, func(o *Options) {
			f.disks.tune(o)
			o.MinFreeDisk, o.Storage.FlushEvery = smallReserve, 0
		})
		f.ingest(wideBatch(t, 1, 3*smallReserve))
		time.Sleep(2 * tickInterval)
		test(t, f)
	})
}

// deleteAll deletes the data, and waits until the leader can know of the reusable pages.
func (f *fullDiskTest) deleteAll() {
	f.t.Helper()
	if _, err := f.leader().running().Delete(f.t.Context(), Delete{Metric: "m"}); err != nil {
		f.t.Fatal(err)
	}
	time.Sleep(DefaultSnapshotInterval + 2*healthCheckInterval)
}

func (f *fullDiskTest) wantRejection(texts ...string) {
	f.t.Helper()
	err := f.leader().running().Admits()
	if !errors.Is(err, ErrDiskFull) {
		f.t.Fatalf("Admits = %v, want ErrDiskFull", err)
	}
	alarms := strings.Join(diskAlarms(f.testCluster), "\n")
	for _, text := range texts {
		if !strings.Contains(err.Error(), text) || !strings.Contains(alarms, text) {
			f.t.Errorf("error %q, alarms %q; want %q in both", err, alarms, text)
		}
	}
}

func TestFullDisk_DeleteResumesWritesAboveTheFloor(t *testing.T) {
	testenv.Long(t)
	runFullDiskTest(t, 3, func(t *testing.T, f *fullDiskTest) {
		term := f.leader().running().Status().Term
		f.disks.set(smallReserve*3/4, f.members...)
		time.Sleep(time.Minute)
		f.wantRejection(`"dmt usage"`, `"dmt retention limit PATTERN AGE"`, `"dmt delete"`)
		for _, m := range f.members {
			if err := m.running().CheckAge(tickInterval); err != nil || m.running().Status().Term != term {
				t.Errorf("%s on a full disk: CheckAge = %v in term %d, want nil in term %d", m.id, err, m.running().Status().Term, term)
			}
		}

		size := f.leader().running().db.SizeBytes()
		f.deleteAll()
		f.ingest(wideBatch(t, 2, smallReserve/4))
		time.Sleep(2 * tickInterval)
		if alarms, now := diskAlarms(f.testCluster), f.leader().running().db.SizeBytes(); len(alarms) > 0 || now > size {
			t.Errorf("after the delete: alarms %q, and a file of %d bytes; want none, and at most %d", alarms, now, size)
		}

		f.disks.set(smallReserve/4-1, f.members...)
		f.wantRejection("deleting data is not enough")
		db := f.leader().running().db
		flushes := db.Stats().Flushes
		time.Sleep(3 * DefaultSnapshotInterval)
		if got := db.Stats().Flushes - flushes; got > 1 {
			t.Errorf("%d flushes below the floor, want at most 1", got)
		}
	})
}

func TestFullDisk_LeaderGivesWayOnlyToSpareSpace(t *testing.T) {
	testenv.Long(t)
	runFullDiskTest(t, 3, func(t *testing.T, f *fullDiskTest) {
		leader := f.leader()
		f.disks.set(smallReserve*3/2-1, f.followers()...)
		f.disks.set(smallReserve-1, leader)
		time.Sleep(time.Minute)
		f.wantRejection()

		f.disks.set(smallReserve*3/2, f.followers()...)
		f.wantRejection()
		if f.leader() != leader {
			t.Error("the leader has changed before the others had space to spare for a while")
		}

		time.Sleep(diskSettleTime)
		if err := f.leader().running().Admits(); err != nil || f.leader() == leader {
			t.Errorf("Admits = %v on %s, want nil on another leader", err, f.leader().id)
		}
	})
}

func TestFullDisk_PinnedPagesDoNotCount(t *testing.T) {
	runFullDiskTest(t, 1, func(t *testing.T, f *fullDiskTest) {
		f.disks.set(smallReserve*3/4, f.members...)
		n := f.leader().running()
		pinned, err := n.db.Pin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		f.deleteAll()
		f.wantRejection()

		pinned.Close()
		f.ingest(testBatch(t, 1, 1, "n", 1))
	})
}

func TestExport_EndsAtHalfOfTheDiskAboveTheReserve(t *testing.T) {
	testenv.Long(t)
	runFullDiskTest(t, 1, func(t *testing.T, f *fullDiskTest) {
		n := f.leader().running()
		resume, ended := make(chan struct{}), make(chan error)
		go func() {
			q, _ := window.Query{Metric: "m", Span: window.All()}.Check(time.Now(), 1)
			_, err := n.Sketches(t.Context(), q, func([]storage.Row) error { <-resume; return nil })
			ended <- err
		}()
		synctest.Wait()
		f.deleteAll()

		// The export has taken its pages from a disk that had some multiple of them above the reserve.
		pinned := n.db.FreeBytes() - n.db.ReusableBytes()
		runsWith := func(multiple float64) bool {
			f.disks.set(n.diskReserve()+int64(multiple*float64(pinned))-pinned, f.members...)
			synctest.Sleep(DefaultSnapshotInterval)
			return n.db.Stats().Views > 0
		}
		if !runsWith(2.2) {
			t.Error("an export that pins 45 % of the disk has ended")
		}
		if runsWith(1.8) {
			t.Error("an export that pins 55 % of the disk is still running")
		}

		close(resume)
		if err := <-ended; !errors.Is(err, storage.ErrSlowReader) {
			t.Errorf("Sketches = %v, want ErrSlowReader", err)
		}
	})
}

func TestFullDisk_SuspendedVoterReceivesADelete(t *testing.T) {
	testenv.Long(t)
	runFullDiskTest(t, 3, func(t *testing.T, f *fullDiskTest) {
		short := f.followers()[0]
		f.disks.set(smallReserve*3/4, short)
		before := appliedIndex(short.running().db)
		time.Sleep(time.Minute)
		if texts := diskAlarms(f.testCluster); appliedIndex(short.running().db) != before || !strings.Contains(texts[0], "dmt delete") {
			t.Errorf("before the delete: the voter receives entries, or %q does not advise one", texts)
		}

		f.deleteAll()
		time.Sleep(commitStallLimit)
		if texts := diskAlarms(f.testCluster); len(texts) > 0 {
			t.Errorf("alarms after the delete = %q, want none", texts)
		}
	})
}

func TestFullDisk_VoterWithoutRoomForItsBacklogStaysSuspended(t *testing.T) {
	testenv.Long(t)
	runFullDiskTest(t, 3, func(t *testing.T, f *fullDiskTest) {
		short := f.followers()[0]
		f.disks.set(smallReserve*3/4, short)
		before := appliedIndex(short.running().db)
		f.ingest(wideBatch(t, 2, smallReserve/4))
		f.deleteAll()
		time.Sleep(commitStallLimit)

		texts := diskAlarms(f.testCluster)
		if appliedIndex(short.running().db) != before || len(texts) != 1 || strings.Contains(texts[0], "dmt delete") {
			t.Errorf("the voter receives entries, or %q advises a delete", texts)
		}
	})
}

func TestFullDisk_VoterAtTheStartOfTheLogNeedsNoSnapshot(t *testing.T) {
	runFullDiskTest(t, 1, func(t *testing.T, f *fullDiskTest) {
		n := f.leader().running()
		f.disks.set(smallReserve-1, f.members...)
		h := Heartbeat{AppliedIndex: n.logStore.CachedFirstIndex() - 1, FreeDiskBytes: smallReserve}
		if got := n.findDiskShortage(n.localID, h); got.text != "" {
			t.Errorf("findDiskShortage right before the first entry = %q, want none", got.text)
		}
	})
}

func TestFullDisk_VoterBelowItsFloorDoesNotCatchUp(t *testing.T) {
	runFullDiskTest(t, 1, func(t *testing.T, f *fullDiskTest) {
		n := f.leader().running()
		for free, want := range map[int64]bool{smallReserve * 3 / 4: false, smallReserve/4 - 1: true} {
			f.disks.set(free, f.members...)
			if got := n.HandleHeartbeat().BelowDiskFloor; got != want {
				t.Errorf("BelowDiskFloor with %d bytes free = %t, want %t", free, got, want)
			}
		}

		// The voter's reserve, and so its floor, is larger than the leader's.
		h := Heartbeat{AppliedIndex: appliedIndex(n.db), FreeDiskBytes: 2 * smallReserve, MinFreeDisk: 3 * smallReserve}
		for isBelow, want := range map[bool]string{false: freeDataAdvice, true: addDiskAdvice} {
			h.BelowDiskFloor = isBelow
			if got := n.findDiskShortage(n.localID, h); got.advice != want || isBelow && got.mayCatchUp {
				t.Errorf("findDiskShortage with BelowDiskFloor %t = %+v, want the advice %q", isBelow, got, want)
			}
		}
	})
}

func TestFullDisk_SnapshotMustFit(t *testing.T) {
	testenv.Long(t)
	runFullDiskTest(t, 3, func(t *testing.T, f *fullDiskTest) {
		m, leader := f.followers()[0], f.leader().running()
		f.disks.set(smallReserve+1, m)
		m.stop()
		f.ingest(wideBatch(t, 2, 16<<10))
		f.ingestMany(1, 1, DefaultTrailingLogs+1, "n", 1)
		if err := leader.Snapshot(t.Context()); err != nil {
			t.Fatal(err)
		}

		n := m.start()
		time.Sleep(commitStallLimit)
		if texts := diskAlarms(f.testCluster); n.Stats().Installs > 0 || len(texts) != 1 || !strings.Contains(texts[0], "dmt remove") {
			t.Errorf("%d installs, alarms %q; want none, and the advice to rejoin", n.Stats().Installs, texts)
		}
		f.disks.set(smallReserve+leader.db.SizeBytes(), m)
		awaitCatchUp(t, f.testCluster, n)
	})
}

func TestFullDisk_LogStaysWithinTheFloor(t *testing.T) {
	runFullDiskTest(t, 1, func(t *testing.T, f *fullDiskTest) {
		n := f.leader().running()
		if _, bytes := n.logStore.Size(); bytes < smallReserve {
			t.Errorf("with plenty of space, the log has only %d bytes", bytes)
		}

		f.deleteAll()
		f.disks.set(smallReserve*3/4, f.members...)
		time.Sleep(DefaultSnapshotInterval)
		if limit := n.truncator.maxRetainedLogBytesPerPeer(false); limit == 0 {
			t.Error("no log may be kept for an absent member, although the reserve is satisfied")
		}
		for seq := range uint64(12) {
			f.ingest(wideBatch(t, seq+2, 16<<10))
			time.Sleep(2 * time.Second)
			if _, bytes := n.logStore.Size(); bytes > smallReserve/8 {
				t.Fatalf("the log has %d bytes, want at most half of the floor", bytes)
			}
		}
	})
}

func TestFullDisk_NamesTheDamagedFile(t *testing.T) {
	testenv.Long(t)
	runFullDiskTest(t, 3, func(t *testing.T, f *fullDiskTest) {
		m := f.followers()[0]
		if err := os.WriteFile(datadir.StatePath(m.dir)+".damaged", make([]byte, 1<<20), 0o600); err != nil {
			t.Fatal(err)
		}
		f.disks.set(smallReserve, m)
		if texts := diskAlarms(f.testCluster); len(texts) > 0 {
			t.Errorf("alarms with enough space = %q, want none", texts)
		}

		f.disks.set(smallReserve-1, f.members...)
		f.wantRejection(m.addr + " keeps 1.0 MiB in group-0/state.db.damaged")
	})
}

// A voter reports its reserve less its reusable pages, so the leader cannot compute its floor.
func TestFullDisk_VoterWithALargerReserveKeepsItsFloor(t *testing.T) {
	testenv.Long(t)
	runFullDiskTest(t, 3, func(t *testing.T, f *fullDiskTest) {
		const reserve = smallReserve * 3 / 2
		m := f.followers()[0]
		m.stop()
		n := m.start(func(o *Options) { o.MinFreeDisk = reserve })
		f.deleteAll()
		f.disks.set(reserve-1, m) // makes it release its free pages
		time.Sleep(2 * DefaultSnapshotInterval)

		f.disks.set(diskreserve.Floor(reserve)-1, m)
		before := appliedIndex(n.db)
		f.ingest(testBatch(t, 1, 1, "n", 1))
		time.Sleep(2 * tickInterval)
		if after := appliedIndex(n.db); after != before {
			t.Errorf("below its floor, the voter went from entry %d to %d", before, after)
		}
		if texts := strings.Join(diskAlarms(f.testCluster), "\n"); strings.Contains(texts, "dmt delete") {
			t.Errorf("alarms = %q, want no advice to delete", texts)
		}
	})
}

func TestFullDisk_SnapshotLeavesTheFloorOfTheFullReserve(t *testing.T) {
	testenv.Long(t)
	runFullDiskTest(t, 3, func(t *testing.T, f *fullDiskTest) {
		const freeBytes = smallReserve * 3 / 4
		f.disks.set(freeBytes, f.members...)
		f.deleteAll() // the voters now report less than their reserve

		leader, voter := f.leader().running(), f.followers()[0].running().localID
		largest := freeBytes - diskreserve.Floor(smallReserve)
		if err := leader.checkSnapshotFits(voter, largest); err != nil {
			t.Errorf("checkSnapshotFits down to the floor = %v, want nil", err)
		}
		if err := leader.checkSnapshotFits(voter, largest+1); !errors.Is(err, errSuspended) {
			t.Errorf("checkSnapshotFits below the floor = %v, want errSuspended", err)
		}
	})
}
