package querymem

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"os"
	"reflect"
	"runtime/debug"
	"strings"
	"syscall"
)

// readFreeDataBytes returns how much the process may still map under its limit on the data segment. It returns
// math.MaxInt64 if there is no limit, or if it is unknown.
func readFreeDataBytes() int64 {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_DATA, &limit) != nil || limit.Cur > math.MaxInt64 {
		return math.MaxInt64
	}

	// The sixth number is the pages of data and stack. Without /proc, the text is empty and the scan fails.
	text, _ := os.ReadFile("/proc/self/statm")
	var other, dataPages int64
	if _, err := fmt.Sscan(string(text), &other, &other, &other, &other, &other, &dataPages); err != nil {
		return math.MaxInt64
	}
	return int64(limit.Cur) - dataPages*int64(os.Getpagesize())
}

// measureIdleHeapBytes returns the sum of the heap's free ranges that have at least a given size, or 0 if they are
// unknown. The runtime does not report them. But once it has released their pages, the kernel's page map does.
func measureIdleHeapBytes(minRangeBytes int64) (sum int64) {
	debug.FreeOSMemory()
	from, to := findHeapAddresses()
	pageMap, err := os.Open("/proc/self/pagemap")
	if err != nil {
		return 0
	}
	defer func() { _ = pageMap.Close() }() // it was only read

	// A page has an entry of 8 bytes. Its two highest bits say that it is in memory, or in swap space.
	var entry [8]byte
	pageBytes := int64(os.Getpagesize())
	entries := bufio.NewReader(io.NewSectionReader(pageMap, from/pageBytes*8, (to-from)/pageBytes*8))

	for rangeBytes := int64(0); err == nil; {
		_, err = io.ReadFull(entries, entry[:])
		if err == nil && binary.NativeEndian.Uint64(entry[:])>>62 == 0 {
			rangeBytes += pageBytes
			continue
		}

		if rangeBytes >= minRangeBytes {
			sum += rangeBytes
		}
		rangeBytes = 0
	}
	return sum
}

// findHeapAddresses returns the range of adjacent, writable mappings that holds the heap. It is empty if it is unknown.
func findHeapAddresses() (from, to int64) {
	text, _ := os.ReadFile("/proc/self/maps")
	inHeap := int64(reflect.ValueOf(text).Pointer())

	for line := range strings.Lines(string(text)) {
		var start, end int64
		if _, err := fmt.Sscanf(line, "%x-%x rw-p", &start, &end); err != nil {
			continue
		}

		if start != to {
			if from <= inHeap && inHeap < to {
				break
			}
			from = start
		}
		to = end
	}

	if inHeap < from || to <= inHeap {
		return 0, 0
	}
	return from, to
}
