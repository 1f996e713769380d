package explain

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// otherQuantiles are examined beside the quantile of the query.
var otherQuantiles = []float64{0.5, 0.9, 0.99, 0.999}

// findOtherQuantiles returns the quantiles that have moved minFactor times further than that of the query, the
// furthest first. asked and pooled describe all series.
func (p *partition) findOtherQuantiles(asked window.Comparison, pooled [2]*sketch.Sketch) (found []window.QuantileChange) {
	askedShift := 0.0
	if !evaluate.IsTooFew(p.q, min(p.counts[base], p.counts[current])) {
		askedShift = quantileShift(asked)
	}

	for _, q := range otherQuantiles {
		if q == p.q || !hasMovedBeyondChance(pooled, q) {
			continue
		}

		// The query may weight nodes, unlike pooled.
		atQ := *p.table
		atQ.query.Quantiles = []float64{q}
		other := partition{table: &atQ, parts: p.parts}
		all, _ := other.describe(everyPart)

		shift := quantileShift(all)
		lead := math.Abs(shift)
		if shift*askedShift > 0 {
			lead -= math.Abs(askedShift)
		}
		if lead > math.Log(minFactor) {
			found = append(found, window.QuantileChange{Q: q, All: all})
		}
	}

	slices.SortStableFunc(found, func(a, b window.QuantileChange) int {
		return cmp.Compare(math.Abs(quantileShift(b.All)), math.Abs(quantileShift(a.All)))
	})
	return found
}

// hasMovedBeyondChance reports whether a factor of minFactor separates the confidence intervals of a quantile. They
// include the width of the bins.
func hasMovedBeyondChance(pooled [2]*sketch.Sketch, q float64) bool {
	var lower, upper [2]float64
	for w, values := range pooled {
		// The margins of both windows add up to minZ standard errors of the difference.
		margin := minZ * math.Sqrt(q*(1-q)/float64(values.Count())/2)
		if q+margin >= 1 || q-margin <= 0 {
			return false
		}

		lower[w] = values.NearestRank(q - margin).Lower.Float64()
		upper[w] = values.NearestRank(q + margin).Upper.Float64()
	}

	rise := logRatio(upper[base], lower[current])
	fall := logRatio(upper[current], lower[base])
	return max(rise, fall) > math.Log(minFactor)
}

func quantileShift(c window.Comparison) float64 {
	return logRatio(c.Base.Quantile.Float64(), c.Current.Quantile.Float64())
}

// logRatio returns the logarithm of the ratio of the larger magnitude to the smaller. It is positive for a rise, and
// finite: a change of sign, or from zero, counts as a ratio of a million.
func logRatio(from, to float64) float64 {
	inverse := max(1-relativeChange(from, to), 1e-6)
	return math.Copysign(math.Log(inverse), to-from)
}
