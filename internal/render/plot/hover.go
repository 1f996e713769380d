package plot

import (
	"fmt"
	"strconv"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// drawMarkedSpan highlights the time span SVGOptions.Marked.
func (d *svgBuilder) drawMarkedSpan() {
	marked := d.opts.Marked.Intersect(d.Span)
	if marked.Empty() {
		return
	}
	from, to := d.timeToX(marked.From), d.timeToX(marked.To)
	d.printf(`<rect x="%s" y="%s" width="%s" height="%s" class="dmt-tail dmt-quiet" fill="#59636e" fill-opacity="0.2" stroke="#bc4c00"/>`+"\n",
		d.formatX(from), formatPixels(d.top), d.formatX(max(1, to-from)), formatPixels(d.bottom-d.top))
}

// drawHoverAreas adds invisible rectangles that provide tooltips, and data for the web UI's script:
//
//   - dmt-area covers the whole plot area. In a heat map, its attribute data-rows describes the rows.
//   - dmt-step covers one time step with data. In a heat map, data-cells describes the step's cells.
//
// Every rectangle carries its time span in Unix seconds.
func (d *svgBuilder) drawHoverAreas(rows string, describe func(point int) (readout, cells string)) {
	if !d.opts.Steps {
		return
	}
	area := func(class string, s window.Span, name, data string) {
		d.printf(`<rect class="%s" data-from="%d" data-to="%d" x="%s" y="%s" width="%s" height="%s"`,
			class, s.From, s.To, d.formatX(d.timeToX(s.From)), formatPixels(d.top), d.formatX(d.timeToX(s.To)-d.timeToX(s.From)), formatPixels(d.bottom-d.top))
		if data != "" {
			d.printf(` data-%s="`, name)
			d.writeEscaped(data)
			d.WriteString(`"`)
		}
		d.WriteString(">")
	}
	d.WriteString(`<g fill="none" pointer-events="all">` + "\n")
	area("dmt-area", d.Span, "rows", rows)
	d.WriteString("</rect>\n")
	for i, p := range d.Points {
		readout, cells := describe(i)
		area("dmt-step", p.Span, "cells", cells)
		d.WriteString("<title>")
		d.writeEscaped(p.formatSpan(d.opts.Zone) + "\n" + readout)
		d.WriteString("</title></rect>\n")
	}
	d.WriteString("</g>\n")
}

// formatSpan formats the start and end of a point's step.
func (p Point) formatSpan(zone *time.Location) string {
	from, to := time.Unix(p.Span.From, 0).In(zone), time.Unix(p.Span.To, 0).In(zone)
	until := "15:04:05"
	if from.YearDay() != to.YearDay() || from.Year() != to.Year() {
		until = "2006-01-02 15:04:05"
	}
	return from.Format("2006-01-02 15:04:05") + " to " + to.Format(until)
}

// tooltip returns the multi-line tooltip of a step. Values have only as many digits as their
// intervals justify.
func (s Series) tooltip(point int) string {
	p := s.Points[point]
	text := func(e sketch.Estimate) string { return s.Unit.Format(display.Value(e)) }
	return fmt.Sprintf("median %s\ncertainly %s\np25 to p75: %s to %s\np99 %s\nvalues %s",
		text(p.Median), s.Unit.Format(display.Range(p.Median)),
		text(p.Lower), text(p.Upper), text(p.Tail), display.GroupThousands(strconv.FormatUint(p.Count, 10)))
}
