package logstore

import (
	"errors"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
)

func testLog(t *testing.T, dir string) *Store {
	t.Helper()
	l, err := Open(dir, raftlog.Options{}, func(err error) { t.Errorf("fatal: %v", err) }, nil)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func appendLogs(t *testing.T, l *Store, term uint64, indexes ...uint64) {
	t.Helper()
	for _, i := range indexes {
		if err := l.StoreLog(&raft.Log{Index: i, Term: term, Data: make([]byte, 100)}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestLogStore_TracksItsSize(t *testing.T) {
	dir := testenv.MemoryDir(t)
	l := testLog(t, dir)
	f := func(entries uint64) {
		t.Helper()
		if e, b := l.Size(); e != entries || b != int64(entries)*164 {
			t.Errorf("size = %d entries, %d bytes, want %d, %d", e, b, entries, entries*164)
		}
	}
	f(0)
	appendLogs(t, l, 1, 1, 2, 3, 4, 5, 6)
	f(6)
	if err := l.DeleteRange(1, 2); err != nil { // a prefix, after a snapshot
		t.Fatal(err)
	}
	f(4)
	if err := l.DeleteRange(6, 6); err != nil { // a suffix that was not committed
		t.Fatal(err)
	}
	appendLogs(t, l, 2, 6, 7)
	f(5)
	if got := l.TrailingEntryCount(100, 164*3+10); got != 3 {
		t.Errorf("trailing by bytes = %d, want 3", got)
	}
	if got := l.TrailingEntryCount(2, 1<<30); got != 2 {
		t.Errorf("trailing by entries = %d, want 2", got)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	l = testLog(t, dir)
	defer l.Close()
	f(5)
}

// An installed snapshot replaces uncommitted entries, and GetLog returns the index and term of its
// last entry.
func TestLogStore_AfterAnInstall(t *testing.T) {
	f := func(desc string, terms map[uint64]uint64, index, term uint64, want ...uint64) {
		t.Helper()
		l := testLog(t, testenv.MemoryDir(t))
		defer l.Close()
		for i := uint64(1); i < 100; i++ {
			if terms[i] != 0 {
				appendLogs(t, l, terms[i], i)
			}
		}
		if err := l.ReconcileWithSnapshot(index, term); err != nil {
			t.Fatalf("%s: %v", desc, err)
		}
		var left []uint64
		for i := uint64(1); i < 100; i++ {
			var entry raft.Log
			if err := l.Store.GetLog(i, &entry); err == nil {
				left = append(left, i)
			} else if !errors.Is(err, raft.ErrLogNotFound) {
				t.Fatal(err)
			}
		}
		if len(left) != len(want) || len(want) > 0 && (left[0] != want[0] || left[len(left)-1] != want[len(want)-1]) {
			t.Errorf("%s: entries %v stay, want %v", desc, left, want)
		}
		var entry raft.Log
		if err := l.GetLog(index, &entry); err != nil || entry.Term != term || entry.Index != index {
			t.Errorf("%s: entry at the end of the snapshot is %+v, %v", desc, entry, err)
		}
	}
	f("empty log", nil, 5, 2)
	f("short log", map[uint64]uint64{1: 1, 2: 1}, 5, 2)
	f("same entries", map[uint64]uint64{3: 1, 4: 1, 5: 2, 6: 2}, 5, 2, 3, 4, 5, 6)
	f("other entries", map[uint64]uint64{3: 1, 4: 1, 5: 1, 6: 1, 7: 1}, 5, 2, 6, 7)
	f("log begins later", map[uint64]uint64{6: 2, 7: 2}, 5, 2, 6, 7)
}

// Size and names of the journal files, for tests that corrupt them.
const journalSize = 4 << 20

var journalFiles = [2]string{"raft.journal-0", "raft.journal-1"}

// openWithFiles opens a log and returns its files by name. Closing one makes every
// write to it fail.
func openWithFiles(t *testing.T, fatal func(error)) (*Store, map[string]*os.File) {
	t.Helper()
	files := make(map[string]*os.File)
	store, err := raftlog.Open(testenv.MemoryDir(t), raftlog.Options{
		OpenFile: func(name string, flag int, perm os.FileMode) (*os.File, error) {
			f, err := os.OpenFile(name, flag, perm)
			files[filepath.Base(name)] = f
			return f, err
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	return &Store{Store: store, onFatal: fatal, appendSignal: make(chan struct{}, 1), openedAt: time.Now()}, files
}

func TestLogStore_SizeFollowsRandomAppendsAndTruncations(t *testing.T) {
	dir := testenv.MemoryDir(t)
	l := testLog(t, dir)
	defer func() { l.Close() }()
	random := rand.New(rand.NewPCG(3, 4))
	first, next := uint64(1), uint64(1)
	for step := range 200 {
		var err error
		switch k, n := random.IntN(20), min(1+random.Uint64N(6), next-first); {
		case k < 11 || n == 0:
			appendLogs(t, l, 1, next, next+1)
			next += 2
		case k < 15:
			err = l.DeleteRange(first, first+n-1)
			first += n
		case k < 19:
			err = l.DeleteRange(next-n, next-1)
			next -= n
		default:
			err = l.Abandon()
			l = testLog(t, dir)
		}
		if entries, _ := l.Size(); err != nil || entries != next-first {
			t.Fatalf("step %d: %d entries, %v, want %d", step, entries, err, next-first)
		}
	}
}

// The first failed write stops the member, because the content of the log is then unknown.
func TestLogStore_AFailedWriteIsFatal(t *testing.T) {
	var fatal []error
	l, files := openWithFiles(t, func(err error) { fatal = append(fatal, err) })
	file := files[raftlog.FileName]
	appendLogs(t, l, 1, 1)
	if err := errors.Join(file.Close(), files[journalFiles[0]].Close()); err != nil { // from here on every write fails
		t.Fatal(err)
	}
	for desc, f := range map[string]func() error{
		"append": func() error { return l.StoreLog(&raft.Log{Index: 2, Term: 1}) },
		"cut":    func() error { return l.DeleteRange(1, 1) },
		"vote":   func() error { return l.SetUint64([]byte("CurrentTerm"), 2) },
	} {
		fatal = nil
		if err := f(); err == nil || len(fatal) != 1 || !errors.Is(fatal[0], os.ErrClosed) {
			t.Errorf("%s: %v, fatal errors %v", desc, err, fatal)
		}
	}
	_ = l.Close() // fails, because the file is already closed
}

// Entries that cannot be moved to raft.db, as on a full disk, stay in the journals after a
// clean shutdown.
func TestLogStore_FailedCloseKeepsTheJournals(t *testing.T) {
	l, files := openWithFiles(t, func(error) {})
	file := files[raftlog.FileName]
	dir := filepath.Dir(file.Name())
	appendLogs(t, l, 1, 1, 2, 3)
	if err := file.Close(); err != nil { // from here on every write to raft.db fails
		t.Fatal(err)
	}
	if err := l.Close(); err == nil {
		t.Error("Close moved the entries without a file")
	}
	held, _, err := raftlog.ReadJournals(dir)
	if err != nil || len(held) != 3 {
		t.Errorf("the journals hold %d entries, %v, want 3", len(held), err)
	}
}

// A failed background checkpoint is reported by a later append, and all further writes fail.
func TestLogStore_AFailedCheckpointIsFatal(t *testing.T) {
	var fatal []error
	l, files := openWithFiles(t, func(err error) { fatal = append(fatal, err) })
	file := files[raftlog.FileName]
	if err := file.Close(); err != nil { // the journals still accept entries
		t.Fatal(err)
	}
	var err error
	index := uint64(0)
	for err == nil && index < 3*journalSize/100_000 {
		index++
		err = l.StoreLog(&raft.Log{Index: index, Data: make([]byte, 100_000)})
	}
	if index < journalSize/100_000 || len(fatal) != 1 || !strings.Contains(fatal[0].Error(), "file already closed") {
		t.Errorf("entry %d: %v, fatal errors %v", index, err, fatal)
	}
	if again := l.StoreLog(&raft.Log{Index: index, Data: make([]byte, 10)}); again == nil || again.Error() != err.Error() {
		t.Errorf("the next append: %v, want %v", again, err)
	}
	_ = l.Abandon() // fails, because the file is already closed
}

// startRaftOnFailingLog starts Raft at the given term, on a log that cannot store a new term.
func startRaftOnFailingLog(t *testing.T, term uint64, fatal func(error)) *raft.Raft {
	t.Helper()
	l, files := openWithFiles(t, fatal)
	if err := errors.Join(l.SetUint64(raftlog.CurrentTermKey, term), files[raftlog.FileName].Close()); err != nil {
		t.Fatal(err)
	}
	config := raft.DefaultConfig()
	config.LocalID, config.LogLevel = "a", "off"
	_, transport := raft.NewInmemTransport("")
	r, err := raft.NewRaft(config, &raft.MockFSM{}, l, l, raft.NewInmemSnapshotStore(), transport)
	if err != nil {
		t.Fatal(err)
	}
	l.raftRunning.Store(true)
	t.Cleanup(func() {
		if err := r.Shutdown().Error(); err != nil {
			t.Error(err)
		}
		_ = l.Close() // fails, because the file is already closed
	})
	return r
}

// raft.NewRaft panics if it cannot store the term that it has just read.
func TestLogStore_RaftStartsWithoutAWrite(t *testing.T) {
	for _, term := range []uint64{0, 7} {
		r := startRaftOnFailingLog(t, term, func(err error) { t.Errorf("term %d: %v", term, err) })
		if got := r.CurrentTerm(); got != term {
			t.Errorf("CurrentTerm = %d, want %d", got, term)
		}
	}
}

func TestLogStore_AFailedBootstrapReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fatal error
		r := startRaftOnFailingLog(t, 0, func(err error) { fatal = err })
		done := make(chan error, 1)
		go func() {
			done <- r.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}).Error()
		}()
		select {
		case err := <-done:
			if err == nil || !errors.Is(fatal, os.ErrClosed) {
				t.Errorf("BootstrapCluster = %v with the fatal error %v, want the failed write in both", err, fatal)
			}
		case <-time.After(time.Minute):
			t.Error("BootstrapCluster does not return")
		}
	})
}

// recordingMember has flushed every entry, and records the deletions.
type recordingMember struct{ deleted [][2]uint64 }

func (*recordingMember) FlushedIndex() uint64 { return math.MaxUint64 }
func (*recordingMember) AfterAppend() error   { return nil }
func (*recordingMember) OnStallChange()       {}

func (m *recordingMember) BeforeDelete(lo, hi uint64) error {
	m.deleted = append(m.deleted, [2]uint64{lo, hi})
	return nil
}

func logWithTenEntries(t *testing.T) (*Store, *recordingMember) {
	l, m := testLog(t, testenv.MemoryDir(t)), &recordingMember{}
	t.Cleanup(func() { l.Close() })
	l.Attach(m)
	appendLogs(t, l, 1, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)
	return l, m
}

func TestLogStore_TruncatesALongLogInSteps(t *testing.T) {
	l, m := logWithTenEntries(t)
	for i := range l.entrySizes { // three entries make a step
		l.entrySizes[i] += deleteChunkBytes / 3
	}
	l.KeepFrom(8)
	if err, want := l.DeleteRange(1, 9), [][2]uint64{{1, 3}, {4, 6}, {7, 7}}; err != nil || !slices.Equal(m.deleted, want) {
		t.Errorf("DeleteRange(1, 9) = %v in the steps %v, want %v", err, m.deleted, want)
	}
	if first, err := l.FirstIndex(); err != nil || first != 8 {
		t.Errorf("FirstIndex() = %d, %v, want 8", first, err)
	}
}

// flushedMember has flushed the entries up to index 7.
type flushedMember struct{ recordingMember }

func (*flushedMember) FlushedIndex() uint64 { return 7 }

func TestLogStore_TruncationKeepsTheEntryAtTheFlushedIndex(t *testing.T) {
	l, _ := logWithTenEntries(t)
	l.Attach(new(flushedMember))
	if err := l.DeleteRange(1, 7); err != nil || l.CachedFirstIndex() != 7 {
		t.Errorf("DeleteRange(1, 7) = %v, and the log begins at %d, want 7", err, l.CachedFirstIndex())
	}
}

func TestLogStore_HasConfigurationAfter(t *testing.T) {
	l, _ := logWithTenEntries(t)
	if err := l.StoreLog(&raft.Log{Index: 11, Term: 1, Type: raft.LogConfiguration}); err != nil {
		t.Fatal(err)
	}
	appendLogs(t, l, 1, 12)

	for index, want := range map[uint64]bool{0: true, 5: true, 10: true, 11: false, 12: false, 20: false} {
		if got := l.HasConfigurationAfter(index); got != want {
			t.Errorf("HasConfigurationAfter(%d) = %v, want %v", index, got, want)
		}
	}
}

// A truncation that races with a snapshot install may find the log empty. The member would mistake
// that deletion for diverged logs.
func TestLogStore_TruncationOfAnEmptiedLog(t *testing.T) {
	l, m := logWithTenEntries(t)
	if err := errors.Join(l.ReconcileWithSnapshot(20, 2), l.DeleteRange(1, 9)); err != nil || len(m.deleted) != 1 {
		t.Errorf("the member saw the deletions %v, %v; want only that of the install", m.deleted, err)
	}
}

func TestLogStore_NoFingerprintsDuringAnInstall(t *testing.T) {
	l, _ := logWithTenEntries(t)
	f := func(desc string, meanwhile func(), want int) {
		t.Helper()
		if got := l.Fingerprints(func() uint64 { meanwhile(); return 8 }, 5); len(got) != want {
			t.Errorf("%s: Fingerprints = %v, want %d", desc, got, want)
		}
	}
	end := l.BeginInstall()
	f("install runs", func() {}, 0)
	f("install ends", end, 0)
	f("install begins and ends", func() { l.BeginInstall()() }, 0)
	f("no install", func() {}, 3)
}
