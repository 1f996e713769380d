package stream

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The first byte of each stored value: its kind in the high four bits, and its version in the low
// four.
const (
	deltaVersion           = 0x11
	deltaSegmentsVersion   = 0x12
	cumulativeVersion      = 0x21
	scrapedVersion         = 0x31
	scrapedExtendedVersion = 0x32
	headerVersion          = 0x41
	senderVersion          = 0x51
)

// decoder reads the fields of a checkpoint or sender record. It accepts only the canonical
// encoding.
type decoder struct {
	binread.Reader
	binBuffer *binBuffer // reusable memory for decoded bins; if it is nil, bins are allocated
}

func newDecoder(b []byte) decoder { return decoder{Reader: binread.Reader{Rest: b}} }

// binBuffer is reusable memory for the bins of a checkpoint, used while one point is compared with
// the checkpoint. A nil *binBuffer allocates new bins instead.
type binBuffer struct {
	bins        []sketch.ExponentialBin
	numUsedBins int

	// These fields serve the first histogram with a layout.
	layout       []float64
	buckets      explicitBuckets
	isLayoutUsed bool
}

// newDecoder returns a decoder of b that stores bins in the buffer. The bins are valid until the
// next call.
func (buf *binBuffer) newDecoder(b []byte) decoder {
	if buf != nil {
		buf.numUsedBins, buf.isLayoutUsed = 0, false
	}
	return decoder{binread.Reader{Rest: b}, buf}
}

// allocBins returns n uninitialised bins.
func (buf *binBuffer) allocBins(n int) []sketch.ExponentialBin {
	if buf == nil {
		return make([]sketch.ExponentialBin, n)
	}
	if buf.numUsedBins += n; buf.numUsedBins > len(buf.bins) {
		buf.bins = make([]sketch.ExponentialBin, 2*buf.numUsedBins)
	}
	return buf.bins[buf.numUsedBins-n : buf.numUsedBins : buf.numUsedBins]
}

// allocLayout returns n uninitialised edges, and a single empty bucket with capacity for as many.
func (buf *binBuffer) allocLayout(n int) ([]float64, explicitBuckets) {
	if buf == nil || buf.isLayoutUsed {
		return make([]float64, n), newEmptyBuckets(n)
	}
	if n >= len(buf.layout) {
		buf.layout, buf.buckets = make([]float64, 2*n+1), newEmptyBuckets(2*n)
	}
	buf.isLayoutUsed, buf.buckets.counts[0] = true, 0
	return buf.layout[:n], buf.buckets
}

func (r *decoder) failUnless(ok bool) {
	if !ok {
		r.Fail("invalid value")
	}
}

// readTime reads an offset, and returns base plus that offset. It fails if the sum overflows.
func (r *decoder) readTime(base int64) int64 {
	return base + int64(r.Number("time", uint64(math.MaxInt64-base)))
}

func (r *decoder) readUint32() uint32 {
	b := r.Next("hash", 4)
	if r.Err != nil {
		return 0
	}
	return binary.BigEndian.Uint32(b)
}

// readFloat reads a float64, and rejects infinities, NaN and -0.
func (r *decoder) readFloat() float64 {
	v := math.Float64frombits(r.Uint64("float"))
	r.failUnless(math.Abs(v) <= math.MaxFloat64 && (v != 0 || !math.Signbit(v)))
	return v
}
