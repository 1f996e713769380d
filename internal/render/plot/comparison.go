package plot

import (
	"math"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxComparisonBars limits the bars between the outer edges of a Comparison, except for classic buckets. With more
// bars, a few hundred values look ragged. Fewer bars hide a shift of 10 %.
const maxComparisonBars = 40

// Comparison is a small chart of the distribution of some series before and after a change.
type Comparison struct {
	Name     string
	Unit     Unit
	Sketches [2]sketch.Sketch // the values before and after; one may be empty
	// Totals are the numbers of values of all series. A bar shows a fraction of them, so busier series have higher bars.
	Totals [2]uint64
}

// SVG draws both histograms with common edges, for embedding in HTML. It returns nil if the values have no histogram.
// id is as in SVGOptions.
func (c *Comparison) SVG(id string) []byte {
	labels, shares := c.bars()
	if labels == nil {
		return nil
	}
	d := &svgBuilder{Series: Series{Metric: c.Name}, opts: SVGOptions{Width: 400, Height: 160, ID: id}.withDefaults()}
	d.left, d.right, d.top, d.bottom = 58, 392, 26, 136
	// Heights grow with the square root of the share, so that the tail stays visible next to the mode.
	tallest := slices.Max(slices.Concat(shares[:]...))
	for _, height := range []float64{0.5, 1} {
		percent, _ := strconv.ParseFloat(strconv.FormatFloat(100*tallest*height*height, 'g', 2, 64), 64)
		d.axis.ticks = append(d.axis.ticks, valueTick{height: height, label: formatDecimal(percent, -1) + " %"})
	}
	d.writeHeader("Histograms before and after. The height of a bar is its share of all values in the window.")
	d.drawValueGrid()
	legend := []legendEntry{{"before", legendBoxSymbol + beforeAttrs}, {"after", legendBoxSymbol + afterAttrs}}
	for i, attrs := range []string{beforeAttrs, afterAttrs} {
		if c.Sketches[i].Count() == 0 {
			legend[i].name += ": no values"
			continue
		}
		d.printf(`<path d="M%s %s`, formatPixels(d.left), formatPixels(d.bottom))
		for bar, share := range shares[i] {
			x := d.left + (d.right-d.left)*float64(bar+1)/float64(len(shares[i]))
			d.printf("V%sH%s", formatPixels(d.bottom-(d.bottom-d.top)*math.Sqrt(share/tallest)), formatPixels(x))
		}
		d.printf(`V%s" %s/>`+"\n", formatPixels(d.bottom), attrs)
	}
	d.drawEdgeLabels(labels)
	d.drawText(d.right, 14, mutedTextAttrs+` text-anchor="end"`, "% of all values")
	d.WriteString(`<g transform="translate(46 -28)">`)
	d.drawLegend(legend...)
	d.WriteString("</g></svg>\n")
	return d.Bytes()
}

const (
	beforeAttrs = `class="dmt-quiet" fill="#59636e" fill-opacity="0.45"`
	afterAttrs  = `class="dmt-tail" style="fill:var(--dmt-tail)" fill-opacity="0.2" stroke="#bc4c00" stroke-width="1.5"`
)

// bars returns the labels of the edges, and the share of each bar before and after. The edges are those of a heat map
// of all the values.
func (c *Comparison) bars() (labels []string, shares [2][]float64) {
	both := c.Sketches[0].Clone()
	both.Merge(&c.Sketches[1])
	if both.Count() == 0 {
		return nil, shares
	}
	survey := window.Result{Resolutions: both.Resolutions()}
	SurveyQuery(window.Query{}).Describe(&survey, both)
	rows, ok := RowsOf(survey)
	if !ok {
		return nil, shares
	}
	every := 1
	if rows.valueAxis != nil {
		every = (len(rows.edges) + maxComparisonBars - 1) / maxComparisonBars
	}
	labels = []string{""} // the outer bars are unbounded
	var edges []sketch.Number
	for i := 0; i < len(rows.edges); i += every {
		edges, labels = append(edges, rows.edges[i]), append(labels, c.Unit.Format(rows.formatRowEdge(i, false)))
	}
	for i := range shares {
		shares[i] = make([]float64, len(edges)+1)
		if c.Sketches[i].Count() > 0 {
			var r window.Result
			window.Query{Edges: edges, Closed: rows.closedSide}.Describe(&r, &c.Sketches[i])
			for bar, count := range r.Histogram.Counts {
				shares[i][bar] = float64(count.Value) / float64(c.Totals[i])
			}
		}
	}
	return append(labels, ""), shares
}
