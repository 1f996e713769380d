package fileops_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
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
