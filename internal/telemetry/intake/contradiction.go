package intake

import (
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A histogram states its sum and extremes apart from its buckets, so they can reveal an SDK that
// fills the wrong buckets. Healthy senders disagree with themselves too: they round, read their
// fields without a lock, let the maximum decay, or send 0 for a field that they do not track. With
// smaller tolerances such senders would be reported, and with larger ones fewer faulty senders.
const (
	// racingValues is the number of values that may be in the buckets, but not yet in the other fields.
	racingValues = 4

	// extremeFactor is how far a bucket may lie beyond the minimum or maximum.
	extremeFactor = 1.25

	// sumFactor is how far the sum may lie outside the range that the buckets allow.
	sumFactor = 2

	// outlierFactor bounds a value that is in the sum but not yet in a bucket, as a multiple of the
	// largest magnitude in the buckets.
	outlierFactor = 1000

	// maxFloat32Values is the count from which a sum in float32 may have stopped growing.
	maxFloat32Values = 1 << 22
)

// ReasonContradictory is the outcome of a point that is counted although it contradicts itself.
var ReasonContradictory = outcome.Reason{Kind: outcome.Counted, Effect: outcome.Suspect, Code: "contradictory",
	Remedy: "the buckets are far from the sum, minimum or maximum of the same point, so quantiles may be wrong; " +
		"upgrade the sender's SDK (Python needs 1.26 for exponential buckets), and check that no relay rescales only some fields"}

// bucket is a non-empty bucket of a histogram. Its edges may be infinite.
type bucket struct {
	lower, upper float64
	count        uint64
}

// buckets are in ascending order.
type buckets []bucket

// ContradictsItself reports whether the buckets of a histogram point are far from its own sum,
// minimum or maximum. A wrong extreme is not enough if the sum confirms the buckets, because
// sketches ignore such an extreme.
func ContradictsItself(p *stream.Point) bool {
	var buffer [192]bucket // holds the 160 buckets of an SDK's default
	var b buckets
	sum, minimum, maximum := p.Histogram.Sum, p.Histogram.Min, p.Histogram.Max
	if e := p.Explicit; e != nil {
		sum, minimum, maximum = e.Sum, e.Min, e.Max
		b = appendExplicitBuckets(buffer[:0], e)
	} else {
		b = appendExponentialBuckets(buffer[:0], &p.Histogram)
	}

	count := b.count()
	if count <= racingValues || sum != nil && !isUsableSum(*sum, count) {
		return false
	}

	isFarAbove, isFarBelow := b.exceedExtremes(minimum, maximum)
	if sum == nil {
		return isFarAbove || isFarBelow
	}

	if isFarAbove || isFarBelow {
		low, high := b.sumRange(racingValues, extremeFactor)
		if isFarAbove && *sum < low || isFarBelow && *sum > high {
			return true
		}
	}

	low, high := b.sumRange(CountTolerance(count), sumFactor)
	outlier := outlierFactor * max(math.Abs(b[0].lower), math.Abs(b[len(b)-1].upper))
	for _, extreme := range []*float64{minimum, maximum} {
		if extreme != nil {
			outlier = max(outlier, racingValues*math.Abs(*extreme))
		}
	}

	if *sum > 0 {
		return *sum < low || *sum > high+outlier
	}
	return *sum < low-outlier || *sum > high
}

// isUsableSum is false for a sum that is not tracked, includes NaN or infinity, or may have stalled.
func isUsableSum(sum float64, count uint64) bool {
	mayHaveStalled := count >= maxFloat32Values && float64(float32(sum)) == sum
	return sum != 0 && FiniteOrNil(sum) != nil && !mayHaveStalled
}

func appendExplicitBuckets(b buckets, e *sketch.Explicit) buckets {
	lower := math.Inf(-1)
	for i, n := range e.Counts {
		upper := math.Inf(1)
		if i < len(e.Edges) {
			upper = e.Edges[i]
		}

		if n > 0 {
			b = append(b, bucket{lower, upper, n})
		}
		lower = upper
	}

	return b
}

// appendExponentialBuckets expects the bins of each sign in ascending order of their indexes.
func appendExponentialBuckets(b buckets, e *sketch.Exponential) buckets {
	step := math.Ldexp(1, -e.Scale)
	base := math.Exp2(step)
	innermostEdge := math.Inf(1)

	for i := len(e.Negative) - 1; i >= 0; i-- {
		innermostEdge = math.Exp2(float64(e.Negative[i].Index) * step)
		b = append(b, bucket{-innermostEdge * base, -innermostEdge, e.Negative[i].Count})
	}

	if e.Zeros > 0 {
		// Micrometer does not always state its zero threshold, so zeros may reach to the next bucket.
		if len(e.Positive) > 0 {
			innermostEdge = min(innermostEdge, math.Exp2(float64(e.Positive[0].Index)*step))
		}
		zeros := bucket{-e.ZeroThreshold, max(e.ZeroThreshold, innermostEdge), e.Zeros}
		b = append(b, zeros)
	}

	var upper float64
	for i, bin := range e.Positive {
		lower := upper
		if i == 0 || bin.Index != e.Positive[i-1].Index+1 {
			lower = math.Exp2(float64(bin.Index) * step)
		}

		upper = lower * base
		b = append(b, bucket{lower, upper, bin.Count})
	}

	return b
}

func (b buckets) count() (n uint64) {
	for _, x := range b {
		n += x.count
	}
	return n
}

// exceedExtremes reports whether more than racingValues lie far above the maximum, and whether they
// lie far below the minimum. An extreme of 0 is taken for unknown.
func (b buckets) exceedExtremes(minimum, maximum *float64) (isFarAbove, isFarBelow bool) {
	var above, below uint64
	for _, x := range b {
		lower, upper := x.widen(extremeFactor)
		if maximum != nil && *maximum != 0 && lower > *maximum {
			above += x.count
		}
		if minimum != nil && *minimum != 0 && upper < *minimum {
			below += x.count
		}
	}

	return above > racingValues, below > racingValues
}

// sumRange returns the sums that the buckets allow, if each is widened by a factor and the sum may
// lack the given number of values.
func (b buckets) sumRange(missing uint64, factor float64) (low, high float64) {
	var before uint64
	after := b.count()
	for _, x := range b {
		after -= x.count
		lower, upper := x.widen(factor)

		// The sum is lowest without the largest positive values, and highest without the most negative ones.
		inLow, inHigh := x.count, x.count
		if lower > 0 && after < missing {
			inLow -= min(x.count, missing-after)
		}
		if upper < 0 && before < missing {
			inHigh -= min(x.count, missing-before)
		}

		low += lower * float64(inLow)
		high += upper * float64(inHigh)
		before += x.count
	}

	return low, high
}

// widen returns the edges of x, each moved outwards by a factor.
func (x bucket) widen(factor float64) (lower, upper float64) {
	lower, upper = x.lower*factor, x.upper*factor
	if x.lower > 0 {
		lower = x.lower / factor
	}
	if x.upper < 0 {
		upper = x.upper / factor
	}

	return lower, upper
}
