package plot

import (
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
)

// Scale selects a linear or logarithmic value axis.
type Scale uint8

const (
	// Auto selects Log if all values have the same sign and span more than three decades, and
	// Linear otherwise.
	Auto Scale = iota
	// Linear draws equal differences at equal distances.
	Linear
	// Log draws equal ratios at equal distances. It falls back to Linear if the values include zero
	// or have mixed signs.
	Log
)

// autoLogDecades is the range, in decades, above which Auto selects Log. At three decades, a linear
// chart draws the smallest value a third of a pixel above zero.
const autoLogDecades = 3

// valueAxis maps values to heights from 0 at the bottom to 1 at the top.
type valueAxis struct {
	isLogarithmic     bool
	isNegativeLogAxis bool // set only for a logarithmic axis, if all its values are negative
	// lo and hi are the ends of the axis. A logarithmic axis stores their base-10 logarithms.
	lo, hi float64
	// binaryScaleExponent prevents overflow on a linear axis. Values are multiplied by
	// 2^binaryScaleExponent before they are subtracted.
	binaryScaleExponent int
	ticks               []valueTick
}

type valueTick struct {
	height float64 // height on the axis, from 0 to 1
	label  string
	value  float64 // value at the tick; set only on a linear axis
}

// newValueAxis returns an axis that covers all values. It has round ends and approximately the
// requested number of round ticks.
func newValueAxis(values []float64, s Scale, ticks int) valueAxis {
	if len(values) == 0 {
		values = []float64{0}
	}
	lo, hi := slices.Min(values), slices.Max(values)
	if oneSign := lo > 0 || hi < 0; oneSign && s != Linear {
		near0, far := math.Log10(min(math.Abs(lo), math.Abs(hi))), math.Log10(max(math.Abs(lo), math.Abs(hi)))
		if s == Log || snapToInteger(far-near0) > autoLogDecades {
			return logAxis(snapToInteger(near0), snapToInteger(far), hi < 0, ticks)
		}
	}
	return linearAxis(lo, hi, ticks)
}

func logAxis(near0, far float64, negative bool, ticks int) valueAxis {
	a := valueAxis{isLogarithmic: true, isNegativeLogAxis: negative, lo: math.Floor(near0), hi: math.Ceil(far)}
	if a.lo == a.hi {
		a.hi++
	}
	every := max(1, int(math.Ceil((a.hi-a.lo)/float64(max(ticks, 2)))))
	for d := int(a.lo); d <= int(a.hi); d++ {
		if d%every != 0 {
			continue
		}
		at := (float64(d) - a.lo) / (a.hi - a.lo)
		label := powerOfTenLabel(1, d)
		if negative {
			at, label = 1-at, "-"+label
		}
		a.ticks = append(a.ticks, valueTick{height: at, label: label})
	}
	return a
}

// powerOfTenLabel formats digit·10^exponent.
func powerOfTenLabel(digit float64, exponent int) string {
	if -4 <= exponent && exponent <= 8 {
		return formatDecimal(timesPowerOfTen(digit, exponent), max(0, -exponent))
	}
	return formatDecimal(digit, 0) + "e" + strconv.Itoa(exponent)
}

// linearAxis returns an axis with ticks at the multiples of 1, 2 or 5 times a power of ten.
func linearAxis(lo, hi float64, ticks int) valueAxis {
	if lo == hi {
		// All values are equal. Widen the range so that they appear in the middle.
		around := math.Abs(lo) / 10
		if lo == 0 {
			around = 1
		}
		lo, hi = lo-around, hi+around
		lo, hi = max(lo, -math.MaxFloat64), min(hi, math.MaxFloat64)
	}
	// Widen an extremely narrow range, because its ticks could not be formatted exactly as
	// decimals.
	if hi-lo < 1e-290 {
		lo, hi = min(lo, -1e-290), max(hi, 1e-290)
	}
	// Halve before subtracting, because hi-lo could overflow.
	step := (hi/2 - lo/2) / float64(max(ticks, 2)) * 2
	// With a smaller step, adjacent ticks would round to the same float64.
	step = max(step, max(math.Abs(lo), math.Abs(hi))*1e-14)
	exponent := int(math.Floor(snapToInteger(math.Log10(step))))
	times := 10.0
	for _, t := range []float64{1, 2, 5} {
		if timesPowerOfTen(t, exponent) >= step*(1-1e-9) {
			times = t
			break
		}
	}
	unit := timesPowerOfTen(times, exponent)
	first, last := math.Floor(lo/unit), math.Ceil(hi/unit)
	a := valueAxis{lo: timesPowerOfTen(first*times, exponent), hi: timesPowerOfTen(last*times, exponent)}
	_, e := math.Frexp(max(math.Abs(a.lo), math.Abs(a.hi)))
	a.binaryScaleExponent = -e - 1
	for k := first; k <= last; k++ {
		v := timesPowerOfTen(k*times, exponent)
		a.ticks = append(a.ticks, valueTick{a.heightOf(v), a.tickLabel(v, exponent), v})
	}
	return a
}

// timesPowerOfTen returns n·10^e, clamped to the finite range of float64.
func timesPowerOfTen(n float64, e int) float64 {
	v := n * math.Pow10(e)
	if e < 0 {
		v = n / math.Pow10(-e) // dividing rounds only once: 3/10 is 0.3, but 3·0.1 is not
	}
	return min(max(v, -math.MaxFloat64), math.MaxFloat64)
}

// tickLabel formats the value of a tick, with its digits down to the place 10^exponent.
func (a valueAxis) tickLabel(v float64, exponent int) string {
	far := max(math.Abs(a.lo), math.Abs(a.hi))
	switch {
	case v == 0:
		return "0"
	case far <= 1e9 && exponent >= -6:
		return formatDecimal(v, max(0, -exponent))
	}
	digits := int(snapToInteger(math.Floor(snapToInteger(math.Log10(math.Abs(v)))))) - exponent
	text := strconv.FormatFloat(v, 'e', max(0, digits), 64)
	mantissa, power, _ := strings.Cut(text, "e")
	if strings.Contains(mantissa, ".") {
		mantissa = strings.TrimRight(strings.TrimRight(mantissa, "0"), ".")
	}
	n, err := strconv.Atoi(power)
	if err != nil {
		return text // unreachable: FormatFloat always writes a numeric exponent
	}
	return mantissa + "e" + strconv.Itoa(n)
}

// formatDecimal formats v with the given number of decimal places and thousands separators.
func formatDecimal(v float64, decimals int) string {
	text := strconv.FormatFloat(math.Abs(v), 'f', decimals, 64)
	whole, fraction, dot := strings.Cut(text, ".")
	whole = display.GroupThousands(whole)
	if dot {
		whole += "." + fraction
	}
	if v < 0 {
		return "-" + whole
	}
	return whole
}

// heightOf returns the height of v on the axis, clamped to [0, 1].
func (a valueAxis) heightOf(v float64) float64 {
	var h float64
	switch {
	case math.IsInf(v, 0):
		h = v // the result is clamped to [0, 1] before it is returned
	case a.isLogarithmic:
		h = (math.Log10(math.Abs(v)) - a.lo) / (a.hi - a.lo)
		if a.isNegativeLogAxis {
			h = 1 - h
		}
	default:
		lo, hi := math.Ldexp(a.lo, a.binaryScaleExponent), math.Ldexp(a.hi, a.binaryScaleExponent)
		h = (math.Ldexp(v, a.binaryScaleExponent) - lo) / (hi - lo)
	}
	return min(max(h, 0), 1)
}
