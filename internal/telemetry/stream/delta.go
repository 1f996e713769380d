package stream

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"math"
	"slices"
)

// maxIntervals limits the time intervals that the checkpoint of a delta stream records as ingested.
// Each takes about 12 bytes. Consecutive points share one interval, and each gap between points
// needs another. With a smaller limit, a stream with many gaps rejects late points sooner.
const maxIntervals = 64

// interval is a time range (start, end] whose values have been counted. A start of 0 stands for all
// time before end.
type interval struct{ start, end int64 }

// intervalOf returns the time interval that a delta point covers.
func intervalOf(p Point) interval {
	if p.Start == 0 || p.Start == p.At {
		return interval{p.At - 1, p.At} // without a start time, the point covers one nanosecond
	}
	return interval{p.Start, p.At}
}

// addInterval adds a time interval to the list of ingested intervals, unless it overlaps them. The
// verdict is Counted if there is no overlap, Repeated if the list already covers the whole
// interval, and otherwise Conflict.
func addInterval(covered []interval, in interval) ([]interval, Verdict) {
	// The intervals covered[first:last] overlap or adjoin the new interval.
	first, _ := slices.BinarySearchFunc(covered, in.start, func(c interval, start int64) int { return cmp.Compare(c.end, start) })
	last := first
	for ; last < len(covered) && covered[last].start <= in.end; last++ {
		c := covered[last]
		switch {
		case c.end == in.start || c.start == in.end: // the intervals only touch, so they can be merged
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
		// Replace the two oldest intervals with one that extends back to time 0.
		covered = covered[1:]
		covered[0].start = 0
	}
	return covered, Counted
}

// decodeFormat1Intervals decodes the body of a delta checkpoint written at cluster format 1. The
// intervals are in time order, and neither overlap nor adjoin. gap is the time since the end of the
// previous interval, or since the Unix epoch for the first interval. All numbers are minimal
// uvarints, and all but the first are at least 1.
//
//	0      1
//	+------+-----+--------+-----+--------+---
//	| 0x11 | gap | length | gap | length | ...
//	+------+-----+--------+-----+--------+---
func decodeFormat1Intervals(b []byte) ([]interval, error) {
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

// numUnmergedPoints is the number of recent delta points whose exact time intervals a checkpoint
// keeps. Older adjacent intervals are merged.
//
// Exact intervals distinguish a retry from a point of another process with the same identity. Each
// adds about six bytes to every write. With fewer, a late point of another process is more often
// mistaken for a retry.
const numUnmergedPoints = 8

// ingestedInterval is a time interval whose values have been counted. It is the interval of exactly
// one delta point, unless maySpanSeveralPoints is true.
type ingestedInterval struct {
	interval
	maySpanSeveralPoints bool
	contentHash          uint32 // hash of the point's values, or 0 if unknown; stored in the evidence
}

// applyDeltaPoint ingests a delta point, unless its time interval overlaps an ingested interval.
//
// An overlapping point may be a retry only if it starts where an ingested point may have started.
// It is then Repeated if its whole interval was ingested, and otherwise a Conflict. With any other
// start time, it must come from another process, and is Concurrent. So is a point with the interval
// of an ingested point, but other content.
func (st *Stream) applyDeltaPoint(intervals []ingestedInterval, p Point, r *Result) error {
	r.Verdict = Repeated
	adds, err := p.deltaSketch()
	if err != nil || adds.Empty() {
		return err
	}
	content, err := p.canonicalContent()
	if err != nil {
		return err
	}
	in := ingestedInterval{interval: intervalOf(p), contentHash: max(1, crc32.ChecksumIEEE(content))}
	hashes := r.nextState.evidence.contentHashes
	for i := range min(len(hashes), len(intervals)) {
		intervals[len(intervals)-1-i].contentHash = hashes[len(hashes)-1-i]
	}
	overlaps := func(c ingestedInterval) bool { return c.start < in.end && in.start < c.end }
	mayShareStart := func(c ingestedInterval) bool {
		return c.start == in.start || c.maySpanSeveralPoints && c.start < in.start && in.start < c.end
	}
	hasOtherContent := func(c ingestedInterval) bool {
		return c.interval == in.interval && !c.maySpanSeveralPoints && c.contentHash != 0 && c.contentHash != in.contentHash
	}
	switch {
	case !isCountable(adds.Count(), p.Start, p.At):
		r.omitImplausible(adds.Count())
	case !slices.ContainsFunc(intervals, overlaps):
		intervals, hashes = insertIngestedInterval(intervals, in), make([]uint32, 0, numUnmergedPoints)
		for _, c := range intervals[max(0, len(intervals)-numUnmergedPoints):] {
			hashes = append(hashes, c.contentHash)
		}
		r.Verdict, r.NewValues = Counted, adds
		r.nextState.checkpointBody, r.nextState.evidence.contentHashes = encodeIngestedIntervals(intervals), hashes
	case in.start == p.Start && !slices.ContainsFunc(intervals, mayShareStart):
		r.Verdict, r.SideStream = Concurrent, p.Start
	case !slices.ContainsFunc(intervals, hasOtherContent):
		_, r.Verdict = addInterval(mergeAdjacentIntervals(intervals), in.interval)
	default:
		// The result is negative, so it never equals a start time.
		r.Verdict, r.SideStream = Concurrent, ^(p.At ^ int64(in.contentHash)<<31)
	}
	return nil
}

// canonicalContent returns bytes that identify the values of a delta point, whatever the encoding
// of its request. They must never change, or a retry across an upgrade would count again.
func (p Point) canonicalContent() ([]byte, error) {
	if p.Value != nil {
		return binary.BigEndian.AppendUint64(nil, math.Float64bits(p.Value.Float64())), nil
	}
	h, err := newHistogram(p)
	if err != nil {
		return nil, err
	}
	return h.appendTo(make([]byte, 0, h.sizeHint())), nil
}

// insertIngestedInterval adds an interval to the list. The interval must not overlap the list. To
// keep the list short, adjacent intervals are then merged, except for the most recent ones
// (numUnmergedPoints).
func insertIngestedInterval(intervals []ingestedInterval, in ingestedInterval) []ingestedInterval {
	at := slices.IndexFunc(intervals, func(c ingestedInterval) bool { return c.start >= in.end })
	if at < 0 {
		at = len(intervals)
	}
	intervals = slices.Insert(intervals, at, in)
	kept := intervals[:1]
	for i, c := range intervals[1:] {
		// Merge adjacent intervals. An interval that starts at 0 stays separate: it may include
		// time that was never ingested, so it cannot prove that a point is a duplicate.
		if last := &kept[len(kept)-1]; last.end == c.start && last.start > 0 && i+1 < len(intervals)-numUnmergedPoints {
			last.end, last.maySpanSeveralPoints = c.end, true
		} else {
			kept = append(kept, c)
		}
	}
	if len(kept) > maxIntervals {
		kept = kept[1:]
		kept[0].start, kept[0].maySpanSeveralPoints = 0, true
	}
	return kept
}

// mergeAdjacentIntervals returns the time intervals with all adjacent ones merged. An interval that
// starts at 0 stays separate, because it may include time that was never ingested.
func mergeAdjacentIntervals(intervals []ingestedInterval) (covered []interval) {
	for _, c := range intervals {
		if last := len(covered) - 1; last >= 0 && covered[last].end == c.start && covered[last].start > 0 {
			covered[last].end = c.end
		} else {
			covered = append(covered, c.interval)
		}
	}
	return covered
}

// encodeIngestedIntervals encodes the checkpoint body of a delta stream. The intervals are in time
// order and do not overlap. gap is twice the time since the end of the previous interval (or since
// the Unix epoch), plus one if the interval may span several points. All numbers are minimal
// uvarints, and lengths are at least 1.
//
//	0      1
//	+------+-----+--------+-----+--------+---
//	| 0x12 | gap | length | gap | length | ...
//	+------+-----+--------+-----+--------+---
func encodeIngestedIntervals(intervals []ingestedInterval) []byte {
	b := []byte{deltaSegmentsVersion}
	end := int64(0)
	for _, c := range intervals {
		gap := uint64(c.start-end) << 1
		if c.maySpanSeveralPoints {
			gap++
		}
		b = binary.AppendUvarint(binary.AppendUvarint(b, gap), uint64(c.end-c.start))
		end = c.end
	}
	return b
}

// decodeIngestedIntervals decodes the checkpoint body of a delta stream, in either encoding.
// Cluster format 1 does not record where single points begin, so its intervals are all marked as
// covering several points.
func decodeIngestedIntervals(b []byte) (intervals []ingestedInterval, err error) {
	if len(b) == 0 || b[0] != deltaSegmentsVersion {
		covered, err := decodeFormat1Intervals(b)
		for _, in := range covered {
			intervals = append(intervals, ingestedInterval{interval: in, maySpanSeveralPoints: true})
		}
		return intervals, err
	}
	r := newDecoder(b[1:])
	end := int64(0)
	for r.Err == nil && len(r.Rest) > 0 {
		gap := r.Uvarint("gap")
		c := ingestedInterval{interval: interval{start: end + int64(gap>>1)}, maySpanSeveralPoints: gap&1 == 1}
		r.failUnless(c.start >= end)
		c.end = r.readTime(max(0, c.start))
		r.failUnless(c.start < c.end && len(intervals) < maxIntervals)
		intervals, end = append(intervals, c), c.end
	}
	if r.Err != nil || len(intervals) == 0 {
		return nil, ErrCorrupt
	}
	return intervals, nil
}
