package sketch

import (
	"fmt"
	"math"
	"slices"
)

// Explicit is a histogram with bucket edges chosen by its sender. OpenTelemetry calls it an
// explicit-bucket histogram, and Prometheus a classic one.
type Explicit struct {
	// Edges are the upper edges of all buckets but the last. They are finite and ascend
	// strictly.
	Edges []float64

	// Counts has one entry more than Edges. Counts[i] is the number of values in
	// (Edges[i-1], Edges[i]]. The first bucket is open below and the last one above.
	Counts []uint64

	// Min and Max are the smallest and largest value, or nil if unknown. Each is ignored if it lies
	// outside the outermost non-empty bucket.
	Min, Max *float64

	// Bounds is true if Min and Max only bound the values, and need not be values themselves.
	Bounds bool

	// Sum is the sum of the values, nil if unknown. It sets the estimates of sums and
	// means, not their intervals. It is ignored if it contradicts the buckets.
	Sum *float64
}

// Sketch converts the histogram to a layered sketch of the given precision. It returns an error for
// invalid edges, for the wrong number of counts, and for more than MaxCount values. It panics if
// the precision is not between 5 and 8.
func (h Explicit) Sketch(precision int) (*Sketch, error) {
	if len(h.Counts) != len(h.Edges)+1 {
		return nil, fmt.Errorf("sketch: %d counts for %d edges, want %d", len(h.Counts), len(h.Edges), len(h.Edges)+1)
	}

	list := make([]valueRange, 0, 32) // usually stays on the stack
	var total uint64
	low := math.Inf(-1)
	for i, n := range h.Counts {
		high := math.Inf(1)
		if i < len(h.Edges) {
			if high = h.Edges[i] + 0; !isFinite(high) || high <= low {
				return nil, fmt.Errorf("sketch: edge %v is not finite, or not above the edge before it", high)
			}
		}
		if total += n; n > MaxCount || total > MaxCount {
			return nil, errTooManyValues
		}
		if n > 0 {
			list = append(list, valueRange{low, high, n})
		}
		low = high
	}
	s := New(precision)
	if total > 0 {
		s.layerSet = &layerSet{ranges: newRangeSet(slices.Clone(list), h.Min, h.Max, h.Bounds)}
		s.layerSet.setSum(h.Sum)
	}
	return s, nil
}
