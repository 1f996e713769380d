package raftfsm

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/logstore"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/snapshots"
	"github.com/distributed-median-tracker/dmt/storage"
)

// fsm implements raft.BatchingFSM by passing committed entries to storage in order. The effect of
// an entry depends only on the entry and the state. An undecodable entry or a storage error stops
// the process.
type fsm struct {
	db        *storage.DB
	logStore  *logstore.Store
	onFatal   func(error)
	onApplied func(configuration bool) // called after entries were applied

	onSnapshotInstalled func() // called after a snapshot was installed

	commandCache *commandCache
	memberFile   *datadir.MemberFile

	// onSnapshotLacksBatches is called with the error if a snapshot from the leader lacks batches
	// that this member has applied.
	onSnapshotLacksBatches func(error)

	// onVerifyEntry is called after a Verify entry is applied and before the next entry is.
	onVerifyEntry func(id VerificationID, index uint64)

	// applySem is held while the applied index of storage changes, which may wait for a flush. It
	// is a channel because a goroutine blocked on a mutex would stop the fake clock of
	// testing/synctest.
	applySem chan struct{}

	fatalErr error // the first fatal error; no further entries are applied once it is set
}

func (f *fsm) lock()   { f.applySem <- struct{}{} }
func (f *fsm) unlock() { <-f.applySem }

var _ raft.BatchingFSM = (*fsm)(nil)

// Apply applies a single committed entry; see ApplyBatch.
func (f *fsm) Apply(entry *raft.Log) any { return f.ApplyBatch([]*raft.Log{entry})[0] }

// ApplyBatch applies commands and configurations. The response to a command is
// its []storage.Outcome, or the error that stops the process.
func (f *fsm) ApplyBatch(entries []*raft.Log) []any {
	responses := make([]any, len(entries))
	configuration := false
	f.lock()
	for i, entry := range entries {
		if f.fatalErr != nil {
			responses[i] = f.fatalErr
			continue
		}
		switch entry.Type {
		case raft.LogConfiguration:
			// skip an entry that is replayed after a restart
			if applied, _ := f.db.Applied(); entry.Index > applied {
				f.commandCache.recordRemovedMembers(roster.Decode(f.db.Configuration()), roster.Decode(entry.Data), entry.Index)
			}
			f.db.SetConfiguration(entry.Index, entry.Term, entry.Data)
			configuration = true
		case raft.LogCommand:
			responses[i] = f.applyCommand(entry)
		default:
			responses[i] = f.stopWithError(&EntryError{Index: entry.Index, Reason: fmt.Sprintf("raft type %d is unknown", entry.Type)})
		}
	}
	if f.fatalErr == nil && len(entries) > 0 {
		f.logStore.AdvanceCommitted(entries[len(entries)-1].Index)
	}
	f.unlock()
	f.onApplied(configuration)
	return responses
}

// applyCommand decodes and applies one command entry.
func (f *fsm) applyCommand(entry *raft.Log) any {
	if applied, _ := f.db.Applied(); entry.Index <= applied {
		return []storage.Outcome(nil) // the entry is replayed after a restart, and the state already includes it
	}
	e, err := codec.Decode(entry.Data)
	if err != nil {
		return f.stopWithError(&EntryError{Index: entry.Index, Reason: err.Error()})
	}
	e.Index, e.Term = entry.Index, entry.Term
	outcomes, err := f.db.Apply(&e)
	if err != nil {
		return f.stopWithError(fmt.Errorf("raftfsm: apply entry %d: %w", entry.Index, err))
	}
	if e.Kind == storage.KindVerify {
		f.onVerifyEntry(e.Verification, e.Index)
	}
	f.commandCache.recordEntry(&e, outcomes)
	return outcomes
}

func (f *fsm) stopWithError(err error) error {
	f.fatalErr = err
	f.onFatal(err)
	return err
}

// advanceAppliedIndex raises the applied index to the index of a snapshot that Raft is taking. The
// two indexes differ if the log ends with Raft's no-op or barrier entries. Those entries never
// reach the state machine, and change no data.
func (f *fsm) advanceAppliedIndex(index, term uint64, conf raft.Configuration) {
	f.lock()
	defer f.unlock()
	if applied, _ := f.db.Applied(); applied < index && f.fatalErr == nil {
		f.db.SetConfiguration(index, term, raft.EncodeConfiguration(conf))
	}
}

// Snapshot returns a raft.FSMSnapshot that only flushes, because the state file itself is the
// snapshot.
func (f *fsm) Snapshot() (raft.FSMSnapshot, error) { return snapshots.Flush{}, nil }

// Restore installs a received snapshot. It leaves the old state intact until the snapshot is
// verified, because Raft continues with the old state if Restore fails.
func (f *fsm) Restore(rc io.ReadCloser) error { return snapshots.Restore(rc, f.install) }

func (f *fsm) install(path string, index, term uint64) error {
	err := f.db.CoveredBy(path)
	if errors.Is(err, storage.ErrForgotten) {
		f.onSnapshotLacksBatches(err)
	}
	if err == nil {
		state, _ := f.db.FlushedState()
		err = f.memberFile.AllowShortLog(index, state)
	}
	if err != nil {
		return err
	}
	defer f.logStore.BeginInstall()()
	f.lock()
	err = f.db.Replace(path)
	f.unlock()
	if err != nil {
		return err
	}
	if err := f.logStore.ReconcileWithSnapshot(index, term); err != nil {
		return err
	}
	f.commandCache.markEarlierCommandsUnknown()
	f.onSnapshotInstalled()
	f.onApplied(true)
	return nil
}

func appliedIndex(db *storage.DB) uint64 {
	index, _ := db.Applied()
	return index
}
