package plot

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Heatmap is how the distribution of one metric changes over time: a histogram
// for each step, all with the same edges.
type Heatmap struct {
	series Series // steps that have data, without estimates
	edges  []sketch.Number
	closed window.Closed
	counts [][]uint64 // by point, then by row
	first  int        // bin that is the lowest row
	rows   int
	most   uint64 // of any cell, 1 at least
}

// HeatmapOf returns the heatmap of an answer to a query with a step and edges,
// over all nodes together. Any other answer is refused. The outermost bins, of
// values beyond all edges, are left out where there is none.
func HeatmapOf(a window.Answer, step window.Width) (Heatmap, error) {
	h := Heatmap{series: Series{Metric: string(a.Metric), Span: a.Span, Step: step}, most: 1}
	name := clean(string(a.Metric))
	if step <= 0 {
		return Heatmap{}, fmt.Errorf("plot %s: a step of %d s", name, int64(step))
	}
	end := a.Span.From
	var below, above bool
	for _, r := range a.Results {
		switch {
		case r.Node != window.AllNodes || r.Span.From < end || r.Span.To > a.Span.To || r.Span.Empty():
			return Heatmap{}, fmt.Errorf("plot %s: node %q in %v is no next step of one series", name, r.Node, r.Span)
		case r.Histogram == nil || len(r.Histogram.Edges) == 0 || len(r.Histogram.Counts) != len(r.Histogram.Edges)+1:
			return Heatmap{}, fmt.Errorf("plot %s: no histogram in %v", name, r.Span)
		case h.edges != nil && (!slices.Equal(h.edges, r.Histogram.Edges) || h.closed != r.Closed):
			return Heatmap{}, fmt.Errorf("plot %s: other edges in %v", name, r.Span)
		}
		h.edges, h.closed, end = r.Histogram.Edges, r.Closed, r.Span.To
		h.series.Points = append(h.series.Points, Point{Span: r.Span, Count: r.Count})
		counts := make([]uint64, len(r.Histogram.Counts))
		for i, c := range r.Histogram.Counts {
			counts[i] = c.Value
			h.most = max(h.most, c.Value)
		}
		h.counts = append(h.counts, counts)
		below = below || counts[0] > 0
		above = above || counts[len(counts)-1] > 0
	}
	if h.rows = len(h.edges) + 1; !below {
		h.first, h.rows = 1, h.rows-1
	}
	if !above {
		h.rows--
	}
	return h, nil
}

// In returns the heatmap of steps that follow the days of a zone.
func (h Heatmap) In(zone window.Zone) Heatmap {
	h.series.Zone = zone
	return h
}

// row returns the ends of a row, 0 being the lowest.
func (h Heatmap) row(i int) (from, to sketch.Real) {
	from, to = sketch.Inf(-1), sketch.Inf(1)
	if at := h.first + i; at > 0 {
		from = h.edges[at-1].Real()
	}
	if at := h.first + i; at < len(h.edges) {
		to = h.edges[at].Real()
	}
	return from, to
}

// level returns how dark a cell is, of so many levels: 0 for no value, and else
// by the square root, so that few values are seen beside many.
func (h Heatmap) level(point, row, levels int) int {
	count := h.counts[point][h.first+row]
	return int(math.Ceil(math.Sqrt(float64(count)/float64(h.most)) * float64(levels)))
}

var shades = []rune("·░▒▓█")

// Terminal returns the heatmap as lines of text, the greatest values on top.
// Where there is no data it stays empty.
func (h Heatmap) Terminal(o TerminalOptions) string {
	o = o.withDefaults()
	left := 2
	for i := range h.rows {
		from, _ := h.row(i)
		left = max(left, len(edge(from)))
	}
	left += 3
	wide := max(1, (o.Width-left)/max(1, h.series.steps()))
	var b strings.Builder
	fmt.Fprintf(&b, "%s  %s 1 to %s a cell  · none\n", clean(h.series.Metric), string(shades[1:]), grouped(strconv.FormatUint(h.most, 10)))
	for row := h.rows - 1; row >= 0; row-- {
		line := []rune(strings.Repeat(" ", h.series.steps()*wide))
		for i, p := range h.series.Points {
			at := h.series.stepOf(p) * wide
			for k := range wide {
				line[at+k] = shades[h.level(i, row, len(shades)-1)]
			}
		}
		from, _ := h.row(row)
		fmt.Fprintf(&b, "%*s ┤%s\n", left-2, edge(from), strings.TrimRight(string(line), " "))
	}
	b.WriteString(h.series.timeAxis(left, wide, o.Zone))
	b.WriteString(h.series.caption(o.Zone) + "\n")
	return b.String()
}

// heatLevels is how many tones an SVG has: each is one path.
const heatLevels = 16

// SVG returns the heatmap as a document, or as a part of an HTML page. All bins
// are equally high in the picture, whatever they span.
func (h Heatmap) SVG(o SVGOptions) []byte {
	o = o.withDefaults()
	d := &drawing{Series: h.series, o: o}
	room := max(1, (o.Height-102)/16) // labels
	every := max(1, (h.rows+room-1)/room)
	for i := 0; i <= h.rows; i += every {
		x, _ := h.row(min(i, h.rows-1))
		if i == h.rows {
			_, x = h.row(h.rows - 1)
		}
		if x.Infinite() == 0 {
			d.axis.ticks = append(d.axis.ticks, tick{float64(i) / float64(max(1, h.rows)), edge(x)})
		}
	}
	d.frame()
	d.head(h.summary(o.Zone))
	d.gaps()
	d.grid()
	d.cells(h)
	d.mark()
	d.title()
	d.tones(h)
	d.text(12, float64(o.Height)-10, quietLook, d.caption())
	d.steps(h.readout)
	d.WriteString("</svg>\n")
	return d.Bytes()
}

// tone returns the look of a level.
func tone(level int) string {
	return fmt.Sprintf(`class="dmt-certain" fill="#0550ae" fill-opacity="%.2f"`, 0.06+0.94*float64(level)/heatLevels)
}

func (d *drawing) cells(h Heatmap) {
	high := (d.bottom - d.top) / float64(max(1, h.rows))
	paths := make([]strings.Builder, heatLevels+1)
	for i, p := range h.series.Points {
		from, to := d.x(p.Span.From), d.x(p.Span.To)
		for row := range h.rows {
			if level := h.level(i, row, heatLevels); level > 0 {
				top := d.bottom - float64(float64(row+1)*high)
				fmt.Fprintf(&paths[level], "M%s %sH%sV%sH%sZ", px(from), px(top), px(to), px(top+high), px(from))
			}
		}
	}
	for level := range paths {
		if paths[level].Len() > 0 {
			d.put(`<path d="%s" %s/>`+"\n", paths[level].String(), tone(level))
		}
	}
}

// tones is the legend: from few values to the most that a cell has.
func (d *drawing) tones(h Heatmap) {
	for level := 1; level <= heatLevels; level++ {
		d.put(`<rect x="%d" y="32" width="8" height="11" %s/>`+"\n", 12+8*(level-1), tone(level))
	}
	text := number(h.most, "value") + " a cell"
	if h.most > 1 {
		text = "1 to " + text
	}
	d.text(12+8*heatLevels+8, 42, quietLook, text)
}

// summary says in words what the picture shows.
func (h Heatmap) summary(zone *time.Location) string {
	return fmt.Sprintf("Heatmap of %s, a histogram of %s for each step: %s; a cell has %s at most.", clean(h.series.Metric), number(uint64(h.rows), "bin"),
		h.series.caption(zone), number(h.most, "value"))
}
