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

// addInterval adds the interval in to the covered intervals and returns Counted. If there is an
// overlap, it returns the covered intervals unchanged, with the verdict Repeated or Conflict.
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

// numUnmergedPoints is how many of its newest points a delta checkpoint records as separate
// intervals even if they are adjacent. Each adds about six bytes to every write. With fewer, a late
// point of a short job is more likely to be mistaken for a duplicate of a long job with the same
// identity.
const numUnmergedPoints = 8

// deltaSegment is a time interval whose values have been counted. It is the interval of exactly one
// delta point, unless isMerged is true.
type deltaSegment struct {
	interval
	isMerged bool
}

// applyDeltaPoint counts a delta point at cluster format 2 or later, if its interval overlaps no
// counted interval. An overlapping point gets the verdict Concurrent if no counted point can have
// had the same start time, because it must then come from another process. Any other overlapping
// point is Repeated if its whole interval was counted, and otherwise a Conflict.
func applyDeltaPoint(checkpoint []byte, p Point) (*sketch.Sketch, []byte, Verdict, error) {
	segments, err := decodeSegments(checkpoint)
	if err != nil {
		return nil, nil, 0, err
	}
	adds, err := p.deltaSketch()
	if err != nil || adds.Empty() {
		return nil, checkpoint, Repeated, err
	}
	in := intervalOf(p)
	if !slices.ContainsFunc(segments, func(c deltaSegment) bool { return c.start < in.end && in.start < c.end }) {
		return adds, encodeSegments(insertSegment(segments, in)), Counted, nil
	}
	mayShareStart := func(c deltaSegment) bool {
		return c.start == in.start || c.isMerged && c.start < in.start && in.start < c.end
	}
	if in.start == p.Start && !slices.ContainsFunc(segments, mayShareStart) {
		return nil, checkpoint, Concurrent, nil
	}
	_, verdict := addInterval(joinSegments(segments), in)
	return nil, checkpoint, verdict, nil
}

// insertSegment inserts an interval that overlaps no existing segment. It then merges adjacent
// segments, except for the newest numUnmergedPoints.
func insertSegment(segments []deltaSegment, in interval) []deltaSegment {
	at := slices.IndexFunc(segments, func(c deltaSegment) bool { return c.start >= in.end })
	if at < 0 {
		at = len(segments)
	}
	segments = slices.Insert(segments, at, deltaSegment{interval: in})
	kept := segments[:1]
	for i, c := range segments[1:] {
		// A segment that starts at 0 may include uncounted time, so it cannot prove that a point is
		// a duplicate. Do not merge other segments into it.
		if last := &kept[len(kept)-1]; last.end == c.start && last.start > 0 && i+1 < len(segments)-numUnmergedPoints {
			last.end, last.isMerged = c.end, true
		} else {
			kept = append(kept, c)
		}
	}
	if len(kept) > maxIntervals {
		kept = kept[1:]
		kept[0].start, kept[0].isMerged = 0, true
	}
	return kept
}

// joinSegments merges adjacent segments into intervals. A segment that starts at 0 is not merged
// with its successor, because it may include uncounted time.
func joinSegments(segments []deltaSegment) (covered []interval) {
	for _, c := range segments {
		if last := len(covered) - 1; last >= 0 && covered[last].end == c.start && covered[last].start > 0 {
			covered[last].end = c.end
		} else {
			covered = append(covered, c.interval)
		}
	}
	return covered
}

// encodeSegments encodes the checkpoint body of a delta stream at cluster format 2 or later. The
// segments are in time order and do not overlap. gap is twice the time since the end of the
// previous segment (or since the Unix epoch), plus one if the segment is merged. All numbers are
// minimal uvarints, and lengths are at least 1.
//
//	0      1
//	+------+-----+--------+-----+--------+---
//	| 0x12 | gap | length | gap | length | ...
//	+------+-----+--------+-----+--------+---
func encodeSegments(segments []deltaSegment) []byte {
	b := []byte{deltaSegmentsVersion}
	end := int64(0)
	for _, c := range segments {
		gap := uint64(c.start-end) << 1
		if c.isMerged {
			gap++
		}
		b = binary.AppendUvarint(binary.AppendUvarint(b, gap), uint64(c.end-c.start))
		end = c.end
	}
	return b
}

// decodeSegments decodes a delta checkpoint body. It returns the intervals of cluster format 1 as
// merged segments.
func decodeSegments(b []byte) (segments []deltaSegment, err error) {
	if len(b) == 0 || b[0] != deltaSegmentsVersion {
		covered, err := decodeIntervals(b)
		for _, in := range covered {
			segments = append(segments, deltaSegment{in, true})
		}
		return segments, err
	}
	r := newDecoder(b[1:])
	end := int64(0)
	for r.Err == nil && len(r.Rest) > 0 {
		gap := r.Uvarint("gap")
		c := deltaSegment{interval{start: end + int64(gap>>1)}, gap&1 == 1}
		r.failUnless(c.start >= end)
		c.end = r.readTime(max(0, c.start))
		r.failUnless(c.start < c.end && len(segments) < maxIntervals)
		segments, end = append(segments, c), c.end
	}
	if r.Err != nil || len(segments) == 0 {
		return nil, ErrCorrupt
	}
	return segments, nil
}
