// Package diskreserve decides how far the reusable pages of a state file count towards the disk space that a
// member keeps free. Deleting data leaves the file as large as it was, so they must count.
package diskreserve

const (
	// The first reusable pages do not count, because flushes and the background verification need them
	// again and again. Flushes get up to maxFlushPagesBytes, and the verification pins up to a sixteenth of
	// the file. With a smaller allowance, a member would get closer to its floor before it first rejects
	// writes. With a larger one, more data must be deleted before writes resume.
	maxFlushPagesBytes = 128 << 20
	pinnedPagesDivisor = 16

	// Pages replace the first half of the reserve byte for byte, but the next quarter only at this ratio.
	// A member that ordinary writes have taken below one half thus still resumes after a large delete.
	// With a smaller ratio, ordinary writes would use up that quarter too.
	lastResortPageRatio = 4
)

// Floor returns the part of a reserve that must be real free space: for the log, and for rows that fit in no
// run of free pages.
func Floor(reserveBytes int64) int64 { return max(1, reserveBytes/4) }

// Reduce returns the real free space that satisfies a reserve, given the reusable pages and the size of the
// state file. A negative reserve, which disables the check, is returned unchanged.
func Reduce(reserveBytes, reusableBytes, fileBytes int64) int64 {
	if reserveBytes < 0 {
		return reserveBytes
	}

	half := reserveBytes / 2
	spare := spareBytes(reserveBytes, reusableBytes, fileBytes)
	if spare > half {
		spare = half + (spare-half)/lastResortPageRatio
	}
	return max(Floor(reserveBytes), reserveBytes-spare)
}

// Room returns how much new data fits before the free space falls below the reduced reserve. New data fills
// the spare pages first, so they stop counting before the free space shrinks.
func Room(reserveBytes, reusableBytes, fileBytes, freeBytes int64) int64 {
	half := reserveBytes / 2
	missing := reserveBytes - freeBytes
	if missing > half {
		missing = half + (missing-half)*lastResortPageRatio
	}
	return spareBytes(reserveBytes, reusableBytes, fileBytes) - missing
}

func spareBytes(reserveBytes, reusableBytes, fileBytes int64) int64 {
	allowance := max(min(reserveBytes/2, maxFlushPagesBytes), fileBytes/pinnedPagesDivisor)
	return max(0, reusableBytes-allowance)
}
