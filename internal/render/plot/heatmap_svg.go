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

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// heatLevels is the number of colours in a heat map. Each colour is one SVG path, and adjacent
	// cells of one colour are merged into a rectangle. More colours therefore make a larger file.
	heatLevels = 24

	// saturatedShare is the fraction of the cells, the densest ones, that are ignored when choosing
	// the top of the colour scale. Otherwise one spike would push all other cells into the faintest
	// colours.
	saturatedShare = 0.02

	// heatGamma is the exponent that maps density to colour. At 1 the tails of the distribution
	// become invisible. At 0.5 the valleys between modes start to disappear.
	heatGamma = 0.8

	// overflowRowHeight is the height of the row for values above or below the value axis, as a
	// fraction of the plot's height.
	overflowRowHeight = 0.04

	// minLabelSpacingPixels is the minimum distance between two labels of the value axis.
	minLabelSpacingPixels = 14
)

// The colour scales for light and dark mode run from low to high density. Their lightness is
// monotonic, so they are readable without colour vision. Their first colour differs from the
// background.
var (
	lightModeHeatColours = [][3]float64{{253, 236, 190}, {253, 187, 104}, {243, 120, 76}, {205, 60, 98}, {134, 33, 122}, {45, 17, 88}}
	darkModeHeatColours  = [][3]float64{{42, 28, 84}, {106, 31, 122}, {178, 52, 106}, {234, 98, 66}, {251, 170, 60}, {252, 250, 180}}
)

// heatColour returns the colour of a level from 1 to heatLevels.
func heatColour(scale [][3]float64, level int) string {
	at := float64((level-1)*(len(scale)-1)) / (heatLevels - 1)
	i := min(int(at), len(scale)-2)
	channel := func(c int) int { return int(scale[i][c] + float64((at-float64(i))*(scale[i+1][c]-scale[i][c]))) }
	return fmt.Sprintf("#%02x%02x%02x", channel(0), channel(1), channel(2))
}

func heatCellAttrs(level int) string {
	return fmt.Sprintf(`class="dmt-heat%d" fill="%s"`, level, heatColour(lightModeHeatColours, level))
}

// heatCell is one coloured rectangle of a heat map. It covers the rows fromRow ≤ row < toRow of one
// step.
type heatCell struct {
	fromRow, toRow int
	valueCount     uint64
	isExact        bool
	density        float64 // number of values per second, divided by the cell's height
}

// cellsInColumn returns the non-empty cells of one time step, from bottom to top. The slice holds
// the heights of the row boundaries. Rows that lie within one bin of the step's sketch become one
// cell.
func (h Heatmap) cellsInColumn(point int, bounds []float64) (cells []heatCell) {
	histogram := h.histograms[point]
	c := heatCell{}
	for row := range h.rowCount {
		bin := h.lowestDrawnBinIndex + row
		c.toRow, c.valueCount = row+1, c.valueCount+histogram.Counts[bin].Value
		// An edge inside a sketch bin has an inexact count below it. Merge the rows on both sides of such
		// an edge, unless another sketch bin begins in the upper row.
		if h.rowLayout.valueAxis != nil && bin > 0 && bin+1 < len(histogram.Below) {
			if top := histogram.Below[bin]; !top.Exact() && histogram.Below[bin+1].Upper == top.Upper {
				continue
			}
		}
		if c.valueCount > 0 {
			bottom := h.lowestDrawnBinIndex + c.fromRow - 1
			c.isExact = (bottom < 0 || histogram.Below[bottom].Exact()) && (bin == len(histogram.Below) || histogram.Below[bin].Exact())
			seconds := max(h.series.Points[point].Span.Seconds(), 1)
			c.density = float64(c.valueCount) / float64(seconds) / max(bounds[c.toRow]-bounds[c.fromRow], 1e-9)
			cells = append(cells, c)
		}
		c = heatCell{fromRow: row + 1}
	}
	return cells
}

// overflowRowHeights returns the heights of the rows for values below and above the value axis.
// Such a row has height 0 if it is empty.
func (h Heatmap) overflowRowHeights() (below, above float64) {
	if h.lowestDrawnBinIndex == 0 {
		below = overflowRowHeight
	}
	if h.lowestDrawnBinIndex+h.rowCount > len(h.rowLayout.edges) {
		above = overflowRowHeight
	}
	return below, above
}

// rowBoundaries returns the heights of the row boundaries, from 0 at the bottom to 1 at the top.
func (h Heatmap) rowBoundaries() []float64 {
	bounds := make([]float64, h.rowCount+1)
	below, above := h.overflowRowHeights()
	for i := 1; i <= h.rowCount; i++ {
		bounds[i] = float64(i) / float64(h.rowCount)
		if h.rowLayout.valueAxis != nil && i < h.rowCount {
			bounds[i] = below + float64((1-below-above)*h.rowLayout.valueAxis.heightOf(h.rowLayout.edges[h.lowestDrawnBinIndex+i-1].Float64()))
		}
	}
	return bounds
}

// valueTicks returns as many labels for the value axis as fit into the given height in pixels.
func (h Heatmap) valueTicks(height float64) (ticks []valueTick) {
	add := func(at float64, prefix, label string) {
		if !slices.ContainsFunc(ticks, func(t valueTick) bool { return math.Abs(t.height-at)*height < minLabelSpacingPixels }) {
			ticks = append(ticks, valueTick{height: at, label: prefix + h.series.Unit.Format(label)})
		}
	}
	if h.rowLayout.valueAxis == nil {
		for i := range h.rowLayout.edges {
			add(float64(i+1-h.lowestDrawnBinIndex)/float64(max(1, h.rowCount)), "", h.rowLayout.formatRowEdge(i, false))
		}
		return ticks
	}
	below, above := h.overflowRowHeights()
	if below > 0 && h.rowLayout.hasZeroRow {
		add(below/2, "", "0")
	} else if below > 0 {
		add(below/2, "≤ ", h.rowLayout.edgeLabel(0))
	}
	if above > 0 {
		add(1-above/2, "> ", h.rowLayout.edgeLabel(len(h.rowLayout.edges)-1))
	}
	for _, t := range h.rowLayout.valueAxis.ticks {
		add(below+float64((1-below-above)*t.height), "", t.label)
	}
	return ticks
}

// LabelWidth returns the length of the longest label on the value axis, for use in
// SVGOptions.MinLabelWidth.
func (h Heatmap) LabelWidth() int { return longestLabelLength(h.valueTicks(MaxHeight)) }

// SVG renders the heat map as a standalone document or for embedding in HTML. Rows are placed on
// the value axis if there is one, and otherwise have equal heights. A cell's colour shows its
// density: its number of values divided by its area.
func (h Heatmap) SVG(o SVGOptions) []byte {
	o = o.withDefaults()
	d := &svgBuilder{Series: h.series, opts: o}
	d.computePlotArea()
	d.axis.ticks = h.valueTicks(d.bottom - d.top)
	d.computePlotArea() // recompute the margins now that the labels are known
	bounds := h.rowBoundaries()
	cells := make([][]heatCell, len(h.series.Points))
	largestCount := uint64(1)
	for i := range cells {
		cells[i] = h.cellsInColumn(i, bounds)
		for _, c := range cells[i] {
			largestCount = max(largestCount, c.valueCount)
		}
	}
	d.writeHeader(h.description(o.Zone, largestCount))
	d.drawGaps()
	d.drawAxes()
	d.drawHeatCells(cells, bounds, h.colourScaleMaxDensity(cells))
	d.drawMarkedSpan()
	d.drawTitleAndCaption()
	legend := formatCount(largestCount, "value") + " a cell"
	if largestCount > 1 {
		legend = "1 to " + legend
	}
	d.drawInLegendCoordinates(func() {
		const barPixels = 5 * heatLevels
		d.drawColourBar(12, 32, barPixels)
		d.drawText(12+barPixels+8, 42, mutedTextAttrs, legend)
	})
	d.drawHoverAreas(h.encodeRowsForScript(bounds), func(i int) (string, string) {
		return "values " + display.GroupThousands(strconv.FormatUint(h.series.Points[i].Count, 10)), encodeCellsForScript(cells[i])
	})
	d.WriteString("</svg>\n")
	return d.Bytes()
}

// colourScaleMaxDensity returns the cell density that gets the strongest colour. It ignores the two
// rows for outliers, because their height, and so their density, is arbitrary.
func (h Heatmap) colourScaleMaxDensity(cells [][]heatCell) float64 {
	var densities []float64
	for _, step := range cells {
		for _, c := range step {
			if bin := h.lowestDrawnBinIndex + c.fromRow; h.rowLayout.valueAxis == nil || bin > 0 && bin < len(h.rowLayout.edges) {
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

// colourLevel returns the colour of a cell, from 1 to heatLevels.
func (c heatCell) colourLevel(saturation float64) int {
	return max(1, int(math.Ceil(snapToInteger(heatLevels*math.Pow(min(c.density/saturation, 1), heatGamma)))))
}

func (d *svgBuilder) drawHeatCells(cells [][]heatCell, bounds []float64, saturation float64) {
	perPixel := 10.0
	if d.opts.Fluid {
		perPixel = 1 // round coordinates to integers, which makes the SVG paths a third shorter
	}
	round := func(v float64) float64 { return math.Round(v * perPixel) }
	text := func(v float64) string { return strconv.FormatFloat(v/perPixel, 'f', -1, 64) }
	y := func(row int) float64 { return round(d.bottom - float64(bounds[row]*(d.bottom-d.top))) }
	var paths [heatLevels + 1]strings.Builder
	for i, step := range cells {
		left, right := round(d.timeToX(d.Points[i].Span.From)), round(d.timeToX(d.Points[i].Span.To))
		x, width := text(left), text(max(1, right-left))
		for k := 0; k < len(step); {
			from, to, level := step[k].fromRow, step[k].toRow, step[k].colourLevel(saturation)
			for k++; k < len(step) && step[k].fromRow == to && step[k].colourLevel(saturation) == level; k++ {
				to = step[k].toRow
			}
			fmt.Fprintf(&paths[level], "M%s %sh%sv%sH%sZ", x, text(y(to)), width, text(max(1, y(from)-y(to))), x)
		}
	}
	d.writeHeatStyle()
	d.drawStretchedToWidth(func() {
		for level := range paths {
			if paths[level].Len() > 0 {
				d.printf(`<path d="%s" %s shape-rendering="crispEdges"/>`+"\n", paths[level].String(), heatCellAttrs(level))
			}
		}
	})
}

// writeHeatStyle gives the cells their colours in dark mode.
func (d *svgBuilder) writeHeatStyle() {
	d.WriteString("<style>@media (prefers-color-scheme:dark){")
	for level := 1; level <= heatLevels; level++ {
		d.printf(".dmt-heat%d{fill:%s}", level, heatColour(darkModeHeatColours, level))
	}
	d.WriteString("}</style>\n")
}

// drawColourBar draws the colours of all levels side by side. width is a multiple of heatLevels.
func (d *svgBuilder) drawColourBar(x, y, width int) {
	each := width / heatLevels
	for level := 1; level <= heatLevels; level++ {
		d.printf(`<rect x="%d" y="%d" width="%d" height="11" %s/>`+"\n", x+each*(level-1), y, each, heatCellAttrs(level))
	}
}

// encodeRowsForScript describes the heat map's rows in JSON, for the web UI's script. Each row,
// from bottom to top, is an array of three elements: the height of the row's top, its lower edge as
// text, and its upper edge as text. An unbounded row has one text, such as "above 5", for both
// edges.
func (h Heatmap) encodeRowsForScript(bounds []float64) string {
	rows := make([][3]any, h.rowCount)
	for row := range rows {
		var from, to string
		switch bin := h.lowestDrawnBinIndex + row; {
		case bin == 0 && h.rowLayout.hasZeroRow:
			from, to = "0", "0"
		case bin == 0:
			from = map[window.Closed]string{window.ClosedLeft: "below ", window.ClosedRight: "at most "}[h.rowLayout.closedSide] + h.rowLayout.formatRowEdge(0, false)
			to = from
		case bin == len(h.rowLayout.edges):
			from = map[window.Closed]string{window.ClosedLeft: "at least ", window.ClosedRight: "above "}[h.rowLayout.closedSide] + h.rowLayout.formatRowEdge(bin-1, false)
			to = from
		default:
			from, to = h.rowLayout.formatRowEdge(bin-1, true), h.rowLayout.formatRowEdge(bin, false)
		}
		rows[row] = [3]any{math.Round(bounds[row+1]*1e4) / 1e4, h.series.Unit.Format(from), h.series.Unit.Format(to)}
	}
	text, _ := json.Marshal(rows) // cannot fail: rows holds only strings and finite numbers
	return string(text)
}

// encodeCellsForScript encodes the counts of a step for the web UI's script, as one comma-separated
// field per row from bottom to top. A field is empty if the row has no values, and begins with ~ if
// the count is an estimate. The field is ^ if the row is merged into the cell below.
func encodeCellsForScript(cells []heatCell) string {
	var fields []string
	for _, c := range cells {
		fields = append(fields, make([]string, c.fromRow-len(fields))...)
		count := strconv.FormatUint(c.valueCount, 10)
		if !c.isExact {
			count = "~" + count
		}
		fields = append(append(fields, count), slices.Repeat([]string{"^"}, c.toRow-c.fromRow-1)...)
	}
	return strings.Join(fields, ",")
}

// description returns a text alternative for the chart, for screen readers.
func (h Heatmap) description(zone *time.Location, largestCount uint64) string {
	return fmt.Sprintf("Heatmap of %s, a histogram of %s for each step: %s; a cell has %s at most.", display.EscapeUnprintable(h.series.Metric), formatCount(uint64(h.rowCount), "bin"),
		h.series.caption(zone), formatCount(largestCount, "value"))
}
