package storage

import (
	"math"
	"slices"
)

// An external series sends one point in each scrape or export interval, so its last points show the time of its
// next point. PromQL uses that to decide where a window ends at the present.

// maxArrivalDistance stands for any longer distance, and for that to the second point of a series.
const maxArrivalDistance = math.MaxUint8

// arrivalHistory describes the last five points of a series. Its distances are in base buckets, so a point every
// 15 s gives 1, 2, 1, 2, and a point every 5 s gives 0, 1, 0, 1. The zero value follows a first point.
type arrivalHistory struct {
	distances [4]uint8 // newest first
	numKnown  uint8    // of the distances
}

// add records another point.
func (h *arrivalHistory) add(distance int64) {
	copy(h.distances[1:], h.distances[:])
	h.distances[0] = uint8(min(distance, maxArrivalDistance))
	h.numKnown = min(h.numKnown+1, uint8(len(h.distances)))
}

func (h *arrivalHistory) alternates() bool {
	d := &h.distances
	return int(h.numKnown) == len(d) && d[0] == d[2] && d[1] == d[3]
}

// next predicts the distance to the next point. Without a pattern, it errs on the early side.
func (h *arrivalHistory) next() int64 {
	switch {
	case h.numKnown == 0:
		return maxArrivalDistance
	case h.numKnown == 1: // it may be the longer of two
		return max(0, int64(h.distances[0])-1)
	case h.alternates():
		return int64(h.distances[1])
	}
	return int64(slices.Min(h.distances[:h.numKnown]))
}
