// Package arrival describes when series report. An imported series sends one point in each scrape or
// export interval, so its last points show that interval and the time of its next point. PromQL uses
// both to choose windows that hold whole scrapes.
package arrival

import (
	"math"
	"slices"
)

// ExactLiveSpans is the number of a series' newest live spans in which storage closes no gap. Older ones may
// include times at which the series did not exist. It determines replicated state, so it must not change.
const ExactLiveSpans = 8

// maxDistance stands for any longer distance, and for that to the second point of a series.
const maxDistance = math.MaxUint8

// maxEarlyDistance is the longest distance that shows a cycle from the third point of a series on. With a
// larger one, a few sparse points pass for an interval. With a smaller one, new series ripple for longer.
const maxEarlyDistance = 6

// History describes the last five points of a series. Its distances are in base buckets, so a point every
// 15 s gives 1, 2, 1, 2, and a point every 5 s gives 0, 1, 0, 1. The zero value follows a first point.
type History struct {
	distances [4]uint8 // newest first
	numKnown  uint8    // of the distances
	numExact  uint8    // of the newest distances

	// formerCycle is the cycle before the last inexact distance, as before a series became idle. It expires
	// when an exact distance contradicts it, or when all distances are exact again.
	formerCycle uint8
}

// Add records another point. The distance is exact unless points in between may have
// been dropped.
func (h *History) Add(distance int64, isExact bool) {
	const size = uint8(len(h.distances))
	if !isExact {
		h.formerCycle = uint8(min(h.Cycle(), maxDistance))
	}

	copy(h.distances[1:], h.distances[:])
	h.distances[0] = uint8(min(distance, maxDistance))

	h.numKnown = min(h.numKnown+1, size)
	h.numExact = min(h.numExact+1, size)
	if !isExact {
		h.numExact = 0
	}

	if h.numExact == size || isExact && !fitsCycle(distance, int64(h.formerCycle)) {
		h.formerCycle = 0
	}
}

// fitsCycle reports whether two points of a series with a cycle can have a distance. Points in between may be
// missing, and an odd cycle may have a second point at its middle.
func fitsCycle(distance, cycle int64) bool {
	if cycle == 0 {
		return false
	}

	rest := distance % cycle
	isHalf := cycle%2 == 1 && (rest == cycle/2 || rest == cycle/2+1)
	return rest == 0 || isHalf
}

// AddEarlier records a point that precedes the newest one by the given distance. If it
// lies among the last points, their distances were wrong.
func (h *History) AddEarlier(distance int64) {
	for _, d := range h.distances[:h.numExact] {
		distance -= int64(d)
	}
	if distance < 0 {
		h.numExact = 0
	}
}

func (h *History) alternates() bool {
	d := &h.distances
	return int(h.numKnown) == len(d) && d[0] == d[2] && d[1] == d[3]
}

// showsPattern reports whether the two newest distances describe the series. A new series needs fewer
// points for a short interval, and the first of them may be a baseline.
func (h *History) showsPattern() bool {
	d := &h.distances
	if int(h.numKnown) == len(d) {
		return h.numExact == h.numKnown && h.alternates()
	}

	isConsistent := h.numKnown == 2 || h.numKnown == 3 && d[0] == d[2]
	return isConsistent && h.numExact >= h.numKnown-1 && d[0] <= maxEarlyDistance
}

// Next predicts the distance to the next point. Without a pattern, it errs on the early side.
func (h *History) Next() int64 {
	switch {
	case h.numKnown == 0:
		return maxDistance
	case h.numKnown == 1: // it may be the longer of two
		return max(0, int64(h.distances[0])-1)
	case h.alternates():
		return int64(h.distances[1])
	}
	return int64(slices.Min(h.distances[:h.numKnown]))
}

// Cycle returns the number of buckets after which the points repeat, or did so last. It is 0 if unknown.
func (h *History) Cycle() int64 {
	shorter := int64(min(h.distances[0], h.distances[1]))
	longer := int64(max(h.distances[0], h.distances[1]))
	switch {
	case !h.showsPattern(), longer == maxDistance:
		return int64(h.formerCycle)
	case longer == shorter:
		return longer
	case longer == shorter+1: // the interval ends in half a bucket
		return shorter + longer
	}
	return int64(h.formerCycle)
}
