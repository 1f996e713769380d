package plot

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Heatmap shows how the distribution of a metric changes over time. It holds one histogram per
// step, all with the same edges.
type Heatmap struct {
	series              Series // series holds the time steps that have data. Its quantile estimates are not set.
	rowLayout           Rows
	histograms          []*sketch.Histogram // one histogram for each point of the series
	lowestDrawnBinIndex int                 // index of the histogram bin that is drawn as the lowest row
	rowCount            int
	maxValuesPerCell    uint64 // most values in any cell, at least 1
}

// HeatmapOf builds a heat map from the result of a query. The query must request a histogram per
// time step, with fixed edges and with all nodes merged. The rows below the first edge and above
// the last are omitted if they are empty.
func HeatmapOf(a window.Answer, step window.Width) (Heatmap, error) {
	h := Heatmap{series: Series{Metric: string(a.Metric), Span: a.Span, Step: step}, maxValuesPerCell: 1}
	name := display.EscapeUnprintable(string(a.Metric))
	if step <= 0 {
		return Heatmap{}, fmt.Errorf("plot %s: step is %d s, must be positive", name, int64(step))
	}
	end := a.Span.From
	var below, above bool
	for _, r := range a.Results {
		switch {
		case r.Node != window.AllNodes || r.Span.From < end || r.Span.To > a.Span.To || r.Span.Empty():
			return Heatmap{}, fmt.Errorf("plot %s: unexpected result for node %q in %v: results must merge all nodes and be in time order", name, r.Node, r.Span)
		case r.Histogram == nil || len(r.Histogram.Edges) == 0 || len(r.Histogram.Counts) != len(r.Histogram.Edges)+1:
			return Heatmap{}, fmt.Errorf("plot %s: no histogram in %v", name, r.Span)
		case h.rowLayout.edges != nil && (!slices.Equal(h.rowLayout.edges, r.Histogram.Edges) || h.rowLayout.closedSide != r.Closed):
			return Heatmap{}, fmt.Errorf("plot %s: histogram edges in %v differ from those of earlier steps", name, r.Span)
		}
		h.rowLayout.edges, h.rowLayout.closedSide, end = r.Histogram.Edges, r.Closed, r.Span.To
		h.series.Points = append(h.series.Points, Point{Span: r.Span, Count: r.Count})
		counts := r.Histogram.Counts
		for _, c := range counts {
			h.maxValuesPerCell = max(h.maxValuesPerCell, c.Value)
		}
		h.histograms = append(h.histograms, r.Histogram)
		below = below || counts[0].Value > 0
		above = above || counts[len(counts)-1].Value > 0
	}
	h.rowCount = len(h.rowLayout.edges) + 1
	if !below {
		h.lowestDrawnBinIndex, h.rowCount = 1, h.rowCount-1
	}
	if !above {
		h.rowCount--
	}
	return h, nil
}

// Heatmap builds a heat map that has the row layout r. It needs the result of the query from
// r.Query, and the Series built from that result.
func (r Rows) Heatmap(a window.Answer, s Series) (Heatmap, error) {
	h, err := HeatmapOf(a, s.Step)
	if err != nil {
		return Heatmap{}, err
	}
	if !slices.Equal(h.rowLayout.edges, r.edges) {
		return Heatmap{}, fmt.Errorf("plot %s: the result's histogram edges differ from the heat map's row edges", display.EscapeUnprintable(s.Metric))
	}
	h.rowLayout, h.series.Zone, h.series.Unit = r, s.Zone, s.Unit
	return h, nil
}

// In returns a copy of h whose day-long steps are aligned to the days of zone.
func (h Heatmap) In(zone window.Zone) Heatmap {
	h.series.Zone = zone
	return h
}

// rowRange returns the lower and upper edge of row i. Row 0 is the lowest.
func (h Heatmap) rowRange(i int) (from, to sketch.Real) {
	from, to = sketch.Inf(-1), sketch.Inf(1)
	if at := h.lowestDrawnBinIndex + i; at > 0 {
		from = h.rowLayout.edges[at-1].Real()
	}
	if at := h.lowestDrawnBinIndex + i; at < len(h.rowLayout.edges) {
		to = h.rowLayout.edges[at].Real()
	}
	return from, to
}

// cellShadeLevel returns the shade of a cell, from 0 for an empty cell up to levels. The shade grows
// with the square root of the count, so that small counts stay visible next to large ones.
func (h Heatmap) cellShadeLevel(point, row, levels int) int {
	count := h.histograms[point].Counts[h.lowestDrawnBinIndex+row].Value
	return int(math.Ceil(math.Sqrt(float64(count)/float64(h.maxValuesPerCell)) * float64(levels)))
}

var shadeRunes = []rune("·░▒▓█")

// Terminal renders the heat map as lines of text, with the largest values at the top. Steps without
// data are blank.
func (h Heatmap) Terminal(o TerminalOptions) string {
	o = o.withDefaults()
	left := 2
	for i := range h.rowCount {
		from, _ := h.rowRange(i)
		left = max(left, len(formatEdge(from)))
	}
	left += 3
	width := max(1, (o.Width-left)/max(1, h.series.stepCount()))
	var b strings.Builder
	fmt.Fprintf(&b, "%s  %s 1 to %s a cell  · none\n", display.EscapeUnprintable(h.series.Metric), string(shadeRunes[1:]), display.GroupThousands(strconv.FormatUint(h.maxValuesPerCell, 10)))
	for row := h.rowCount - 1; row >= 0; row-- {
		line := []rune(strings.Repeat(" ", h.series.stepCount()*width))
		for i, p := range h.series.Points {
			at := h.series.stepIndexOf(p) * width
			for k := range width {
				line[at+k] = shadeRunes[h.cellShadeLevel(i, row, len(shadeRunes)-1)]
			}
		}
		from, _ := h.rowRange(row)
		fmt.Fprintf(&b, "%*s ┤%s\n", left-2, formatEdge(from), strings.TrimRight(string(line), " "))
	}
	b.WriteString(h.series.terminalTimeAxis(left, width, o.Zone))
	b.WriteString(h.series.caption(o.Zone) + "\n")
	return b.String()
}
