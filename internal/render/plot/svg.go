package plot

import (
	"bytes"
	"cmp"
	"encoding/xml"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// Limits on the size of an SVG, in pixels. A smaller chart could not fit its labels.
const (
	MinWidth  = 320
	MaxWidth  = 10_000
	MinHeight = 160
	MaxHeight = 10_000
)

// SVGOptions configure an SVG chart. The zero value suits a standalone file.
type SVGOptions struct {
	// Width and Height are in pixels, and are clamped to MinWidth..MaxWidth and
	// MinHeight..MaxHeight. The defaults are 900 and 360.
	Width, Height int
	// Fluid makes a Series or Heatmap stretch to the width of its HTML container. Such a chart
	// ignores Width, and has no title or caption.
	Fluid bool
	// MinLabelWidth is the minimum width of the value axis labels, in characters. Give charts that
	// are drawn above one another the same MinLabelWidth, so that their time axes line up.
	MinLabelWidth int
	// Scale is the scale of the value axis.
	Scale Scale
	// NoTail omits p99. With a heavy tail, p99 stretches the axis so much that the median looks
	// flat.
	NoTail bool
	// Zone is the time zone of the time labels. Nil means UTC.
	Zone *time.Location
	// Steps makes the chart interactive. Each time step with data gets an invisible rectangle that
	// carries a tooltip and the step's time span.
	Steps bool
	// Marked is a time span to highlight. An empty span highlights nothing.
	Marked window.Span
	// ID is the prefix of the element IDs, and must be unique among the charts of one page. It may
	// contain letters, digits and dashes. The default is "dmt".
	ID string
}

// chartCSS defines the colours for light and dark mode as CSS variables, which an enclosing page
// may override. Viewers without CSS variables use the elements' own attributes, which have the
// light colours.
const chartCSS = `.dmt-plot{--dmt-back:#ffffff;--dmt-text:#1f2328;--dmt-quiet:#59636e;--dmt-grid:#d8dee4;--dmt-gap:#818b98;--dmt-band:#54aeff;--dmt-median:#0550ae;--dmt-tail:#bc4c00}
@media (prefers-color-scheme:dark){.dmt-plot{--dmt-back:#0d1117;--dmt-text:#e6edf3;--dmt-quiet:#9198a1;--dmt-grid:#30363d;--dmt-gap:#9198a1;--dmt-band:#388bfd;--dmt-median:#a5d6ff;--dmt-tail:#ffa657}}
.dmt-back{fill:var(--dmt-back)}.dmt-text{fill:var(--dmt-text)}.dmt-quiet{fill:var(--dmt-quiet)}.dmt-grid{stroke:var(--dmt-grid)}.dmt-gap{stroke:var(--dmt-gap)}
.dmt-band{fill:var(--dmt-band)}.dmt-certain{fill:var(--dmt-median)}.dmt-median{stroke:var(--dmt-median)}.dmt-tail{stroke:var(--dmt-tail)}`

// The SVG attributes of each part of a chart, shared by the plot and its legend.
const (
	quartileBandAttrs      = `class="dmt-band" fill="#54aeff" fill-opacity="0.25"`
	certifiedIntervalAttrs = `class="dmt-certain" fill="#0550ae" fill-opacity="0.35"`
	medianLineAttrs        = `class="dmt-median" fill="none" stroke="#0550ae" stroke-width="1.6" stroke-linejoin="round"`
	p99LineAttrs           = `class="dmt-tail" fill="none" stroke="#bc4c00" stroke-width="1.2" stroke-linejoin="round" stroke-dasharray="4 2"`
	textAttrs              = `class="dmt-text" fill="#1f2328"`
	mutedTextAttrs         = `class="dmt-quiet" fill="#59636e"`
	gridLineAttrs          = `class="dmt-grid" stroke="#d8dee4"`
	axisLineAttrs          = `class="dmt-gap" stroke="#818b98"`
)

// Approximate character widths in pixels: the maximum for a digit, and the average for running
// text.
const digitWidthPixels, textCharWidthPixels = 7.0, 6.2

// SVG renders the series as a standalone document or for embedding in HTML.
func (s Series) SVG(o SVGOptions) []byte {
	o = o.withDefaults()
	d := &svgBuilder{Series: s, opts: o, axis: s.valueAxis(o)}
	d.computePlotArea()
	d.writeHeader(s.description(o))
	d.drawGaps()
	d.drawMarkedSpan()
	d.drawAxes()
	hasUnboundedSteps := false
	d.drawStretchedToWidth(func() {
		d.drawCurves()
		hasUnboundedSteps = d.drawUnboundedArrows()
	})
	d.drawTitleAndCaption()
	entries := []legendEntry{{"median", legendLineSymbol + medianLineAttrs}, {"certified interval", legendBoxSymbol + certifiedIntervalAttrs}, {"p25 to p75", legendBoxSymbol + quartileBandAttrs}, {"p99", legendLineSymbol + p99LineAttrs}}
	if o.Fluid {
		entries[1].name = "interval" // use a shorter name, because the screen may be as narrow as a phone
	}
	if o.NoTail {
		entries = entries[:3]
	}
	if hasUnboundedSteps {
		entries = slices.Insert(entries, 1, legendEntry{"no upper bound", legendArrowSymbol + mutedTextAttrs})
	}
	d.drawInLegendCoordinates(func() { d.drawLegend(entries...) })
	d.drawHoverAreas("", func(i int) (string, string) { return s.tooltip(i), "" })
	d.WriteString("</svg>\n")
	return d.Bytes()
}

// valueAxis returns the value axis, with units in its labels.
func (s Series) valueAxis(o SVGOptions) valueAxis {
	a := newValueAxis(s.axisValues(!o.NoTail), o.Scale, o.Height/50)
	for i, t := range a.ticks {
		a.ticks[i].label = s.Unit.Format(t.label)
	}
	return a
}

// LabelWidth returns the length of the longest label on the value axis, for use in
// SVGOptions.MinLabelWidth.
func (s Series) LabelWidth(o SVGOptions) int {
	return longestLabelLength(s.valueAxis(o.withDefaults()).ticks)
}

func longestLabelLength(ticks []valueTick) (longest int) {
	for _, t := range ticks {
		longest = max(longest, utf8.RuneCountInString(t.label))
	}
	return longest
}

// withDefaults replaces zero fields with their defaults and clamps the size.
func (o SVGOptions) withDefaults() SVGOptions {
	o.Width = cmp.Or(o.Width, 900)
	if o.Fluid {
		o.Width = fluidWidth
	}
	o.Height = cmp.Or(o.Height, 360)
	o.Zone = cmp.Or(o.Zone, time.UTC)
	o.ID = cmp.Or(o.ID, "dmt")
	o.Width, o.Height = min(max(o.Width, MinWidth), MaxWidth), min(max(o.Height, MinHeight), MaxHeight)
	return o
}

// computePlotArea sets the margins around the plot area, leaving space for the labels of the value
// axis.
func (d *svgBuilder) computePlotArea() {
	labels := digitWidthPixels * float64(max(d.opts.MinLabelWidth, longestLabelLength(d.axis.ticks)))
	if d.opts.Fluid {
		d.cssLeftMarginPixels, d.left, d.right, d.top, d.bottom = 14+labels, 0, fluidWidth, 26, float64(d.opts.Height)-24
		return
	}
	d.left, d.right = 18+labels, float64(d.opts.Width)-18
	d.top, d.bottom = 56, float64(d.opts.Height)-46
}

// drawTitle draws the metric name as the title.
func (d *svgBuilder) drawTitle() {
	d.drawText(12, 22, textAttrs+` font-size="15" font-weight="600"`, truncateRunes(display.EscapeUnprintable(d.Metric), (d.opts.Width-24)/9))
}

// drawTitleAndCaption draws the title and the caption, unless SVGOptions.Fluid is set and the HTML
// page provides them.
func (d *svgBuilder) drawTitleAndCaption() {
	if !d.opts.Fluid {
		d.drawTitle()
		d.drawText(12, float64(d.opts.Height)-10, mutedTextAttrs, d.caption())
	}
}

// svgBuilder accumulates the SVG markup of one chart.
type svgBuilder struct {
	bytes.Buffer
	Series
	opts                     SVGOptions
	axis                     valueAxis
	left, right, top, bottom float64 // pixel coordinates of the plot area, which lies inside the axes
	cssLeftMarginPixels      float64 // space for the value labels left of a chart that stretches to its container
}

// timeToX returns the x coordinate of a Unix time.
func (d *svgBuilder) timeToX(unix int64) float64 {
	part := float64(unix-d.Span.From) / float64(max(1, d.Span.Seconds()))
	return d.left + float64(part*(d.right-d.left))
}

// valueToY returns the y coordinate of a value.
func (d *svgBuilder) valueToY(v float64) float64 {
	return d.bottom - float64(d.axis.heightOf(v)*(d.bottom-d.top))
}

// formatPixels formats a coordinate to a tenth of a pixel. Finer differences are invisible.
func formatPixels(v float64) string { return strconv.FormatFloat(v, 'f', 1, 64) }

func (d *svgBuilder) printf(format string, args ...any) { fmt.Fprintf(&d.Buffer, format, args...) }

// writeEscaped writes untrusted text with XML escaping.
func (d *svgBuilder) writeEscaped(s string) {
	// Writing to a bytes.Buffer cannot fail.
	_ = xml.EscapeText(&d.Buffer, []byte(s))
}

func (d *svgBuilder) drawText(x, y float64, attrs, text string) {
	d.drawTextAt(formatPixels(x), y, attrs, text)
}

func (d *svgBuilder) drawTextAt(x string, y float64, attrs, text string) {
	d.printf(`<text x="%s" y="%s" %s>`, x, formatPixels(y), attrs)
	d.writeEscaped(text)
	d.WriteString("</text>\n")
}

// writeHeader begins the SVG document with its accessible description, styles and background.
func (d *svgBuilder) writeHeader(description string) {
	size, css := fmt.Sprintf(`viewBox="0 0 %d %d" width="%d"`, d.opts.Width, d.opts.Height, d.opts.Width), chartCSS
	if d.opts.Fluid {
		size = fmt.Sprintf(`style="margin-left:%spx;width:calc(100%% - %[1]spx);overflow:visible"`, formatPixels(d.cssLeftMarginPixels))
		css += "\n" + fluidStyle()
	}
	d.printf(`<svg xmlns="http://www.w3.org/2000/svg" class="dmt-plot" %s height="%d" role="img" aria-labelledby="%s-title %s-desc" font-family="system-ui,-apple-system,'Segoe UI',Roboto,'DejaVu Sans',sans-serif" font-size="12">`+"\n",
		size, d.opts.Height, d.opts.ID, d.opts.ID)
	d.printf(`<title id="%s-title">`, d.opts.ID)
	d.writeEscaped(display.EscapeUnprintable(d.Metric))
	d.printf("</title>\n"+`<desc id="%s-desc">`, d.opts.ID)
	d.writeEscaped(description)
	d.printf("</desc>\n<style>%s</style>\n", css)
	d.printf(`<defs><pattern id="%s-gap" width="7" height="7" patternUnits="userSpaceOnUse" patternTransform="rotate(45)"><path d="M0 0V7" %s stroke-opacity="0.35"/></pattern></defs>`+"\n", d.opts.ID, axisLineAttrs)
	if !d.opts.Fluid {
		d.printf(`<rect width="%d" height="%d" class="dmt-back" fill="#ffffff"/>`+"\n", d.opts.Width, d.opts.Height)
	}
}

// caption returns the line of text below the chart, shortened to fit. The accessible description
// has the full text.
func (d *svgBuilder) caption() string {
	fits := int(float64(d.opts.Width-24) / textCharWidthPixels)
	if all := d.Series.caption(d.opts.Zone); len(all) <= fits {
		return all
	}
	const layout = "2006-01-02 15:04"
	from, to := time.Unix(d.Span.From, 0).In(d.opts.Zone), time.Unix(d.Span.To, 0).In(d.opts.Zone)
	return truncateRunes(from.Format(layout)+" to "+to.Format(layout+" -0700"), fits)
}

// drawGaps marks the spans without data, and those whose median is unknown.
func (d *svgBuilder) drawGaps() {
	for _, gap := range d.Series.emptySpans() {
		d.drawGap(gap, "no data")
	}

	_, unknown := d.splitPoints()
	for _, run := range contiguousRuns(unknown) {
		d.drawGap(window.Span{From: run[0].Span.From, To: run[len(run)-1].Span.To}, "no buckets")
	}
}

// drawGap hatches a span, and labels it if it is wide enough.
func (d *svgBuilder) drawGap(gap window.Span, label string) {
	from, to := d.timeToX(gap.From), d.timeToX(gap.To)
	d.printf(`<rect x="%s" y="%s" width="%s" height="%s" fill="url(#%s-gap)"/>`+"\n", d.formatX(from), formatPixels(d.top), d.formatX(to-from), formatPixels(d.bottom-d.top), d.opts.ID)
	if to-from > 60 && (!d.opts.Fluid || to-from > fluidWidth/5) {
		d.drawTextAt(d.formatX((from+to)/2), (d.top+d.bottom)/2, mutedTextAttrs+` text-anchor="middle"`, label)
	}
}

// drawValueGrid draws a horizontal grid line and a label for each tick of the value axis.
func (d *svgBuilder) drawValueGrid() {
	for _, t := range d.axis.ticks {
		y := d.bottom - float64(t.height*(d.bottom-d.top))
		d.drawHorizontalLine(y, gridLineAttrs)
		d.drawText(d.left-8, y+4, mutedTextAttrs+` text-anchor="end"`, t.label)
	}
}

// drawHorizontalLine draws a line at height y across the whole plot area.
func (d *svgBuilder) drawHorizontalLine(y float64, attrs string) {
	d.drawStretchedToWidth(func() {
		d.printf(`<path d="M%s %sH%s" %s/>`+"\n", formatPixels(d.left), formatPixels(y), formatPixels(d.right), attrs)
	})
}

// drawAxes draws the grid lines of the value axis and the ticks of the time axis.
func (d *svgBuilder) drawAxes() {
	d.drawValueGrid()
	d.drawHorizontalLine(d.bottom, axisLineAttrs)
	if d.opts.Fluid {
		d.drawResponsiveTimeTicks()
		return
	}
	d.drawLabels(fitTimeLabels(d.newLabelRow(), d.right-d.left, d.Span, d.opts.Zone), d.bottom)
}

// drawCurves draws the quantile lines and bands. Each point is placed at the middle of its step. A
// curve extends to the outer edges of its first and last step, so that an isolated point is
// visible.
func (d *svgBuilder) drawCurves() {
	drawn, _ := d.splitPoints()
	for _, run := range contiguousRuns(drawn) {
		d.drawBand(run, quartileBandAttrs, func(p Point) (float64, float64) { return p.Lower.Float64(), p.Upper.Float64() })
		d.drawBand(run, certifiedIntervalAttrs, Point.medianInterval)
		if !d.opts.NoTail {
			d.drawLine(run, p99LineAttrs, func(p Point) float64 { return p.Tail.Float64() })
		}
		d.drawLine(run, medianLineAttrs, func(p Point) float64 { return p.Median.Float64() })
	}
}

// drawUnboundedArrows draws an arrow over each step whose highest quantile has no upper bound. It
// reports whether it drew any.
func (d *svgBuilder) drawUnboundedArrows() bool {
	var path strings.Builder
	drawn, _ := d.splitPoints()
	for _, p := range drawn {
		if top := p.highestDrawnQuantile(!d.opts.NoTail); top.OpenAbove {
			path.WriteString(d.arrowPath(p.Span, top.Float64()))
		}
	}
	if path.Len() > 0 {
		d.printf(`<path d="%s" %s/>`+"\n", path.String(), mutedTextAttrs)
	}
	return path.Len() > 0
}

// arrowPath returns the path of an arrow above a value, in the middle of a step.
func (d *svgBuilder) arrowPath(step window.Span, value float64) string {
	x, y := (d.timeToX(step.From)+d.timeToX(step.To))/2, d.valueToY(value)
	return fmt.Sprintf("M%s %sH%sL%s %sZ", formatPixels(x-3), formatPixels(y-3), formatPixels(x+3), formatPixels(x), formatPixels(y-9))
}

func (d *svgBuilder) drawLine(run []Point, attrs string, value func(Point) float64) {
	d.printf(`<path d="M%s" %s/>`+"\n", strings.Join(d.curveVertices(run, value), "L"), attrs)
}

func (d *svgBuilder) drawBand(run []Point, attrs string, values func(Point) (lower, upper float64)) {
	lower := d.curveVertices(run, func(p Point) float64 { lower, _ := values(p); return lower })
	upper := d.curveVertices(run, func(p Point) float64 { _, upper := values(p); return upper })
	slices.Reverse(lower)
	d.printf(`<path d="M%sZ" %s/>`+"\n", strings.Join(append(upper, lower...), "L"), attrs)
}

// curveVertices returns the vertices of a curve as SVG coordinate pairs.
func (d *svgBuilder) curveVertices(run []Point, value func(Point) float64) []string {
	vertices := make([]string, 0, len(run)+2)
	addVertex := func(x float64, p Point) {
		vertices = append(vertices, formatPixels(x)+" "+formatPixels(d.valueToY(value(p))))
	}
	last := run[len(run)-1]
	addVertex(d.timeToX(run[0].Span.From), run[0])
	for _, p := range run {
		addVertex((d.timeToX(p.Span.From)+d.timeToX(p.Span.To))/2, p)
	}
	addVertex(d.timeToX(last.Span.To), last)
	return vertices
}

// These format strings begin the SVG elements of the legend's symbols. The caller fills in the x
// coordinate, and appends further attributes and the closing bracket.
const (
	legendLineSymbol  = `<path d="M%s 38h20" `
	legendBoxSymbol   = `<rect x="%s" y="32" width="20" height="11" `
	legendArrowSymbol = `<path d="M%s 42h10l-5 -9Z" `
)

// legendEntry is one item of the legend: its label and the SVG markup of its symbol.
type legendEntry struct{ name, symbolMarkup string }

// drawLegend draws as many legend entries below the title as fit the width.
func (d *svgBuilder) drawLegend(entries ...legendEntry) {
	x := 12.0
	for _, s := range entries {
		width := 26 + textCharWidthPixels*float64(len(s.name))
		if x+width > float64(d.opts.Width) {
			return
		}
		d.printf(s.symbolMarkup+"/>\n", formatPixels(x))
		d.drawText(x+26, 42, mutedTextAttrs, s.name)
		x += width + 18
	}
}
