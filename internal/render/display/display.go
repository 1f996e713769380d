// Package display formats estimates for people, so that tables, plots and the web UI agree.
//
// An unbounded ("open") end of an interval is written as "inf" or "-inf", or in words. The
// placeholder that sketch.Estimate holds for it is never shown.
package display

import (
	"math"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// wideRelativeError is the relative error above which an interval counts as wide. It exceeds
	// the error of a sketch at any supported precision.
	wideRelativeError = 0.025

	// wideRoundingTolerance is the largest relative change allowed when rounding an estimate that
	// has a wide interval. Without this limit, the estimate 1.4 in (1, 2.5] would be shown as 1.
	wideRoundingTolerance = 0.002
)

// Value formats the estimate with few digits. If its interval is unbounded, it returns words such
// as "above 10".
func Value(e sketch.Estimate) string {
	if e.OpenBelow || e.OpenAbove {
		return Range(e)
	}
	lower, upper := e.Lower, e.Upper
	if e.MaxRelativeError > wideRelativeError && (lower.Cmp(sketch.Number{}) >= 0 || upper.Cmp(sketch.Number{}) <= 0) {
		v := e.Value.Float64()
		if near, err := sketch.Float(v - math.Abs(v)*wideRoundingTolerance); err == nil && near.Cmp(lower) > 0 {
			lower = near
		}
		if near, err := sketch.Float(v + math.Abs(v)*wideRoundingTolerance); err == nil && near.Cmp(upper) < 0 {
			upper = near
		}
	}
	return e.Value.Within(lower, upper)
}

// Rounded is the value of an estimate as people see it.
type Rounded struct {
	Text    string
	Number  sketch.Number // the number that Text shows, unless IsRange is set
	IsRange bool          // Text describes an unbounded interval in words
}

// Round returns the text of Value with its number, for a bound or a ratio that must agree with that text.
func Round(e sketch.Estimate) Rounded {
	r := Rounded{Text: Value(e), IsRange: e.OpenBelow || e.OpenAbove}
	if !r.IsRange {
		r.Number, _ = sketch.ParseNumber(r.Text) // cannot fail; rounding to decimal digits goes through text
	}
	return r
}

// Lower formats the lower bound of e, rounded down, or "-inf".
func Lower(e sketch.Estimate) string {
	if e.OpenBelow {
		return "-inf"
	}
	return e.Lower.Rounded(-1)
}

// Upper formats the upper bound of e, rounded up, or "inf".
func Upper(e sketch.Estimate) string {
	if e.OpenAbove {
		return "inf"
	}
	return e.Upper.Rounded(1)
}

// Range returns the interval of e: "5 to 10", "above 10", "at least 42", "at most 0.005" or
// "unknown". It rounds like WithShortBounds.
func Range(e sketch.Estimate) string {
	e = WithShortBounds(e)
	return Between(Lower(e), Upper(e), e.AboveLower)
}

// Between describes an interval in words, such as "5 to 10", given its formatted bounds.
func Between(lower, upper string, lowerExcluded bool) string {
	switch {
	case lower == "-inf" && upper == "inf":
		return "unknown"
	case lower == "-inf":
		return "at most " + upper
	case upper == "inf" && lowerExcluded:
		return "above " + lower
	case upper == "inf":
		return "at least " + lower
	}
	return lower + " to " + upper
}

// Extremes formats the minimum and the maximum. An inexact minimum is shown as "at least 4", and an
// inexact maximum as "at most 10". If that bound is infinite, the function Range formats the
// interval instead.
func Extremes(x *window.Extremes) (least, greatest string) {
	word := func(e sketch.Estimate, open bool, bound string) string {
		switch {
		case e.Exact:
			return e.Value.Rounded(0)
		case open:
			return Range(e)
		}
		return bound
	}
	return word(x.Min, x.Min.OpenBelow, "at least "+Lower(x.Min)), word(x.Max, x.Max.OpenAbove, "at most "+Upper(x.Max))
}

// Interval formats the value and bounds of i with the functions Value, Lower and Upper.
func Interval(i window.Interval) (value, lower, upper string) {
	texts := i.Rounded()
	if math.IsInf(i.Value, 0) {
		return texts[0], texts[1], texts[2]
	}
	var e sketch.Estimate
	var errBelow, errAbove error
	e.Value, _ = sketch.Float(i.Value)
	e.Lower, errBelow = sketch.Float(i.Lower)
	e.Upper, errAbove = sketch.Float(i.Upper)
	e.OpenBelow, e.OpenAbove = errBelow != nil, errAbove != nil
	return Value(e), Lower(e), Upper(e)
}

// MedianBounds describes where the median could lie if the missing nodes had reported. The result
// is "from 5 to 10", "at or above 10", "at or below 0.005" or "anywhere". The completeness c must
// include these bounds. The callback formats a bound, rounding down for -1 and up for 1.
func MedianBounds(c *window.Completeness, number func(n sketch.Number, towards int) string) string {
	switch {
	case c.OpenBelow && c.OpenAbove:
		return "anywhere"
	case c.OpenBelow:
		return "at or below " + number(c.Upper, 1)
	case c.OpenAbove:
		return "at or above " + number(c.Lower, -1)
	}
	return "from " + number(c.Lower, -1) + " to " + number(c.Upper, 1)
}

// Labels formats labels as name="value" pairs, as in a selector. Label values are printable,
// so Go's quoting equals the selector's.
func Labels(labels []window.Label) string {
	return strings.Join(lists.Map(labels, func(l window.Label) string { return l.Name + "=" + strconv.Quote(l.Value) }), ",")
}
