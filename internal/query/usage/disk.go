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

	room := diskreserve.Room(d.MinFreeBytes, d.ReusableBytes, d.FileBytes, free)
	return f.timeToGrow(max(1, room)), true
}
