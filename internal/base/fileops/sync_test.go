package fileops_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestReplace_SyncsBeforeTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		return func() error {
			return fileops.Replace(filepath.Join(dir, "file"), 0o600, func(f *os.File) error {
				_, err := f.WriteString("content")
				return err
			})
		}
	}, "file.N.partial")
}

func TestMkdirAll_SyncsTheParentOfEachNewDirectory(t *testing.T) {
	f := func(suffix string, want ...string) {
		t.Helper()
		testenv.CheckSyncs(t, func(dir string) func() error {
			return func() error { return fileops.MkdirAll(dir+suffix, 0o700) }
		}, want...)
	}
	f("")
	f("/a", "./ [a]")
	f("/a/b/", "a/ [b]", "./ [a]")
}

// Permissions would not stop a test that runs as root.
func TestMkdirAll_SkipsAnUnreadableParent(t *testing.T) {
	dir := testenv.MemoryDir(t)
	t.Cleanup(fileops.ObserveSyncs(dir, func(string) error { return fs.ErrPermission }))
	if err := fileops.MkdirAll(filepath.Join(dir, "a"), 0o700); err != nil {
		t.Errorf("MkdirAll = %v, want nil", err)
	}
}

func TestSyncDirIfSupported_ReturnsOnlyRealFailures(t *testing.T) {
	for cause, want := range map[error]error{
		syscall.EACCES:  nil,
		syscall.EINVAL:  nil,
		syscall.ENOTSUP: nil,
		syscall.EIO:     syscall.EIO,
		syscall.ENOSPC:  syscall.ENOSPC,
	} {
		dir := testenv.MemoryDir(t)
		t.Cleanup(fileops.ObserveSyncs(dir, func(string) error { return cause }))

		if err := fileops.SyncDirIfSupported(dir); !errors.Is(err, want) {
			t.Errorf("SyncDirIfSupported = %v after %v, want %v", err, cause, want)
		}
		if err := fileops.SyncDir(dir); !errors.Is(err, cause) {
			t.Errorf("SyncDir = %v, want %v", err, cause)
		}
	}
}

func TestObserveSyncs_CoversOneTreeUntilStopped(t *testing.T) {
	root := testenv.MemoryDir(t)
	dir := filepath.Join(root, "a")
	below := filepath.Join(dir, "b")
	beside := filepath.Join(root, "ab")
	if err := errors.Join(os.MkdirAll(below, 0o700), os.Mkdir(beside, 0o700)); err != nil {
		t.Fatal(err)
	}

	var seen []string
	stop := fileops.ObserveSyncs(dir, func(path string) error {
		seen = append(seen, path)
		return testenv.ErrSync
	})

	f := func(path string, want error) {
		t.Helper()
		if err := fileops.SyncDir(path); !errors.Is(err, want) {
			t.Errorf("SyncDir(%s) = %v, want %v", path, err, want)
		}
	}
	f(dir, testenv.ErrSync)
	f(below, testenv.ErrSync)
	f(beside, nil)
	f(root, nil)
	stop()
	f(dir, nil)

	if want := []string{dir, below}; !slices.Equal(seen, want) {
		t.Errorf("observed %v, want %v", seen, want)
	}
}
