package fileops

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestReadOnlyBolt_UnlocksDespiteInheritedDescriptor(t *testing.T) {
	path := filepath.Join(t.TempDir(), "db")
	if err := os.WriteFile(path, []byte("pages"), 0o600); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		var r ReadOnlyBolt
		f, err := r.OpenFile(path, os.O_RDONLY, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		if ok, err := TryLock(f); !ok {
			t.Fatalf("TryLock = false, %v, want true", err)
		}
		inherited, err := syscall.Dup(int(f.Fd())) // shares the lock, as after a fork
		if err := errors.Join(err, r.Close(f)); err != nil {
			t.Fatal(err)
		}
		defer syscall.Close(inherited)
	}
}
