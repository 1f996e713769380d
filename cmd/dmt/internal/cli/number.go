package cli

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Number formats n: rounded in a table, and in full otherwise. Interval bounds are rounded outward:
// towards is -1 for a lower bound, 1 for an upper bound, and 0 for other numbers.
func (o *Output) Number(n sketch.Number, towards int) string {
	if o.Format != "table" {
		return n.String()
	}
	return n.Rounded(towards)
}

// Estimate formats the value, lower bound and upper bound of e. In a table, the value of an open
// interval is described in words. Elsewhere an unknown value is NaN.
func (o *Output) Estimate(e sketch.Estimate) []string {
	value := e.Value.String()
	if o.Format == "table" {
		value = display.Value(e)
	} else if e.OpenBelow && e.OpenAbove {
		value = "NaN"
	}
	return []string{value, o.Edge(e.Lower, -1, e.OpenBelow), o.Edge(e.Upper, 1, e.OpenAbove)}
}

// Edge formats an interval bound, rounded outward in a table, or as "-inf" or "inf" if the bound is
// open.
func (o *Output) Edge(n sketch.Number, towards int, open bool) string {
	if open {
		return sketch.Inf(towards).String()
	}
	return o.Number(n, towards)
}

// Extremes formats a minimum and a maximum. If they are not known exactly, x holds their bounds,
// and a table marks them as inexact. Otherwise x is nil.
func (o *Output) Extremes(least, greatest sketch.Number, x *window.Extremes) (string, string) {
	switch {
	case x == nil:
		return o.Number(least, 0), o.Number(greatest, 0)
	case o.Format == "table":
		return display.Extremes(x)
	}
	return o.Edge(least, -1, x.Min.OpenBelow), o.Edge(greatest, 1, x.Max.OpenAbove)
}

// Float formats f, rounded in a table and in full otherwise. Outside a table, a non-finite value
// yields "".
func (o *Output) Float(f float64, towards int) string {
	n, err := sketch.Float(f)
	switch {
	case err == nil:
		return o.Number(n, towards)
	case o.Format == "table":
		return fmt.Sprint(f)
	}
	return ""
}

// Interval formats the value, lower bound and upper bound of i.
func (o *Output) Interval(i window.Interval) []string {
	if o.Format == "table" {
		return i.Rounded()
	}
	return []string{o.Float(i.Value, 0), o.Float(i.Lower, -1), o.Float(i.Upper, 1)}
}

// OpenInterval formats the value and bounds of i, and shows an infinite bound as an open end of the
// interval.
func (o *Output) OpenInterval(i window.Interval) []string {
	if o.Format == "table" {
		value, lower, upper := display.Interval(i)
		return []string{value, lower, upper}
	}
	return []string{o.Float(i.Value, 0), cmp.Or(o.Float(i.Lower, -1), "-inf"), cmp.Or(o.Float(i.Upper, 1), "inf")}
}

// Share formats a fraction: as a percentage in a table, and as a plain number otherwise.
func (o *Output) Share(f float64) string {
	if o.Format != "table" {
		return strconv.FormatFloat(f, 'g', -1, 64)
	}
	return strconv.FormatFloat(100*f, 'f', 2, 64) + " %"
}

// Real formats r. A table rounds fractions, but shows all digits of an integer.
func (o *Output) Real(r sketch.Real, towards int) string {
	if n, ok := r.Number(); ok {
		if _, whole := r.Int(); !whole {
			return o.Number(n, towards)
		}
	}
	return r.String()
}

// RelativeError formats a certified relative error: as a plain number in CSV, and otherwise as "exact",
// "interval" or a percentage rounded up.
func RelativeError(o *Output, e float64, exact bool) string {
	switch {
	case math.IsInf(e, 1) && o.Format == "csv":
		return ""
	case o.Format == "csv":
		return strconv.FormatFloat(e, 'g', -1, 64)
	case exact:
		return "exact"
	case math.IsInf(e, 1):
		return "interval"
	}
	percent := math.Ceil(e*100*1000) / 1000
	return strconv.FormatFloat(percent, 'f', 3, 64) + " %"
}

// Bytes formats a size: with a unit in a table, and as a plain number otherwise.
func (o *Output) Bytes(n int64) string {
	if o.Format != "table" {
		return fmt.Sprint(n)
	}
	return Size(n)
}

// Size formats a number of bytes with a binary unit, such as "1.5 MiB".
func Size(n int64) string { return display.Size(n) }

// WithThousands formats n with thousands separators.
func WithThousands(n uint64) string { return display.GroupThousands(strconv.FormatUint(n, 10)) }

// Count formats n with a noun in the right number: "1 batch", "2,000 batches".
func Count(n uint64, noun string) string {
	switch {
	case n == 1:
	case strings.HasSuffix(noun, "h"):
		noun += "es"
	default:
		noun += "s"
	}
	return WithThousands(n) + " " + noun
}
