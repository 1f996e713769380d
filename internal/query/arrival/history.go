// Package arrival describes when series report. An external series sends one point in each scrape or
// export interval, so its last points show the time of its next point. PromQL uses that to decide where a
// window ends at the present.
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

// History describes the last five points of a series. Its distances are in base buckets, so a point every
// 15 s gives 1, 2, 1, 2, and a point every 5 s gives 0, 1, 0, 1. The zero value follows a first point.
type History struct {
	distances [4]uint8 // newest first
	numKnown  uint8    // of the distances
}

// Add records another point.
func (h *History) Add(distance int64) {
	copy(h.distances[1:], h.distances[:])
	h.distances[0] = uint8(min(distance, maxDistance))
	h.numKnown = min(h.numKnown+1, uint8(len(h.distances)))
}

func (h *History) alternates() bool {
	d := &h.distances
	return int(h.numKnown) == len(d) && d[0] == d[2] && d[1] == d[3]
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
