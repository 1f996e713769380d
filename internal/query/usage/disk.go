package usage

import (
	"math"
	"time"
)

// Disk is the space of one member.
type Disk struct {
	FileBytes     int64 // size of the state file
	ReusableBytes int64 // free pages in that file
	FreeBytes     int64 // of the file system; negative if unknown
	MinFreeBytes  int64 // the reserve that the operator has set
	NeededBytes   int64 // the member rejects writes while FreeBytes is below this
	CopyBytes     int64 // taken by a running compaction, which returns at least as much
}

// These constants must equal those of raftfsm's reduceReserve, which decides when a disk is full.
const (
	maxFlushPagesBytes  = 128 << 20
	pinnedPagesDivisor  = 16
	lastResortPageRatio = 4
)

// Never is the result of TimeUntilFull for a disk that lasts longer than Horizon.
const Never = time.Duration(math.MaxInt64)

// TimeUntilFull returns the time until the member rejects writes, which is 0 if it does so already.
// The forecast may be nil.
func (d Disk) TimeUntilFull(f *Forecast) (_ time.Duration, isKnown bool) {
	free := d.FreeBytes + d.CopyBytes
	switch {
	case d.FreeBytes < 0:
		return 0, false
	case free <= d.NeededBytes:
		return 0, true
	case f == nil:
		return 0, false
	}

	return f.timeToGrow(max(1, d.roomBytes(free))), true
}

// roomBytes returns how much data fits before the member rejects writes. New data fills the spare pages
// first, so they stop counting towards the reserve before the free space shrinks.
func (d Disk) roomBytes(freeBytes int64) int64 {
	half := d.MinFreeBytes / 2
	allowance := max(min(half, maxFlushPagesBytes), d.FileBytes/pinnedPagesDivisor)
	spare := max(0, d.ReusableBytes-allowance)

	missing := d.MinFreeBytes - freeBytes
	if missing > half {
		missing = half + (missing-half)*lastResortPageRatio
	}
	return spare - missing
}
