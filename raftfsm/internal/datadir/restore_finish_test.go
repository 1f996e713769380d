package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// A member that started after a failed move would create an empty cluster, or take a new identity.
func TestResumeRestore_FailsIfAFileCannotBeMoved(t *testing.T) {
	f := func(desc string, wantOK bool, files ...string) {
		t.Helper()
		dir := testenv.MemoryDir(t)
		for _, name := range files {
			path := filepath.Join(dir, name)
			must(t, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600))
		}

		if err := ResumeRestore(dir); (err == nil) != wantOK {
			t.Errorf("ResumeRestore with %s = %v, want success: %v", desc, err, wantOK)
		}
	}
	staged := filepath.Join(stagingDirName, identityFile)

	f("nothing in the way", true, staged)
	f("a group directory that is not empty", false, staged, filepath.Join(GroupDir(""), "other"))
	f("a directory in place of the identity", false, staged, filepath.Join(identityFile, "other"))
}
