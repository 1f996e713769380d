package comparecmd

import (
	"encoding/json"
	"errors"
	"math"
	"math/big"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// valueWithInterval is a value computed from estimates, with bounds that are certain to contain the
// true value.
type valueWithInterval struct {
	value, lower, upper bigNumber
}

// bigNumber is a high-precision value or bound of an interval. It has enough bits for the exact
// difference of any two float64 values. An open bound is represented by infinity.
type bigNumber struct{ *big.Float }

const (
	// exactBits is enough precision for the exact sum of the largest and the smallest float64.
	exactBits = 2200
	// quotientBits is enough precision for all printed digits of a ratio.
	quotientBits = 128
)

// toBigFloat converts n without rounding.
func toBigFloat(n sketch.Number) *big.Float {
	x := new(big.Float).SetPrec(exactBits)
	if i, whole := n.Int64(); whole {
		return x.SetInt64(i)
	}
	return x.SetFloat64(n.Float64())
}

// exactBounds returns the bounds of an estimate without rounding. An open bound is infinite.
func exactBounds(e sketch.Estimate) (lower, upper *big.Float) {
	lower, upper = toBigFloat(e.Lower), toBigFloat(e.Upper)
	if e.OpenBelow {
		lower.SetInf(true)
	}
	if e.OpenAbove {
		upper.SetInf(false)
	}
	return lower, upper
}

// intervalOf returns the value and the bounds of e, or nil if it is Empty.
func intervalOf(e sketch.Estimate) *valueWithInterval {
	if e.Empty {
		return nil
	}
	lower, upper := exactBounds(e)
	return &valueWithInterval{bigNumber{toBigFloat(e.Value)}, bigNumber{lower}, bigNumber{upper}}
}

// difference returns current minus base, with bounds that hold for any values in the two intervals.
func difference(current, base sketch.Estimate) *valueWithInterval {
	minus := func(x, y *big.Float) bigNumber { return bigNumber{new(big.Float).SetPrec(exactBits).Sub(x, y)} }
	currentLower, currentUpper := exactBounds(current)
	baseLower, baseUpper := exactBounds(base)
	return &valueWithInterval{
		value: minus(toBigFloat(current.Value), toBigFloat(base.Value)),
		lower: minus(currentLower, baseUpper),
		upper: minus(currentUpper, baseLower),
	}
}

// ratio returns current divided by base, or nil if the base's interval contains 0.
func ratio(current, base sketch.Estimate) *valueWithInterval {
	var zero sketch.Number
	if base.Lower.Cmp(zero) <= 0 && base.Upper.Cmp(zero) >= 0 {
		return nil
	}
	by := func(x, y *big.Float, mode big.RoundingMode) *big.Float {
		return new(big.Float).SetPrec(quotientBits).SetMode(mode).Quo(x, y)
	}
	r := &valueWithInterval{value: bigNumber{by(toBigFloat(current.Value), toBigFloat(base.Value), big.ToNearestEven)}}
	currentLower, currentUpper := exactBounds(current)
	baseLower, baseUpper := exactBounds(base)
	// The divisor does not change sign, so the extreme ratios are among the four pairs of bounds.
	for _, x := range []*big.Float{currentLower, currentUpper} {
		for _, y := range []*big.Float{baseLower, baseUpper} {
			if x.IsInf() && y.IsInf() {
				continue // infinity divided by infinity is undefined; the other pairs of bounds give the extremes
			}
			if low := by(x, y, big.ToNegativeInf); r.lower.Float == nil || low.Cmp(r.lower.Float) < 0 {
				r.lower = bigNumber{low}
			}
			if high := by(x, y, big.ToPositiveInf); r.upper.Float == nil || high.Cmp(r.upper.Float) > 0 {
				r.upper = bigNumber{high}
			}
		}
	}
	return r
}

// isExact reports whether the interval contains a single number that can be printed without
// rounding.
func (i *valueWithInterval) isExact() bool {
	_, whole := i.lower.integerText()
	return i.lower.Cmp(i.upper.Float) == 0 && (whole || i.lower.round(-1) == i.upper.round(1))
}

// estimate returns i for a table for people. The result is Empty if i is nil.
func (i *valueWithInterval) estimate() sketch.Estimate {
	if i == nil {
		return sketch.Estimate{Empty: true}
	}
	return querycmd.EstimateOf(i.value.real(0), i.lower.real(-1), i.upper.real(1))
}

// isOpen reports whether either bound is infinite.
func (i *valueWithInterval) isOpen() bool { return i.lower.IsInf() || i.upper.IsInf() }

// valueText formats the value. In table output, an open interval is described in words instead.
func (i *valueWithInterval) valueText(o *cli.Output) string {
	if i.isOpen() && o.Format == "table" {
		return display.Between(i.lower.text(o, -1), i.upper.text(o, 1), false)
	}
	return i.value.text(o, 0)
}

// boundText returns the cell for the BOUND column. In CSV it is empty unless the interval is open.
func (i *valueWithInterval) boundText(o *cli.Output) string {
	switch {
	case i.isOpen():
		return querycmd.OpenBound
	case o.Format == "csv":
		return ""
	case i.isExact():
		return "exact"
	}
	return "interval"
}

// round converts x to a float64, which is infinite on overflow. The parameter towards selects the
// rounding: -1 rounds down, 1 up, and 0 to the nearest float64.
func (x bigNumber) round(towards int) float64 {
	v, off := x.Float64()
	switch {
	case towards < 0 && off == big.Above:
		return math.Nextafter(v, math.Inf(-1))
	case towards > 0 && off == big.Below:
		return math.Nextafter(v, math.Inf(1))
	}
	return v
}

// real rounds x like round, but keeps all digits of an integer.
func (x bigNumber) real(towards int) sketch.Real {
	if i, accuracy := x.Int64(); accuracy == big.Exact && x.IsInt() {
		return sketch.Int(i).Real()
	}

	n, err := sketch.Float(x.round(towards))
	if err != nil {
		return sketch.Inf(x.Sign())
	}
	return n.Real()
}

// integerText formats x as an integer with all its digits. It returns false unless x is an integer
// of at most 64 bits. That size fits the difference of any two int64 values.
func (x bigNumber) integerText() (string, bool) {
	if x.IsInf() {
		return "", false
	}
	i, off := x.Int(nil)
	return i.String(), off == big.Exact && i.BitLen() <= 64
}

// text formats x like cli.Output.Number. It returns "" if x overflows a float64.
func (x bigNumber) text(o *cli.Output, towards int) string {
	if x.IsInf() {
		return sketch.Inf(x.Sign()).String()
	}
	if text, whole := x.integerText(); whole {
		return text
	}
	n, err := sketch.Float(x.round(towards))
	if err != nil {
		return ""
	}
	return o.Number(n, towards)
}

// json encodes x like a sketch.Number. Integers beyond 2^53 become strings, because many JSON
// parsers would round them. A value that overflows a float64 becomes null.
func (x bigNumber) json(towards int) (json.RawMessage, error) {
	if x.IsInf() {
		return sketch.Inf(x.Sign()).MarshalJSON()
	}
	if text, whole := x.integerText(); whole {
		if x.Cmp(big.NewFloat(1<<53)) > 0 || x.Cmp(big.NewFloat(-1<<53)) < 0 {
			text = `"` + text + `"`
		}
		return json.RawMessage(text), nil
	}
	n, err := sketch.Float(x.round(towards))
	if err != nil {
		return json.RawMessage("null"), nil
	}
	return n.MarshalJSON()
}

// MarshalJSON encodes the value, the bounds, and whether the interval is exact or open.
func (i *valueWithInterval) MarshalJSON() ([]byte, error) {
	value, err1 := i.value.json(0)
	lower, err2 := i.lower.json(-1)
	upper, err3 := i.upper.json(1)
	if err := errors.Join(err1, err2, err3); err != nil {
		return nil, err
	}
	return json.Marshal(struct {
		Value json.RawMessage `json:"value"`
		Lower json.RawMessage `json:"lower"`
		Upper json.RawMessage `json:"upper"`
		Exact bool            `json:"exact"`

		OpenBelow bool `json:"open_below,omitempty"`
		OpenAbove bool `json:"open_above,omitempty"`
	}{value, lower, upper, i.isExact(), i.lower.IsInf(), i.upper.IsInf()})
}
