package plot

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// heatLevels is the number of colours. Each is one path, and neighbouring cells of one
	// colour are one rectangle, so more colours make a larger file.
	heatLevels = 24

	// saturatedShare is the share of the cells that may exceed the end of the colour scale.
	// Without it, one spike leaves only the faintest colours for everything else.
	saturatedShare = 0.02

	// heatGamma bends the colour scale. At 1 the tails vanish, and at 0.5 the valleys between
	// modes begin to.
	heatGamma = 0.8

	// outerRowHeight is the height of a row beyond the value axis, as a share of the whole.
	outerRowHeight = 0.04

	// labelHeight is the least distance between two labels of the value axis, in pixels.
	labelHeight = 14
)

// The colour scales run from few to many values. Their lightness is monotonic, so they can
// be read without colour vision, and their first colour differs from the background.
var (
	lightHeat = [][3]float64{{253, 236, 190}, {253, 187, 104}, {243, 120, 76}, {205, 60, 98}, {134, 33, 122}, {45, 17, 88}}
	darkHeat  = [][3]float64{{42, 28, 84}, {106, 31, 122}, {178, 52, 106}, {234, 98, 66}, {251, 170, 60}, {252, 250, 180}}
)

// heatColour returns the colour of a level from 1 to heatLevels.
func heatColour(scale [][3]float64, level int) string {
	at := float64((level-1)*(len(scale)-1)) / (heatLevels - 1)
	i := min(int(at), len(scale)-2)
	channel := func(c int) int { return int(scale[i][c] + float64((at-float64(i))*(scale[i+1][c]-scale[i][c]))) }
	return fmt.Sprintf("#%02x%02x%02x", channel(0), channel(1), channel(2))
}

func heatLook(level int) string {
	return fmt.Sprintf(`class="dmt-heat%d" fill="%s"`, level, heatColour(lightHeat, level))
}

// cell is the rows from ≤ row < to of one step.
type cell struct {
	from, to int
	count    uint64
	exact    bool
	density  float64 // values per second and height
}

// cellsOf returns the cells of a step that have values, from the bottom up. bounds are the
// heights of the rows' ends.
//
// On a value axis, rows that divide one bin of the step's sketch become one cell. They are
// recognized by their ranks: an edge is dropped if it cuts a bin and no other bin begins
// in the row above it.
func (h Heatmap) cellsOf(point int, bounds []float64) (cells []cell) {
	histogram := h.histograms[point]
	c := cell{}
	for row := range h.rows {
		bin := h.first + row
		c.to, c.count = row+1, c.count+histogram.Counts[bin].Value
		if h.layout.axis != nil && bin > 0 && bin+1 < len(histogram.Below) {
			if top := histogram.Below[bin]; !top.Exact() && histogram.Below[bin+1].Upper == top.Upper {
				continue
			}
		}
		if c.count > 0 {
			bottom := h.first + c.from - 1
			c.exact = (bottom < 0 || histogram.Below[bottom].Exact()) && (bin == len(histogram.Below) || histogram.Below[bin].Exact())
			seconds := max(h.series.Points[point].Span.Seconds(), 1)
			c.density = float64(c.count) / float64(seconds) / max(bounds[c.to]-bounds[c.from], 1e-9)
			cells = append(cells, c)
		}
		c = cell{from: row + 1}
	}
	return cells
}

// outerRows returns the heights of the rows below and above the value axis, or 0 for one that
// has no values.
func (h Heatmap) outerRows() (below, above float64) {
	if h.first == 0 {
		below = outerRowHeight
	}
	if h.first+h.rows > len(h.layout.edges) {
		above = outerRowHeight
	}
	return below, above
}

// bounds returns the heights of the rows' ends, from 0 to 1.
func (h Heatmap) bounds() []float64 {
	bounds := make([]float64, h.rows+1)
	below, above := h.outerRows()
	for i := 1; i <= h.rows; i++ {
		bounds[i] = float64(i) / float64(h.rows)
		if h.layout.axis != nil && i < h.rows {
			bounds[i] = below + float64((1-below-above)*h.layout.axis.at(h.layout.edges[h.first+i-1].Float64()))
		}
	}
	return bounds
}

// ticks returns the labels of the value axis, as many as fit into a height in pixels.
func (h Heatmap) ticks(height float64) (ticks []tick) {
	add := func(at float64, prefix, label string) {
		if !slices.ContainsFunc(ticks, func(t tick) bool { return math.Abs(t.at-at)*height < labelHeight }) {
			ticks = append(ticks, tick{at: at, label: prefix + h.series.Unit.Format(label)})
		}
	}
	if h.layout.axis == nil {
		for i := range h.layout.edges {
			add(float64(i+1-h.first)/float64(max(1, h.rows)), "", h.layout.edgeText(i, false))
		}
		return ticks
	}
	below, above := h.outerRows()
	if below > 0 && h.layout.zeros {
		add(below/2, "", "0")
	} else if below > 0 {
		add(below/2, "≤ ", h.layout.edgeLabel(0))
	}
	if above > 0 {
		add(1-above/2, "> ", h.layout.edgeLabel(len(h.layout.edges)-1))
	}
	for _, t := range h.layout.axis.ticks {
		add(below+float64((1-below-above)*t.at), "", t.label)
	}
	return ticks
}

// Labels returns the length of the longest label of the value axis: see SVGOptions.Labels.
func (h Heatmap) Labels() int { return longestLabel(h.ticks(MaxHeight)) }

// SVG returns the heatmap as a document, or as a part of an HTML page. Unless it has Rows
// with a value axis, all rows are equally high, whatever they span. The colour of a cell
// shows its number of values relative to its area.
func (h Heatmap) SVG(o SVGOptions) []byte {
	o = o.withDefaults()
	d := &drawing{Series: h.series, o: o}
	d.frame()
	d.axis.ticks = h.ticks(d.bottom - d.top)
	d.frame() // again, for the width of the labels
	bounds := h.bounds()
	cells := make([][]cell, len(h.series.Points))
	most := uint64(1)
	for i := range cells {
		cells[i] = h.cellsOf(i, bounds)
		for _, c := range cells[i] {
			most = max(most, c.count)
		}
	}
	d.head(h.summary(o.Zone, most))
	d.gaps()
	d.grid()
	d.cells(cells, bounds, h.fullDensity(cells))
	d.mark()
	d.titles()
	d.heatLegend(most)
	d.steps(h.rowData(bounds), func(i int) (string, string) {
		return "values " + grouped(strconv.FormatUint(h.series.Points[i].Count, 10)), cellData(cells[i])
	})
	d.WriteString("</svg>\n")
	return d.Bytes()
}

// fullDensity returns the density at the end of the colour scale. Rows beyond a value axis
// do not count, because their height is arbitrary.
func (h Heatmap) fullDensity(cells [][]cell) float64 {
	var densities []float64
	for _, step := range cells {
		for _, c := range step {
			if bin := h.first + c.from; h.layout.axis == nil || bin > 0 && bin < len(h.layout.edges) {
				densities = append(densities, c.density)
			}
		}
	}
	if len(densities) == 0 {
		return math.SmallestNonzeroFloat64
	}
	slices.SortFunc(densities, func(a, b float64) int { return cmp.Compare(b, a) })
	return densities[int(saturatedShare*float64(len(densities)))]
}

// level returns the colour of a cell, from 1 to heatLevels.
func (c cell) level(full float64) int {
	return max(1, int(math.Ceil(near(heatLevels*math.Pow(min(c.density/full, 1), heatGamma)))))
}

func (d *drawing) cells(cells [][]cell, bounds []float64, full float64) {
	perPixel := 10.0
	if d.o.Fluid {
		perPixel = 1 // shortens the paths by a third
	}
	round := func(v float64) float64 { return math.Round(v * perPixel) }
	text := func(v float64) string { return strconv.FormatFloat(v/perPixel, 'f', -1, 64) }
	y := func(row int) float64 { return round(d.bottom - float64(bounds[row]*(d.bottom-d.top))) }
	var paths [heatLevels + 1]strings.Builder
	for i, step := range cells {
		left, right := round(d.x(d.Points[i].Span.From)), round(d.x(d.Points[i].Span.To))
		x, width := text(left), text(max(1, right-left))
		for k := 0; k < len(step); {
			from, to, level := step[k].from, step[k].to, step[k].level(full)
			for k++; k < len(step) && step[k].from == to && step[k].level(full) == level; k++ {
				to = step[k].to
			}
			fmt.Fprintf(&paths[level], "M%s %sh%sv%sH%sZ", x, text(y(to)), width, text(max(1, y(from)-y(to))), x)
		}
	}
	d.WriteString("<style>@media (prefers-color-scheme:dark){")
	for level := 1; level <= heatLevels; level++ {
		d.put(".dmt-heat%d{fill:%s}", level, heatColour(darkHeat, level))
	}
	d.WriteString("}</style>\n")
	d.stretched(func() {
		for level := range paths {
			if paths[level].Len() > 0 {
				d.put(`<path d="%s" %s shape-rendering="crispEdges"/>`+"\n", paths[level].String(), heatLook(level))
			}
		}
	})
}

// heatLegend shows the colour scale, and the most values that a cell has.
func (d *drawing) heatLegend(most uint64) {
	const width = 5
	d.inLegend(func() {
		for level := 1; level <= heatLevels; level++ {
			d.put(`<rect x="%d" y="32" width="%d" height="11" %s/>`+"\n", 12+width*(level-1), width, heatLook(level))
		}
		text := number(most, "value") + " a cell"
		if most > 1 {
			text = "1 to " + text
		}
		d.text(12+width*heatLevels+8, 42, quietLook, text)
	})
}

// rowData describes the rows to a script, from the bottom up, as a JSON array of
// [height of the top, lower end, upper end]. An open row has the same words for both ends.
func (h Heatmap) rowData(bounds []float64) string {
	rows := make([][3]any, h.rows)
	for row := range rows {
		var from, to string
		switch bin := h.first + row; {
		case bin == 0 && h.layout.zeros:
			from, to = "0", "0"
		case bin == 0:
			from = map[window.Closed]string{window.ClosedLeft: "below ", window.ClosedRight: "at most "}[h.layout.closed] + h.layout.edgeText(0, false)
			to = from
		case bin == len(h.layout.edges):
			from = map[window.Closed]string{window.ClosedLeft: "at least ", window.ClosedRight: "above "}[h.layout.closed] + h.layout.edgeText(bin-1, false)
			to = from
		default:
			from, to = h.layout.edgeText(bin-1, true), h.layout.edgeText(bin, false)
		}
		rows[row] = [3]any{math.Round(bounds[row+1]*1e4) / 1e4, h.series.Unit.Format(from), h.series.Unit.Format(to)}
	}
	text, _ := json.Marshal(rows) // strings and finite numbers
	return string(text)
}

// cellData lists the counts of a step for a script: one field for each row, from the bottom
// up, separated by commas. A field is empty for no values, begins with ~ for an estimate,
// and is ^ if the row belongs to the cell below it.
func cellData(cells []cell) string {
	var fields []string
	for _, c := range cells {
		fields = append(fields, make([]string, c.from-len(fields))...)
		count := strconv.FormatUint(c.count, 10)
		if !c.exact {
			count = "~" + count
		}
		fields = append(append(fields, count), slices.Repeat([]string{"^"}, c.to-c.from-1)...)
	}
	return strings.Join(fields, ",")
}

// summary says in words what the picture shows.
func (h Heatmap) summary(zone *time.Location, most uint64) string {
	return fmt.Sprintf("Heatmap of %s, a histogram of %s for each step: %s; a cell has %s at most.", clean(h.series.Metric), number(uint64(h.rows), "bin"),
		h.series.caption(zone), number(most, "value"))
}
