package changes

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// LongStep is the shortest step that can hide a surge: a rise of minEnded steps of a minute.
	LongStep = minEnded * window.Minute

	// A spike is spikeContrast times as high as a typical step is high or low, which is two standard deviations of
	// normal noise. A lower value only costs reads, since shorter steps must confirm the spike.
	spikeContrast = 3

	// A step that is maxSpikeThreshold times as high as its neighbours needs no such contrast. A lower value costs reads
	// of noisy series, and a higher one misses surges.
	maxSpikeThreshold = 8

	// A spike that exceeds the usual one by the factor minExcess is unusual, however large the usual one is. With a
	// higher one, a slow nightly job would hide a surge, and with a lower one, its slower runs would be listed.
	minExcess = 1.75

	// spikeNeighbours is the number of steps on each side with which a step is compared.
	spikeNeighbours = 4

	// minContrastSteps is the number of steps from which spikeContrast applies. With fewer, one incident and its
	// neighbours can be most of them, and hide another. More would only cost reads.
	minContrastSteps = 5 * spikeNeighbours
)

// FindSpikes returns the runs of long steps in the window that stand out from their neighbours, the clearest first.
// Each may hold a surge that is too short for Detect. A spike has no Before if it starts with one of the first steps.
func (search Search) FindSpikes(steps []Step) []Shift {
	var spikes []Shift
	for _, statistic := range statistics {
		t := newTrack(steps, statistic, search)
		if t == nil {
			continue
		}

		heights := t.spikeHeights()
		for _, s := range t.findHighSteps(heights) {
			// A job that runs every night is usual, however long the window is.
			stepsPerDay := int(int64(window.Day) / t.span(s.from, s.from+1).Seconds())
			period := min(t.length, max(1, stepsPerDay))
			earlier := lists.Map(heights[:max(0, s.from-1)], func(height float64) float64 { return max(0, height) })
			incidentSteps := min(period/2, max(len(earlier)/2, spikeNeighbours))
			usual := usualSize(earlier, period, incidentSteps, 0)

			if LastingRise.isUnusual(s.size, usual) || s.size > usual+math.Log(minExcess) {
				length := float64(s.to - s.from)
				score := s.size / (usual + baseVariation) * length / (length + halfLength)
				spikes = append(spikes, t.shiftOf(s, score, search.Span))
			}
		}
	}

	slices.SortStableFunc(spikes, func(a, b Shift) int { return cmp.Compare(b.Score, a.Score) })
	return spikes
}

// mayHaveSpike reports whether FindSpikes might find a spike if the steps began earlier.
func (search Search) mayHaveSpike(steps []Step) bool {
	isLong := func(s Step) bool { return s.Span.Seconds() >= int64(LongStep) }

	return slices.ContainsFunc(steps, isLong) && slices.ContainsFunc(statistics, func(statistic statistic) bool {
		t := newTrack(steps, statistic, search)
		return t != nil && len(t.findHighSteps(t.spikeHeights())) > 0
	})
}

// spikeHeights returns the level of each step above the neighbours on its higher side, so that the edge of a longer
// change is no spike.
func (t *track) spikeHeights() []float64 {
	heights := make([]float64, len(t.levels))
	for i, level := range t.levels {
		before := t.levels[max(0, i-spikeNeighbours):i]
		after := t.levels[i+1 : min(i+1+spikeNeighbours, len(t.levels))]

		// An incident nearby may fill half of a side. Among four steps, this quantile is the second lowest.
		const typical = 1.0 / (spikeNeighbours - 1)
		base := math.Inf(-1)
		for _, side := range [][]float64{before, after} {
			if len(side) > 0 {
				base = max(base, quantile(side, typical))
			}
		}
		heights[i] = level - base
	}
	return heights
}

// findHighSteps returns the runs of long steps in the window that are high enough to be spikes. The size of a run is its
// largest height.
func (t *track) findHighSteps(heights []float64) (runs []segment) {
	// A daily cycle makes every step high or low, which must not rule out a surge.
	least := math.Log(minFactor)
	if len(heights) >= minContrastSteps {
		least = max(least, min(spikeContrast*median(lists.Map(heights, math.Abs)), math.Log(maxSpikeThreshold)))
	}

	for i := t.first; i < len(heights); i++ {
		if heights[i] < least || t.span(i, i+1).Seconds() < int64(LongStep) {
			continue
		}
		if len(runs) == 0 || runs[len(runs)-1].to < i {
			runs = append(runs, segment{base: max(0, i-2*spikeNeighbours), from: i, kind: EndedRise})
		}

		run := &runs[len(runs)-1]
		run.to = i + 1
		run.size = max(run.size, heights[i])
		if run.to == len(heights) {
			run.kind = LastingRise
		}
	}
	return runs
}
