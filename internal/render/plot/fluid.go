package plot

import "strconv"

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

// fluidTickSets are the sets of time labels for narrow, medium and wide screens. The media queries
// in fluidStyle show exactly one set.
var fluidTickSets = []struct {
	class    string
	maxTicks int
}{{"dmt-narrow", 3}, {"dmt-medium", 7}, {"dmt-wide", 14}}

const fluidStyle = `.dmt-stretched path{vector-effect:non-scaling-stroke}
@media (min-width:720px){.dmt-narrow{display:none}}@media (max-width:719.9px),(min-width:1300px){.dmt-medium{display:none}}@media (max-width:1299.9px){.dmt-wide{display:none}}`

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
		d.printf(`<g class="%s">`+"\n", set.class)
		for _, t := range timeTicks(d.Span, d.opts.Zone, set.maxTicks) {
			x, anchor := d.timeToX(t.unixSeconds), "middle"
			if fluidWidth-x < fluidWidth/float64(4*set.maxTicks) {
				anchor = "end" // right-align the label, because the chart has no right margin
			}
			d.printf(`<rect x="%s" y="%s" width="1" height="5" %s/>`, d.formatX(x), formatPixels(d.bottom), mutedTextAttrs)
			d.drawTextAt(d.formatX(x), d.bottom+18, mutedTextAttrs+` text-anchor="`+anchor+`"`, t.label)
		}
		d.WriteString("</g>\n")
	}
}
