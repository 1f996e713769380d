package raftlog

import (
	"errors"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// logDirSync is a sync of the directory while it has all files of a log, and no temporary copy.
const logDirSync = "./ [raft.db raft.journal-0 raft.journal-1]"

// logWithOneEntry returns a log that is abandoned at the end of the test.
func logWithOneEntry(t *testing.T, dir string) *Store {
	t.Helper()
	l := testLog(t, dir)
	t.Cleanup(func() { l.Abandon() })
	appendEntries(t, l, entryOf(1, 10))
	return l
}

// Each journal is synced once when it is filled with zeros, and once with its header.
func TestOpen_SyncsTheJournalsAndThenTheDirectory(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		return func() error {
			l, err := Open(dir, Options{})
			if err != nil {
				return err
			}
			return l.Abandon()
		}
	}, "raft.journal-0", "raft.journal-0", "raft.journal-1", "raft.journal-1", logDirSync)
}

// If the flag outlived the journals in a power failure, Open would report a new log as damaged.
func TestOpen_RecordsTheJournalsOnlyOnceTheyAreDurable(t *testing.T) {
	dir := testenv.MemoryDir(t)
	t.Cleanup(fileops.ObserveSyncs(dir, func(path string) error {
		if path == dir {
			return testenv.ErrSync
		}
		return nil
	}))
	if _, err := Open(dir, Options{}); !errors.Is(err, testenv.ErrSync) {
		t.Fatalf("Open = %v, want %v", err, testenv.ErrSync)
	}

	err := View(dir, func(log Reader, _ error) error {
		if log.(*Store).db.hasJournals {
			t.Error("hasJournals = true after a failed sync of the directory, want false")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestStore_SyncsAnAppendBeforeItReturns(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		l := logWithOneEntry(t, dir)
		return func() error {
			err := l.StoreLog(entryOf(2, 10))
			if err == nil {
				return nil
			}

			if last, _ := l.LastIndex(); last != 1 {
				t.Errorf("LastIndex after a failed sync = %d, want 1", last)
			}
			if again := l.StoreLog(entryOf(2, 10)); !errors.Is(again, err) {
				t.Errorf("StoreLog after a failed sync = %v, want %v", again, err)
			}
			return err
		}
	}, "raft.journal-0")
}

// Deleted entries would return after a power failure if the journal kept its old header.
func TestStore_SyncsATruncatedJournal(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		l := logWithOneEntry(t, dir)
		return func() error { return l.DeleteRange(1, 1) }
	}, "raft.journal-0")
}

// Large entries, the term and the vote rely on the syncs of bbolt's commits.
func TestStore_LetsBoltSyncItsCommits(t *testing.T) {
	o := boltOptions(FileName, Options{})
	if o.NoSync || o.BoltOptions.NoSync || o.BoltOptions.NoGrowSync {
		t.Errorf("boltOptions = %+v with %+v, want neither NoSync nor NoGrowSync", o, *o.BoltOptions)
	}
}

// A power failure could undo a rename that was not synced, and with it every later write.
func TestShrink_SyncsTheDirectoryAfterTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		l := logWithOneEntry(t, dir)
		return func() error {
			_, err := l.Shrink(t.Context())
			if err == nil {
				return nil
			}

			if got := l.StoreLog(entryOf(2, 10)); !errors.Is(got, testenv.ErrSync) {
				t.Errorf("StoreLog after a failed sync = %v, want %v", got, testenv.ErrSync)
			}
			if got := l.SetUint64(CurrentTermKey, 2); !errors.Is(got, testenv.ErrSync) {
				t.Errorf("SetUint64 after a failed sync = %v, want %v", got, testenv.ErrSync)
			}
			return err
		}
	}, logDirSync)
}

func TestCompact_SyncsAroundTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		if err := logWithOneEntry(t, dir).Close(); err != nil {
			t.Fatal(err)
		}
		return func() error { return Compact(dir) }
	}, "raft.db.compact", logDirSync)
}

// Each journal is reset before it is zeroed. The last sync stores the commit index.
func TestWipeJournals_SyncsTheResetFirst(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		l := testLog(t, dir)
		t.Cleanup(func() { l.Abandon() })
		return l.WipeJournals
	}, "raft.journal-0", "raft.journal-0", "raft.journal-1", "raft.journal-1", "raft.journal-0")
}
