// Package testenv holds the settings that the tests of all packages share.
package testenv

import (
	"flag"
	"os"
	"path/filepath"
	"runtime/debug"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// Full reports whether all tests run, and at full size. This is requested with DMT_TEST_FULL=1, which ".ci/run long" sets.
func Full() bool { return os.Getenv("DMT_TEST_FULL") == "1" }

// Long skips a slow test, unless the run is full or -run has selected it. Call it outside any synctest bubble.
func Long(t interface{ Skip(...any) }) {
	if !Full() && flag.Lookup("test.run").Value.String() == "" {
		t.Skip("long; needs DMT_TEST_FULL=1 or -run")
	}
}

// ReduceGC makes garbage collections rarer, which saves much time in tests that allocate freely on a small heap.
// Benchmarks keep the default. It parses the flags, so call it last before m.Run.
func ReduceGC() {
	if !RunsBenchmarks() {
		debug.SetGCPercent(400)
	}
}

// RunsBenchmarks parses the flags, and reports whether -bench is among them.
func RunsBenchmarks() bool {
	if !flag.Parsed() { // parallel tests must not parse them again
		flag.Parse()
	}
	return flag.Lookup("test.bench").Value.String() != ""
}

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
	_, isBenchmark := t.(*testing.B)
	if !isBenchmark && shmHasSpace() {
		if dir, err := os.MkdirTemp(shm, "dmt-raftfsm-*"); err == nil {
			t.Cleanup(func() { _ = os.RemoveAll(dir) }) // a leftover only takes space
			return dir
		}
	}
	return t.TempDir()
}

// SocketPath returns an unused path for a Unix socket. One in t.TempDir may exceed the 103 bytes that macOS allows.
func SocketPath(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/tmp", "dmt-")
	if err != nil {
		return filepath.Join(t.TempDir(), "s") // the system has no writable /tmp
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // a leftover only takes space
	return filepath.Join(dir, "s")
}

// KeepTempDirsInMemory makes t.TempDir use /dev/shm, if that has enough space. Full runs and benchmarks
// use the disk. Call it in TestMain; it parses the flags.
func KeepTempDirsInMemory() {
	if Full() || RunsBenchmarks() || !shmHasSpace() {
		return
	}
	if err := os.Setenv("TMPDIR", shm); err != nil {
		panic(err)
	}
}

// SkipSyncs spares the tests of a package the wait for the disk, which takes many minutes without /dev/shm. Observers
// still see each sync. Full runs and benchmarks use the disk. Call it in TestMain; it parses the flags.
func SkipSyncs() { fileops.SkipsSyncs = !Full() && !RunsBenchmarks() }

const shm = "/dev/shm"

func shmHasSpace() bool {
	free, _ := fileops.DiskSpace(shm)
	return free >= 2<<30
}
