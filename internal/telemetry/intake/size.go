package intake

import (
	"errors"

	"github.com/distributed-median-tracker/dmt/window"
)

// Limits and sizes for decoding a request. A decoder estimates the memory of a request's elements
// before it allocates them.
const (
	// MaxDecodedBytes limits the estimated memory of one decoded request. It fits the default batch
	// of an OpenTelemetry Collector: 8,192 points, here with 16 attributes and 320 buckets each.
	MaxDecodedBytes = 128 << 20

	// MaxBuckets limits the positive buckets, and separately the negative buckets, of one
	// histogram. Buckets are copied several times on their way into a sketch. SDKs send at most 160
	// by default.
	MaxBuckets = 1 << 16

	// BucketBytes is the memory needed for one histogram bucket: the received count and the decoded
	// bin.
	BucketBytes = 24

	// pointBytes is the memory that a point holds until it is committed, excluding its buckets and
	// its metric name.
	pointBytes = 1 << 10

	// maxExpansionFactor is the most memory that one byte of a request can need after decoding. In
	// the worst case, two bytes encode a point whose metric has the maximum length.
	maxExpansionFactor = (pointBytes + window.MaxMetricBytes) / 2
)

// ErrTooLarge means that a request would take too much memory to decode.
var ErrTooLarge = errors.New("too many points, attributes or buckets in one request")

// MemoryEstimate accumulates the estimated memory of a decoded request, in bytes.
type MemoryEstimate int64

// Add adds size bytes. It returns ErrTooLarge if the sum exceeds MaxDecodedBytes.
func (e *MemoryEstimate) Add(size int64) error {
	if *e += MemoryEstimate(size); *e > MaxDecodedBytes {
		return ErrTooLarge
	}
	return nil
}

// AddPoint adds the memory of a point, excluding its buckets. It returns ErrTooLarge if the sum
// exceeds MaxDecodedBytes.
func (e *MemoryEstimate) AddPoint(p *Point) error { return e.Add(pointBytes + int64(len(p.Metric))) }

// MaxEstimate returns the most memory that decoding a body of size bytes can take.
func MaxEstimate(size int) int64 { return min(int64(size)*maxExpansionFactor, MaxDecodedBytes) }

// SizeOf estimates the memory that decoded points hold until they are committed.
func SizeOf(points []Point) (size int64) {
	for i := range points {
		p := &points[i]
		size += int64(pointBytes + len(p.Metric) + BucketBytes*(len(p.Histogram.Negative)+len(p.Histogram.Positive)))
		if p.Explicit != nil {
			size += int64(BucketBytes * len(p.Explicit.Counts))
		}
	}
	return size
}

// CountVarints returns the number of values in a packed protobuf field.
func CountVarints(packed []byte) (n int) {
	for _, b := range packed {
		if b < 0x80 { // only the last byte of a varint has its high bit clear
			n++
		}
	}
	return n
}
