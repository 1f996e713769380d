package plot

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Histogram is the distribution of the values in one query result, prepared for drawing.
type Histogram struct {
	Metric string
	Node   string // window.AllNodes if the result merges all nodes
	Nodes  int
	Span   window.Span
	Count  uint64
	Bars   []Bar
	Closed window.Closed
}

// Bar is the number of values in [From, To), or in (From, To] if the histogram is
// window.ClosedRight.
type Bar struct {
	From, To sketch.Real
	sketch.Ranks
}

// HistogramOf builds a Histogram from a result that contains a histogram. The two unbounded outer
// bins are omitted if they are empty.
func HistogramOf(metric window.Metric, r window.Result) (Histogram, error) {
	h := Histogram{Metric: string(metric), Node: r.Node, Nodes: r.Nodes, Span: r.Span, Count: r.Count, Closed: r.Closed}
	if r.Histogram == nil || len(r.Histogram.Counts) != len(r.Histogram.Edges)+1 {
		return Histogram{}, fmt.Errorf("plot %s: no histogram in %v", display.EscapeUnprintable(h.Metric), r.Span)
	}
	from, last := sketch.Inf(-1), len(r.Histogram.Edges)
	for i, c := range r.Histogram.Counts {
		to := sketch.Inf(1)
		if i < last {
			to = r.Histogram.Edges[i].Real()
		}
		if i > 0 && i < last || c.Upper > 0 {
			h.Bars = append(h.Bars, Bar{from, to, c})
		}
		from = to
	}
	return h, nil
}

// tallestBarHeight returns the largest upper bound of any bar's count, or 1 if all are zero.
func (h Histogram) tallestBarHeight() uint64 {
	tallest := uint64(1)
	for _, b := range h.Bars {
		tallest = max(tallest, b.Upper)
	}
	return tallest
}

// caption describes the histogram's number of values, nodes and time span.
func (h Histogram) caption(zone *time.Location) string {
	const layout = "2006-01-02 15:04:05 -0700"
	nodes := fmt.Sprintf("%d nodes", h.Nodes)
	switch {
	case h.Node != window.AllNodes:
		nodes = display.EscapeUnprintable(h.Node)
	case h.Nodes == 1:
		nodes = "1 node"
	}
	return fmt.Sprintf("%s of %s, %s to %s", formatCount(h.Count, "value"), nodes,
		time.Unix(h.Span.From, 0).In(zone).Format(layout), time.Unix(h.Span.To, 0).In(zone).Format(layout))
}

// formatEdge formats a bin edge for display.
func formatEdge(x sketch.Real) string {
	if i, whole := x.Int(); whole && i.BitLen() <= 33 {
		digits := i.String()
		if i.Sign() < 0 {
			return "-" + display.GroupThousands(digits[1:])
		}
		return display.GroupThousands(digits)
	}
	if f := x.Float64(); !math.IsInf(f, 0) {
		return strconv.FormatFloat(f, 'g', 7, 64)
	}
	return x.String()
}

// formatCountBounds returns "exact" for an exact count, and otherwise its lower and upper bound.
func formatCountBounds(r sketch.Ranks) string {
	if r.Exact() {
		return "exact"
	}
	return display.GroupThousands(strconv.FormatUint(r.Lower, 10)) + " to " + display.GroupThousands(strconv.FormatUint(r.Upper, 10))
}

// formatPercent formats count as a percentage of n.
func formatPercent(count, n uint64) string {
	return strconv.FormatFloat(float64(count)/float64(max(n, 1))*100, 'f', 2, 64) + " %"
}

// Terminal renders the histogram as lines of text, with one bar per bin. A bar is solid up to the
// lower bound of its count, and shaded up to the upper bound.
func (h Histogram) Terminal(o TerminalOptions) string {
	o = o.withDefaults()
	rows := [][]string{{"FROM", "TO", "COUNT", "CERTAIN", "PART"}}
	if h.Closed == window.ClosedRight {
		rows[0][0], rows[0][1] = "ABOVE", "AT MOST"
	}
	for _, b := range h.Bars {
		rows = append(rows, []string{formatEdge(b.From), formatEdge(b.To), display.GroupThousands(strconv.FormatUint(b.Value, 10)), formatCountBounds(b.Ranks), formatPercent(b.Value, h.Count)})
	}
	widths, left := make([]int, len(rows[0])), 0
	for i := range widths {
		for _, r := range rows {
			widths[i] = max(widths[i], len(r[i]))
		}
		left += widths[i] + 2
	}
	barColumns := max(10, o.Width-left)
	var b strings.Builder
	b.WriteString(display.EscapeUnprintable(h.Metric) + "  " + h.caption(o.Zone) + "\n")
	for i, r := range rows {
		line := ""
		for k, cell := range r {
			line += fmt.Sprintf("%*s  ", widths[k], cell)
		}
		if i > 0 {
			line += terminalBar(h.Bars[i-1].Ranks, h.tallestBarHeight(), barColumns)
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
	return b.String()
}

// terminalBar draws a count as a bar of block characters. A count equal to fullCount fills all
// columns.
func terminalBar(r sketch.Ranks, fullCount uint64, columns int) string {
	at := func(count uint64) float64 { return float64(count) / float64(fullCount) * float64(columns) }
	if !r.Exact() {
		solid := int(at(r.Lower))
		return strings.Repeat("█", solid) + strings.Repeat("▒", int(math.Ceil(at(r.Upper)))-solid)
	}
	eighths := int(math.Ceil(at(r.Value) * 8))
	text := strings.Repeat("█", eighths/8)
	if rest := eighths % 8; rest > 0 {
		text += string([]rune("▏▎▍▌▋▊▉")[rest-1])
	}
	return text
}
