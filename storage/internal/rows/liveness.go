package rows

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math/bits"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// TableLiveness stores the periods in which each series was live. The table exists only while
	// it has rows.
	TableLiveness = "liveness"

	// GroupSize is how many consecutive node numbers share a liveness row.
	GroupSize = 64

	// MaxLiveSpans limits the number of LiveSpans that a liveness row stores per series.
	MaxLiveSpans = 16
)

// LivenessKey is the key of a liveness row, which covers one metric on 64 nodes. Keys sort by node
// number first. The rows of old, replaced nodes therefore lie on pages that no longer change.
//
//	0            4          8
//	+------------+----------+
//	| node / 64, | metric,  |
//	|   u32 BE   |  u32 BE  |
//	+------------+----------+
type LivenessKey struct{ Group, Metric uint32 }

// Append appends the encoding of k to b.
func (k LivenessKey) Append(b []byte) []byte { return NumberKey(NumberKey(b, k.Group), k.Metric) }

// ParseLivenessKey is the inverse of LivenessKey.Append.
func ParseLivenessKey(b []byte) (LivenessKey, error) {
	if len(b) != 8 {
		return LivenessKey{}, fmt.Errorf("key has %d bytes, want 8", len(b))
	}
	return LivenessKey{binary.BigEndian.Uint32(b), binary.BigEndian.Uint32(b[4:])}, nil
}

// Signal is the kind of evidence that a series was live in one base bucket: a value, a report or an
// end. If a bucket has several, the greatest Signal counts.
type Signal uint8

const (
	// SignalValue means that the series had values.
	SignalValue Signal = iota
	// SignalReport means that the series was reported without new values.
	SignalReport
	// SignalEnd means that the sender declared the end of the series.
	SignalEnd
)

// LiveSpan is a period in which a series had values or reports without a long gap.
type LiveSpan struct {
	First, Last int64  // start times of the period's first and last base bucket
	Signal      Signal // kind of event in the last bucket: a value, a liveness report or the series' end
	Reported    bool   // true if the series had a liveness report in this span
}

// SeriesLiveness records when one series was live.
type SeriesLiveness struct {
	// when the series' latest value, report or end was applied, in Unix minutes of the log clock
	WrittenMinute int64
	Spans         []LiveSpan // ascending and disjoint
}

// LivenessRow records when one metric was live on each of up to 64 nodes. The encoding is:
//
//	u64 BE Present
//	per series: zigzag WrittenMinute . uvarint number of spans
//	per span:   First . uvarint ((Last - First) * 8 + Reported * 4 + Signal)
//
// Times are stored as differences. WrittenMinute and the first span's First are zigzag differences
// to the previous series, or to 0 in the first series. In each later span, First is the uvarint
// distance from the previous span's Last.
type LivenessRow struct {
	Present uint64 // bit i is set if Series[i] is valid; it then has at least one span
	Series  [GroupSize]SeriesLiveness
}

// SetBits yields the positions of the set bits of mask in ascending order.
func SetBits(mask uint64) iter.Seq[int] {
	return func(yield func(int) bool) {
		for rest := mask; rest != 0 && yield(bits.TrailingZeros64(rest)); rest &= rest - 1 {
		}
	}
}

// Append appends the encoding of row to b.
func (row *LivenessRow) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, row.Present)
	var written, first int64
	for slot := range SetBits(row.Present) {
		s := &row.Series[slot]
		b = binary.AppendVarint(b, s.WrittenMinute-written)
		b = binary.AppendUvarint(b, uint64(len(s.Spans)))
		for i, span := range s.Spans {
			if i == 0 {
				b = binary.AppendVarint(b, span.First-first)
			} else {
				b = binary.AppendUvarint(b, uint64(span.First-s.Spans[i-1].Last))
			}
			n := uint64(span.Last-span.First)<<3 | uint64(span.Signal)
			if span.Reported {
				n |= 4
			}
			b = binary.AppendUvarint(b, n)
		}
		written, first = s.WrittenMinute, s.Spans[0].First
	}
	return b
}

// PresentIn returns the bit mask of the nodes in an encoded liveness row, without decoding the rest
// of the row.
func PresentIn(b []byte) (uint64, error) {
	r := binread.Reader{Rest: b}
	present := r.Uint64("series")
	return present, r.Err
}

// Parse decodes the output of Append into row, reusing the memory of its spans.
func (row *LivenessRow) Parse(b []byte) error {
	const allTime = uint64(window.MaxTime - window.MinTime)
	r := binread.Reader{Rest: b}
	if row.Present = r.Uint64("series"); row.Present == 0 {
		r.Fail("liveness row has no series")
	}
	var written, first int64
	for slot := range SetBits(row.Present) {
		s := &row.Series[slot]
		written += r.Varint("written")
		s.WrittenMinute, s.Spans = written, s.Spans[:0]
		for i := range r.Number("spans", MaxLiveSpans) {
			var span LiveSpan
			if i == 0 {
				first += r.Varint("first")
				span.First = first
			} else if span.First = s.Spans[i-1].Last + int64(r.Number("gap", allTime)); span.First == s.Spans[i-1].Last {
				r.Fail("spans overlap")
			}
			n := r.Number("length", allTime<<3)
			span.Last, span.Reported, span.Signal = span.First+int64(n>>3), n&4 != 0, Signal(n&3)
			if span.First < window.MinTime || span.First >= window.MaxTime || span.Last >= window.MaxTime || span.Signal > SignalEnd {
				r.Fail("span out of range")
			}
			s.Spans = append(s.Spans, span)
		}
		if len(s.Spans) == 0 {
			r.Fail("liveness row has a series without spans")
		}
	}
	return r.Done()
}
