package stream

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The functions in this file compare the distributions of two histograms.

const (
	// Values resemble a histogram if resemblingShare of them fit under its distribution, with the
	// share of each bucket multiplied by resemblingFactor. A lower share or a higher factor takes more
	// bursts of time-outs for old values.
	resemblingShare  = 0.75
	resemblingFactor = 2

	// resemblingScale is the finest scale at which distributions are compared. With a finer one,
	// small samples of the same distribution differ by chance.
	resemblingScale = 1

	// A part of a histogram may gain 1/gainedDivisor as many values as it loses. With a smaller
	// divisor, more runs of a job pass as a part of the last one.
	gainedDivisor = 32

	// minComparedCount is the least count of a bucket whose noise can be estimated.
	minComparedCount = 5

	// maxCoincidence is the chance with which independent samples may pass as states of one counter.
	// With a larger one, more crash loops are taken for conflicts.
	maxCoincidence = 1e-3

	// maxLikelyCoincidence is that chance where either reading is likely. With a larger one, more
	// distances between processes pass as bursts.
	maxLikelyCoincidence = 0.25
)

// resembles reports whether the values of h are distributed like those of old. It is true if the two
// have no edges in common.
func (h histogram) resembles(old histogram) bool {
	total := float64(h.totalCount())
	weight := resemblingFactor * total / float64(max(1, old.totalCount()))
	return h.atScale(resemblingScale).countFitting(old.atScale(resemblingScale), weight) >= resemblingShare*total
}

// isPartOf reports whether h has gained almost no values beside those that it lacks of o. Unlike
// contains, it does not tolerate values that have moved between explicit buckets.
func (h histogram) isPartOf(o histogram) bool {
	common := h.countFitting(o, 1)
	gained, lost := float64(h.totalCount())-common, float64(o.totalCount())-common
	return gained <= lost/gainedDivisor
}

// countFitting returns the number of values of h that fit into the counts of o, multiplied by a weight.
func (h histogram) countFitting(o histogram, weight float64) (n float64) {
	for _, counts := range h.pairCounts(o) {
		n += min(float64(counts[0]), weight*float64(counts[1]))
	}
	return n
}

// mean returns the mean of the values, or NaN if it is unknown.
func (h histogram) mean() float64 { return h.sum / float64(h.totalCount()) }

// shapeDistance returns Pearson's statistic for the difference between the distributions of h and o,
// divided by its degrees of freedom, and these degrees. Two independent samples of one distribution
// have a distance of about 1. Two states of one counter share most values, and so are much closer.
func (h histogram) shapeDistance(o histogram) (distance float64, degrees int) {
	ratio := float64(h.totalCount()) / float64(o.totalCount())

	var sum float64
	degrees = -1
	for _, counts := range h.pairCounts(o) {
		if counts[1] < minComparedCount {
			continue
		}
		expected := ratio * float64(counts[1])
		deviation := math.Abs(float64(counts[0])-expected) + 0.5 // counts are whole numbers
		sum += deviation * deviation / (expected * (1 + ratio))
		degrees++
	}

	if degrees <= 0 {
		return 0, 0
	}
	return sum / float64(degrees), degrees
}

// chanceOfDistance bounds the probability that two independent samples are at most a distance apart.
// It is Chernoff's bound for the lower tail of a chi-squared distribution.
func chanceOfDistance(distance float64, degrees int) float64 {
	return math.Pow(math.E*distance, float64(degrees)/2)
}

// mayShareValuesWith reports whether the buckets of h are close to those of earlier, or too few to tell.
func (h histogram) mayShareValuesWith(earlier histogram) bool {
	distance, degrees := h.shapeDistance(earlier)
	return degrees == 0 || chanceOfDistance(distance, degrees) <= maxLikelyCoincidence
}

// sharesValuesWith reports whether the buckets of h are too close to those of former for chance. Some
// senders repeat their distribution exactly, so h must also be far closer to former than to another.
func (h histogram) sharesValuesWith(former, another histogram) bool {
	distance, degrees := h.shapeDistance(former)
	noise, _ := h.shapeDistance(another)
	return noise > 0 && chanceOfDistance(distance/min(1, noise), degrees) <= maxCoincidence
}

// pairCounts returns the counts of h and o in each range that both can tell apart. It may omit a
// range in which one has no values.
func (h histogram) pairCounts(o histogram) (pairs [][2]uint64) {
	switch {
	case h.isExplicit() != o.isExplicit():
		return [][2]uint64{{h.totalCount(), o.totalCount()}}
	case h.isExplicit():
		return h.explicitBuckets.pairCounts(o.explicitBuckets)
	}

	h, o = alignExponential(h, o)
	pairs = append(pairs, [2]uint64{h.zeroCount, o.zeroCount})
	for _, side := range [][2][]sketch.ExponentialBin{{h.negativeBins, o.negativeBins}, {h.positiveBins, o.positiveBins}} {
		for _, bin := range side[0] {
			i, found := slices.BinarySearchFunc(side[1], bin, compareBins)
			if found {
				pairs = append(pairs, [2]uint64{bin.Count, side[1][i].Count})
			}
		}
	}
	return pairs
}

func (b explicitBuckets) pairCounts(o explicitBuckets) (pairs [][2]uint64) {
	var previous comparableBucketEdge
	for _, edge := range b.comparableEdges(o) {
		own := explicitBuckets{counts: b.counts[previous.numBucketsBelowEdge:edge.numBucketsBelowEdge]}.totalCount()
		surplus := edge.countIncrease - previous.countIncrease
		pairs = append(pairs, [2]uint64{own, uint64(int64(own) - surplus)})
		previous = edge
	}
	return pairs
}
