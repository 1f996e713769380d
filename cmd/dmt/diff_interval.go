package main

import (
	"encoding/json"
	"errors"
	"math"
	"math/big"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// interval is a number computed from estimates, with the interval certain to
// hold it.
type interval struct {
	value, lower, upper end
}

// end is an exact real, or an infinity where nothing finite is certain. It is
// exact for sums of any two Numbers, which need up to 2^11 bits, and rounded in
// the direction that is safe for quotients.
type end struct{ *big.Float }

const (
	// exactBits hold the sum of the largest and the smallest float64.
	exactBits = 2200
	// quotientBits are enough for all digits of what is shown of a quotient.
	quotientBits = 128
)

// exact returns a Number without rounding.
func exact(n sketch.Number) *big.Float {
	x := new(big.Float).SetPrec(exactBits)
	if i, whole := n.Int64(); whole {
		return x.SetInt64(i)
	}
	return x.SetFloat64(n.Float64())
}

// ends returns the interval of an estimate without rounding. An open end is infinite.
func ends(e sketch.Estimate) (lower, upper *big.Float) {
	lower, upper = exact(e.Lower), exact(e.Upper)
	if e.OpenBelow {
		lower.SetInf(true)
	}
	if e.OpenAbove {
		upper.SetInf(false)
	}
	return lower, upper
}

// difference returns current minus base, whatever the two are within their
// intervals.
func difference(current, base sketch.Estimate) *interval {
	minus := func(x, y *big.Float) end { return end{new(big.Float).SetPrec(exactBits).Sub(x, y)} }
	currentLower, currentUpper := ends(current)
	baseLower, baseUpper := ends(base)
	return &interval{
		value: minus(exact(current.Value), exact(base.Value)),
		lower: minus(currentLower, baseUpper),
		upper: minus(currentUpper, baseLower),
	}
}

// ratio returns current by base, or nil where the base may be 0.
func ratio(current, base sketch.Estimate) *interval {
	var zero sketch.Number
	if base.Lower.Cmp(zero) <= 0 && base.Upper.Cmp(zero) >= 0 {
		return nil
	}
	by := func(x, y *big.Float, mode big.RoundingMode) *big.Float {
		return new(big.Float).SetPrec(quotientBits).SetMode(mode).Quo(x, y)
	}
	r := &interval{value: end{by(exact(current.Value), exact(base.Value), big.ToNearestEven)}}
	currentLower, currentUpper := ends(current)
	baseLower, baseUpper := ends(base)
	// Where the divisor has one sign the extremes are those of the corners.
	for _, x := range []*big.Float{currentLower, currentUpper} {
		for _, y := range []*big.Float{baseLower, baseUpper} {
			if x.IsInf() && y.IsInf() {
				continue // the adjacent corners give infinity and zero
			}
			if low := by(x, y, big.ToNegativeInf); r.lower.Float == nil || low.Cmp(r.lower.Float) < 0 {
				r.lower = end{low}
			}
			if high := by(x, y, big.ToPositiveInf); r.upper.Float == nil || high.Cmp(r.upper.Float) > 0 {
				r.upper = end{high}
			}
		}
	}
	return r
}

// exact tells that there is one number in the interval, and that it can be said.
func (i *interval) exact() bool {
	_, whole := i.lower.digits()
	return i.lower.Cmp(i.upper.Float) == 0 && (whole || i.lower.round(-1) == i.upper.round(1))
}

// open reports whether an end is open.
func (i *interval) open() bool { return i.lower.IsInf() || i.upper.IsInf() }

// valueText writes the value; for people, that of an open interval in words.
func (i *interval) valueText(o *cli.Output) string {
	if i.open() && o.Format == "table" {
		return display.Between(i.lower.text(o, -1), i.upper.text(o, 1), false)
	}
	return i.value.text(o, 0)
}

// bound says of people's tables whether anything is open.
func (i *interval) bound(o *cli.Output) string {
	switch {
	case i.open():
		return querycmd.OpenBound
	case o.Format == "csv":
		return ""
	case i.exact():
		return "exact"
	}
	return "interval"
}

// round returns the float64 next to x in a direction: -1 not above, 1 not below,
// 0 the nearest one. It is infinite where there is none.
func (x end) round(towards int) float64 {
	v, off := x.Float64()
	switch {
	case towards < 0 && off == big.Above:
		return math.Nextafter(v, math.Inf(-1))
	case towards > 0 && off == big.Below:
		return math.Nextafter(v, math.Inf(1))
	}
	return v
}

// digits returns an integer that a difference of two int64 can be, in full.
func (x end) digits() (string, bool) {
	if x.IsInf() {
		return "", false
	}
	i, off := x.Int(nil)
	return i.String(), off == big.Exact && i.BitLen() <= 64
}

// text writes the number as output.number does. What cannot be said is empty.
func (x end) text(o *cli.Output, towards int) string {
	if x.IsInf() {
		return sketch.Inf(x.Sign()).String()
	}
	if text, whole := x.digits(); whole {
		return text
	}
	n, err := sketch.Float(x.round(towards))
	if err != nil {
		return ""
	}
	return o.Number(n, towards)
}

// json writes a number as a Number does, a string for integers that many
// readers would round, or null.
func (x end) json(towards int) (json.RawMessage, error) {
	if x.IsInf() {
		return sketch.Inf(x.Sign()).MarshalJSON()
	}
	if text, whole := x.digits(); whole {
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

// MarshalJSON writes value, lower, upper and exact, and which ends are open.
func (i *interval) MarshalJSON() ([]byte, error) {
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
	}{value, lower, upper, i.exact(), i.lower.IsInf(), i.upper.IsInf()})
}
