package querymem

import (
	"bytes"
	"os"
	"runtime"
	"testing"
)

func TestMeasureIdleHeapBytes_CountsOnlyLargeFreeRanges(t *testing.T) {
	if _, err := os.Stat("/proc/self/pagemap"); err != nil {
		t.Skip(err)
	}

	// The heap grows by 128 MiB, of which every other block stays in use at first.
	blocks := make([][]byte, 32)
	for i := range blocks {
		blocks[i] = bytes.Repeat([]byte{1}, 4*mib)
	}
	for i := 0; i < len(blocks); i += 2 {
		blocks[i] = nil
	}
	fragmented := measureIdleHeapBytes(32 * mib)
	runtime.KeepAlive(blocks)

	clear(blocks)
	if free := measureIdleHeapBytes(32 * mib); free-fragmented < 64*mib {
		t.Errorf("the large free ranges have %d MiB between the blocks, and %d MiB without them; want most of 128 MiB more", fragmented/mib, free/mib)
	}
}
