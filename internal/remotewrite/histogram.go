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

	// maxZeroThreshold is the magnitude up to which values may pass for zero. It is the
	// default of Prometheus' client libraries.
	maxZeroThreshold = 0x1p-128
)

// histogram is a native histogram as it is sent:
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
//	}
type histogram struct {
	count, zeros       uint64
	floats             bool // its counts are floats, which are not read
	sum                float64
	schema             int64
	zeroThreshold      float64
	negative, positive buckets
	hint               uint64
	timestamp          int64
}

// buckets are counts, each as the difference to the one before, in runs without a gap.
type buckets struct {
	spans  []span
	deltas []uint64 // zigzag

	truncated bool // spans or deltas beyond intake.MaxBuckets were skipped
}

// span is a run of buckets:
//
//	message BucketSpan { sint32 offset = 1; uint32 length = 2; }
type span struct {
	offset int64  // to the end of the run before, of the first one its index
	length uint64 // may be 0
}

func readHistogram(b []byte) (h histogram, err error) {
	err = eachField(b, func(f field) error {
		var err error
		switch {
		case f.is(1, protowire.VarintType):
			h.count = f.bits
		case f.is(2, protowire.Fixed64Type), f.is(7, protowire.Fixed64Type):
			h.floats = true
		case f.is(3, protowire.Fixed64Type):
			h.sum = math.Float64frombits(f.bits)
		case f.is(4, protowire.VarintType):
			h.schema = protowire.DecodeZigZag(f.bits)
		case f.is(5, protowire.Fixed64Type):
			h.zeroThreshold = math.Float64frombits(f.bits)
		case f.is(6, protowire.VarintType):
			h.zeros = f.bits
		case f.is(8, protowire.BytesType):
			err = h.negative.addSpan(f.bytes)
		case f.number == 9:
			err = h.negative.addDeltas(f)
		case f.is(11, protowire.BytesType):
			err = h.positive.addSpan(f.bytes)
		case f.number == 12:
			err = h.positive.addDeltas(f)
		case f.is(14, protowire.VarintType):
			h.hint = f.bits
		case f.is(15, protowire.VarintType):
			h.timestamp = int64(f.bits)
		}
		return err
	})
	return h, err
}

func (b *buckets) addDeltas(f field) (err error) {
	n := max(1, intake.CountVarints(f.bytes))
	if len(b.deltas)+n > intake.MaxBuckets {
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

// readSample returns the time of a sample, and whether it is a stale marker:
//
//	message Sample { double value = 1; int64 timestamp = 2; }
func readSample(b []byte) (timestamp int64, stale bool, err error) {
	err = eachField(b, func(f field) error {
		stale = stale || f.is(1, protowire.Fixed64Type) && f.bits == staleBits
		if f.is(2, protowire.VarintType) {
			timestamp = int64(f.bits)
		}
		return nil
	})
	return timestamp, stale, err
}

func (h *histogram) isStale() bool { return math.Float64bits(h.sum) == staleBits }

// ignored returns what a histogram is that holds no values measured since a start.
func (h *histogram) ignored() (Kind, bool) {
	switch {
	case h.schema == customBuckets:
		return CustomBuckets, true
	case h.hint == gaugeHint:
		return GaugeHistograms, true
	case h.floats:
		return FloatHistograms, true
	}
	return 0, false
}

// pointTime converts a timestamp to nanoseconds. It returns 0 for one that is out of range.
func pointTime(ms int64) int64 {
	if ms <= 0 || ms > math.MaxInt64/int64(time.Millisecond) {
		return 0
	}
	return ms * int64(time.Millisecond)
}

// point returns the histogram as a point of a scraped stream, or why it is none.
func (h *histogram) point() (stream.Point, *intake.Refusal) {
	p := stream.Point{Cumulative: true}
	if p.At = pointTime(h.timestamp); p.At == 0 {
		return p, errTime
	}
	if h.schema < minSchema || h.schema > maxSchema {
		return p, errSchema
	}
	if h.zeros > 0 && !(h.zeroThreshold <= maxZeroThreshold) {
		return p, errZeros
	}
	left := h.count
	if h.zeros > left {
		return p, errCount
	}
	left -= h.zeros
	p.Histogram = sketch.Exponential{Scale: int(h.schema), Zeros: h.zeros}
	var why *intake.Refusal
	if p.Histogram.Negative, why = h.negative.bins(int(h.schema), &left); why != nil {
		return p, why
	}
	if p.Histogram.Positive, why = h.positive.bins(int(h.schema), &left); why != nil {
		return p, why
	}
	if left > 0 && !math.IsNaN(h.sum) { // values that are NaN are in the count and in no bucket
		return p, errCount
	}
	return p, nil
}

// bins returns the buckets that are not empty. The bucket i of Prometheus is (b^(i-1), b^i],
// which is bin i-1 of a sketch. The first one beyond all floats counts infinite values, which
// are left out. left is how many of the values of the histogram are not in buckets before.
func (b *buckets) bins(schema int, left *uint64) ([]sketch.ExponentialBin, *intake.Refusal) {
	if b.truncated {
		return nil, errManyBuckets
	}
	infinite := int64(1024) << max(0, schema) >> max(0, -schema)
	bins := make([]sketch.ExponentialBin, 0, len(b.deltas))
	deltas, index, count := b.deltas, int64(-1), int64(0)
	for _, s := range b.spans {
		index += s.offset
		if s.length > uint64(len(deltas)) {
			return nil, errBuckets
		}
		for _, delta := range deltas[:s.length] {
			count += protowire.DecodeZigZag(delta) // what overflows is negative, or more than is left
			if count < 0 || uint64(count) > *left {
				return nil, errCount
			}
			*left -= uint64(count)
			if count > 0 && index != infinite {
				if index != int64(int32(index)) {
					return nil, errBuckets
				}
				bins = append(bins, sketch.ExponentialBin{Index: int32(index), Count: uint64(count)})
			}
			index++
		}
		deltas = deltas[s.length:]
	}
	if len(deltas) > 0 {
		return nil, errBuckets
	}
	return bins, nil
}
