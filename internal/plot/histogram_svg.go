package plot

import (
	"fmt"
	"strconv"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/window"
)

// The looks of counts: for certain, and what may be more.
const (
	solidLook = `class="dmt-certain" fill="#0550ae" fill-opacity="0.8"`
	openLook  = `class="dmt-certain" fill="#0550ae" fill-opacity="0.3"`
)

// SVG returns the histogram as a document, or as a part of an HTML page. All
// bins are equally wide in the picture, whatever they span.
func (h Histogram) SVG(o SVGOptions) []byte {
	o = o.withDefaults()
	d := &drawing{Series: Series{Metric: h.Metric, Span: h.Span}, o: o}
	d.axis = newAxis([]float64{0, float64(h.most())}, Linear, o.Height/50)
	d.frame()
	d.head(h.summary(o))
	d.values()
	d.bars(h)
	d.edges(h)
	d.title()
	d.legend(swatch{"values, for certain", boxShape + solidLook}, swatch{"and perhaps", boxShape + openLook})
	d.text(12, float64(o.Height)-10, quietLook, shortened(h.caption(o.Zone), int(float64(o.Width-24)/narrow)))
	d.WriteString("</svg>\n")
	return d.Bytes()
}

// summary says in words what the picture shows.
func (h Histogram) summary(o SVGOptions) string {
	text := fmt.Sprintf("Histogram of %s: %s.", clean(h.Metric), h.caption(o.Zone))
	best := 0
	for i, b := range h.Bars {
		if b.Value > h.Bars[best].Value {
			best = i
		}
	}
	if len(h.Bars) > 0 {
		b := h.Bars[best]
		text += fmt.Sprintf(" Most, %s, are from %s up to %s.", part(b.Value, h.Count), edge(b.From), edge(b.To))
	}
	return text
}

// bars draws the counts, each with its numbers for who points at it.
func (d *drawing) bars(h Histogram) {
	wide := (d.right - d.left) / float64(max(1, len(h.Bars)))
	gap := min(2, wide/8)
	interval := "[%s, %s)"
	if h.Closed == window.ClosedRight {
		interval = "(%s, %s]"
	}
	for i, b := range h.Bars {
		x := d.left + float64(float64(i)*wide)
		low, high := d.y(float64(b.Lower)), d.y(float64(b.Upper))
		d.put(`<g><title>`)
		d.escape(fmt.Sprintf(interval+": %s, %s, %s", edge(b.From), edge(b.To), grouped(strconv.FormatUint(b.Value, 10)), part(b.Value, h.Count), certain(b.Ranks)))
		d.put("</title>")
		d.put(`<rect x="%s" y="%s" width="%s" height="%s" %s/>`, px(x+gap/2), px(low), px(wide-gap), px(d.bottom-low), solidLook)
		if b.Upper > b.Lower {
			d.put(`<rect x="%s" y="%s" width="%s" height="%s" %s/>`, px(x+gap/2), px(high), px(wide-gap), px(low-high), openLook)
		}
		d.put("</g>\n")
	}
}

// edges labels the bounds of the bars, as many as there is room for.
func (d *drawing) edges(h Histogram) {
	d.put(`<path d="M%s %sH%s" %s/>`+"\n", px(d.left), px(d.bottom), px(d.right), gapLook)
	labels := make([]string, 0, len(h.Bars)+1)
	longest := 0
	for i, b := range h.Bars {
		if labels = append(labels, edge(b.From)); i == len(h.Bars)-1 {
			labels = append(labels, edge(b.To))
		}
	}
	for _, l := range labels {
		longest = max(longest, utf8.RuneCountInString(l))
	}
	wide := (d.right - d.left) / float64(max(1, len(h.Bars)))
	every := 1
	for float64(every)*wide < character*float64(longest)+8 {
		every++
	}
	for i := 0; i < len(labels); i += every {
		x := d.left + float64(float64(i)*wide)
		d.put(`<path d="M%s %sv5" %s/>`+"\n", px(x), px(d.bottom), gapLook)
		half := character * float64(utf8.RuneCountInString(labels[i])) / 2
		x = min(max(x, half+4), float64(d.o.Width)-half-4)
		d.text(x, d.bottom+18, quietLook+` text-anchor="middle"`, labels[i])
	}
}
