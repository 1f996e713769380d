package client

import (
	"iter"
	"math"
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
	// recovered values come from the spool, and seem to have the time of an earlier process's wall clock.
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

// dateNewDelta corrects the time of a delta that is about to be queued. The caller holds sender.mu.
func (s *sender) dateNewDelta(d *delta) {
	if d.dating != undated {
		return
	}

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

// guessDating classifies a delta from the spool, which does not store whether values had a timestamp.
func (s *sender) guessDating(d *delta) dating {
	created := int64(d.createdUnix)
	delay := created - d.bucketStart - int64(d.widenedBucketSeconds)
	if d.bucketStart <= created && delay <= 2*bucketSeconds+int64(s.options.FlushEvery/time.Second) {
		return recovered
	}
	return dated
}

// dateWaitingDeltas dates the pending deltas once the offset is known. The caller holds sender.mu.
func (s *sender) dateWaitingDeltas() {
	offset := s.nodeClock.offset
	s.shiftDeltas(undated, offset, s.nodeClock.datingByOffset())

	// The clock may have been different before the restart, so the offset says nothing about recovered values. But
	// they cannot be from the future. If they are, the latest possible time is the best guess.
	newest := int64(math.MinInt64)
	for d := range s.listUncertainDeltas(recovered) {
		newest = max(newest, int64(d.createdUnix))
	}

	var shift time.Duration
	if now := s.now().Add(offset); newest > now.Unix()+bucketSeconds {
		shift = min(offset, now.Sub(time.Unix(newest, 0)))
	}
	s.shiftDeltas(recovered, shift, dated)
}

// shiftDeltas moves the pending deltas with the dating from in time, and gives them the dating to. A batch keeps
// its bytes, and so becomes misdated. The caller holds sender.mu.
func (s *sender) shiftDeltas(from dating, by time.Duration, to dating) {
	seconds := int64(roundToBuckets(by) / time.Second)
	for d := range s.listUncertainDeltas(from) {
		d.dating = to
		if seconds == 0 {
			continue
		}
		s.spoolShift(d, seconds)
		d.bucketStart += seconds
		if to == undated {
			d.createdUnix += uint32(seconds) // for guessDating and Options.SpoolAge
		}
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
