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
	// number, idle nodes may be typical. With a larger one, a few busy nodes may be.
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

func newOutlierCandidate(index int, values *sketch.Sketch, median sketch.Estimate, nodes int) outlierCandidate {
	c := outlierCandidate{
		index: index, count: values.Count(), median: median.Value.Float64(), mean: values.RoughMean(),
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

// fleetRanges finds the range in which chance may place the median of some values of the fleet.
type fleetRanges struct {
	ensemble *sketch.Ensemble
	nodes    int
	all      *sketch.Sketch

	// usualByCount has a range that lies within that of every node with a count, whichever values are its own.
	usualByCount map[uint64][2]float64
}

// measureOthers sets the range that the values of the other nodes give, unless the node's median is certainly in it.
func (f *fleetRanges) measureOthers(c *outlierCandidate) {
	if c.count < 2 || c.count == f.all.Count() { // some node always has the largest single value
		return
	}

	// By Chernoff's bound, half of n values exceed the quantile 1/2 + m with a chance of at most (1 - 4m²)^(n/2).
	margin := math.Sqrt(1-math.Pow(falseGapChance/float64(f.nodes), 2/float64(c.count))) / 2

	// Leaving out a node is costly, and needless for most.
	usual, ok := f.usualByCount[c.count]
	if !ok {
		upper := (0.5 + margin) * (1 - float64(c.count)/float64(f.all.Count()))
		usual = [2]float64{f.all.Quantile(1 - upper).Value.Float64(), f.all.Quantile(upper).Value.Float64()}
		f.usualByCount[c.count] = usual
	}
	if usual[0] <= c.median && c.median <= usual[1] {
		return
	}

	others := f.ensemble.Without(c.index)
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
	if len(candidates) == 0 {
		return
	}

	// One or two busy nodes must not outvote the rest, so none counts more than the third busiest.
	counts := make([]uint64, len(candidates))
	for i := range candidates {
		counts[i] = min(candidates[i].count, fullVoteValues)
	}
	slices.Sort(counts)
	maxWeight := counts[max(0, len(counts)-3)]

	typicalMedian := typicalValue(candidates, maxWeight, func(c *outlierCandidate) float64 { return c.median })
	typicalMean := typicalValue(candidates, maxWeight, func(c *outlierCandidate) float64 { return c.mean })
	for i := range candidates {
		candidates[i].gap = candidates[i].gapFrom(typicalMedian)
	}

	slices.SortFunc(candidates, func(a, b outlierCandidate) int {
		// Medians tie if values repeat, or lie in one bucket of a histogram. Means rarely do.
		order := cmp.Or(
			cmp.Compare(math.Abs(b.gap), math.Abs(a.gap)),
			cmp.Compare(math.Abs(b.mean-typicalMean), math.Abs(a.mean-typicalMean)),
		)
		if order != 0 {
			return order
		}
		return strings.Compare(nodes[a.index], nodes[b.index])
	})
}

// typicalValue returns the weighted median of a figure, or the lower of the middle two. So if half of the nodes are
// slow, those are the outliers. A node's weight is its count, up to maxWeight.
func typicalValue(candidates []outlierCandidate, maxWeight uint64, figure func(*outlierCandidate) float64) float64 {
	type vote struct {
		value  float64
		weight uint64
	}

	votes := make([]vote, len(candidates))
	var total uint64
	for i := range candidates {
		votes[i] = vote{figure(&candidates[i]), min(candidates[i].count, maxWeight)}
		total += votes[i].weight
	}
	slices.SortFunc(votes, func(a, b vote) int { return cmp.Compare(a.value, b.value) })

	var below uint64
	middle := slices.IndexFunc(votes, func(v vote) bool {
		below += v.weight
		return 2*below >= total
	})
	return votes[middle].value
}
