package spool

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func makeMark(firstDelta uint64) *record.Mark {
	return &record.Mark{
		Batch:      record.Batch{Producer: [16]byte{1}, Seq: firstDelta, SeenMs: 1 << 41, ClusterID: strings.Repeat("c", 64), Created: 1 << 31},
		FirstDelta: firstDelta, DeltaCount: 1, Precision: 7, BaseWidth: 10,
	}
}

// makeMarkedSpool returns a closed spool with makeMark(1) and makeDeltas(3, 1).
func makeMarkedSpool(t *testing.T) (dir string) {
	t.Helper()
	dir = testenv.MemoryDir(t)
	s, _ := mustOpenStore(t, dir)
	if err := errors.Join(commit(s, makeDeltas(3, 1), nil), s.Mark(makeMark(1)), s.Close()); err != nil {
		t.Fatal(err)
	}
	return dir
}

// mustLoad loads a spool without rewriting it.
func mustLoad(t *testing.T, dir string) (record.Store, contents) {
	t.Helper()
	s := newStore(dir)
	t.Cleanup(func() { s.Close() })
	found, err := load(s)
	if err != nil {
		t.Fatal(err)
	}
	return s, found
}

// Each operation on a marked file ends at each of its syncs in turn. A restart then finds the records as they were before
// or after it, and can go on from there.
func TestMarkedFile_SurvivesACrashAtEachStep(t *testing.T) {
	before := append([]record.Record{makeMark(1)}, makeDeltas(3, 1)...)
	marked := append([]record.Record{makeMark(2)}, makeDeltas(3, 1)...)
	operations := map[string]struct {
		run   func(record.Store) error
		after []record.Record
	}{
		"Sync":  {record.Store.Sync, before},
		"Mark":  {func(s record.Store) error { return s.Mark(makeMark(2)) }, marked},
		"Clear": {record.Store.Clear, nil},
		"Rewrite": {func(s record.Store) error {
			_, err := s.Rewrite(slices.Values(makeDeltas(2, 5)))
			return err
		}, makeDeltas(2, 5)},
	}

	forEachStore(t, func(t *testing.T) {
		for name, operation := range operations {
			for failedSync := 1; ; failedSync++ {
				dir := makeMarkedSpool(t)
				s, _ := mustLoad(t, dir)
				syncs := 0
				stop := fileops.ObserveSyncs(dir, func(string) error {
					if syncs++; syncs >= failedSync {
						return testenv.ErrSync
					}
					return nil
				})
				err := operation.run(s)
				stop()
				s.Close()

				s, found := mustLoad(t, dir)
				if err == nil || !slices.Equal(dump(found.Records), dump(before)) {
					checkFound(t, found, operation.after...)
				}

				if err := errors.Join(s.Sync(), s.Mark(makeMark(3)), s.Close()); err != nil {
					t.Fatal(err)
				}
				if _, next := mustLoad(t, dir); len(found.Records) > 0 && !slices.Equal(dump(next.Records[:1]), dump([]record.Record{makeMark(3)})) {
					t.Errorf("%s up to sync %d: the first record after a further Mark = %v", name, failedSync, next.Records[0])
				}

				if err == nil {
					if syncs == 0 {
						t.Errorf("%s syncs nothing", name)
					}
					break
				}
			}
		}
	})
}

func TestMark_KeepsTheLock(t *testing.T) {
	forEachStore(t, func(t *testing.T) {
		dir := testenv.MemoryDir(t)
		s, _ := mustOpenStore(t, dir)
		if err := s.Mark(makeMark(1)); err != nil {
			t.Fatal(err)
		}

		synctest.Test(t, func(t *testing.T) {
			if _, _, err := openSpoolFile(dir); !errors.Is(err, ErrLocked) {
				t.Errorf("second open = %v, want ErrLocked", err)
			}
		})
	})
}

func TestLoad_AfterOthersHaveChangedAMarkedSpool(t *testing.T) {
	f := func(change func(marked, blocker string) error, wantErr string) {
		t.Helper()
		dir := makeMarkedSpool(t)
		names, _ := listMarkedFiles(dir)
		if err := change(filepath.Join(dir, names[0]), filepath.Join(dir, FileName)); err != nil {
			t.Fatal(err)
		}

		s := newStore(dir)
		defer s.Close()
		_, err := load(s)
		if err == nil {
			_, err = s.Rewrite(slices.Values(makeDeltas(1, 1)))
		}
		if (err == nil) != (wantErr == "") || err != nil && !strings.Contains(err.Error(), wantErr) {
			t.Errorf("Load and Rewrite = %v, want %q", err, wantErr)
		}
	}
	f(func(marked, _ string) error { return os.Remove(marked) }, "")

	// 0.11.0 leaves a blocker, and a client that loses the race for the lock leaves an empty file.
	f(func(_, blocker string) error { return os.Symlink(".", blocker) }, "")
	f(func(_, blocker string) error { return os.Mkdir(blocker, 0o700) }, "")
	f(func(marked, blocker string) error { return errors.Join(os.Remove(marked), os.Symlink(".", blocker)) }, "")
	f(func(_, blocker string) error { return os.WriteFile(blocker, nil, 0o600) }, "")

	f(func(marked, _ string) error { return os.Rename(marked, marked+"A") }, "which values were sent")
	f(func(marked, _ string) error { return os.Link(marked, marked+"A") }, "two spool files")
	f(func(marked, blocker string) error { return os.Link(marked, blocker) }, "two spool files")
}
