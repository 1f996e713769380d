package intake

import (
	"errors"

	"github.com/distributed-median-tracker/dmt/window"
)

// A decoder estimates the memory of a request's elements before it allocates them.
const (
	// MaxDecodedBytes bounds the estimate for one request. The default batch of a
	// Collector, 8,192 points, fits with 16 attributes and 320 buckets each.
	MaxDecodedBytes = 128 << 20

	// MaxBuckets bounds the buckets of one sign in one histogram, which is copied
	// several times on its way into a sketch. SDKs send at most 160 by default.
	MaxBuckets = 1 << 16

	// BucketBytes is the memory of one bucket: its count as sent, and its bin.
	BucketBytes = 24

	// pointBytes is the memory of a point until it is committed, without its buckets
	// and its metric.
	pointBytes = 1 << 10

	// maxExpansion bounds the estimate for one byte of a request. Two bytes can be a
	// point whose metric has the maximum length.
	maxExpansion = (pointBytes + window.MaxMetricBytes) / 2
)

// ErrTooLarge means that a request would take too much memory to decode.
var ErrTooLarge = errors.New("too many points, attributes or buckets in one request")

// Estimate sums up the memory of a request, in bytes.
type Estimate int64

// Add adds size bytes. It returns ErrTooLarge if the sum exceeds MaxDecodedBytes.
func (e *Estimate) Add(size int64) error {
	if *e += Estimate(size); *e > MaxDecodedBytes {
		return ErrTooLarge
	}
	return nil
}

// AddPoint is Add for a point without its buckets.
func (e *Estimate) AddPoint(p *Point) error { return e.Add(pointBytes + int64(len(p.Metric))) }

// MaxEstimate returns the most memory that decoding a body of size bytes can take.
func MaxEstimate(size int) int64 { return min(int64(size)*maxExpansion, MaxDecodedBytes) }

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
		if b < 0x80 { // the last byte of a value
			n++
		}
	}
	return n
}
