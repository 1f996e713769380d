package plot

import "strconv"

// A fluid picture takes the width of its place in an HTML page, while its text keeps its
// size. Its viewport is the part inside the axes, and the labels overflow into CSS margins.
// Text and rectangles on the time axis have their x in percent. Paths cannot, so they are
// in a nested svg element that is stretched.

// fluidWidth is the width of the coordinates of a fluid picture. Cells are rounded to them,
// so a smaller one makes steps visibly uneven, and a larger one needs more digits.
const fluidWidth = 1800

// fluidTicks are the sets of time labels, of which fluidStyle shows one.
var fluidTicks = []struct {
	class string
	most  int
}{{"dmt-narrow", 3}, {"dmt-medium", 7}, {"dmt-wide", 14}}

const fluidStyle = `.dmt-stretched path{vector-effect:non-scaling-stroke}
@media (min-width:720px){.dmt-narrow{display:none}}@media (max-width:719.9px),(min-width:1300px){.dmt-medium{display:none}}@media (max-width:1299.9px){.dmt-wide{display:none}}`

// across writes a position or a length along the time axis.
func (d *drawing) across(x float64) string {
	if d.o.Fluid {
		return strconv.FormatFloat(x/fluidWidth*100, 'f', 2, 64) + "%"
	}
	return px(x)
}

// stretched calls draw for paths that follow the time axis.
func (d *drawing) stretched(draw func()) {
	if d.o.Fluid {
		d.put(`<svg class="dmt-stretched" viewBox="0 0 %d %d" preserveAspectRatio="none" overflow="visible">`+"\n", fluidWidth, d.o.Height)
		defer d.WriteString("</svg>\n")
	}
	draw()
}

// inLegend calls draw for the legend, which uses the coordinates of a picture with a title.
func (d *drawing) inLegend(draw func()) {
	if d.o.Fluid {
		d.put(`<g transform="translate(%s -30)">`+"\n", px(-d.margin-12))
		defer d.WriteString("</g>\n")
	}
	draw()
}

// fluidTimes draws the labels of the time axis for each width of the screen.
func (d *drawing) fluidTimes() {
	for _, set := range fluidTicks {
		d.put(`<g class="%s">`+"\n", set.class)
		for _, t := range timeTicks(d.Span, d.o.Zone, set.most) {
			x, anchor := d.x(t.unix), "middle"
			if fluidWidth-x < fluidWidth/float64(4*set.most) {
				anchor = "end" // there is no margin on the right
			}
			d.put(`<rect x="%s" y="%s" width="1" height="5" %s/>`, d.across(x), px(d.bottom), quietLook)
			d.textAt(d.across(x), d.bottom+18, quietLook+` text-anchor="`+anchor+`"`, t.label)
		}
		d.WriteString("</g>\n")
	}
}
