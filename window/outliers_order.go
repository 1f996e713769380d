package window

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// falseGapChance bounds the chance that one test gives any of a fleet of equal nodes a gap in one direction. With a
	// larger value, idle nodes crowd out a slow one. With a smaller one, a slow node needs more values to be found.
	falseGapChance = 0.1

	// fullVoteValues is the number of values from which a node counts fully in choosing the typical one. With a smaller
	// number, idle nodes may be typical. With a larger one, a single busy node may be.
	fullVoteValues = 20
)

// outlierCandidate holds the figures by which a node is ranked.
//
// The shift of the overall median would be no good key. It moves in steps if values repeat, and a slow node with
// little traffic shifts the median less than a busy node does by chance.
type outlierCandidate struct {
	index        int // in the ensemble
	count        uint64
	median, mean float64

	// The node's own values show that its lasting median lies in this range. That needs a dozen values or more.
	ownLow, ownHigh float64

	// As many values of the other nodes would have their median in this range. That needs only two values, but fails if
	// many of the others are outliers too.
	othersLow, othersMedian, othersHigh float64

	gap float64 // set by sortByGap
}

func newOutlierCandidate(index int, values *sketch.Sketch, nodes int) outlierCandidate {
	c := outlierCandidate{
		index: index, count: values.Count(), median: values.Median().Value.Float64(), mean: values.Profile().Mean().Value.Float64(),
		ownLow: math.Inf(-1), ownHigh: math.Inf(1), othersLow: math.Inf(-1), othersHigh: math.Inf(1),
	}

	// By Hoeffding's inequality, the share of n values below the lasting median exceeds 1/2 + m with a chance of
	// at most exp(-2nm²).
	margin := math.Sqrt(math.Log(float64(nodes)/falseGapChance) / (2 * float64(c.count)))
	if margin < 0.5 {
		c.ownLow = values.Quantile(0.5 - margin).Value.Float64()
		c.ownHigh = values.Quantile(0.5 + margin).Value.Float64()
	}
	return c
}

// measureOthers sets the range that the values of the other nodes give.
func (c *outlierCandidate) measureOthers(others *sketch.Accumulator, nodes int) {
	if c.count < 2 || others.Count() == 0 { // some node always has the largest single value
		return
	}

	// By Chernoff's bound, half of n values exceed the quantile 1/2 + m with a chance of at most (1 - 4m²)^(n/2).
	margin := math.Sqrt(1-math.Pow(falseGapChance/float64(nodes), 2/float64(c.count))) / 2
	c.othersLow = others.Quantile(0.5 - margin).Value.Float64()
	c.othersMedian = others.Median().Value.Float64()
	c.othersHigh = others.Quantile(0.5 + margin).Value.Float64()
}

// gapFrom returns the larger gap that the two ranges show, which is finite.
func (c *outlierCandidate) gapFrom(typical float64) float64 {
	gap := min(max(typical, c.ownLow), c.ownHigh) - typical

	// A busy outlier draws the other nodes' range to itself, so that range is extended to the typical node.
	offset := typical - c.othersMedian
	expected := min(max(c.median, c.othersLow+min(offset, 0)), c.othersHigh+max(offset, 0))
	if math.Abs(c.median-expected) > math.Abs(gap) {
		gap = c.median - expected
	}
	return min(max(gap, -math.MaxFloat64), math.MaxFloat64)
}

// sortByGap sets the gaps, and sorts the candidates in the order that Outlier.Gap describes.
func sortByGap(candidates []outlierCandidate, nodes []string) {
	typicalMedian := typicalValue(candidates, func(c *outlierCandidate) float64 { return c.median })
	typicalMean := typicalValue(candidates, func(c *outlierCandidate) float64 { return c.mean })
	for i := range candidates {
		candidates[i].gap = candidates[i].gapFrom(typicalMedian)
	}

	slices.SortFunc(candidates, func(a, b outlierCandidate) int {
		return cmp.Or(
			cmp.Compare(math.Abs(b.gap), math.Abs(a.gap)),
			// Medians tie if values repeat, or lie in one bucket of a histogram. Means rarely do.
			cmp.Compare(math.Abs(b.mean-typicalMean), math.Abs(a.mean-typicalMean)),
			strings.Compare(nodes[a.index], nodes[b.index]),
		)
	})
}

// typicalValue returns the weighted median of a figure, or the lower of the middle two. So if half of the nodes are
// slow, those are the outliers. It returns NaN if there are no candidates.
func typicalValue(candidates []outlierCandidate, figure func(*outlierCandidate) float64) float64 {
	type vote struct {
		value  float64
		weight uint64
	}

	votes := make([]vote, len(candidates))
	var total uint64
	for i := range candidates {
		votes[i] = vote{figure(&candidates[i]), min(candidates[i].count, fullVoteValues)}
		total += votes[i].weight
	}
	slices.SortFunc(votes, func(a, b vote) int { return cmp.Compare(a.value, b.value) })

	var below uint64
	for _, v := range votes {
		below += v.weight
		if 2*below >= total {
			return v.value
		}
	}
	return math.NaN()
}
