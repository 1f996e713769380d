package boltfile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// limitFileSize simulates a 32-bit program for the rest of the test.
func limitFileSize(t *testing.T, sizeBytes int) {
	usual := maxFileBytes
	t.Cleanup(func() { maxFileBytes = usual })
	maxFileBytes = sizeBytes
}

func isExplained(err error) bool {
	return err != nil && strings.Contains(err.Error(), "64-bit build") && !errors.Is(err, fileops.ErrPages)
}

func TestFile_StaysWithinTheAddressSpace(t *testing.T) {
	defer func(sizes []int64) { mmapSizes = sizes }(mmapSizes)
	mmapSizes = []int64{0}
	limitFileSize(t, 1<<20)

	path := filepath.Join(t.TempDir(), "db")
	f, err := Open(path, os.OpenFile)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	tx, err := f.Begin(true)
	if err != nil {
		t.Fatal(err)
	}
	b, err := tx.CreateBucket([]byte("b"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(b.Put([]byte("key"), make([]byte, 1<<20)), f.Commit(tx)); !isExplained(err) {
		t.Errorf("Commit beyond the limit = %v, want advice to use 64 bits", err)
	}

	// The file may come from a 64-bit member. It must not count as damaged.
	if err := errors.Join(f.Close(), os.Truncate(path, 2<<20)); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(path, os.OpenFile); !isExplained(err) {
		t.Errorf("Open beyond the limit = %v, want advice to use 64 bits", err)
	}
	if _, err := OpenToRead(path); !isExplained(err) {
		t.Errorf("OpenToRead beyond the limit = %v, want advice to use 64 bits", err)
	}
}

func TestExplainAddressSpace_DeniedMapping(t *testing.T) {
	limitFileSize(t, 1<<20)
	for err, want := range map[error]bool{
		syscall.ENOMEM: true,
		syscall.ENOSPC: false,
		fmt.Errorf("mmap allocate error: %s", syscall.ENOMEM.Error()): true,
	} {
		if got := explainAddressSpace(err); isExplained(got) != want {
			t.Errorf("explainAddressSpace(%v) = %v, want advice: %v", err, got, want)
		}
	}
}
