package raftlog

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestView_ReadsUpToTheDamage(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	f := func(want []*raft.Log, wantDamage error) {
		t.Helper()
		err := View(dir, func(log Reader, damage error) error {
			checkLog(t, log.(*Store), want)
			return damage
		})
		if !errors.Is(err, wantDamage) {
			t.Errorf("View = %v, want %v", err, wantDamage)
		}
	}
	f(nil, fs.ErrNotExist)
	l := testLog(t, dir)
	entries := []*raft.Log{entryOf(1, largeEntryBytes), entryOf(2, 100), entryOf(3, 100)}
	appendEntries(t, l, entries...)
	synctest.Test(t, func(t *testing.T) { // skips the wait for the lock
		if err := View(dir, nil); !errors.Is(err, storage.ErrLocked) {
			t.Errorf("View of an open log = %v, want ErrLocked", err)
		}
	})
	l.Abandon()
	f(entries, nil)

	if err := os.Truncate(filepath.Join(dir, journalFiles[0]), 2*journalPageSize); err != nil {
		t.Fatal(err)
	}
	f(entries[:2], ErrDamagedJournal)
	l, err := Open(dir, Options{AcceptDamage: true})
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	f(entries[:2], nil)
}

func TestCompact_ShrinksTheFileAndKeepsEntries(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	l := testLog(t, dir)
	kept := entryOf(2, 100)
	appendEntries(t, l, entryOf(1, 1<<20), kept)
	if err := errors.Join(l.DeleteRange(1, 1), l.Close(), Compact(dir)); err != nil {
		t.Fatal(err)
	}
	if size := fileops.Size(filepath.Join(dir, FileName)); size >= 1<<20 {
		t.Errorf("size = %d, want less than the deleted entry", size)
	}
	l = testLog(t, dir)
	defer l.Close()
	checkLog(t, l, []*raft.Log{kept})
}

// No content of raft.db may pass for a system error, because that would block the restore of the state file.
func TestView_DamageIsNoSystemError(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, FileName)
	testLog(t, dir).Close()
	intact, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}

	for name, content := range map[string][]byte{
		"no bytes":       nil,
		"one byte":       intact[:1],
		"part of a page": intact[:100],
		"one page":       intact[:pageSize],
		"zeros":          make([]byte, len(intact)),
	} {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := View(dir, func(Reader, error) error { return nil }); err == nil || fileops.IsSystemError(err) {
			t.Errorf("View of a log with %s = %v, want an error that is not a system error", name, err)
		}
	}
}
