package cli

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// Backups and saved exports are written this way.
func TestWriteFile_SyncsAroundTheRename(t *testing.T) {
	testenv.CheckSyncs(t, func(dir string) func() error {
		return func() error {
			return WriteFile(fileops.Output{Path: filepath.Join(dir, "backup.db")}, func(f *os.File) error {
				_, err := f.WriteString("content")
				return err
			})
		}
	}, "backup.db.N.partial", "./ [backup.db]")
}

// Windows syncs a directory only with full write access to it.
func TestWriteFile_SucceedsWhereTheDirectoryCannotBeSynced(t *testing.T) {
	dir := testenv.MemoryDir(t)
	t.Cleanup(fileops.ObserveSyncs(dir, func(path string) error {
		if path == dir {
			return fs.ErrPermission
		}
		return nil
	}))

	if err := WriteFile(fileops.Output{Path: filepath.Join(dir, "backup.db")}, func(*os.File) error { return nil }); err != nil {
		t.Errorf("WriteFile = %v, want nil", err)
	}
}
