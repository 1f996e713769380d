package raftfsm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestReplaceDamagedFile_NeedsDamageAndTheTermOfTheLog(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		r.blockRepairs()
		bad := r.followers()[0]
		n := bad.running()
		n.fsm.suspend()
		path, state := r.leader().backup(window.Linearizable)

		if replaced, err := n.fsm.replaceDamagedFile(path, state); replaced || err != nil {
			t.Fatalf("replaceDamagedFile of an intact file = %v, %v; want false, nil", replaced, err)
		}

		r.damageRow(bad)
		diverged := state
		diverged.Term++
		if replaced, err := n.fsm.replaceDamagedFile(path, diverged); replaced || err == nil {
			t.Fatalf("replaceDamagedFile with another term = %v, %v; want an error", replaced, err)
		}

		if replaced, err := n.fsm.replaceDamagedFile(path, state); !replaced || err != nil {
			t.Errorf("replaceDamagedFile with the term of the log = %v, %v; want true, nil", replaced, err)
		}
	})
}

// The source may not have noticed its own damage yet.
func TestRepair_RejectsACopyWithACorruptRow(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		path := filepath.Join(tempDir(t), "copy.db")
		r.setTamper(func(file []byte) []byte {
			corrupt, err := withCorruptRow(path, file)
			if err != nil {
				t.Error(err)
			}
			return corrupt
		})

		var isVerified atomic.Bool
		bad := r.followers()[0]
		bad.stop()
		logger := onMessage("repair has verified the copy", func() { isVerified.Store(true) })
		bad.start(func(o *Options) { o.Logger = logger })
		r.ready()

		r.damageRow(bad)
		r.wantAlarm(bad, "copy from")
		r.wantRepairs(bad, 0)
		if isVerified.Load() {
			t.Error("the corrupt copy was logged as verified")
		}

		r.tamper.Store(nil)
		r.wantHealthy()
		r.wantRepairs(bad, 1)
	})
}

// withCorruptRow returns a copy of a state file that has one flipped bit. It overwrites path.
func withCorruptRow(path string, file []byte) ([]byte, error) {
	if err := os.WriteFile(path, file, 0o600); err != nil {
		return nil, err
	}
	db, err := storage.Open(path, storage.Options{FlushEvery: -1})
	if err != nil {
		return nil, err
	}
	if err := errors.Join(flipLastRecord(db, soleNodeTable), db.Close()); err != nil {
		return nil, err
	}
	return os.ReadFile(path)
}

func TestRepair_WaitsUntilTheDamageIsConfirmed(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		n := r.followers()[0].running()

		// The state of the member's own repairer belongs to its goroutine.
		second := &repairer{
			tasks:      n.repairer.tasks,
			o:          n.repairer.o,
			dir:        n.repairer.dir,
			log:        n.repairer.log,
			db:         n.repairer.db,
			fsm:        n.repairer.fsm,
			memberFile: n.repairer.memberFile,
			view:       n.repairer.view,
			changed:    n.repairer.changed,
			differs:    n.repairer.differs,
			onFatal:    n.repairer.onFatal,
		}

		err := second.attempt(storage.Health{Unconfirmed: true})
		if err == nil || !strings.Contains(err.Error(), "verified again") || n.fsm.suspended.Load() {
			t.Errorf("attempt = %v, suspended: %v; want it to wait for the verification", err, n.fsm.suspended.Load())
		}
	})
}

// A damaged state file lags behind the log. That must not look like a leader that has lost entries.
func TestBeforeDelete_DoesNotBlameTheLeaderForLocalDamage(t *testing.T) {
	runRepairTest(t, func(t *testing.T, r *repairTest) {
		r.blockRepairs()
		bad := r.followers()[0]
		n := bad.running()
		r.damageRow(bad)
		r.write(2)

		// The other follower may have completed the quorum.
		eventually(t, 5*time.Second, func() string {
			if last, flushed := n.raft.LastIndex(), n.fsm.flushedState().Index; last <= flushed {
				return fmt.Sprintf("the log ends at %d, and the state file at %d", last, flushed)
			}
			return ""
		})

		if err := (logOwner{n}).BeforeDelete(1, n.raft.LastIndex()); !errors.Is(err, errStateDamaged) {
			t.Errorf("BeforeDelete of entries that the state file lacks = %v, want %v", err, errStateDamaged)
		}
	})
}
