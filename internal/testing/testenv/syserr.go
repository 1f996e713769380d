package testenv

import (
	"os"
	"runtime"
	"strconv"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// MakeUnmappable extends a file in MemoryDir beyond the address space, so that mapping it fails with ENOMEM until the
// test calls restore. It skips the test if the system does not allow that.
func MakeUnmappable(t testing.TB, path string) (restore func()) {
	t.Helper()
	if runtime.GOOS != "linux" || strconv.IntSize < 64 {
		t.Skip("needs Linux with 64 bits")
	}
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}

	if err := os.Truncate(path, 1<<48-1<<30); err != nil { // nearly the most that bbolt tries to map
		t.Skipf("needs large sparse files: %v", err)
	}
	return func() {
		if err := os.Truncate(path, info.Size()); err != nil {
			t.Fatal(err)
		}
	}
}

// PinOpenFiles makes dmt treat open files as on Windows until the test ends. The test must not be parallel.
func PinOpenFiles(t testing.TB) {
	before := fileops.PinsOpenFiles
	fileops.PinsOpenFiles = true
	t.Cleanup(func() { fileops.PinsOpenFiles = before })
}

// OpenUnreadable opens a file so that all reads fail with an error of the operating system. It closes the file at the
// end of the test.
func OpenUnreadable(t testing.TB, path string) *os.File {
	t.Helper()
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() }) // the test may have closed it
	return file
}
