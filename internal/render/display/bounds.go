package display

import (
	"math"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// A rounded bound has at least minBoundDigits significant digits. A narrow interval gets more, up
	// to maxBoundDigits, so that rounding adds at most maxWidening of its width. A smaller maxWidening
	// gives longer numbers, and a larger one hides how precise an estimate is.
	minBoundDigits = 3
	maxBoundDigits = 7
	maxWidening    = 0.5

	// exactBoundDigits is the number of digits around an exact float, whose interval has no width.
	exactBoundDigits = 4

	// negligibleRatio is the ratio to the other bound below which a bound is shown as 0.
	negligibleRatio = 1e-6
)

// RoundOutwards returns an interval that contains [lower, upper], and whose ends have few digits.
func RoundOutwards(lower, upper sketch.Number) (below, above sketch.Number) {
	if lower == upper {
		if _, isInteger := lower.Int64(); isInteger {
			return lower, upper
		}
		return roundTowards(lower, exactBoundDigits, -1), roundTowards(upper, exactBoundDigits, 1)
	}

	lo, hi := lower.Float64(), upper.Float64()
	if lo > 0 && lo < hi*negligibleRatio {
		lower = sketch.Number{}
	}
	if hi < 0 && hi > lo*negligibleRatio {
		upper = sketch.Number{}
	}

	for digits := minBoundDigits; digits <= maxBoundDigits; digits++ {
		below, above = roundTowards(lower, digits, -1), roundTowards(upper, digits, 1)
		widening := (lo - below.Float64()) + (above.Float64() - hi)
		if widening <= maxWidening*(hi-lo) {
			break
		}
	}
	return below, above
}

// roundTowards rounds n to a number of significant digits: down for the direction -1, and up for 1. It
// returns n if no such Number exists.
func roundTowards(n sketch.Number, digits, direction int) sketch.Number {
	v := n.Float64()
	mantissa, power, _ := strings.Cut(strconv.FormatFloat(math.Abs(v), 'e', -1, 64), "e")
	mantissa = strings.Replace(mantissa, ".", "", 1) + strings.Repeat("0", digits)

	// FormatFloat writes only digits here, so neither conversion can fail.
	leading, _ := strconv.Atoi(mantissa[:digits])
	exponent, _ := strconv.Atoi(power)
	if v < 0 {
		leading = -leading
	}

	for _, candidate := range []int{leading, leading + direction} {
		rounded, err := sketch.ParseNumber(strconv.Itoa(candidate) + "e" + strconv.Itoa(exponent-digits+1))
		if err == nil && rounded.Cmp(n) != -direction {
			return rounded
		}
	}
	return n
}

// WithShortBounds returns e with its interval rounded by RoundOutwards. An unbounded interval is
// unchanged, because its finite end is a bucket edge that the sender has chosen.
func WithShortBounds(e sketch.Estimate) sketch.Estimate {
	if !e.OpenBelow && !e.OpenAbove {
		e.Lower, e.Upper = RoundOutwards(e.Lower, e.Upper)
	}
	return e
}

// Brief is like Value, with at most three significant digits. It suits lists that show no intervals.
func Brief(e sketch.Estimate) string {
	if e.OpenBelow || e.OpenAbove {
		return Range(e)
	}
	return ThreeDigits(e.Float64())
}

// ThreeDigits formats v with at most three significant digits. Only extreme numbers get an exponent.
func ThreeDigits(v float64) string {
	text := strconv.FormatFloat(v, 'g', 3, 64)
	rounded, err := strconv.ParseFloat(text, 64)
	if size := math.Abs(rounded); err != nil || size < 1e-6 || size >= 1e15 {
		return text
	}
	return strconv.FormatFloat(rounded, 'f', -1, 64)
}
