package raftfsm

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/diskreserve"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// stateLosses lists the ways in which a stopped member loses its state file.
var stateLosses = map[string]func(path string) error{
	"missing": os.Remove,
	"empty":   func(path string) error { return os.Truncate(path, 0) },
	"new": func(path string) error { // as a failed start of release 0.4.0 leaves it
		if err := os.Remove(path); err != nil {
			return err
		}
		db, err := storage.Open(path, storage.Options{})
		if err != nil {
			return err
		}
		return db.Close()
	},
}

func (r *repairTest) loseState(members ...*testMember) {
	for _, m := range members {
		m.kill()
		r.must(os.Remove(datadir.StatePath(m.dir)))
	}
}

// wantStartChangesNothing checks that a member refuses to start, and leaves its files as they are.
func (r *repairTest) wantStartChangesNothing(m *testMember, wantText string) {
	r.t.Helper()
	readAll := func() map[string]string {
		files := make(map[string]string)
		r.must(filepath.WalkDir(m.dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			data, err := os.ReadFile(path)
			files[path] = string(data)
			return err
		}))
		return files
	}

	before := readAll()
	n, err := Open(m.options())
	if err == nil {
		n.Kill()
	}
	if !errors.Is(err, ErrIncomplete) || !strings.Contains(err.Error(), wantText) {
		r.t.Errorf("Open = %v, want ErrIncomplete with %q", err, wantText)
	}
	if !maps.Equal(readAll(), before) {
		r.t.Error("the failed start has changed the directory")
	}
}

func TestLostState_IsRepaired(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		for name, lose := range stateLosses {
			m := r.leader()
			m.kill()
			r.must(lose(datadir.StatePath(m.dir)))
			r.write(1)
			m.start()
			r.wantHealthy()
			r.wantRepairs(m, 1)
			if _, err := os.Stat(datadir.StatePath(m.dir) + ".damaged"); err == nil && fileops.Size(datadir.StatePath(m.dir)+".damaged") == 0 {
				t.Errorf("%s: an empty file is kept as state.db.damaged", name)
			}
		}
	})
}

func TestLostState_TwoMembersWaitForTheThird(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		lost, healthy := r.members[:2], r.members[2]
		healthy.kill()
		r.loseState(lost...)
		for range 2 {
			for _, m := range lost {
				m.kill()
				m.start()
			}
			time.Sleep(10 * time.Second)
		}

		for _, m := range lost {
			r.wantAlarm(m, "missing or empty); it is not repaired: no healthy member")
			n := m.running()
			err := n.CatchUp(t.Context(), window.Stale)
			if size := fileops.Size(datadir.StatePath(m.dir)); !errors.Is(err, ErrTooStale) || n.Status().Ready || size > 0 {
				t.Errorf("CatchUp = %v, ready %v, file of %d bytes; want ErrTooStale, not ready, no content", err, n.Status().Ready, size)
			}
		}
		healthy.start()
		r.wantHealthy()
	})
}

func TestLostState_FileMayBePutBack(t *testing.T) {
	runRepairTest(t, func(_ *testing.T, r *repairTest) {
		r.blockRepairs()
		m := r.followers()[0]
		m.kill()
		path, aside := datadir.StatePath(m.dir), filepath.Join(r.newDir(), "state.db")
		r.must(os.Rename(path, aside))
		m.start()
		r.write(1)
		m.kill()

		r.must(os.Rename(aside, path))
		m.start()
		r.wantHealthy()
	})
}

func TestLostState_NeedsAnIntactLog(t *testing.T) {
	runRepairTest(t, func(_ *testing.T, r *repairTest) {
		m := r.followers()[0]
		logPath := filepath.Join(datadir.GroupDir(m.dir), raftlog.FileName)
		m.stop()
		oldLog, err := os.ReadFile(logPath)
		r.must(err)
		m.start()
		r.write(5)
		r.wantHealthy()
		r.truncateLogs(m)
		m.stop()
		r.loseState(m)

		r.must(os.WriteFile(logPath, oldLog, 0o600))
		r.wantStartChangesNothing(m, "dmt remove")
		r.must(os.Remove(logPath))
		r.wantStartChangesNothing(m, "dmt remove")
	})
}

func TestLostState_LoneMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := &repairTest{testCluster: startInmemCluster(t, 1, oneTrailing)}
		m := r.members[0]
		r.write(5)
		m.stop()
		m.start() // records the base of the log

		r.loseState(m)
		m.start() // replays the complete log
		r.wantHealthy()

		r.write(1)
		r.truncateLogs(m)
		r.loseState(m)
		r.wantStartChangesNothing(m, "put the file back")
	})
}

// The base of the log was recorded while the member was alone.
func TestLostState_FindsOtherMembersInTheLog(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := &repairTest{testCluster: startInmemCluster(t, 1, oneTrailing)}
		m := r.members[0]
		r.write(5)
		r.truncateLogs(m)
		r.add("b").start(func(o *Options) { o.BootstrapExpect = 0 })
		r.ready()
		r.wantHealthy()

		r.loseState(m)
		m.start()
		r.wantHealthy()
	})
}

func TestLostState_DeletedUnderARunningMember(t *testing.T) {
	testenv.Long(t)
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		for _, notice := range []func(*storage.DB){
			func(db *storage.DB) { r.must(db.Flush(t.Context())) },
			func(*storage.DB) { time.Sleep(2 * time.Minute) }, // the background verification
		} {
			m := r.leader()
			r.write(1)
			r.must(os.Remove(datadir.StatePath(m.dir)))
			if _, err := Open(m.options()); !errors.Is(err, storage.ErrLocked) {
				t.Errorf("Open by a second process = %v, want ErrLocked", err)
			}

			notice(m.running().db)
			time.Sleep(5 * time.Second)
			r.wantRepairs(m, 1)
			m.kill()
			m.start()
			r.wantHealthy()
			r.wantRepairs(m, 0)
		}
	})
}

// After a delete, members run with less real space than their reserve. The copy only takes the place of the lost file.
func TestLostState_NeedsOnlyTheFloorOfDiskSpace(t *testing.T) {
	runRepairTest(t, func(_ *testing.T, r *repairTest) {
		const reserve = 64 << 20
		var free atomic.Int64
		free.Store(diskreserve.Floor(reserve) - 1)

		m := r.followers()[0]
		r.loseState(m)
		m.start(func(o *Options) { o.MinFreeDisk, o.freeDiskBytes = reserve, func(string) int64 { return free.Load() } })
		r.wantAlarm(r.leader(), "no room for a second state file")

		free.Store(reserve / 2)
		time.Sleep(time.Minute)
		r.wantRepairs(m, 1)
	})
}

func TestLostState_OutdatedLogIsNotReplayed(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r := &repairTest{testCluster: startInmemCluster(t, 3, nil)}
		r.write(5)
		m := r.followers()[0]
		logPath := filepath.Join(datadir.GroupDir(m.dir), raftlog.FileName)
		m.stop()
		oldLog, err := os.ReadFile(logPath)
		r.must(err)

		m.start()
		r.write(5)
		r.wantHealthy()
		m.stop()
		m.start() // records the base of the log
		m.stop()

		r.loseState(m)
		r.must(os.WriteFile(logPath, oldLog, 0o600))
		r.wantStartChangesNothing(m, "dmt remove")
	})
}
