package client

import (
	"iter"
	"maps"
	"slices"
	"time"
)

// dating tells how certain the time of a delta is.
type dating uint8

const (
	// dated values have a timestamp, or a time that is final.
	dated dating = iota
	// corrected values have the time of the node's wall clock plus the offset, which may yet prove to be wrong.
	corrected
	// undated values have the time of the node's wall clock, whose offset is not known yet.
	undated
	// recovered values come from the spool, and may have the time of an earlier process's wall clock.
	recovered
)

// presentKey returns the key under which a recorder keeps the values without a timestamp of the bucket that begins at
// start. For values with a timestamp, the key is the start itself, which is a multiple of bucketSeconds.
func presentKey(start int64) int64 { return start + 1 }

// splitKey returns the start of a bucket, and the dating of its values.
func splitKey(key int64) (int64, dating) {
	if key%bucketSeconds == 0 {
		return key, dated
	}
	return key - 1, undated
}

// dateNewDelta corrects the time of a delta that is about to be queued. step is any step of the clock that has
// not been handled yet. The caller holds sender.mu.
func (s *sender) dateNewDelta(d *delta, step time.Duration) {
	if d.dating != undated {
		return
	}

	// Both times must be of the clock before the step, because they move together.
	d.createdUnix -= uint32(int64(step / time.Second))

	// A Local can hold values from before the clock was set back.
	d.bucketStart = min(d.bucketStart, bucketStartOf(s.nodeClock.steps.last.wall))
	if s.nodeClock.isKnown {
		d.bucketStart += int64(s.nodeClock.offset / time.Second)
		d.dating = s.nodeClock.datingByOffset()
	}
}

func (c *nodeClock) datingByOffset() dating {
	if c.offset == 0 {
		return dated
	}
	return corrected
}

// guessDating classifies a delta from the spool, which does not store whether values had a timestamp. Only a timestamp
// or a correction can be later than the clock that has created the delta.
func guessDating(d *delta) dating {
	if d.bucketStart <= int64(d.createdUnix) {
		return recovered
	}
	return dated
}

// dateWaitingDeltas dates the pending deltas once the offset is known. The caller holds sender.mu.
func (s *sender) dateWaitingDeltas() {
	offset := s.nodeClock.offset
	for d := range s.listUncertainDeltas(undated) {
		if skipped := s.nodeClock.skippedSteps[d]; skipped > 0 && offset < 0 {
			// Like a step back, the offset may undo a step forward with which d has not moved.
			s.shiftDelta(d, min(0, offset+skipped), dated)
		} else {
			s.shiftDelta(d, offset, s.nodeClock.datingByOffset())
		}
	}

	// The clock may have been different before the restart, so recovered values move only if their time is impossible.
	now := s.now().Add(offset)
	isFuture := func(unix int64) bool { return unix > now.Unix()+bucketSeconds }
	isAncient := func(unix int64) bool { return predatesDmt(unix, now) }

	for _, isImpossible := range []func(int64) bool{isFuture, isAncient} {
		deltas := s.listUncertainDeltas(recovered)
		maps.DeleteFunc(deltas, func(d *delta, _ struct{}) bool {
			return !isImpossible(d.bucketStart) || !isImpossible(int64(d.createdUnix))
		})

		for len(deltas) > 0 {
			var newest int64
			for d := range deltas {
				newest = max(newest, int64(d.createdUnix))
			}

			// Unless the clock still has the same error, the latest possible time is the best guess.
			shift := offset
			if moved := newest + int64(offset/time.Second); isFuture(moved) || isAncient(moved) {
				shift = now.Sub(time.Unix(newest, 0))
			}

			// Values that would still be impossible are from a clock with another error, and move in a later round.
			for d := range deltas {
				if int64(d.createdUnix) == newest || !isAncient(d.bucketStart+int64(shift/time.Second)) {
					s.shiftDelta(d, shift, dated)
					delete(deltas, d)
				}
			}
		}
	}
	s.shiftDeltas(recovered, 0, dated)
}

// firstReleaseUnix is the start of 2026, the year of the first release.
const firstReleaseUnix = 1767225600

// predatesDmt reports whether a spool's time is before the first release, as that of a clock that starts in 1970 or
// 2000. It is false if the present is that early too.
func predatesDmt(unix int64, present time.Time) bool {
	return unix < firstReleaseUnix && present.Unix() >= firstReleaseUnix
}

// hasEarlyClock reports whether d was created at a time before the first release. It then shares no batch with later
// deltas, because the spool has one creation time for a batch.
func (d *delta) hasEarlyClock() bool { return d.createdUnix < firstReleaseUnix }

// shiftDeltas moves the pending deltas with the dating from in time, and gives them the dating to. A batch keeps
// its bytes, and so becomes misdated. The caller holds sender.mu.
func (s *sender) shiftDeltas(from dating, by time.Duration, to dating) {
	for d := range s.listUncertainDeltas(from) {
		s.shiftDelta(d, by, to)
	}
}

func (s *sender) shiftDelta(d *delta, by time.Duration, to dating) {
	d.dating = to
	seconds := int64(roundToBuckets(by) / time.Second)
	if seconds == 0 {
		return
	}

	s.spoolShift(d, seconds)
	d.bucketStart += seconds
	if to == undated {
		d.createdUnix += uint32(seconds) // for guessDating and Options.SpoolAge
	}
}

// listUncertainDeltas returns the pending deltas with the given dating, whether queued or in a batch. The caller holds
// sender.mu.
func (s *sender) listUncertainDeltas(kind dating) map[*delta]struct{} {
	// The deltas of a rejected batch are back in the queue before the batch ends, so this is a set.
	found := make(map[*delta]struct{})
	add := func(deltas iter.Seq[*delta]) {
		for d := range deltas {
			if d.dating == kind {
				found[d] = struct{}{}
			}
		}
	}

	add(s.unbatchedDeltas())
	for b := range s.batchesInFlight {
		add(slices.Values(b.deltas))
	}
	for _, b := range s.queue.batchesToResend {
		add(slices.Values(b.deltas))
	}
	return found
}

// isMisdated reports whether delta i has moved to another bucket since b was built. The caller holds sender.mu.
func (b *batch) isMisdated(i int) bool {
	moved := b.deltas[i].bucketStart - b.encodedDeltas[i].Start
	return moved < 0 || moved >= int64(max(b.clusterInfo.baseWidth, bucketSeconds))
}

// shouldRebuild reports whether b is to be withdrawn, because the cluster would accept its values at their new times.
func (s *sender) shouldRebuild(b *batch) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range b.deltas {
		if b.isMisdated(i) {
			return !b.wasRejected
		}
	}
	return false
}
