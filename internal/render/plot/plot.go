// Package plot draws query results as SVG and as text for a terminal. A Series shows the median
// with its certified interval, the interquartile range (p25 to p75) and p99 over time. A Histogram
// shows one distribution, and a Heatmap shows the distribution over time. Lines compare one quantile
// or the rate among groups, a Week shows a quantile by weekday and hour, and a Sparkline fits a table cell.
//
// A chart shows exactly the query result. No point is averaged, interpolated or omitted, and gaps
// in the data are marked. The same input and options always produce the same bytes.
//
// Metric and node names are untrusted. An SVG is always valid XML without scripts or external
// references, and names cannot send control sequences to a terminal.
//
// The caller runs the query and chooses its step. Step suggests a suitable one.
package plot

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Quantiles returns the quantiles that a query must request for its result to be drawn as a Series.
func Quantiles() []float64 { return []float64{0.25, 0.5, 0.75, 0.99} }

// Series holds the quantiles of one metric over time. Points are sorted by time and do not overlap.
// A step without a point has no data.
type Series struct {
	Metric string
	Span   window.Span // range of the time axis
	Step   window.Width
	Zone   window.Zone // steps of a day or more are aligned to the days of this time zone
	Unit   Unit        // unit shown with the values in an SVG
	Points []Point
}

// Point holds the query result for one step.
type Point struct {
	Span   window.Span
	Count  uint64
	Lower  sketch.Estimate // the first quartile, p25
	Median sketch.Estimate
	Upper  sketch.Estimate // the third quartile, p75
	Tail   sketch.Estimate // the 99th percentile
}

// SeriesOf builds a Series from the result of a query. The query must have a step, request
// Quantiles, and merge all nodes. Any other result is an error.
func SeriesOf(a window.Answer, step window.Width) (Series, error) {
	s := Series{Metric: string(a.Metric), Span: a.Span, Step: step}
	if step <= 0 {
		return Series{}, fmt.Errorf("plot %s: step is %d s, must be positive", display.EscapeUnprintable(s.Metric), int64(step))
	}
	end := a.Span.From
	for _, r := range a.Results {
		if r.Node != window.AllNodes || r.Span.From < end || r.Span.To > a.Span.To || r.Span.Empty() {
			return Series{}, fmt.Errorf("plot %s: unexpected result for node %q in %v: results must merge all nodes and be in time order", display.EscapeUnprintable(s.Metric), r.Node, r.Span)
		}
		end = r.Span.To
		p := Point{Span: r.Span, Count: r.Count}
		for i, e := range []*sketch.Estimate{&p.Lower, &p.Median, &p.Upper, &p.Tail} {
			q := Quantiles()[i]
			found, ok := r.Quantile(q)
			if !ok {
				return Series{}, fmt.Errorf("plot %s: the result lacks the quantile %v for the span %v", display.EscapeUnprintable(s.Metric), q, r.Span)
			}
			if found.Empty {
				return Series{}, fmt.Errorf("plot %s: no values in %v", display.EscapeUnprintable(s.Metric), r.Span)
			}
			*e = found
		}
		s.Points = append(s.Points, p)
	}
	return s, nil
}

// stepCount returns the number of steps on the time axis.
func (s Series) stepCount() int {
	if s.Span.Empty() {
		return 0
	}
	return s.stepIndexAt(s.Span.To-1) + 1
}

// stepBoundaries returns the division of time into the steps of the series.
func (s Series) stepBoundaries() window.Steps {
	return window.Query{Step: s.Step.Duration(), Zone: s.Zone}.Steps(nil)
}

// stepIndexAt returns the index of the step that contains time t.
func (s Series) stepIndexAt(t int64) int {
	return int(s.stepBoundaries().Number(t) - s.stepBoundaries().Number(s.Span.From))
}

// stepIndexOf returns the index of the first time step that a point covers.
func (s Series) stepIndexOf(p Point) int {
	// Use the middle of the step. Its start may be UTC midnight, which is the previous day in some zones.
	return s.stepIndexAt(p.Span.From + min(int64(s.Step), p.Span.Seconds())/2)
}

// splitPoints separates the points that are drawn from those whose median has neither bound, as in
// histograms without buckets. A curve through the latter would look like a measurement.
func (s Series) splitPoints() (drawn, unknown []Point) {
	for _, p := range s.Points {
		if p.Median.OpenBelow && p.Median.OpenAbove {
			unknown = append(unknown, p)
		} else {
			drawn = append(drawn, p)
		}
	}
	return drawn, unknown
}

// contiguousRuns splits points into groups of consecutive steps without gaps.
func contiguousRuns(points []Point) [][]Point {
	var runs [][]Point
	for i, p := range points {
		if i == 0 || points[i-1].Span.To != p.Span.From {
			runs = append(runs, nil)
		}
		last := len(runs) - 1
		runs[last] = append(runs[last], p)
	}
	return runs
}

// emptySpans returns the spans without data, including any at either end of the time axis.
func (s Series) emptySpans() []window.Span {
	var gaps []window.Span
	end := s.Span.From
	for _, p := range s.Points {
		if p.Span.From > end {
			gaps = append(gaps, window.Span{From: end, To: p.Span.From})
		}
		end = p.Span.To
	}
	if end < s.Span.To {
		gaps = append(gaps, window.Span{From: end, To: s.Span.To})
	}
	return gaps
}

// openEndHeadroom is the extra space above an estimate that has no upper bound. It is a fraction of
// the estimate, and leaves room for the arrow that marks such an estimate.
const openEndHeadroom = 0.1

// highestDrawnQuantile returns the highest quantile that is drawn: p99 if withP99 is true,
// otherwise p75.
func (p Point) highestDrawnQuantile(withP99 bool) sketch.Estimate {
	if withP99 {
		return p.Tail
	}
	return p.Upper
}

// medianInterval returns the certified interval of the median. An unbounded end is infinite.
func (p Point) medianInterval() (lower, upper float64) {
	lower, upper = p.Median.Lower.Float64(), p.Median.Upper.Float64()
	if p.Median.OpenBelow {
		lower = math.Inf(-1)
	}
	if p.Median.OpenAbove {
		upper = math.Inf(1)
	}
	return lower, upper
}

// notes returns the warnings about steps that are not drawn, or drawn too low.
func (s Series) notes(withP99 bool) (notes []string) {
	drawn, unknown := s.splitPoints()
	if len(unknown) > 0 {
		steps := formatCount(uint64(len(unknown)), "step")
		notes = append(notes, fmt.Sprintf("the median is unknown in %s, and not drawn: the senders' histograms need buckets", steps))
	}

	if note := unboundedQuantileNote(drawn, withP99); note != "" {
		notes = append(notes, note)
	}
	return notes
}

// unboundedQuantileNote returns a warning that a quantile may be higher than drawn, because it has
// no upper bound. The warning names the lowest such quantile. It is "" if all quantiles are
// bounded.
func unboundedQuantileNote(points []Point, withP99 bool) string {
	names := []string{"p25", "the median", "p75", "p99"}
	if !withP99 {
		names = names[:3]
	}
	for i, name := range names {
		steps, least := uint64(0), sketch.Estimate{}
		for _, p := range points {
			if e := [...]sketch.Estimate{p.Lower, p.Median, p.Upper, p.Tail}[i]; e.OpenAbove {
				if steps++; steps == 1 || e.Lower.Cmp(least.Lower) < 0 || e.Lower == least.Lower && !e.AboveLower {
					least = e
				}
			}
		}
		if steps > 0 {
			return fmt.Sprintf("%s is %s in %s, and may be higher than drawn", name, display.Range(least), formatCount(steps, "step"))
		}
	}
	return ""
}

// axisValues returns all values that the value axis must cover.
func (s Series) axisValues(withP99 bool) []float64 {
	values := make([]float64, 0, 6*len(s.Points))
	for _, p := range s.Points {
		values = append(values, p.Lower.Float64(), p.Median.Float64(), p.Upper.Float64())
		if !p.Median.OpenBelow {
			values = append(values, p.Median.Lower.Float64())
		}
		if !p.Median.OpenAbove {
			values = append(values, p.Median.Upper.Float64())
		}
		if withP99 {
			values = append(values, p.Tail.Float64())
		}
		if top := p.highestDrawnQuantile(withP99); top.OpenAbove {
			v := top.Float64()
			values = append(values, min(v+math.Abs(v)*openEndHeadroom, math.MaxFloat64))
		}
	}
	return values
}

// description returns a text alternative for the chart, for screen readers.
func (s Series) description(o SVGOptions) string {
	var b strings.Builder
	parts := "Median, middle half (p25 to p75) and p99"
	if o.NoTail {
		parts = "Median and middle half (p25 to p75)"
	}
	fmt.Fprintf(&b, "%s of %s, %s: ", parts, display.EscapeUnprintable(s.Metric), s.caption(o.Zone))
	if len(s.Points) == 0 {
		b.WriteString("no data.")
		return b.String()
	}
	lowest, highest := s.Points[0].Median, s.Points[0].Median
	for _, p := range s.Points {
		if p.Median.Value.Cmp(lowest.Value) < 0 {
			lowest = p.Median
		}
		if p.Median.Value.Cmp(highest.Value) > 0 {
			highest = p.Median
		}
	}
	last := s.Points[len(s.Points)-1].Median
	fmt.Fprintf(&b, "the median moves between %s and %s; at last it is %s", formatFullValue(lowest), formatFullValue(highest), formatFullValue(last))
	if !last.OpenBelow && !last.OpenAbove {
		fmt.Fprintf(&b, ", and certainly in [%v, %v]", last.Lower, last.Upper)
	}
	for _, note := range s.notes(!o.NoTail) {
		b.WriteString("; " + note)
	}
	b.WriteString(".")
	return b.String()
}

// formatFullValue formats the value of e with all its digits. If e is unbounded, it describes the
// interval instead.
func formatFullValue(e sketch.Estimate) string {
	if e.OpenBelow || e.OpenAbove {
		return display.Range(e)
	}
	return e.Value.String()
}

// caption describes the time span, the step, the number of steps with data and the number of
// values.
func (s Series) caption(zone *time.Location) string {
	const layout = "2006-01-02 15:04:05 -0700"
	from, to := time.Unix(s.Span.From, 0).In(zone), time.Unix(s.Span.To, 0).In(zone)
	var count uint64
	for _, p := range s.Points {
		count += p.Count
	}
	return fmt.Sprintf("%s to %s, %d of %d steps of %v have data, %s",
		from.Format(layout), to.Format(layout), len(s.Points), s.stepCount(), s.Step, formatCount(count, "value"))
}

// formatCount formats n followed by a noun, which gets a plural "s" unless n is 1.
func formatCount(n uint64, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return display.GroupThousands(strconv.FormatUint(n, 10)) + " " + noun
}

// truncateRunes truncates s to at most limit characters, the last of which is then an ellipsis.
func truncateRunes(s string, limit int) string {
	runes := []rune(s)
	if len(runes) <= limit {
		return s
	}
	return string(runes[:max(0, limit-1)]) + "…"
}

// snapToInteger rounds x if it is within 1e-9 of an integer. This removes the rounding error of a
// logarithm.
func snapToInteger(x float64) float64 {
	if r := math.Round(x); math.Abs(x-r) < 1e-9 {
		return r
	}
	return x
}
