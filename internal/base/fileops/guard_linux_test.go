package fileops

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestGuard_ConvertsAReadPastTheEndOfAMappedFile(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "empty"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	page, err := syscall.Mmap(int(f.Fd()), 0, os.Getpagesize(), syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Munmap(page)
	if err := Guard(func() error { return fmt.Errorf("read %d", page[0]) }); !errors.Is(err, ErrPages) {
		t.Errorf("Guard = %v, want ErrPages", err)
	}
}
