package plot

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// mark points out a part of the time.
func (d *drawing) mark() {
	marked := d.o.Marked.Intersect(d.Span)
	if marked.Empty() {
		return
	}
	from, to := d.x(marked.From), d.x(marked.To)
	d.put(`<rect x="%s" y="%s" width="%s" height="%s" class="dmt-tail dmt-quiet" fill="#59636e" fill-opacity="0.2" stroke="#bc4c00"/>`+"\n",
		px(from), px(d.top), px(max(1, to-from)), px(d.bottom-d.top))
}

// steps lays an area without a colour over the whole axis, in class dmt-area, and over each
// step that has data, in class dmt-step. Browsers show what is said of a step under the
// pointer, and a script finds the times, in unix seconds.
func (d *drawing) steps(readout func(point int) string) {
	if !d.o.Steps {
		return
	}
	area := func(class string, s window.Span) {
		d.put(`<rect class="%s" data-from="%d" data-to="%d" x="%s" y="%s" width="%s" height="%s">`,
			class, s.From, s.To, px(d.x(s.From)), px(d.top), px(d.x(s.To)-d.x(s.From)), px(d.bottom-d.top))
	}
	d.WriteString(`<g fill="none" pointer-events="all">` + "\n")
	area("dmt-area", d.Span)
	d.WriteString("</rect>\n")
	for i, p := range d.Points {
		area("dmt-step", p.Span)
		d.WriteString("<title>")
		d.escape(p.times(d.o.Zone) + "\n" + readout(i))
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
	text := display.Value
	return fmt.Sprintf("median %s\ncertainly %s\np25 to p75: %s to %s\np99 %s\nvalues %s",
		text(p.Median), display.Range(p.Median),
		text(p.Lower), text(p.Upper), text(p.Tail), grouped(strconv.FormatUint(p.Count, 10)))
}

// readout lists the cells of a step that have values, the greatest values on top.
func (h Heatmap) readout(point int) string {
	var b strings.Builder
	for row := h.rows - 1; row >= 0; row-- {
		if count := h.counts[point][h.first+row]; count > 0 {
			from, to := h.row(row)
			fmt.Fprintf(&b, "%s: %s\n", binText(from, to, h.closed), grouped(strconv.FormatUint(count, 10)))
		}
	}
	return strings.TrimSuffix(b.String(), "\n")
}
