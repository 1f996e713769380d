package plot

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Heatmap is how the distribution of one metric changes over time: a histogram
// for each step, all with the same edges.
type Heatmap struct {
	series     Series // steps that have data, without estimates
	layout     Rows
	histograms []*sketch.Histogram // by point
	first      int                 // bin that is the lowest row
	rows       int
	most       uint64 // of any cell, 1 at least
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
		case h.layout.edges != nil && (!slices.Equal(h.layout.edges, r.Histogram.Edges) || h.layout.closed != r.Closed):
			return Heatmap{}, fmt.Errorf("plot %s: other edges in %v", name, r.Span)
		}
		h.layout.edges, h.layout.closed, end = r.Histogram.Edges, r.Closed, r.Span.To
		h.series.Points = append(h.series.Points, Point{Span: r.Span, Count: r.Count})
		counts := r.Histogram.Counts
		for _, c := range counts {
			h.most = max(h.most, c.Value)
		}
		h.histograms = append(h.histograms, r.Histogram)
		below = below || counts[0].Value > 0
		above = above || counts[len(counts)-1].Value > 0
	}
	if h.rows = len(h.layout.edges) + 1; !below {
		h.first, h.rows = 1, h.rows-1
	}
	if !above {
		h.rows--
	}
	return h, nil
}

// Heatmap is HeatmapOf for the answer to r.Query. s is the series of the same answer.
func (r Rows) Heatmap(a window.Answer, s Series) (Heatmap, error) {
	h, err := HeatmapOf(a, s.Step)
	if err != nil {
		return Heatmap{}, err
	}
	if !slices.Equal(h.layout.edges, r.edges) {
		return Heatmap{}, fmt.Errorf("plot %s: the answer does not have the edges of the rows", clean(s.Metric))
	}
	h.layout, h.series.Zone, h.series.Unit = r, s.Zone, s.Unit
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
		from = h.layout.edges[at-1].Real()
	}
	if at := h.first + i; at < len(h.layout.edges) {
		to = h.layout.edges[at].Real()
	}
	return from, to
}

// level returns how dark a cell is, of so many levels: 0 for no value, and else
// by the square root, so that few values are seen beside many.
func (h Heatmap) level(point, row, levels int) int {
	count := h.histograms[point].Counts[h.first+row].Value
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
