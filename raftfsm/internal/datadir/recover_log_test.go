package datadir

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Members follow the epoch that sorts last.
func TestNewEpoch_SortsAfterThePreviousOne(t *testing.T) {
	for _, previous := range []string{"", "19990101T000000Z-00000000", "99990101T000000Z-ffffffff"} {
		if next := newEpoch(previous); next <= previous {
			t.Errorf("newEpoch(%q) = %q, want a later name", previous, next)
		}
	}
}

// A removed member lacks all writes since its removal.
func TestPlanRecovery_NeedsAMemberOfTheLatestConfiguration(t *testing.T) {
	configuration := func(id raft.ServerID) []byte {
		return raft.EncodeConfiguration(raft.Configuration{Servers: []raft.Server{{ID: id, Address: "127.0.0.1:1"}}})
	}
	f := func(inState, inLog raft.ServerID, want error) {
		t.Helper()
		report := &Report{ID: "a", LogLast: 2, configuration: configuration(inLog), configurationIndex: 2}
		report.File.State = storage.FlushedState{Index: 1, Configuration: configuration(inState), ConfigurationIndex: 1}
		if _, err := planRecovery(report); !errors.Is(err, want) {
			t.Errorf("planRecovery of a, with %s in the state and %s in the log = %v, want %v", inState, inLog, err, want)
		}
	}

	f("b@1", "a@1", nil)
	f("a@1", "b@1", ErrNotMember)
}

// After a snapshot install, the log may still hold uncommitted entries of a deposed leader.
func TestApplyLog_SkipsALogThatASnapshotHasSuperseded(t *testing.T) {
	for logTerm, wantApplied := range map[uint64]uint64{1: 6, 2: 5} {
		log, err := raftlog.Open(testenv.MemoryDir(t), raftlog.Options{})
		must(t, err)
		must(t, log.StoreLogs([]*raft.Log{
			{Index: 5, Term: logTerm, Type: raft.LogNoop},
			{Index: 6, Term: logTerm, Type: raft.LogCommand, Data: codec.EncodeTick(1)},
		}))
		db, err := storage.Open(writeBackup(t, 5), storage.Options{FlushEvery: -1})
		must(t, err)

		replay := logReplay{db: db}
		replay.start, _ = db.FlushedState()
		err = replay.applyLog(t.Context(), log)
		if applied, _ := db.Applied(); err != nil || applied != wantApplied {
			t.Errorf("applyLog of term %d to a state of term 1 = %v at index %d, want nil at %d", logTerm, err, applied, wantApplied)
		}
		must(t, db.Close(), log.Close())
	}
}

// The entries of a locked log are intact, and must not be reported as lost.
func TestReplayLog_FailsWhileTheLogIsLocked(t *testing.T) {
	t.Parallel()
	source := newMember(t, 5)
	log, err := raftlog.Open(GroupDir(source), raftlog.Options{})
	must(t, err)

	job := &restoreJob{sourceDir: source}
	if err := job.replayLog(t.Context(), writeBackup(t, 5)); !errors.Is(err, storage.ErrLocked) {
		t.Errorf("replayLog of an open log = %v, want %v", err, storage.ErrLocked)
	}

	must(t, log.Close())
	if err := job.replayLog(t.Context(), writeBackup(t, 5)); err != nil || len(job.Losses) > 0 {
		t.Errorf("replayLog of a closed log = %v with the losses %v, want nil and none", err, job.Losses)
	}
}
