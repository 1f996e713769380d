//go:build stack && linux

package stacktest

import (
	"math"
	"slices"
	"time"
)

const (
	// crossingMargin is the factor by which the truth must pass a threshold. With a smaller one, delays measure
	// a system's bias and not its lateness. With a larger one, there are fewer crossings.
	crossingMargin = 1.25

	// maxAlertDelay is the time after which a system has missed a crossing. With a larger value, a later
	// crossing may be taken for this one.
	maxAlertDelay = 3 * time.Minute
)

// relativeError returns the mean absolute error divided by the mean truth. Unlike a mean of relative errors,
// it allows for steps whose truth is 0. It is NaN if all are.
func relativeError(observations []observation) float64 {
	var errorSum, truthSum float64
	for _, o := range observations {
		errorSum += math.Abs(o.value - o.truth)
		truthSum += o.truth
	}
	if truthSum == 0 {
		return math.NaN()
	}
	return errorSum / truthSum
}

// ownShare returns the share of steps that were not forwarded.
func ownShare(observations []observation) float64 {
	var forwarded float64
	for _, o := range observations {
		forwarded += o.forwarded
	}
	return 1 - forwarded/float64(len(observations))
}

// countSags returns the number of live results of a steady rate that are more than 2 % below both the truth and
// all past results. So a ripple, which past steps have too, is no sag.
func countSags(live, past []observation) (n int) {
	lowest := float64(steadyRate)
	for _, o := range past {
		lowest = min(lowest, o.value)
	}

	for _, o := range live {
		if o.value < 0.98*lowest {
			n++
		}
	}
	return n
}

// crossing is the first step at which the truth is on the other side of a threshold.
type crossing struct {
	step     int
	isRising bool
}

// findCrossings returns the clear crossings of the truth: it stays on one side for the time hold, then on the
// other for as long, and passes the threshold by crossingMargin. The first condition keeps a late system from
// getting credit for the previous crossing.
func findCrossings(observations []observation, threshold float64, hold time.Duration) (crossings []crossing) {
	// Split the steps into runs on one side of the threshold.
	var starts []int
	for i, o := range observations {
		if i == 0 || (o.truth > threshold) != (observations[i-1].truth > threshold) {
			starts = append(starts, i)
		}
	}
	starts = append(starts, len(observations))

	isLong := func(run []observation) bool { return run[len(run)-1].at-run[0].at >= hold }
	isClear := func(o observation) bool {
		return o.truth > threshold*crossingMargin || o.truth < threshold/crossingMargin
	}
	for k := 1; k < len(starts)-1; k++ {
		before, after := observations[starts[k-1]:starts[k]], observations[starts[k]:starts[k+1]]
		if isLong(before) && isLong(after) && slices.ContainsFunc(before, isClear) && slices.ContainsFunc(after, isClear) {
			crossings = append(crossings, crossing{starts[k], after[0].truth > threshold})
		}
	}
	return crossings
}

// alertDelay returns the time from a crossing until the result is on the same side. It is 0 if the result was early.
func alertDelay(observations []observation, threshold float64, c crossing) (delay time.Duration, isSeen bool) {
	for _, o := range observations[c.step:] {
		delay = o.at - observations[c.step].at
		if delay > maxAlertDelay {
			break
		}
		if (o.value > threshold) == c.isRising {
			return delay, true
		}
	}
	return 0, false
}

// meanOfNumbers returns the mean of the values that are not NaN, or NaN if there are none.
func meanOfNumbers(values []float64) float64 {
	var sum, n float64
	for _, v := range values {
		if !math.IsNaN(v) {
			sum += v
			n++
		}
	}
	return sum / n
}
