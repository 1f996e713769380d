package spool

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// spoolFilesInUse returns the names that begin with FileName among the files of dir that this process has open, for
// kind "fd", or mapped, for kind "map_files".
func spoolFilesInUse(t *testing.T, dir, kind string) (names []string) {
	links, err := filepath.Glob("/proc/self/" + kind + "/*")
	if err != nil || len(links) == 0 {
		t.Skipf("needs /proc/self/%s: %v", kind, err)
	}
	for _, link := range links {
		if path, _ := os.Readlink(link); strings.HasSuffix(filepath.Dir(path), filepath.Base(dir)) && strings.HasPrefix(filepath.Base(path), FileName) {
			names = append(names, filepath.Base(path))
		}
	}
	return names
}

// Windows renames only closed files, and truncates only unmapped ones. The directory must stay locked meanwhile.
func TestClosingStore_ClosesTheFileButKeepsTheLock(t *testing.T) {
	testenv.PinOpenFiles(t)
	dir := testenv.MemoryDir(t)
	s, _ := mustOpenStore(t, dir)

	// Both operations sync the directory next to the step in question.
	check := func(kind string, operation func() (bool, error)) {
		t.Helper()
		checks := 0
		stop := fileops.ObserveSyncs(dir, func(path string) error {
			if path != dir || checks > 0 {
				return nil
			}
			checks++
			if names := spoolFilesInUse(t, dir, kind); len(names) > 0 {
				t.Errorf("%s has %q, want no spool file", kind, names)
			}
			synctest.Test(t, func(t *testing.T) {
				if _, _, err := openSpoolFile(dir); !errors.Is(err, ErrLocked) {
					t.Errorf("second open = %v, want ErrLocked", err)
				}
			})
			return nil
		})
		defer stop()

		if changed, err := operation(); !changed || err != nil || checks != 1 {
			t.Fatalf("the operation = %v, %v after %d checks, want true, nil and 1", changed, err, checks)
		}
	}
	rewrite := func() (bool, error) { return s.Rewrite(slices.Values(makeDeltas(2, 1))) }

	check("fd", rewrite)
	check("map_files", func() (bool, error) { return true, s.Clear() })
	if size := fileops.Size(filepath.Join(dir, FileName)); size != 0 {
		t.Errorf("Clear leaves %d bytes, want none", size)
	}
	check("fd", rewrite)

	if err := errors.Join(commit(s, makeDeltas(3, 1), nil), s.Close()); err != nil {
		t.Fatal(err)
	}
	s = newStore(dir)
	defer s.Close()
	found, err := load(s)
	if err != nil || !s.(*closingStore).db.IsReadOnly() {
		t.Fatalf("Load = %v, want a file that bbolt has opened read-only", err)
	}
	checkFound(t, found, makeDeltas(3, 1)...)
}
