package testenv

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"
	"time"
)

const testMemoryBytes = 64 << 20

var heldBlocks [][]byte

// allocateBlocks allocates twice testMemoryBytes.
//
//go:noinline
func allocateBlocks() {
	for range 2 * testMemoryBytes >> 20 {
		heldBlocks = append(heldBlocks, make([]byte, 1<<20))
	}
}

// A process that holds too much fails with a profile that names the cause. One that has as much garbage goes on.
func TestLimitMemory_FailsWithAHeapProfile(t *testing.T) {
	switch os.Getenv("DMT_TEST_MEMORY") {
	case "held":
		limitMemory(testMemoryBytes)
		allocateBlocks()
		time.Sleep(time.Minute)
		return
	case "garbage":
		debug.SetGCPercent(-1)
		allocateBlocks()
		heldBlocks = nil
		limitMemory(testMemoryBytes)
		time.Sleep(3 * memoryCheckInterval)
		return
	}

	dir := t.TempDir()
	run := func(kind string) (string, error) {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), "DMT_TEST_MEMORY="+kind, "TMPDIR="+dir)
		out, err := cmd.CombinedOutput()
		return string(out), err
	}

	if out, err := run("garbage"); err != nil {
		t.Errorf("process with garbage = %v, want success:\n%s", err, out)
	}

	out, err := run("held")
	if err == nil || !strings.Contains(out, "may hold 64 MiB") || !strings.Contains(out, "allocateBlocks") {
		t.Errorf("process with live blocks = %v, want a failure with the limit and the allocating function:\n%s", err, out)
	}
	if saved, _ := filepath.Glob(filepath.Join(dir, "dmt-heap-*")); len(saved) != 1 || !strings.Contains(out, saved[0]) {
		t.Errorf("saved profiles = %q, want one that the output names", saved)
	}
}
