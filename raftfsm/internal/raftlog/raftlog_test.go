package raftlog

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

func testLog(t *testing.T, dir string) *Store {
	t.Helper()
	l, err := Open(dir, Options{})
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// appendEntries stores each entry in an append of its own.
func appendEntries(t *testing.T, l *Store, entries ...*raft.Log) {
	t.Helper()
	for _, e := range entries {
		if err := l.StoreLog(e); err != nil {
			t.Fatal(err)
		}
	}
}

// checkLog compares a log with the entries that it should have.
func checkLog(t *testing.T, l *Store, want []*raft.Log) {
	t.Helper()
	first, last := uint64(0), uint64(0)
	if len(want) > 0 {
		first, last = want[0].Index, want[len(want)-1].Index
	}
	gotFirst, err := l.FirstIndex()
	gotLast, lastErr := l.LastIndex()
	if err != nil || lastErr != nil || gotFirst != first || gotLast != last {
		t.Fatalf("log from %d to %d, %v, %v, want %d to %d", gotFirst, gotLast, err, lastErr, first, last)
	}
	for _, e := range want {
		var got raft.Log
		if err := l.GetLog(e.Index, &got); err != nil {
			t.Fatalf("entry %d: %v", e.Index, err)
		}
		if got.Index != e.Index || got.Term != e.Term || got.Type != e.Type || !bytes.Equal(got.Data, e.Data) {
			t.Fatalf("entry %d is %d of term %d with %d bytes, want term %d and %d bytes", e.Index, got.Index, got.Term, len(got.Data), e.Term, len(e.Data))
		}
	}
	if l.cache.sizeBytes > maxCacheBytes+2*journalSize {
		t.Fatalf("%d bytes are kept in memory", l.cache.sizeBytes)
	}
}

// The log matches a model through truncations at both ends, restarts and crashes.
func TestStore_EqualsAPlainLog(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	l := testLog(t, dir)
	random := rand.New(rand.NewPCG(3, 4))
	next, rotations := uint64(1), 0
	var want []*raft.Log
	store := func(most int) {
		var entries []*raft.Log
		for range 1 + random.IntN(6) {
			e := entryOf(next, random.IntN(most))
			// a random term distinguishes the entry from a truncated one at the same index
			e.Term = random.Uint64() >> 32
			entries = append(entries, e)
			next++
		}
		if err := l.StoreLogs(entries); err != nil {
			t.Fatal(err)
		}
		want = append(want, entries...)
	}
	for range 200 {
		switch k := random.IntN(20); {
		case k < 10:
			store([]int{10, 300, 5000, 60_000, 200_000}[random.IntN(5)])
		case k == 10:
			for before := l.activeJournal; l.activeJournal == before; { // until the active journal is full
				store(100_000)
			}
			rotations++
		case k < 15 && len(want) > 0:
			n := 1 + random.IntN(len(want))
			if err := l.DeleteRange(want[0].Index, want[n-1].Index); err != nil {
				t.Fatal(err)
			}
			want = want[n:]
		case k < 18 && len(want) > 0:
			n := max(0, len(want)-1-random.IntN(5))
			if err := l.DeleteRange(want[n].Index, next-1); err != nil {
				t.Fatal(err)
			}
			next, want = want[n].Index, want[:n:n]
		case k >= 18:
			end := l.Close
			if k == 19 {
				end = l.Abandon
			}
			if err := end(); err != nil {
				t.Fatal(err)
			}
			l = testLog(t, dir)
		}
		checkLog(t, l, want)
	}
	if err := l.Close(); err != nil || rotations == 0 {
		t.Fatalf("%v, after %d full journals", err, rotations)
	}
}

// Draining a journal has three steps. A crash after any of them loses no entry.
func TestStore_CrashDuringAJournalDrain(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	l := testLog(t, dir)
	defer l.Close()
	var want []*raft.Log
	store := func(n int) {
		for range n {
			e := entryOf(uint64(len(want))+1, 100_000)
			if err := l.StoreLog(e); err != nil {
				t.Fatal(err)
			}
			want = append(want, e)
		}
	}
	crash := func() {
		t.Helper()
		// Copying the files is not atomic, so no journal may be drained meanwhile.
		if err := l.withWriteLock(l.awaitJournalDrain); err != nil {
			t.Fatal(err)
		}
		image := filepath.Join(t.TempDir(), "image")
		if err := os.CopyFS(image, os.DirFS(dir)); err != nil {
			t.Fatal(err)
		}
		again := testLog(t, image)
		defer again.Close()
		checkLog(t, again, want)
	}
	store(20)
	crash()
	full, pending := l.swapJournals()
	store(10)
	crash()
	if err := l.db.StoreLogs(pending); err != nil {
		t.Fatal(err)
	}
	crash()
	if err := full.reset(journalMagic); err != nil {
		t.Fatal(err)
	}
	l.cache.markMovedToBolt(20)
	crash()
	store(40) // a full rotation
	crash()
	checkLog(t, l, want)
}

// A missing journal must not be mistaken for an empty one.
func TestStore_AMissingJournal(t *testing.T) {
	t.Parallel()
	for what, f := range map[string]func(path string) error{
		"gone":       os.Remove,
		"cut off":    func(path string) error { return os.Truncate(path, 0) },
		"all zeroes": func(path string) error { return os.WriteFile(path, make([]byte, journalSize), 0o600) },
	} {
		dir := t.TempDir()
		l := testLog(t, dir)
		appendEntries(t, l, entryOf(1, 100), entryOf(2, 100))
		if err := l.Abandon(); err != nil {
			t.Fatal(err)
		}
		if err := f(filepath.Join(dir, journalFiles[0])); err != nil {
			t.Fatal(err)
		}
		if l, err := Open(dir, Options{}); err == nil {
			t.Errorf("a log with a journal that is %s is opened", what)
			l.Close()
		} else if !errors.Is(err, ErrDamagedJournal) || !strings.Contains(err.Error(), journalFiles[0]) {
			t.Errorf("%s: %v, want it to name the journal", what, err)
		}
	}
}

func TestStore_CommitIndexTermAndVoteSurviveACrash(t *testing.T) {
	t.Parallel()
	for _, size := range []int{100, largeEntryBytes} {
		dir := t.TempDir()
		l := testLog(t, dir)
		appendEntries(t, l, entryOf(1, size), entryOf(2, size))
		l.AdvanceCommitted(2)
		l.AdvanceCommitted(1)
		appendEntries(t, l, entryOf(3, size))
		if err := errors.Join(l.SetUint64([]byte("term"), 7), l.Set([]byte("vote"), []byte("b"))); err != nil {
			t.Fatal(err)
		}
		for range 2 { // Open resets the journals and must write the index again
			l.Abandon()
			l = testLog(t, dir)
			term, _ := l.GetUint64([]byte("term"))
			vote, _ := l.Get([]byte("vote"))
			if got := l.Committed(); got != 2 || term != 7 || string(vote) != "b" {
				t.Errorf("entries of %d bytes: committed %d, term %d, vote %q, want 2, 7, b", size, got, term, vote)
			}
		}
		l.Close()
	}
}

func TestWipeJournals_KeepsOnlyTheLog(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	l := testLog(t, dir)

	// Both journals get entries, and a reset leaves their bytes.
	const size = largeEntryBytes - 1
	last := uint64(journalSize/size + 3)
	for i := range last {
		appendEntries(t, l, entryOf(i+1, size))
	}
	l.AdvanceCommitted(last)
	if err := errors.Join(l.DeleteRange(1, last-2), l.WipeJournals()); err != nil {
		t.Fatal(err)
	}
	for _, name := range journalFiles {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if used := len(bytes.TrimRight(b, "\x00")); err != nil || used > journalPageSize+64 {
			t.Errorf("%s uses %d bytes (%v), want only a header and a commit index", name, used, err)
		}
	}

	l.Abandon()
	l = testLog(t, dir)
	defer l.Close()
	checkLog(t, l, []*raft.Log{entryOf(last-1, size), entryOf(last, size)})
	if got := l.Committed(); got != last {
		t.Errorf("Committed after a crash = %d, want %d", got, last)
	}
}

// Installing a snapshot makes the log continue at a later index.
func TestStore_AppendAfterAGap(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	l := testLog(t, dir)
	appendEntries(t, l, entryOf(1, 100), entryOf(9, 100))
	l.Abandon()
	l = testLog(t, dir)
	defer l.Close()
	for index, want := range map[uint64]error{1: nil, 2: raft.ErrLogNotFound, 9: nil} {
		if err := l.GetLog(index, new(raft.Log)); !errors.Is(err, want) {
			t.Errorf("GetLog(%d) = %v, want %v", index, err, want)
		}
	}
}

func TestOpen_RejectsJournalsWithoutTheirDatabase(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	l := testLog(t, dir)
	appendEntries(t, l, entryOf(1, 100))
	if err := errors.Join(l.Abandon(), os.Remove(filepath.Join(dir, FileName))); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(dir, Options{}); !errors.Is(err, ErrDamagedJournal) {
		t.Errorf("Open = %v, want ErrDamagedJournal", err)
	}
}
