package plot

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Histogram is how the values of one result are distributed.
type Histogram struct {
	Metric string
	Node   string // window.AllNodes for all together
	Nodes  int
	Span   window.Span
	Count  uint64
	Bars   []Bar
	Closed window.Closed
}

// Bar is how many values lie in [From, To), or in (From, To] with window.ClosedRight.
type Bar struct {
	From, To sketch.Real
	sketch.Ranks
}

// HistogramOf returns the histogram of a result that has one. The outermost
// bins, of values beyond all edges, are left out where there is none.
func HistogramOf(metric window.Metric, r window.Result) (Histogram, error) {
	h := Histogram{Metric: string(metric), Node: r.Node, Nodes: r.Nodes, Span: r.Span, Count: r.Count, Closed: r.Closed}
	if r.Histogram == nil || len(r.Histogram.Counts) != len(r.Histogram.Edges)+1 {
		return Histogram{}, fmt.Errorf("plot %s: no histogram in %v", clean(h.Metric), r.Span)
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

// most returns the count that the longest bar can have, 1 at least.
func (h Histogram) most() uint64 {
	most := uint64(1)
	for _, b := range h.Bars {
		most = max(most, b.Upper)
	}
	return most
}

// caption says what was counted.
func (h Histogram) caption(zone *time.Location) string {
	const layout = "2006-01-02 15:04:05 -0700"
	of := fmt.Sprintf("%d nodes", h.Nodes)
	switch {
	case h.Node != window.AllNodes:
		of = clean(h.Node)
	case h.Nodes == 1:
		of = "1 node"
	}
	return fmt.Sprintf("%s of %s, %s to %s", number(h.Count, "value"), of,
		time.Unix(h.Span.From, 0).In(zone).Format(layout), time.Unix(h.Span.To, 0).In(zone).Format(layout))
}

// edge writes an edge for people.
func edge(x sketch.Real) string {
	if i, whole := x.Int(); whole && i.BitLen() <= 33 {
		digits := i.String()
		if i.Sign() < 0 {
			return "-" + grouped(digits[1:])
		}
		return grouped(digits)
	}
	if f := x.Float64(); !math.IsInf(f, 0) {
		return strconv.FormatFloat(f, 'g', 7, 64)
	}
	return x.String()
}

// certain writes what a count is for certain.
func certain(r sketch.Ranks) string {
	if r.Exact() {
		return "exact"
	}
	return grouped(strconv.FormatUint(r.Lower, 10)) + " to " + grouped(strconv.FormatUint(r.Upper, 10))
}

// part writes how much of n a count is, in percent.
func part(count, n uint64) string {
	return strconv.FormatFloat(float64(count)/float64(max(n, 1))*100, 'f', 2, 64) + " %"
}

// Terminal returns the histogram as lines of text, a bar for each bin. What is
// certain of a bar is solid, what may be is shaded.
func (h Histogram) Terminal(o TerminalOptions) string {
	o = o.withDefaults()
	rows := [][]string{{"FROM", "TO", "COUNT", "CERTAIN", "PART"}}
	if h.Closed == window.ClosedRight {
		rows[0][0], rows[0][1] = "ABOVE", "AT MOST"
	}
	for _, b := range h.Bars {
		rows = append(rows, []string{edge(b.From), edge(b.To), grouped(strconv.FormatUint(b.Value, 10)), certain(b.Ranks), part(b.Value, h.Count)})
	}
	widths, left := make([]int, len(rows[0])), 0
	for i := range widths {
		for _, r := range rows {
			widths[i] = max(widths[i], len(r[i]))
		}
		left += widths[i] + 2
	}
	room := max(10, o.Width-left)
	var b strings.Builder
	b.WriteString(clean(h.Metric) + "  " + h.caption(o.Zone) + "\n")
	for i, r := range rows {
		line := ""
		for k, cell := range r {
			line += fmt.Sprintf("%*s  ", widths[k], cell)
		}
		if i > 0 {
			line += bar(h.Bars[i-1].Ranks, h.most(), room)
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
	return b.String()
}

// bar draws a count in so many columns.
func bar(r sketch.Ranks, most uint64, columns int) string {
	at := func(count uint64) float64 { return float64(count) / float64(most) * float64(columns) }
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
