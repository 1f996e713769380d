package evaluate

import (
	"math"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A quantile in the bucket (0.5, 1] is certainly above 0.5, and an alert on "lower bound > 0.5" must fire.
// A plain number has no flag like Estimate.AboveLower, so the bound is the next float after the edge.
// An estimate on the edge moves with it, and so stays inside the interval.
//
// The flag alone does not justify that. A quantile between a value on the edge and one just above it
// exceeds the edge by less than a float. So the lower of the two values must exclude the edge too.

// maxExactInteger is the magnitude from which an integer may lie between an edge and the next float.
const maxExactInteger = 1 << 53

// pickQuantile returns the column of a quantile.
func (n *Numbers) pickQuantile(e *sketch.Estimate) float64 {
	if n.isOnExcludedEdge(e) {
		return math.Nextafter(e.Lower.Float64(), math.Inf(1))
	}
	return n.Bound.of(e)
}

// isOnExcludedEdge reports whether the column of e would equal a lower end that it must exclude.
func (n *Numbers) isOnExcludedEdge(e *sketch.Estimate) bool {
	edge := e.Lower.Float64()
	return n.ExcludeEdges && e.AboveLower && n.Bound.of(e) == edge && math.Abs(edge) < maxExactInteger
}

// lowerNeighbour returns the position, from 0, of the lower value of those that the q-quantile interpolates.
func lowerNeighbour(count uint64, q float64) uint64 {
	if q == 0.5 {
		return (count - 1) / 2 // as in package sketch, which is exact here beyond 2^53 values
	}
	return min(uint64(float64(count-1)*q), count-1)
}

// confirmExcludedEdges clears AboveLower in those quantiles of r that may lie below the next float.
func (e *Evaluator) confirmExcludedEdges(r *window.Result, acc *sketch.Accumulator) {
	if e.query.Method == window.NearestRank {
		return
	}

	for i := range r.Estimates {
		quantile := &r.Estimates[i]
		if e.numbers.isOnExcludedEdge(&quantile.Estimate) {
			value := acc.AtHalf(2 * lowerNeighbour(r.Count, quantile.Q))
			quantile.AboveLower = value.AboveLower && value.Lower == quantile.Lower
		}
	}
}
