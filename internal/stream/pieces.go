package stream

import (
	"encoding/binary"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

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
// counted interval. An overlapping point that cannot share its start time with any counted point
// comes from another process, and gets the verdict Concurrent. Other overlapping points are
// duplicates or conflicts, as in applyDeltaPointFormat1.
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

// insertSegment adds an interval that overlaps no segment, and merges adjacent old segments.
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

// joinSegments merges adjacent segments into intervals. Only an interval that starts at 0 is left
// adjacent to the next interval.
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
