package usage

import (
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/diskreserve"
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

// Never is the result of TimeUntilFull for a disk that lasts longer than Horizon.
const Never = time.Duration(math.MaxInt64)

// UsedBytes returns the size of the state file without its free pages.
func (d Disk) UsedBytes() int64 { return max(0, d.FileBytes-d.ReusableBytes) }

// RoomBytes returns by how much the data can grow until the member rejects writes. FreeBytes must be known.
func (d Disk) RoomBytes() int64 {
	free := d.FreeBytes + d.CopyBytes
	if free <= d.NeededBytes {
		return 0
	}
	return max(1, diskreserve.Room(d.MinFreeBytes, d.ReusableBytes, d.FileBytes, free))
}

// TimeUntilFull returns the time until the member rejects writes, which is 0 if it does so already.
// The forecast may be nil.
func (d Disk) TimeUntilFull(f *Forecast) (_ time.Duration, isKnown bool) {
	switch {
	case d.FreeBytes < 0:
		return 0, false
	case d.RoomBytes() == 0:
		return 0, true
	case f == nil:
		return 0, false
	}
	return f.timeToGrow(d.RoomBytes()), true
}
