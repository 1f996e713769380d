package boltfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestOpenToRead_CloseUnlocksDespiteInheritedDescriptor(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	for range 2 {
		f, err := Open(path, os.OpenFile)
		if err != nil {
			t.Fatalf("Open: %v", err)
		}
		f.Close()
		if f, err = OpenToRead(path); err != nil {
			t.Fatal(err)
		}
		inherited, err := syscall.Dup(int(f.Disk.Fd())) // shares the lock, as after a fork
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
		defer syscall.Close(inherited)
	}
}
