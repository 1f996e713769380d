package sketch

import (
	"iter"
	"math"
)

// The last bucket of an explicit histogram has no upper edge, and the first has no lower edge. A
// histogram without edges has one bucket that lacks both. Nothing says how the values of such a
// bucket are spread, so the estimates treat them as Prometheus does.

func (r valueRange) hasNoEdges() bool { return !isFinite(r.low) && !isFinite(r.high) }

// countedAt returns the point at which the estimate of a count places all values of x. It returns
// false for a bucket whose values are spread.
//
// A quantile in the last bucket is estimated at its edge. A count must not assume the same, or every
// timeout would meet any objective above that edge.
func (r *rangeSet) countedAt(x valueRange) (float64, bool) {
	if isFinite(x.low) && isFinite(x.high) {
		return 0, false
	}

	low, high, _ := r.clip(x)
	if !isFinite(x.high) {
		return high, true
	}

	// A first bucket that reaches 0 is assumed to have no negative values.
	return low, !isFinite(low) && high < 0
}

// aboveOtherValues returns the point at which the estimate of a quantile places the values of x, a
// bucket without edges. That is the highest finite edge of the other values of s, which must exist.
func (s *Sketch) aboveOtherValues(x valueRange) float64 {
	highest := math.Inf(-1)
	for part := range s.baseAndLayers() {
		highest = max(highest, part.max.Float64())
	}

	for _, other := range s.layerSet.ranges.ranges {
		if isFinite(other.high) {
			highest = max(highest, other.high)
		} else {
			highest = max(highest, other.low)
		}
	}

	low, high, _ := s.layerSet.ranges.clip(x)
	return min(max(highest, low), high)
}

// OpenBuckets yields the explicit buckets whose values the estimate of a count places at one end; see
// Ranks. OpenBelow and OpenAbove state which edges a bucket lacks, even if the extremes that senders
// reported make Lower or Upper finite. A histogram without edges has both set.
func (a *Accumulator) OpenBuckets() iter.Seq[Bin] {
	return func(yield func(Bin) bool) {
		if !a.isLayered() {
			return
		}

		r := &a.layerAccumulator.ranges
		for _, x := range r.ranges {
			if _, isOpen := r.countedAt(x); !isOpen {
				continue
			}

			low, high, _ := r.clip(x)
			if !yield(Bin{edgeToNumber(low), edgeToNumber(high), x.count, !isFinite(x.low), !isFinite(x.high)}) {
				return
			}
		}
	}
}
