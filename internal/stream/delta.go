package stream

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxIntervals limits the disjoint time intervals in the checkpoint of a delta stream. A stream
// without gaps needs one interval, plus one for each point that overtakes others, at about 12 bytes
// each. With a smaller limit, reordered points of a stream with many gaps are rejected sooner.
const maxIntervals = 64

// interval is a time range (start, end] whose values have been counted. A start of 0 stands for all
// time before end.
type interval struct{ start, end int64 }

// applyDeltaPointFormat1 counts a delta point if its interval overlaps no counted interval. If the whole
// interval was already counted, the point is a duplicate.
//
// A partial overlap is a conflict. Each point of a process starts where the previous point ended,
// so either two processes share the identity, or a relay has merged points. The new values cannot
// be separated, so none are counted. The conflicting interval is not recorded, because it must not
// block other points.
//
// At maxIntervals, the two oldest intervals are merged, together with the gap between them and all
// earlier time. A point in that range is also a conflict, because it may or may not have been
// counted.
//
// A point that only looks like a duplicate is lost silently. This happens if a process's clock is
// set back, and it sends new values for an interval that it has already reported.
func applyDeltaPointFormat1(checkpoint []byte, p Point) (*sketch.Sketch, []byte, Verdict, error) {
	covered, err := decodeIntervals(checkpoint)
	if err != nil {
		return nil, nil, 0, err
	}
	adds, err := p.deltaSketch()
	if err != nil {
		return nil, nil, 0, err
	}
	if adds.Empty() {
		return nil, checkpoint, Repeated, nil
	}
	covered, verdict := addInterval(covered, intervalOf(p))
	if verdict != Counted {
		return nil, checkpoint, verdict, nil
	}
	return adds, encodeIntervals(covered), Counted, nil
}

// intervalOf returns the time interval that a delta point covers.
func intervalOf(p Point) interval {
	if p.Start == 0 || p.Start == p.At {
		return interval{p.At - 1, p.At} // without a start time, the point covers one nanosecond
	}
	return interval{p.Start, p.At}
}

// addInterval adds in to the covered intervals and returns Counted. If in overlaps them, it leaves
// them unchanged and returns Repeated or Conflict.
func addInterval(covered []interval, in interval) ([]interval, Verdict) {
	// The intervals covered[first:last] overlap or adjoin the new interval.
	first, _ := slices.BinarySearchFunc(covered, in.start, func(c interval, start int64) int { return cmp.Compare(c.end, start) })
	last := first
	for ; last < len(covered) && covered[last].start <= in.end; last++ {
		c := covered[last]
		switch {
		case c.end == in.start || c.start == in.end: // adjacent, not overlapping
		case c.start > 0 && c.start <= in.start && in.end <= c.end:
			return covered, Repeated
		default:
			return covered, Conflict
		}
	}
	if first < last {
		in.start = min(in.start, covered[first].start)
		in.end = max(in.end, covered[last-1].end)
	}
	covered = slices.Replace(covered, first, last, in)
	if len(covered) > maxIntervals {
		covered = covered[1:]
		covered[0].start = 0
	}
	return covered, Counted
}

// encodeIntervals encodes the checkpoint body of a delta stream at cluster format 1. The intervals
// are in time order, and neither overlap nor adjoin. gap is the time since the end of the previous
// interval, or since the Unix epoch for the first interval. All numbers are minimal uvarints, and
// all but the first are at least 1.
//
//	0      1
//	+------+-----+--------+-----+--------+---
//	| 0x11 | gap | length | gap | length | ...
//	+------+-----+--------+-----+--------+---
func encodeIntervals(covered []interval) []byte {
	b := []byte{deltaVersion}
	end := int64(0)
	for _, c := range covered {
		b = binary.AppendUvarint(b, uint64(c.start-end))
		b = binary.AppendUvarint(b, uint64(c.end-c.start))
		end = c.end
	}
	return b
}

func decodeIntervals(b []byte) ([]interval, error) {
	if len(b) == 0 {
		return nil, nil
	}
	r := newDecoder(b)
	if r.Byte("version") != deltaVersion {
		return nil, ErrCorrupt
	}
	var covered []interval
	end := int64(0)
	for len(r.Rest) > 0 {
		c := interval{start: r.readTime(end)}
		c.end = r.readTime(c.start)
		r.failUnless(c.start < c.end && (end == 0 || end < c.start) && len(covered) < maxIntervals)
		covered = append(covered, c)
		end = c.end
	}
	if r.Err != nil || len(covered) == 0 {
		return nil, ErrCorrupt
	}
	return covered, nil
}
