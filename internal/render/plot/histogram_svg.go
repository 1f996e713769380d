package plot

import (
	"fmt"
	"strconv"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// The SVG attributes of a bar: solid up to the lower bound of its count, and translucent up to the
// upper bound.
const (
	solidBarAttrs     = `class="dmt-certain" fill="#0550ae" fill-opacity="0.8"`
	uncertainBarAttrs = `class="dmt-certain" fill="#0550ae" fill-opacity="0.3"`
)

// SVG renders the histogram as a standalone document or for embedding in HTML. All bars have the
// same width, regardless of the range of their bin.
func (h Histogram) SVG(o SVGOptions) []byte {
	o = o.withDefaults()
	d := &svgBuilder{Series: Series{Metric: h.Metric, Span: h.Span}, opts: o}
	d.axis = newValueAxis([]float64{0, float64(h.tallestBarHeight())}, Linear, o.Height/50)
	d.computePlotArea()
	d.writeHeader(h.description(o))
	d.drawValueGrid()
	d.drawBars(h)
	d.drawEdgeLabels(h.edgeLabels())
	d.drawTitle()
	d.drawLegend(legendEntry{"values, for certain", legendBoxSymbol + solidBarAttrs}, legendEntry{"and perhaps", legendBoxSymbol + uncertainBarAttrs})
	d.drawText(12, float64(o.Height)-10, mutedTextAttrs, truncateRunes(h.caption(o.Zone), int(float64(o.Width-24)/textCharWidthPixels)))
	d.WriteString("</svg>\n")
	return d.Bytes()
}

// description returns a text alternative for the chart, for screen readers.
func (h Histogram) description(o SVGOptions) string {
	text := fmt.Sprintf("Histogram of %s: %s.", display.EscapeUnprintable(h.Metric), h.caption(o.Zone))
	best := 0
	for i, b := range h.Bars {
		if b.Value > h.Bars[best].Value {
			best = i
		}
	}
	if len(h.Bars) > 0 {
		b := h.Bars[best]
		text += fmt.Sprintf(" Most, %s, are from %s up to %s.", formatPercent(b.Value, h.Count), formatEdge(b.From), formatEdge(b.To))
	}
	return text
}

// drawBars draws the bars, each with a tooltip that gives its range and count.
func (d *svgBuilder) drawBars(h Histogram) {
	width := (d.right - d.left) / float64(max(1, len(h.Bars)))
	gap := min(2, width/8)
	interval := "[%s, %s)"
	if h.Closed == window.ClosedRight {
		interval = "(%s, %s]"
	}
	for i, b := range h.Bars {
		x := d.left + float64(float64(i)*width)
		low, high := d.valueToY(float64(b.Lower)), d.valueToY(float64(b.Upper))
		d.printf(`<g><title>`)
		d.writeEscaped(fmt.Sprintf(interval+": %s, %s, %s", formatEdge(b.From), formatEdge(b.To), display.GroupThousands(strconv.FormatUint(b.Value, 10)), formatPercent(b.Value, h.Count), formatCountBounds(b.Ranks)))
		d.printf("</title>")
		d.printf(`<rect x="%s" y="%s" width="%s" height="%s" %s/>`, formatPixels(x+gap/2), formatPixels(low), formatPixels(width-gap), formatPixels(d.bottom-low), solidBarAttrs)
		if b.Upper > b.Lower {
			d.printf(`<rect x="%s" y="%s" width="%s" height="%s" %s/>`, formatPixels(x+gap/2), formatPixels(high), formatPixels(width-gap), formatPixels(low-high), uncertainBarAttrs)
		}
		d.printf("</g>\n")
	}
}

func (h Histogram) edgeLabels() (labels []string) {
	for i, b := range h.Bars {
		labels = append(labels, formatEdge(b.From))
		if i == len(h.Bars)-1 {
			labels = append(labels, formatEdge(b.To))
		}
	}
	return labels
}

// drawEdgeLabels labels as many of the evenly spaced bin edges as fit.
func (d *svgBuilder) drawEdgeLabels(labels []string) {
	d.printf(`<path d="M%s %sH%s" %s/>`+"\n", formatPixels(d.left), formatPixels(d.bottom), formatPixels(d.right), axisLineAttrs)
	longest := 0
	for _, l := range labels {
		longest = max(longest, utf8.RuneCountInString(l))
	}
	width := (d.right - d.left) / float64(max(1, len(labels)-1))
	every := 1
	for float64(every)*width < digitWidthPixels*float64(longest)+labelGapPixels {
		every++
	}

	row := d.newLabelRow()
	row.gap /= 4 // a label at an end may have to move towards its neighbour
	for i := 0; i < len(labels); i += every {
		row.add(float64(i)*width, labels[i])
	}
	d.drawLabels(row.labels, d.bottom)
}
