package textmatch

import "strings"

// This file recognises the errors for which a library has neither a type nor a sentinel.

// IsOversizedMessage reports whether Connect has rejected a message for its size. It gives that error the code
// of an overload.
func IsOversizedMessage(message string) bool {
	return strings.Contains(message, "larger than configured max")
}

// IsTooSmallForBolt reports whether bbolt has failed to open a file of under two pages.
func IsTooSmallForBolt(err error) bool {
	return err != nil && strings.Contains(err.Error(), "file size too small")
}

// IsInvalidForBolt reports whether err is bbolt's ErrInvalid. It serves packages that must not link bbolt.
func IsInvalidForBolt(err error) bool {
	return err != nil && err.Error() == "invalid database"
}

// IsFailedBoltMapping reports whether bbolt.Open has failed in one of the calls around mmap, of whose errors it keeps
// only the text.
func IsFailedBoltMapping(err error) bool {
	return err != nil && (strings.HasPrefix(err.Error(), "madvise: ") || strings.HasPrefix(err.Error(), "truncate: "))
}

// IsFailedBoltRemap reports whether bbolt has failed to enlarge its mapping during a commit.
func IsFailedBoltRemap(err error) bool {
	return err != nil && strings.Contains(err.Error(), "mmap allocate error")
}

// IsFailedBoltGrowth reports whether bbolt has failed to enlarge its file because of cause. It keeps only the text of that error.
func IsFailedBoltGrowth(err, cause error) bool {
	return err != nil && strings.HasSuffix(err.Error(), cause.Error())
}

// DamagedRecord is a part of the text of every storage.DamagedError.
const DamagedRecord = "damaged record"

// IsDamagedSnapshot reports whether the receiver of a snapshot has found a damaged record in it. Raft passes
// on only the text of the receiver's error.
func IsDamagedSnapshot(err error) bool {
	return err != nil && strings.Contains(err.Error(), DamagedRecord)
}
