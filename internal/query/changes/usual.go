package changes

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
)

// usualJump returns the size that a jump reaches in a typical window before a segment, or in each other run of a job.
func (t *track) usualJump(j jump, s segment) float64 {
	heights := make([]float64, 0, s.from)
	for i := j.before + 1; i < s.from-j.after; i++ {
		heights = append(heights, j.height(t, i))
	}

	// The rises of one incident may be spread over a third of the history, or half of a short one. With more, the
	// separate bursts of an unsteady series would pass for one. Even a sudden rise shows in several jumps.
	incidentSteps := max(len(heights)/3, min(len(heights)/2, t.length), j.before+j.after+1)

	// Jumps do not show single extreme steps. Where those are common, as cache misses are, a few in a row are no incident.
	extremes := make([]float64, s.from)
	for i := range extremes {
		extremes[i] = math.Abs(t.levels[i] - t.mean(i, i+1))
	}
	minIncident := highestOutside(extremes, 1, incidentSteps) + margin

	return max(usualSize(heights, t.length, incidentSteps, minIncident), t.scheduledJump(j, s))
}

// usualSize returns the magnitude that some heights reach in a typical period. So a job that runs in every period is usual,
// and one incident is not, if it takes at most incidentSteps and exceeds minIncident.
func usualSize(heights []float64, period, incidentSteps int, minIncident float64) float64 {
	if len(heights) == 0 {
		return 0
	}
	sizes := lists.Map(heights, math.Abs)

	var largest []float64
	for end := len(sizes); end > 0; end -= period {
		start := max(0, end-period)
		if len(largest) > 0 && end-start < period/2 {
			break
		}
		largest = append(largest, slices.Max(sizes[start:end]))
	}
	usual := median(largest)

	// One incident can decide that median: there may be only two periods, or it may reach into several. Its rise and its
	// fall are left out separately, since they can be any time apart. Ordinary peaks stay, or drift would look unusual.
	calm := max(highestOutside(heights, 1, incidentSteps), highestOutside(heights, -1, incidentSteps))
	if peak := slices.Max(sizes); peak > minIncident && EndedRise.isUnusual(peak, calm) {
		return min(usual, calm)
	}
	return usual
}

// highestOutside leaves out a number of consecutive heights, and returns the highest remaining one in a direction, or 0. It
// chooses those that give the lowest result.
func highestOutside(heights []float64, direction float64, omitted int) float64 {
	omitted = min(omitted, len(heights))

	later := make([]float64, len(heights)+1) // the highest from each index on
	for i, height := range slices.Backward(heights) {
		later[i] = max(later[i+1], direction*height)
	}

	earlier := 0.0
	lowest := later[omitted]
	for i, height := range heights[:len(heights)-omitted] {
		earlier = max(earlier, direction*height)
		lowest = min(lowest, max(earlier, later[i+1+omitted]))
	}
	return lowest
}

// scheduledJump returns the height that the jump of a segment reaches at even intervals throughout the track, or 0. It
// needs two other runs, of which one is earlier. This shows a job whose runs are too few for usualSize.
func (t *track) scheduledJump(j jump, s segment) (highest float64) {
	last := len(t.levels) - j.after
	for interval := j.before + j.after + 1; interval <= s.from; interval++ {
		runs := 0
		lowest := math.Inf(1)
		for i := s.from % interval; i <= last; i += interval {
			if i == s.from {
				continue
			}

			// A run with which the track begins has no base of its own.
			base := i
			if i <= j.before {
				base = s.from
			}
			height := t.mean(i, i+j.after) - t.mean(base-1-j.before, base-1)

			runs++
			lowest = min(lowest, s.kind.direction()*height)
		}

		if runs >= 2 {
			highest = max(highest, lowest)
		}
	}
	return highest
}
