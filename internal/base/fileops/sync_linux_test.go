package fileops

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

type fileAsBolt struct{ *os.File }

func (f fileAsBolt) Path() string { return f.Name() }

// An observer cannot tell whether the system call follows. Linux rejects that call for /dev/null.
func TestSync_ReachesTheKernel(t *testing.T) {
	f, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	for name, err := range map[string]error{
		"Sync":     Sync(f),
		"Datasync": Datasync(f),
		"SyncBolt": SyncBolt(fileAsBolt{f}),
		"SyncDir":  SyncDir(os.DevNull),
	} {
		if !errors.Is(err, syscall.EINVAL) {
			t.Errorf("%s(%s) = %v, want EINVAL", name, os.DevNull, err)
		}
	}
}
