package bench

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// processCPU returns the user and system time of all threads of a process. It reads the
// clock of clock_getcpuclockid(3), because /proc counts in ticks of 10 ms.
func processCPU(pid int) (time.Duration, error) {
	const schedulerClock = 2
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|schedulerClock), &t); err != nil {
		return 0, fmt.Errorf("read CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}

// sectorBytes is the unit of Linux's block device statistics, regardless of the disk's own sector
// size.
const sectorBytes = 512

// deviceWrittenBytes returns the bytes that all processes have written so far to the block device
// that holds dir, or 0 if that is unknown.
func deviceWrittenBytes(dir string) uint64 {
	info, err := os.Stat(dir)
	if err != nil {
		return 0
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0
	}
	major, minor := st.Dev>>8&0xfff|st.Dev>>32&^0xfff, st.Dev&0xff|st.Dev>>12&^0xff
	b, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", major, minor))
	if err != nil {
		return 0
	}
	// The seventh field is the number of sectors written; see the kernel's
	// Documentation/block/stat.rst.
	fields := strings.Fields(string(b))
	if len(fields) < 7 {
		return 0
	}
	sectors, err := strconv.ParseUint(fields[6], 10, 64)
	if err != nil {
		return 0
	}
	return sectors * sectorBytes
}
