// Package testenv holds the settings that the tests of all packages share.
package testenv

import (
	"os"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// Full reports whether long randomised tests should run all their rounds. This is requested with
// DMT_TEST_FULL=1, which .ci/run sets.
func Full() bool { return os.Getenv("DMT_TEST_FULL") == "1" }

// Rounds returns the number of rounds for a long test: full if DMT_TEST_FULL=1, and otherwise
// quick.
func Rounds(quick, full int) int {
	if Full() {
		return full
	}
	return quick
}

// MemoryDir is like t.TempDir, but uses /dev/shm if that has enough space. A simulated crash does not
// lose the page cache, so no test depends on fsync. Benchmarks use the disk.
func MemoryDir(t testing.TB) string {
	const shm = "/dev/shm"
	_, isBenchmark := t.(*testing.B)
	if free, _ := fileops.DiskSpace(shm); !isBenchmark && free >= 2<<30 {
		if dir, err := os.MkdirTemp(shm, "dmt-raftfsm-*"); err == nil {
			t.Cleanup(func() { _ = os.RemoveAll(dir) }) // a leftover only takes space
			return dir
		}
	}
	return t.TempDir()
}
