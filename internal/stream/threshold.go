package stream

import (
	"errors"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The zeros of an exponential histogram are the values whose magnitude is at most its zero
// threshold. Prometheus' Go client raises the threshold to limit its bins, and moves the bins
// below it into the zeros. That is no restart. So two points are brought to one threshold
// before they are subtracted.

const (
	// maxZeroThreshold is the magnitude up to which values pass for zero. Prometheus has it by
	// default, and the SDKs of OpenTelemetry have 0.
	maxZeroThreshold = 0x1p-128

	// edgeTolerance is the relative difference up to which a threshold is the edge of a bin.
	// Most edges are irrational, and each program rounds them in its own way.
	edgeTolerance = 0x1p-48
)

// zeroThreshold returns the threshold of a histogram, or 0 if its zeros pass for zero.
func zeroThreshold(h sketch.Exponential) (float64, error) {
	switch t := h.ZeroThreshold; {
	case t <= maxZeroThreshold:
		return 0, nil
	case t <= math.MaxFloat64:
		return t, nil
	case h.Zeros == 0:
		return 0, nil
	}
	return 0, errors.New("the zero threshold is not a finite number")
}

// binEdges returns the magnitudes between which a bin lies, to within edgeTolerance.
func binEdges(index int32, scale int) (lower, upper float64) {
	return math.Exp2(math.Ldexp(float64(index), -scale)), math.Exp2(math.Ldexp(float64(index)+1, -scale))
}

// alignThresholds returns two histograms with the same threshold.
func alignThresholds(a, b counts) (counts, counts) {
	// A fold may raise the threshold to the edge of a bin. The edges of the coarser histogram
	// are edges of the other one too, so this ends after three folds.
	for a.threshold != b.threshold {
		if a.threshold < b.threshold {
			a = a.fold(b.threshold)
		} else {
			b = b.fold(a.threshold)
		}
	}
	return a, b
}

// fold raises the threshold to at least t, and moves the bins that begin below it into the
// zeros. Nobody knows which values of a bin around t lie below t, so the threshold becomes the
// upper edge of that bin.
func (c counts) fold(t float64) counts {
	c.threshold = t
	move := func(bins []sketch.ExponentialBin) []sketch.ExponentialBin {
		return slices.DeleteFunc(slices.Clone(bins), func(b sketch.ExponentialBin) bool {
			lower, upper := binEdges(b.Index, c.scale)
			if lower >= t*(1-edgeTolerance) {
				return false
			}
			if upper*(1-edgeTolerance) > t {
				c.threshold = max(c.threshold, min(upper*(1+edgeTolerance/4), math.MaxFloat64))
			}
			c.zeros += b.Count
			return true
		})
	}
	c.negative = move(c.negative)
	c.positive = move(c.positive)
	return c
}
