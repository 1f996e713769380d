package changes

import (
	"math"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Threshold returns a value between the shifted statistic of both periods. It returns false if there is none.
func (s Shift) Threshold(before, after Period) (sketch.Number, bool) {
	a, b := s.valueIn(before), s.valueIn(after)
	middle := a/2 + b/2
	if a > 0 && b > 0 {
		middle = math.Sqrt(a) * math.Sqrt(b)
	}

	threshold, err := sketch.Float(middle)
	return threshold, err == nil
}

// ExceedsChance reports whether the share of the values beyond the Threshold has changed by more than chance would give
// in any of a number of trials. Both periods need AtMost.
//
// The noise of the steps does not show that. If a rare value is far from the usual ones, as a cache miss is, the median of
// a few values is steady, and then jumps.
func (s Shift) ExceedsChance(before, after Period, trials int) bool {
	low, high := before, after
	if s.Kind == LastingFall {
		low, high = after, before
	}

	// The values of a wide bucket that holds the threshold count for the shift.
	lowAbove, lowCount := float64(low.Count-low.AtMost.Upper), float64(low.Count)
	highAbove, highCount := float64(high.Count-high.AtMost.Lower), float64(high.Count)
	return shareExceedsChance(lowAbove, lowCount, highAbove, highCount, float64(trials))
}

// shareExceedsChance reports whether the share of hits in a second sample is higher than in a first one by more than
// chance would give in any of a number of trials.
func shareExceedsChance(lowHits, lowCount, highHits, highCount, trials float64) bool {
	if highHits/highCount <= lowHits/lowCount {
		return false
	}

	// By chance, two shares fit better than one by this ratio about once in as many trials.
	logRatio := logLikelihood(lowHits, lowCount) + logLikelihood(highHits, highCount) -
		logLikelihood(lowHits+highHits, lowCount+highCount)
	return logRatio > math.Log(trials)
}

// logLikelihood returns the logarithm of the probability of a sequence with some hits, if their share is the true one.
func logLikelihood(hits, count float64) (sum float64) {
	for _, n := range []float64{hits, count - hits} {
		if n > 0 {
			sum += n * math.Log(n/count)
		}
	}
	return sum
}
