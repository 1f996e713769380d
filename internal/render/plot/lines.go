package plot

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// MaxLines is the number of lines that a chart can tell apart.
const MaxLines = len(lineStyles)

// lineStyles follow the palette of Okabe and Ito, which remains distinct with colour blindness. The
// dashes tell similar colours apart.
var lineStyles = [...]struct{ light, dark, dashes string }{
	{"#0072b2", "#56b4e9", "none"},
	{"#d55e00", "#f58a3c", "none"},
	{"#009e73", "#2fc99a", "none"},
	{"#b5508f", "#e08fbe", "7 3"},
	{"#a37500", "#f0e442", "2 2"},
	{"#1f2328", "#e6edf3", "9 3 2 3"},
}

// legendRowPixels is the height of each name below a standalone chart.
const legendRowPixels = 18

// PerSecond is the unit of a rate.
var PerSecond = Unit{symbol: "/s"}

// Lines is a chart of one quantile, or of the rate, with a line for each of at most MaxLines groups. A
// single line of quantiles is drawn with its certified interval.
type Lines struct {
	Title string
	Span  window.Span // range of the time axis
	Step  window.Width
	Zone  window.Zone
	Unit  Unit
	Lines []Line
}

// Line holds the points of one group, sorted by time.
type Line struct {
	Name   string
	Style  int // from 0 to MaxLines-1
	Points []LinePoint
}

// LinePoint is the value of a line in one step.
type LinePoint struct {
	Span window.Span
	sketch.Estimate
}

// QuantilePoints returns a quantile of each step of a. It omits the steps in which the quantile has
// neither bound, as in histograms without buckets.
func QuantilePoints(a window.Answer, q float64) (points []LinePoint) {
	for _, r := range a.Results {
		e, ok := r.Quantile(q)
		if isUnknown := e.OpenBelow && e.OpenAbove; ok && !isUnknown {
			points = append(points, LinePoint{r.Span, e})
		}
	}
	return points
}

// RatePoints returns the values per second in each step of a, from its first value on. An empty step has
// the rate 0. Steps that end after the Unix time completeUntil are omitted, because their rate would be
// too low. So are steps that the window cuts, which may have more or less than their share of the senders' points.
func RatePoints(a window.Answer, step window.Width, completeUntil int64) (points []LinePoint) {
	add := func(span window.Span, count uint64) {
		isCut := span.Seconds() < int64(step) && (span.From == a.Span.From || span.To == a.Span.To)
		if span.To <= completeUntil && !isCut {
			rate, _ := sketch.Float(float64(count) / float64(span.Seconds())) // a step is never empty
			points = append(points, LinePoint{span, sketch.Estimate{Value: rate, Lower: rate, Upper: rate, Exact: true}})
		}
	}

	for i, r := range a.Results {
		add(r.Span, r.Count)

		next := a.Span.To
		if i+1 < len(a.Results) {
			next = a.Results[i+1].Span.From
		}
		for from := r.Span.To; from < next; from += int64(step) {
			add(window.Span{From: from, To: min(from+int64(step), next)}, 0)
		}
	}
	return points
}

// Note returns a warning if a line has points without an upper bound, and otherwise "".
func (l Lines) Note() string {
	for _, line := range l.Lines {
		if slices.ContainsFunc(line.Points, func(p LinePoint) bool { return p.OpenAbove }) {
			return "Steps with an arrow have no upper bound, and may be higher than drawn."
		}
	}
	return ""
}

// hasBand reports whether the chart shows certified intervals.
func (l Lines) hasBand() bool { return len(l.Lines) == 1 }

// steps returns the spans in which any line has a point. If lines have steps of different lengths, the
// result has the shorter ones.
func (l Lines) steps() []Point {
	var steps []Point
	for _, line := range l.Lines {
		for _, p := range line.Points {
			if span := p.Span.Intersect(l.Span); !span.Empty() {
				steps = append(steps, Point{Span: span})
			}
		}
	}

	slices.SortFunc(steps, func(a, b Point) int {
		return cmp.Or(cmp.Compare(a.Span.From, b.Span.From), cmp.Compare(a.Span.To, b.Span.To))
	})
	return slices.CompactFunc(steps, func(a, b Point) bool { return a.Span.From == b.Span.From })
}

// runs returns the parts of a line between its gaps. Each Point has the value as its median.
func (l Lines) runs(line Line) [][]Point {
	var points []Point
	for _, p := range line.Points {
		if span := p.Span.Intersect(l.Span); !span.Empty() {
			points = append(points, Point{Span: span, Median: p.Estimate})
		}
	}
	return contiguousRuns(points)
}

func (l Lines) valueAxis(o SVGOptions) valueAxis {
	var values []float64
	for _, line := range l.Lines {
		for _, p := range slices.Concat(l.runs(line)...) {
			v := p.Median.Float64()
			values = append(values, v)

			if p.Median.OpenAbove {
				values = append(values, min(v+math.Abs(v)*openEndHeadroom, math.MaxFloat64))
			} else if l.hasBand() && !p.Median.OpenBelow {
				values = append(values, p.Median.Lower.Float64(), p.Median.Upper.Float64())
			}
		}
	}

	if l.Unit.symbol == PerSecond.symbol {
		values = append(values, 0)
		if slices.Max(values) == 0 { // the axis would be centred on zero
			values = append(values, 1)
		}
	}

	a := newValueAxis(values, o.Scale, o.Height/50)
	for i, t := range a.ticks {
		a.ticks[i].label = l.Unit.Format(t.label)
	}
	return a
}

// LabelWidth is like Series.LabelWidth.
func (l Lines) LabelWidth(o SVGOptions) int {
	return longestLabelLength(l.valueAxis(o.withDefaults()).ticks)
}

// SVG renders the chart. With SVGOptions.Fluid it has no legend, because SVG cannot wrap long names. The
// page then lists them with LineSymbol.
func (l Lines) SVG(o SVGOptions) []byte {
	o = o.withDefaults()
	frame := Series{Metric: l.Title, Span: l.Span, Step: l.Step, Zone: l.Zone, Points: l.steps()}
	d := &svgBuilder{Series: frame, opts: o, axis: l.valueAxis(o)}

	d.computePlotArea()
	d.top = 10
	if !o.Fluid {
		d.top = 40
		d.opts.Height += legendRowPixels * len(l.Lines)
	}

	d.writeHeader(l.description(o.Zone))
	d.printf("<style>%s</style>\n", lineCSS())
	d.drawGaps()
	d.drawMarkedSpan()
	d.drawAxes()
	d.drawStretchedToWidth(func() {
		for _, line := range slices.Backward(l.Lines) { // the first line is on top
			l.drawLine(d, line)
		}
	})

	if !o.Fluid {
		d.drawTitle()
		l.drawLegend(d)
	}
	d.drawHoverAreas("", func(i int) (string, string) { return l.tooltip(frame.Points[i].Span), "" })
	d.WriteString("</svg>\n")
	return d.Bytes()
}

func (l Lines) drawLine(d *svgBuilder, line Line) {
	for _, run := range l.runs(line) {
		if l.hasBand() {
			d.drawBand(run, certifiedIntervalAttrs, Point.medianInterval)
		}
		d.drawLine(run, lineAttrs(line.Style), func(p Point) float64 { return p.Median.Float64() })

		var arrows strings.Builder
		for _, p := range run {
			if p.Median.OpenAbove {
				arrows.WriteString(d.arrowPath(p.Span, p.Median.Float64()))
			}
		}
		if arrows.Len() > 0 {
			d.printf(`<path d="%s" %s/>`+"\n", arrows.String(), mutedTextAttrs)
		}
	}
}

// drawLegend draws the names and the caption below a standalone chart.
func (l Lines) drawLegend(d *svgBuilder) {
	fits := int(float64(d.opts.Width-50) / textCharWidthPixels)

	y := d.bottom + 36
	for _, line := range l.Lines {
		d.printf(`<path d="M12 %sh20" %s/>`+"\n", formatPixels(y-4), lineAttrs(line.Style))
		d.drawText(38, y, textAttrs, truncateRunes(display.EscapeUnprintable(line.Name), fits))
		y += legendRowPixels
	}
	d.drawText(12, y, mutedTextAttrs, truncateRunes(l.caption(d.opts.Zone), fits))
}

func (l Lines) caption(zone *time.Location) string {
	const layout = "2006-01-02 15:04"
	from, to := time.Unix(l.Span.From, 0).In(zone), time.Unix(l.Span.To, 0).In(zone)
	return fmt.Sprintf("%s to %s, steps of %v. %s", from.Format(layout), to.Format(layout+" -0700"), l.Step, l.Note())
}

// description returns a text alternative for the chart, for screen readers.
func (l Lines) description(zone *time.Location) string {
	text := l.caption(zone)
	for _, line := range l.Lines {
		if n := len(line.Points); n > 0 {
			last := l.Unit.Format(display.Brief(line.Points[n-1].Estimate))
			text += fmt.Sprintf(" %s ends at %s.", display.EscapeUnprintable(line.Name), last)
		}
	}
	return text
}

// tooltip lists the value of each line in a step.
func (l Lines) tooltip(step window.Span) string {
	var rows []string
	for _, line := range l.Lines {
		at := slices.IndexFunc(line.Points, func(p LinePoint) bool { return p.Span.Contains(step.From) })
		if at < 0 {
			continue
		}

		e := line.Points[at].Estimate
		rows = append(rows, display.EscapeUnprintable(line.Name)+": "+l.Unit.Format(display.Brief(e)))
		if l.hasBand() && !e.Exact {
			rows = append(rows, "certainly "+l.Unit.Format(display.Range(e)))
		}
	}
	return strings.Join(rows, "\n")
}

// lineCSS returns the colours of the lines in dark mode.
func lineCSS() string {
	var rules strings.Builder
	for i, s := range lineStyles {
		fmt.Fprintf(&rules, ".dmt-line%d{stroke:%s}", i, s.dark)
	}
	return "@media (prefers-color-scheme:dark){" + rules.String() + "}"
}

func lineAttrs(style int) string {
	const format = `class="dmt-line%d" fill="none" stroke="%s" stroke-width="1.8" stroke-linejoin="round" stroke-dasharray="%s"`
	return fmt.Sprintf(format, style, lineStyles[style].light, lineStyles[style].dashes)
}

// LineSymbol returns a sample of a line as an SVG element, for the legend on the page of its chart.
func LineSymbol(style int) string {
	return `<svg width="24" height="10" aria-hidden="true"><path d="M0 5h24" ` + lineAttrs(style) + `/></svg>`
}
