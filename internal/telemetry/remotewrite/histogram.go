package remotewrite

import (
	"errors"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/base/wire"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	minSchema           = -4
	maxSchema           = 8
	customBucketsSchema = -53 // the schema of native histograms with custom bucket bounds

	gaugeHint = 3 // the reset_hint value of a gauge histogram

	// staleBits is the bit pattern of Prometheus' stale marker, a NaN that ends a series.
	staleBits = 0x7ff0000000000002
)

// histogram is a decoded native histogram. Remote write 1.0 and 2.0 share the message:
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
	count, zeroCount                 uint64
	hasFloatCounts                   bool
	hasInvalidFloatCount             bool // at least one count is fractional, negative or too large
	sum                              float64
	schema                           int64
	zeroThreshold                    float64
	negativeBuckets, positiveBuckets spanBuckets
	// customEdges holds the upper edges of custom buckets. It borrows the type spanBuckets for its
	// decoder of float lists, so the edges are in the field floatCountBits.
	customEdges          spanBuckets
	resetHint            uint64
	startMs, timestampMs int64
}

// spanBuckets holds native histogram buckets as they are sent: spans of adjacent buckets, and their
// counts.
type spanBuckets struct {
	spans          []bucketSpan
	countDeltas    []uint64 // zigzag-encoded differences between consecutive counts
	floatCountBits []uint64 // counts as float64 bits; histogram.read converts them to deltas

	isTruncated bool // spans or counts beyond intake.MaxBuckets were skipped
}

// bucketSpan is a sequence of adjacent buckets:
//
//	message BucketSpan { sint32 offset = 1; uint32 length = 2; }
type bucketSpan struct {
	offset int64  // gap after the previous span; for the first span, its start index
	length uint64 // number of buckets; may be 0
}

// resetKeepingBuffers returns an empty value that reuses the slices of b.
func (b *spanBuckets) resetKeepingBuffers() spanBuckets {
	return spanBuckets{spans: b.spans[:0], countDeltas: b.countDeltas[:0], floatCountBits: b.floatCountBits[:0]}
}

// read decodes an encoded histogram into h, reusing the buffers of h.
func (h *histogram) read(b []byte) error {
	*h = histogram{negativeBuckets: h.negativeBuckets.resetKeepingBuffers(), positiveBuckets: h.positiveBuckets.resetKeepingBuffers(), customEdges: h.customEdges.resetKeepingBuffers()}
	if err := wire.EachField(b, h.readField); err != nil {
		return err
	}
	for _, b := range []*spanBuckets{&h.negativeBuckets, &h.positiveBuckets} {
		var last uint64
		for _, bits := range b.floatCountBits {
			n := h.floatToCount(bits)
			b.countDeltas, last = append(b.countDeltas, protowire.EncodeZigZag(int64(n-last))), n
		}
	}
	return nil
}

func (h *histogram) readField(f wire.Field) error {
	switch {
	case f.HasTag(1, protowire.VarintType):
		h.count = f.Varint
	case f.HasTag(2, protowire.Fixed64Type):
		h.count = h.floatToCount(f.Varint)
	case f.HasTag(3, protowire.Fixed64Type):
		h.sum = math.Float64frombits(f.Varint)
	case f.HasTag(4, protowire.VarintType):
		h.schema = protowire.DecodeZigZag(f.Varint)
	case f.HasTag(5, protowire.Fixed64Type):
		h.zeroThreshold = math.Float64frombits(f.Varint)
	case f.HasTag(6, protowire.VarintType):
		h.zeroCount = f.Varint
	case f.HasTag(7, protowire.Fixed64Type):
		h.zeroCount = h.floatToCount(f.Varint)
	case f.HasTag(8, protowire.BytesType):
		return h.negativeBuckets.addSpan(f.Bytes)
	case f.Number == 9:
		return h.negativeBuckets.addDeltas(&f)
	case f.Number == 10:
		return h.negativeBuckets.addFloats(&f)
	case f.HasTag(11, protowire.BytesType):
		return h.positiveBuckets.addSpan(f.Bytes)
	case f.Number == 12:
		return h.positiveBuckets.addDeltas(&f)
	case f.Number == 13:
		return h.positiveBuckets.addFloats(&f)
	case f.HasTag(14, protowire.VarintType):
		h.resetHint = f.Varint
	case f.HasTag(15, protowire.VarintType):
		h.timestampMs = int64(f.Varint)
	case f.Number == 16:
		return h.customEdges.addFloats(&f)
	case f.HasTag(17, protowire.VarintType):
		h.startMs = int64(f.Varint)
	}
	return nil
}

// floatToCount converts a count that was sent as float64 bits. If the count is fractional, negative
// or too large, it sets h.hasInvalidFloatCount and returns 0.
func (h *histogram) floatToCount(bits uint64) uint64 {
	n, ok := intake.RoundCount(math.Float64frombits(bits))
	h.hasFloatCounts, h.hasInvalidFloatCount = true, h.hasInvalidFloatCount || !ok
	return n
}

// numBuckets returns the number of bucket counts plus the number of custom edges.
func (h *histogram) numBuckets() int {
	return len(h.negativeBuckets.countDeltas) + len(h.positiveBuckets.countDeltas) + len(h.customEdges.floatCountBits)
}

func (b *spanBuckets) addFloats(f *wire.Field) (err error) {
	if len(b.floatCountBits)+max(1, len(f.Bytes)/8) > intake.MaxBuckets {
		b.isTruncated = true
		return nil
	}
	b.floatCountBits, err = appendFixed64s(f, b.floatCountBits)
	return err
}

func (b *spanBuckets) addDeltas(f *wire.Field) (err error) {
	n, remaining := max(1, len(f.Bytes)), intake.MaxBuckets-len(b.countDeltas)
	// A field of n bytes holds at most n varints. Count the varints exactly only if n exceeds the
	// limit.
	if n > remaining {
		n = max(1, intake.CountVarints(f.Bytes))
	}
	if n > remaining {
		b.isTruncated = true
		return nil
	}
	b.countDeltas, err = appendVarints(f, slices.Grow(b.countDeltas, n))
	return err
}

func (b *spanBuckets) addSpan(from []byte) error {
	if len(b.spans) == intake.MaxBuckets {
		b.isTruncated = true
		return nil
	}
	// Fast path: most fields of a histogram are spans, and most spans have a one-byte offset and
	// length.
	const offsetTag, lengthTag = 1 << 3, 2 << 3
	if len(from) == 4 && from[0] == offsetTag && from[2] == lengthTag && from[1]|from[3] < 0x80 {
		b.spans = append(b.spans, bucketSpan{protowire.DecodeZigZag(uint64(from[1])), uint64(from[3])})
		return nil
	}
	var s bucketSpan
	err := wire.EachField(from, func(f wire.Field) error {
		switch {
		case f.HasTag(1, protowire.VarintType):
			s.offset = protowire.DecodeZigZag(f.Varint)
			if s.offset != int64(int32(s.offset)) {
				return errors.New("the offset of a bucket span is out of range")
			}
		case f.HasTag(2, protowire.VarintType):
			s.length = f.Varint
		}
		return nil
	})
	b.spans = append(b.spans, s)
	return err
}

// sample is a decoded float sample. Remote write 1.0 and 2.0 share the message:
//
//	message Sample {
//	  double value = 1;
//	  int64 timestamp = 2;
//	  int64 start_timestamp = 3; // 2.0 only
//	}
type sample struct {
	value                float64
	startMs, timestampMs int64
}

func readSample(b []byte) (s sample, err error) {
	err = wire.EachField(b, func(f wire.Field) error {
		switch {
		case f.HasTag(1, protowire.Fixed64Type):
			s.value = math.Float64frombits(f.Varint)
		case f.HasTag(2, protowire.VarintType):
			s.timestampMs = int64(f.Varint)
		case f.HasTag(3, protowire.VarintType):
			s.startMs = int64(f.Varint)
		}
		return nil
	})
	return s, err
}

func isStale(v float64) bool { return math.Float64bits(v) == staleBits }

// timestampToNanos converts a timestamp from milliseconds to nanoseconds. It returns 0 if the
// timestamp is out of range.
func timestampToNanos(ms int64) int64 {
	if ms <= 0 || ms > math.MaxInt64/int64(time.Millisecond) {
		return 0
	}
	return ms * int64(time.Millisecond)
}

// toPoint converts the histogram to a point of a scraped stream, or returns the reason for
// rejecting it.
func (h *histogram) toPoint(buffers *intake.Buffers) (stream.Point, *intake.Rejection) {
	p := stream.Point{Cumulative: true}
	if p.At = timestampToNanos(h.timestampMs); p.At == 0 {
		return p, errTime
	}
	total := intake.CountCheck{Stated: h.count}
	var rejection *intake.Rejection
	if h.schema == customBucketsSchema {
		p.Explicit, rejection = h.toExplicit(&total)
	} else {
		p.Histogram, rejection = h.toExponential(&total, buffers)
	}
	// observed NaNs are included in the count but not in any bucket
	if rejection == nil && !total.IsComplete() && !math.IsNaN(h.sum) {
		rejection = errCountMismatch
	}
	return p, rejection
}

// toExponential converts a histogram with a standard schema, and adds its bucket counts to total.
func (h *histogram) toExponential(total *intake.CountCheck, buffers *intake.Buffers) (e sketch.Exponential, rejection *intake.Rejection) {
	switch {
	case h.schema < minSchema || h.schema > maxSchema:
		return e, errSchema
	case !(h.zeroThreshold >= 0 && h.zeroThreshold <= math.MaxFloat64):
		return e, errThreshold
	case !total.AddBucket(h.zeroCount):
		return e, errCountMismatch
	}
	e = sketch.Exponential{Scale: int(h.schema), Zeros: h.zeroCount, ZeroThreshold: h.zeroThreshold, Sum: intake.FiniteOrNil(h.sum)}
	if e.Negative, rejection = h.negativeBuckets.toSketchBins(e.Scale, total, buffers); rejection == nil {
		e.Positive, rejection = h.positiveBuckets.toSketchBins(e.Scale, total, buffers)
	}
	return e, rejection
}

// toExplicit converts a histogram with custom buckets, and adds its bucket counts to total.
// Bucket i ends at custom edge i, and the bucket after the last edge ends at +Inf.
func (h *histogram) toExplicit(total *intake.CountCheck) (*sketch.Explicit, *intake.Rejection) {
	switch {
	case h.customEdges.isTruncated:
		return nil, errManyBuckets
	case h.zeroCount > 0 || len(h.negativeBuckets.countDeltas) > 0:
		return nil, errCustomBuckets
	}
	n := len(h.customEdges.floatCountBits)
	e := &sketch.Explicit{Edges: make([]float64, n), Counts: make([]uint64, n+1), Sum: intake.FiniteOrNil(h.sum)}
	below := math.Inf(-1)
	for i, bits := range h.customEdges.floatCountBits {
		edge := math.Float64frombits(bits)
		if !(below < edge && edge <= math.MaxFloat64) {
			return nil, errCustomBuckets
		}
		e.Edges[i], below = edge, edge
	}
	rejection := h.positiveBuckets.forEachBucket(total, func(index int64, count uint64) bool {
		if index < 0 || index > int64(n) {
			return false
		}
		e.Counts[index] += count
		return true
	})
	// Add observed NaNs to the +Inf bucket, as a classic histogram does, so that the totals of both
	// forms agree.
	if math.IsNaN(h.sum) {
		e.Counts[n] += total.Missing()
	}
	return e, rejection
}

// toSketchBins converts the non-empty buckets to sketch bins. Prometheus' bucket i is (base^(i-1),
// base^i], which is bin i-1 of a sketch. The first bucket beyond the float64 range counts infinite
// values, and is dropped.
func (b *spanBuckets) toSketchBins(schema int, total *intake.CountCheck, buffers *intake.Buffers) ([]sketch.ExponentialBin, *intake.Rejection) {
	infinite := int64(1024) << max(0, schema) >> max(0, -schema)
	bins := buffers.Bins(len(b.countDeltas))
	rejection := b.forEachBucket(total, func(index int64, count uint64) bool {
		if index--; index != infinite {
			bins = append(bins, sketch.ExponentialBin{Index: int32(index), Count: count})
		}
		return index == int64(int32(index))
	})
	return bins, rejection
}

// forEachBucket calls the function add for each non-empty bucket. The function must return false if
// the bucket's index is out of range. Each bucket is also added to total.
func (b *spanBuckets) forEachBucket(total *intake.CountCheck, add func(index int64, count uint64) bool) *intake.Rejection {
	if b.isTruncated {
		return errManyBuckets
	}
	deltas, index, count := b.countDeltas, int64(0), int64(0)
	for _, s := range b.spans {
		index += s.offset
		if s.length > uint64(len(deltas)) {
			return errSpanMismatch
		}
		for _, delta := range deltas[:s.length] {
			// If this addition overflows, the check on the next line rejects the histogram.
			count += protowire.DecodeZigZag(delta)
			if count < 0 || !total.AddBucket(uint64(count)) {
				return errCountMismatch
			}
			if count > 0 && !add(index, uint64(count)) {
				return errSpanMismatch
			}
			index++
		}
		deltas = deltas[s.length:]
	}
	if len(deltas) > 0 {
		return errSpanMismatch
	}
	return nil
}
