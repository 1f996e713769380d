package stream

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxIntervals is how many separate intervals a delta stream remembers. A stream without gaps
// needs one, and one for each point that overtakes others; each costs about 12 bytes. With
// fewer, points that arrive out of order on a stream with many gaps are refused sooner.
const maxIntervals = 64

// interval is a time (start, end] of which the values were counted. start is 0 for an
// interval that stands for all time before its end.
type interval struct{ start, end int64 }

// nextDelta counts a point if no value of its time was counted. A time that was counted in
// full makes it a repeat.
//
// A time that was counted in part is a conflict: a process never sends such points, as each
// of its points starts where the last one ended, so two processes share the identity, or
// something between merged points. What part of the values is new cannot be told, hence none
// are counted. The conflict is not remembered: it must not keep other points from counting.
//
// At the limit the two oldest intervals become one, with the gap between them and all time
// before. A point in there is a conflict too: it may have been counted or not.
//
// What looks like a repeat and is none is lost without a word: a process whose clock was set
// back says other values of a time that it had sent.
func nextDelta(remembered []byte, p Point) (*sketch.Sketch, []byte, Verdict, error) {
	covered, err := decodeIntervals(remembered)
	if err != nil {
		return nil, nil, 0, err
	}
	adds, err := p.values()
	if err != nil {
		return nil, nil, 0, err
	}
	if adds.Empty() {
		return nil, remembered, Repeated, nil
	}
	covered, what := cover(covered, intervalOf(p))
	if what != Counted {
		return nil, remembered, what, nil
	}
	return adds, encodeIntervals(covered), Counted, nil
}

// intervalOf returns the time that a delta point covers.
func intervalOf(p Point) interval {
	if p.Start == 0 || p.Start == p.At {
		return interval{p.At - 1, p.At} // the moment alone
	}
	return interval{p.Start, p.At}
}

// cover adds an interval to those covered, unless the verdict is another one than Counted.
func cover(covered []interval, in interval) ([]interval, Verdict) {
	// The intervals from first to last touch the new one.
	first, _ := slices.BinarySearchFunc(covered, in.start, func(c interval, start int64) int { return cmp.Compare(c.end, start) })
	last := first
	for ; last < len(covered) && covered[last].start <= in.end; last++ {
		c := covered[last]
		switch {
		case c.end == in.start || c.start == in.end: // side by side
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

// encodeIntervals writes the memory of a delta stream: the intervals by time, which neither
// overlap nor touch. gap is the time since the end of the last interval, since 1970 for the
// first one. All numbers but the first are at least 1, as shortest uvarints.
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
	r := newReader(b)
	if r.Byte("version") != deltaVersion {
		return nil, ErrCorrupt
	}
	var covered []interval
	end := int64(0)
	for len(r.Rest) > 0 {
		c := interval{start: r.time(end)}
		c.end = r.time(c.start)
		r.check(c.start < c.end && (end == 0 || end < c.start) && len(covered) < maxIntervals)
		covered = append(covered, c)
		end = c.end
	}
	if r.Err != nil || len(covered) == 0 {
		return nil, ErrCorrupt
	}
	return covered, nil
}
