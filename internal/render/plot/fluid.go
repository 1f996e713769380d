package plot

import (
	"fmt"
	"strconv"
	"sync"
)

// This file draws fluid charts, which stretch to the width of their HTML container while their text
// keeps its size.
//
// The SVG viewport covers only the plot area, and the axis labels extend into the CSS margins. Text
// and rectangles stretch because their x coordinates are percentages. Paths do not accept
// percentages, so they are drawn in a nested svg element, which is stretched as a whole.

// fluidWidth is the width, in SVG units, of a chart that stretches to fit its container. Heat map
// cells are rounded to whole units, so a smaller value makes their widths visibly uneven. A larger
// value makes the SVG longer.
const fluidWidth = 1800

// fluidTickSets are the sets of time labels for the widths of the screen, of which fluidStyle shows exactly one. Each
// is laid out for its narrowest screen. Its labels only move apart on a wider one.
var fluidTickSets = []struct {
	class           string
	minScreenPixels int
	containerPixels float64 // that screen without the page's margins and a scroll bar; the first set is for 320 pixels
}{
	{"dmt-tiny", 0, 288},
	{"dmt-narrow", 380, 348}, // phones have no scroll bar
	{"dmt-small", 560, 510},
	{"dmt-medium", 860, 805},
	{"dmt-wide", 1200, 1137},
}

// fluidStyle returns the CSS of a fluid chart.
var fluidStyle = sync.OnceValue(func() string {
	css := ".dmt-stretched path{vector-effect:non-scaling-stroke}\n"
	for i, set := range fluidTickSets[1:] {
		css += fmt.Sprintf("@media (min-width:%dpx){.%s{display:none}}@media not all and (min-width:%[1]dpx){.%[3]s{display:none}}",
			set.minScreenPixels, fluidTickSets[i].class, set.class)
	}
	return css
})

// formatX formats an x coordinate or a width: as a percentage if SVGOptions.Fluid is set, otherwise
// in pixels.
func (d *svgBuilder) formatX(x float64) string {
	if d.opts.Fluid {
		return strconv.FormatFloat(x/fluidWidth*100, 'f', 2, 64) + "%"
	}
	return formatPixels(x)
}

// drawStretchedToWidth makes the paths that the callback draws stretch with the chart's container.
// For a chart of fixed width, it just runs the callback.
func (d *svgBuilder) drawStretchedToWidth(draw func()) {
	if d.opts.Fluid {
		d.printf(`<svg class="dmt-stretched" viewBox="0 0 %d %d" preserveAspectRatio="none" overflow="visible">`+"\n", fluidWidth, d.opts.Height)
		defer d.WriteString("</svg>\n")
	}
	draw()
}

// drawInLegendCoordinates moves whatever the callback draws to the position of the legend. This is
// needed only for a chart that stretches to its container, which has no title above the legend.
func (d *svgBuilder) drawInLegendCoordinates(draw func()) {
	if d.opts.Fluid {
		d.printf(`<g transform="translate(%s -30)">`+"\n", formatPixels(-d.cssLeftMarginPixels-12))
		defer d.WriteString("</g>\n")
	}
	draw()
}

// drawResponsiveTimeTicks draws one set of time axis labels for each class of screen width.
func (d *svgBuilder) drawResponsiveTimeTicks() {
	for _, set := range fluidTickSets {
		// The chart has a margin only on the left.
		width := max(1, set.containerPixels-d.cssLeftMarginPixels)
		axis := labelRow{from: -d.cssLeftMarginPixels, to: width - 2, gap: labelGapPixels}

		d.printf(`<g class="%s">`+"\n", set.class)
		for _, l := range fitTimeLabels(axis, width, d.Span, d.opts.Zone) {
			x, attrs := d.formatX(l.x/width*fluidWidth), mutedTextAttrs+` text-anchor="middle"`
			if l.shift != 0 {
				attrs += ` dx="` + formatPixels(l.shift) + `"`
			}
			d.printf(`<rect x="%s" y="%s" width="1" height="5" %s/>`, x, formatPixels(d.bottom), mutedTextAttrs)
			d.drawTextAt(x, d.bottom+18, attrs, l.text)
		}
		d.WriteString("</g>\n")
	}
}
