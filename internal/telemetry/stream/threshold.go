package stream

import (
	"errors"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The zero bucket of an exponential histogram counts the values whose magnitude is at most the zero
// threshold. To limit the number of bins, Prometheus' Go client raises the threshold and moves the
// bins below it into the zero bucket. This must not be mistaken for a restart, so two points are
// converted to a common threshold before they are subtracted.

const (
	// maxZeroThreshold is the largest zero threshold that is treated as exactly 0. It is
	// Prometheus' default threshold; the OpenTelemetry SDKs use 0.
	maxZeroThreshold = 0x1p-128

	// edgeTolerance is the largest relative difference at which a zero threshold is considered
	// equal to a bin edge. Most edges are irrational, and programs round them differently.
	edgeTolerance = 0x1p-48
)

// zeroThreshold returns the zero threshold of a histogram, or 0 if it is at most maxZeroThreshold.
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

// binEdges returns the lower and upper magnitude of an exponential bin, accurate to edgeTolerance.
func binEdges(index int32, scale int) (lower, upper float64) {
	return math.Exp2(math.Ldexp(float64(index), -scale)), math.Exp2(math.Ldexp(float64(index)+1, -scale))
}

// alignZeroThresholds converts two histograms to a common zero threshold.
func alignZeroThresholds(a, b histogram) (histogram, histogram) {
	// Raise the lower threshold until both are equal. A threshold may overshoot to the next bin
	// edge, and the other threshold must then follow. The loop ends within three iterations,
	// because the finer histogram has every edge of the coarser histogram.
	for a.zeroThreshold != b.zeroThreshold {
		if a.zeroThreshold < b.zeroThreshold {
			a = a.raiseZeroThreshold(b.zeroThreshold)
		} else {
			b = b.raiseZeroThreshold(a.zeroThreshold)
		}
	}
	return a, b
}

// raiseZeroThreshold raises the zero threshold to at least t, and moves the bins that begin below t
// into the zero bucket. A bin that contains t cannot be split, so the threshold becomes the upper
// edge of that bin.
func (h histogram) raiseZeroThreshold(t float64) histogram {
	h.zeroThreshold = t
	move := func(bins []sketch.ExponentialBin) []sketch.ExponentialBin {
		return slices.DeleteFunc(slices.Clone(bins), func(b sketch.ExponentialBin) bool {
			lower, upper := binEdges(b.Index, h.scale)
			if lower >= t*(1-edgeTolerance) {
				return false
			}
			if upper*(1-edgeTolerance) > t {
				h.zeroThreshold = max(h.zeroThreshold, min(upper*(1+edgeTolerance/4), math.MaxFloat64))
			}
			h.zeroCount += b.Count
			return true
		})
	}
	h.negativeBins = move(h.negativeBins)
	h.positiveBins = move(h.positiveBins)
	return h
}
