package remotewrite

import (
	"errors"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	minSchema     = -4
	maxSchema     = 8
	customBuckets = -53 // the schema of histograms with bounds of their own

	gaugeHint = 3 // the reset_hint of a histogram that is not cumulative

	// staleBits is the NaN that ends a series.
	staleBits = 0x7ff0000000000002

	// maxFloatCount bounds a count that is sent as a float, so that it fits an int64.
	maxFloatCount = 1 << 62
)

// histogram is a native histogram as both versions send it:
//
//	message Histogram {
//	  oneof count { uint64 count_int = 1; double count_float = 2; }
//	  double sum = 3;
//	  sint32 schema = 4;
//	  double zero_threshold = 5;
//	  oneof zero_count { uint64 zero_count_int = 6; double zero_count_float = 7; }
//	  repeated BucketSpan negative_spans = 8;
//	  repeated sint64 negative_deltas = 9;
//	  repeated double negative_counts = 10;
//	  repeated BucketSpan positive_spans = 11;
//	  repeated sint64 positive_deltas = 12;
//	  repeated double positive_counts = 13;
//	  ResetHint reset_hint = 14;
//	  int64 timestamp = 15; // milliseconds
//	  repeated double custom_values = 16;
//	  int64 start_timestamp = 17; // 2.0 only
//	}
type histogram struct {
	count, zeros       uint64
	floats             bool // the counts were sent as floats
	fractional         bool // one of them is not a whole number of values
	sum                float64
	schema             int64
	zeroThreshold      float64
	negative, positive buckets
	custom             buckets // only floats: the upper edges of custom buckets
	hint               uint64
	startMs, timestamp int64
}

// buckets are counts in runs without a gap.
type buckets struct {
	spans  []span
	deltas []uint64 // zigzag, each the difference to the count before
	floats []uint64 // bits, until histogram.read converts them to deltas

	truncated bool // spans or counts beyond intake.MaxBuckets were skipped
}

// span is a run of buckets:
//
//	message BucketSpan { sint32 offset = 1; uint32 length = 2; }
type span struct {
	offset int64  // to the end of the run before, of the first one its index
	length uint64 // may be 0
}

// emptied returns no buckets, with the buffers of b.
func (b *buckets) emptied() buckets {
	return buckets{spans: b.spans[:0], deltas: b.deltas[:0], floats: b.floats[:0]}
}

// read replaces h by an encoded histogram, and reuses its buffers.
func (h *histogram) read(b []byte) error {
	*h = histogram{negative: h.negative.emptied(), positive: h.positive.emptied(), custom: h.custom.emptied()}
	if err := eachField(b, h.readField); err != nil {
		return err
	}
	for _, b := range []*buckets{&h.negative, &h.positive} {
		var last uint64
		for _, bits := range b.floats {
			n := h.wholeCount(bits)
			b.deltas, last = append(b.deltas, protowire.EncodeZigZag(int64(n-last))), n
		}
	}
	return nil
}

func (h *histogram) readField(f field) error {
	switch {
	case f.is(1, protowire.VarintType):
		h.count = f.bits
	case f.is(2, protowire.Fixed64Type):
		h.count = h.wholeCount(f.bits)
	case f.is(3, protowire.Fixed64Type):
		h.sum = math.Float64frombits(f.bits)
	case f.is(4, protowire.VarintType):
		h.schema = protowire.DecodeZigZag(f.bits)
	case f.is(5, protowire.Fixed64Type):
		h.zeroThreshold = math.Float64frombits(f.bits)
	case f.is(6, protowire.VarintType):
		h.zeros = f.bits
	case f.is(7, protowire.Fixed64Type):
		h.zeros = h.wholeCount(f.bits)
	case f.is(8, protowire.BytesType):
		return h.negative.addSpan(f.bytes)
	case f.number == 9:
		return h.negative.addDeltas(&f)
	case f.number == 10:
		return h.negative.addFloats(&f)
	case f.is(11, protowire.BytesType):
		return h.positive.addSpan(f.bytes)
	case f.number == 12:
		return h.positive.addDeltas(&f)
	case f.number == 13:
		return h.positive.addFloats(&f)
	case f.is(14, protowire.VarintType):
		h.hint = f.bits
	case f.is(15, protowire.VarintType):
		h.timestamp = int64(f.bits)
	case f.number == 16:
		return h.custom.addFloats(&f)
	case f.is(17, protowire.VarintType):
		h.startMs = int64(f.bits)
	}
	return nil
}

// wholeCount converts a count that was sent as a float, or marks the histogram as fractional.
func (h *histogram) wholeCount(bits uint64) uint64 {
	v := math.Float64frombits(bits)
	h.floats = true
	if v != math.Trunc(v) || v < 0 || v > maxFloatCount {
		h.fractional = true
		return 0
	}
	return uint64(v)
}

// buckets returns the number of counts and edges.
func (h *histogram) buckets() int {
	return len(h.negative.deltas) + len(h.positive.deltas) + len(h.custom.floats)
}

func (b *buckets) addFloats(f *field) (err error) {
	if len(b.floats)+max(1, len(f.bytes)/8) > intake.MaxBuckets {
		b.truncated = true
		return nil
	}
	b.floats, err = f.appendFixed64s(b.floats)
	return err
}

func (b *buckets) addDeltas(f *field) (err error) {
	n, room := max(1, len(f.bytes)), intake.MaxBuckets-len(b.deltas)
	if n > room { // a delta takes a byte at least, so only then must they be counted
		n = max(1, intake.CountVarints(f.bytes))
	}
	if n > room {
		b.truncated = true
		return nil
	}
	b.deltas, err = f.appendVarints(slices.Grow(b.deltas, n))
	return err
}

func (b *buckets) addSpan(from []byte) error {
	if len(b.spans) == intake.MaxBuckets {
		b.truncated = true
		return nil
	}
	// Spans are most of the fields of a histogram, and most have a byte for each number.
	const offsetTag, lengthTag = 1 << 3, 2 << 3
	if len(from) == 4 && from[0] == offsetTag && from[2] == lengthTag && from[1]|from[3] < 0x80 {
		b.spans = append(b.spans, span{protowire.DecodeZigZag(uint64(from[1])), uint64(from[3])})
		return nil
	}
	var s span
	err := eachField(from, func(f field) error {
		switch {
		case f.is(1, protowire.VarintType):
			s.offset = protowire.DecodeZigZag(f.bits)
			if s.offset != int64(int32(s.offset)) {
				return errors.New("the offset of a span is out of range")
			}
		case f.is(2, protowire.VarintType):
			s.length = f.bits
		}
		return nil
	})
	b.spans = append(b.spans, s)
	return err
}

// sample is a float sample as both versions send it:
//
//	message Sample {
//	  double value = 1;
//	  int64 timestamp = 2;
//	  int64 start_timestamp = 3; // 2.0 only
//	}
type sample struct {
	value              float64
	startMs, timestamp int64
}

func readSample(b []byte) (s sample, err error) {
	err = eachField(b, func(f field) error {
		switch {
		case f.is(1, protowire.Fixed64Type):
			s.value = math.Float64frombits(f.bits)
		case f.is(2, protowire.VarintType):
			s.timestamp = int64(f.bits)
		case f.is(3, protowire.VarintType):
			s.startMs = int64(f.bits)
		}
		return nil
	})
	return s, err
}

func isStale(v float64) bool { return math.Float64bits(v) == staleBits }

// pointTime converts a timestamp to nanoseconds. It returns 0 for one that is out of range.
func pointTime(ms int64) int64 {
	if ms <= 0 || ms > math.MaxInt64/int64(time.Millisecond) {
		return 0
	}
	return ms * int64(time.Millisecond)
}

// point returns the histogram as a point of a scraped stream, or why it is none.
func (h *histogram) point(buffers *intake.Buffers) (stream.Point, *intake.Refusal) {
	p := stream.Point{Cumulative: true}
	if p.At = pointTime(h.timestamp); p.At == 0 {
		return p, errTime
	}
	left := h.count
	var why *intake.Refusal
	if h.schema == customBuckets {
		p.Explicit, why = h.explicit(&left)
	} else {
		p.Histogram, why = h.exponential(&left, buffers)
	}
	if why == nil && left > 0 && !math.IsNaN(h.sum) { // values that are NaN are in the count and in no bucket
		why = errCount
	}
	return p, why
}

// exponential converts a histogram of a standard schema, and subtracts its values from left.
func (h *histogram) exponential(left *uint64, buffers *intake.Buffers) (e sketch.Exponential, why *intake.Refusal) {
	switch {
	case h.schema < minSchema || h.schema > maxSchema:
		return e, errSchema
	case !(h.zeroThreshold >= 0 && h.zeroThreshold <= math.MaxFloat64):
		return e, errThreshold
	case h.zeros > *left:
		return e, errCount
	}
	*left -= h.zeros
	e = sketch.Exponential{Scale: int(h.schema), Zeros: h.zeros, ZeroThreshold: h.zeroThreshold, Sum: intake.Finite(h.sum)}
	if e.Negative, why = h.negative.bins(e.Scale, left, buffers); why == nil {
		e.Positive, why = h.positive.bins(e.Scale, left, buffers)
	}
	return e, why
}

// explicit converts a histogram with custom buckets, and subtracts its values from left.
// The index of a bucket is that of its upper edge, and the one after the last edge is +Inf.
func (h *histogram) explicit(left *uint64) (*sketch.Explicit, *intake.Refusal) {
	switch {
	case h.custom.truncated:
		return nil, errManyBuckets
	case h.zeros > 0 || len(h.negative.deltas) > 0:
		return nil, errCustom
	}
	n := len(h.custom.floats)
	e := &sketch.Explicit{Edges: make([]float64, n), Counts: make([]uint64, n+1), Sum: intake.Finite(h.sum)}
	below := math.Inf(-1)
	for i, bits := range h.custom.floats {
		edge := math.Float64frombits(bits)
		if !(below < edge && edge <= math.MaxFloat64) {
			return nil, errCustom
		}
		e.Edges[i], below = edge, edge
	}
	why := h.positive.each(left, func(index int64, count uint64) bool {
		if index < 0 || index > int64(n) {
			return false
		}
		e.Counts[index] += count
		return true
	})
	// The classic form has NaN in its +Inf bucket, and the totals of both forms must agree.
	e.Counts[n] += *left
	return e, why
}

// bins returns the buckets that are not empty. The bucket i of Prometheus is (b^(i-1), b^i],
// which is bin i-1 of a sketch. The first one beyond all floats counts infinite values, which
// are left out.
func (b *buckets) bins(schema int, left *uint64, buffers *intake.Buffers) ([]sketch.ExponentialBin, *intake.Refusal) {
	infinite := int64(1024) << max(0, schema) >> max(0, -schema)
	bins := buffers.Bins(len(b.deltas))
	why := b.each(left, func(index int64, count uint64) bool {
		if index--; index != infinite {
			bins = append(bins, sketch.ExponentialBin{Index: int32(index), Count: count})
		}
		return index == int64(int32(index))
	})
	return bins, why
}

// each calls add for the buckets that are not empty, and subtracts their counts from left.
// add returns false for an index that is out of range.
func (b *buckets) each(left *uint64, add func(index int64, count uint64) bool) *intake.Refusal {
	if b.truncated {
		return errManyBuckets
	}
	deltas, index, count := b.deltas, int64(0), int64(0)
	for _, s := range b.spans {
		index += s.offset
		if s.length > uint64(len(deltas)) {
			return errBuckets
		}
		for _, delta := range deltas[:s.length] {
			count += protowire.DecodeZigZag(delta) // what overflows is negative, or more than is left
			if count < 0 || uint64(count) > *left {
				return errCount
			}
			*left -= uint64(count)
			if count > 0 && !add(index, uint64(count)) {
				return errBuckets
			}
			index++
		}
		deltas = deltas[s.length:]
	}
	if len(deltas) > 0 {
		return errBuckets
	}
	return nil
}
