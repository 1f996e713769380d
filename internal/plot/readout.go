package plot

import (
	"fmt"
	"strconv"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// mark points out a part of the time.
func (d *drawing) mark() {
	marked := d.o.Marked.Intersect(d.Span)
	if marked.Empty() {
		return
	}
	from, to := d.x(marked.From), d.x(marked.To)
	d.put(`<rect x="%s" y="%s" width="%s" height="%s" class="dmt-tail dmt-quiet" fill="#59636e" fill-opacity="0.2" stroke="#bc4c00"/>`+"\n",
		d.across(from), px(d.top), d.across(max(1, to-from)), px(d.bottom-d.top))
}

// steps lays an area without a colour over the whole axis, in class dmt-area, and over each
// step that has data, in class dmt-step. Browsers show the readout of a step under the
// pointer, and a script finds the times, in unix seconds. For a heat map, it also finds rows
// in data-rows and the cells of a step in data-cells.
func (d *drawing) steps(rows string, describe func(point int) (readout, cells string)) {
	if !d.o.Steps {
		return
	}
	area := func(class string, s window.Span, name, data string) {
		d.put(`<rect class="%s" data-from="%d" data-to="%d" x="%s" y="%s" width="%s" height="%s"`,
			class, s.From, s.To, d.across(d.x(s.From)), px(d.top), d.across(d.x(s.To)-d.x(s.From)), px(d.bottom-d.top))
		if data != "" {
			d.put(` data-%s="`, name)
			d.escape(data)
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
		d.escape(p.times(d.o.Zone) + "\n" + readout)
		d.WriteString("</title></rect>\n")
	}
	d.WriteString("</g>\n")
}

// times says when a step was.
func (p Point) times(zone *time.Location) string {
	from, to := time.Unix(p.Span.From, 0).In(zone), time.Unix(p.Span.To, 0).In(zone)
	until := "15:04:05"
	if from.YearDay() != to.YearDay() || from.Year() != to.Year() {
		until = "2006-01-02 15:04:05"
	}
	return from.Format("2006-01-02 15:04:05") + " to " + to.Format(until)
}

// readout is what is said of a step, in lines, with no more digits than are certain.
func (s Series) readout(point int) string {
	p := s.Points[point]
	text := func(e sketch.Estimate) string { return s.Unit.Format(display.Value(e)) }
	return fmt.Sprintf("median %s\ncertainly %s\np25 to p75: %s to %s\np99 %s\nvalues %s",
		text(p.Median), s.Unit.Format(display.Range(p.Median)),
		text(p.Lower), text(p.Upper), text(p.Tail), grouped(strconv.FormatUint(p.Count, 10)))
}
