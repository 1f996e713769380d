package explain

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// table has a row for each series, and a column for the node and for each label.
type table struct {
	query       window.Query
	q           float64
	columns     []column // in the order of preference: the node, the labels by name, the cluster
	series      []*series
	units       []string // sorted; nil unless they conflict
	lacksLabels bool     // see maxLabels

	counts [2]float64 // of all values
	edges  []float64  // divide the values into cells; a cell includes its upper edge
}

const (
	nodeColumn = 0
	// maxLabels is the number of label names, the most common first, that get a column. Each costs memory for every
	// series, and the label sets of a name need not have any name in common.
	maxLabels = 64
)

type column struct {
	name   string
	values []string // by ID
	ids    map[string]int32
}

func (c *column) idOf(value string) int32 {
	id, ok := c.ids[value]
	if !ok {
		id = int32(len(c.values))
		c.ids[value], c.values = id, append(c.values, value)
	}
	return id
}

type series struct {
	values      []int32 // by column
	stratum     int32   // the same for series that agree in all columns that are not replaced
	in          [2]summary
	isExplained bool // an earlier cause selects it
}

// summary describes the values of a series in one window. It is zero if there are none.
type summary struct {
	sketch          []byte
	count, weight   float64   // they differ if the query weights nodes
	level, variance float64   // of the logarithms of the values
	blur            float64   // how far the level could move unseen, if most values share a wide bin
	cells           []float32 // the fraction of the values in each cell
}

func newTable(q window.Query, before, after []Series) *table {
	t := &table{query: q, q: q.Quantiles[0]}
	labelsOf, names, units, cluster := make(map[window.Metric][]window.Label), make(map[string]int), make(map[string]bool), ""
	for _, s := range slices.Concat(before, after) {
		if _, known := labelsOf[s.Metric]; !known {
			labelsOf[s.Metric], units[s.Metric.Unit()], cluster = s.Metric.Short().Labels(), true, s.Cluster.Name
			for _, l := range labelsOf[s.Metric] {
				names[l.Name]++
			}
		}
	}
	delete(units, "")
	if len(units) > 1 {
		t.units = slices.Sorted(maps.Keys(units))
	}
	delete(names, cluster)
	common := slices.SortedFunc(maps.Keys(names), func(a, b string) int { return cmp.Or(names[b]-names[a], cmp.Compare(a, b)) })
	common, t.lacksLabels = common[:min(len(common), maxLabels)], len(common) > maxLabels
	slices.Sort(common)
	order := slices.Concat([]string{""}, common, []string{cluster})
	t.columns = lists.Map(order, func(name string) column { return column{name: name, ids: make(map[string]int32)} })

	rows, valuesOf := make(map[string]*series), make(map[window.Metric][]int32)
	last, key := len(order)-1, []byte(nil)
	for w, list := range [2][]Series{before, after} {
		for _, s := range list {
			if valuesOf[s.Metric] == nil {
				valuesOf[s.Metric] = make([]int32, len(order))
				for i, l := range s.Metric.Group(order[1:last]) {
					valuesOf[s.Metric][1+i] = t.columns[1+i].idOf(l.Value)
				}
			}
			key = append(append(append(append(append(key[:0], s.Metric...), 0), s.Node...), 0), s.Cluster.Value...)
			row := rows[string(key)]
			if row == nil {
				row = &series{values: slices.Clone(valuesOf[s.Metric])}
				row.values[nodeColumn], row.values[last] = t.columns[nodeColumn].idOf(s.Node), t.columns[last].idOf(s.Cluster.Value)
				rows[string(key)], t.series = row, append(t.series, row)
			}
			row.in[w].sketch = s.Sketch
		}
	}
	return t
}

// isReplaced reports whether the values of a column change along with the series, as those of a pod or a version
// do. That is so if much of the traffic of the series that are in only one window has values that are too. A rare
// route beside a roll-out has little of it.
func (t *table) isReplaced(column int) bool {
	seen := make([][2]bool, len(t.columns[column].values))
	for _, s := range t.series {
		for w := range s.in {
			seen[s.values[column]][w] = seen[s.values[column]][w] || s.in[w].count > 0
		}
	}
	var ofSeries, ofValues [2]float64
	for _, s := range t.series {
		for w := range s.in {
			if s.in[1-w].count == 0 {
				ofSeries[w] += s.in[w].count / t.counts[w]
			}
			if !seen[s.values[column]][1-w] {
				ofValues[w] += s.in[w].count / t.counts[w]
			}
		}
	}
	return max(ofValues[base], ofValues[current]) > max(ofSeries[base], ofSeries[current])/3
}

// assignStrata groups the series that may replace each other. They may differ in the node and the cluster.
func (t *table) assignStrata() {
	for i := nodeColumn + 1; i < len(t.columns)-1; i++ {
		if t.isReplaced(i) {
			continue
		}
		refined := make(map[[2]int32]int32)
		for _, s := range t.series {
			key := [2]int32{s.stratum, s.values[i]}
			if _, ok := refined[key]; !ok {
				refined[key] = int32(len(refined))
			}
			s.stratum = refined[key]
		}
	}
}

// summarise completes the summaries of all series. pooled has the merged values of each window.
func (t *table) summarise(ctx context.Context, pooled [2]*sketch.Sketch) error {
	scale := t.chooseEdges(pooled)
	t.counts = [2]float64{float64(pooled[base].Count()), float64(pooled[current].Count())}
	cells := make([]float32, 2*len(t.series)*(len(t.edges)-1))
	var decoded sketch.Sketch
	for i, s := range t.series {
		if i%1024 == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		for w := range s.in {
			in := &s.in[w]
			in.cells, cells = cells[:len(t.edges)-1], cells[len(t.edges)-1:]
			if in.sketch == nil {
				continue
			}
			if err := decoded.UnmarshalBinary(in.sketch); err != nil {
				return fmt.Errorf("decode a sketch of node %s: %w", t.columns[nodeColumn].values[s.values[nodeColumn]], err)
			}
			decoded.Coarsen(sketch.MinPrecision) // a quarter of the bins, still narrower than most cells
			in.fill(&decoded, t.edges, scale)
		}
	}
	t.weighNodes()
	t.assignStrata()
	return nil
}

// chooseEdges sets edges that are dense around the quantile of each window, and that include the edges of
// histogram buckets. It returns a magnitude below which values count as near zero.
func (t *table) chooseEdges(pooled [2]*sketch.Sketch) (scale float64) {
	odds := math.Log(t.q / (1 - t.q))
	for _, values := range pooled {
		levels, first := []float64{0, 1}, len(t.edges)
		for k := -6.0; k <= 6; k++ {
			levels = append(levels, 1/(1+math.Exp(-k)), 1/(1+math.Exp(-odds-k/4)))
		}
		for _, level := range levels {
			e := values.NearestRank(level)
			lower, upper := finiteRange(sketch.Bin{Lower: e.Lower, Upper: e.Upper, OpenBelow: e.OpenBelow, OpenAbove: e.OpenAbove})
			// A bin that is wide or has many values, such as those of a timeout, gets a cell of its own.
			if level == 0 || isRelevant(lower, upper) || slices.Contains(t.edges[first:], upper) {
				t.edges = append(t.edges, min(lower, math.Nextafter(upper, math.Inf(-1))))
			}
			t.edges = append(t.edges, upper)
		}
	}
	slices.Sort(t.edges)
	t.edges = slices.Compact(t.edges)
	t.edges = slices.Insert(t.edges, 0, t.edges[0]) // the first cell has only the minimum
	magnitudes := slices.DeleteFunc(lists.Map(t.edges, math.Abs), func(m float64) bool { return m <= math.SmallestNonzeroFloat64 })
	return slices.Min(append(magnitudes, math.MaxFloat64))
}

// finiteRange returns the bounds of a bin, with a guess for an open end.
func finiteRange(b sketch.Bin) (lower, upper float64) {
	const limit = math.MaxFloat64 / 4 // leaves room for sums and differences
	if lower, upper = b.Lower.Float64(), b.Upper.Float64(); lower > -limit && upper < limit {
		return lower, upper
	}
	lower, upper = min(max(lower, -limit), limit), min(max(upper, -limit), limit)
	switch {
	case b.OpenBelow && b.OpenAbove:
		return 0, 0
	case b.OpenBelow:
		return upper - math.Abs(upper), upper
	case b.OpenAbove:
		return lower, lower + math.Abs(lower)
	}
	return lower, upper
}

// fill summarises a sketch. It spreads the values of a bin evenly over its width.
func (s *summary) fill(values *sketch.Sketch, edges []float64, scale float64) {
	s.count, s.weight = float64(values.Count()), float64(values.Count())
	cell, squares := 0, 0.0
	for b := range values.Bins() {
		lower, upper := finiteRange(b)
		share, level := float64(b.Count)/s.count, logarithm(lower/2+upper/2, scale)
		s.level, squares = s.level+share*level, squares+share*level*level
		if share > 0.5 {
			s.blur = share * share * share * (logarithm(upper, scale) - logarithm(lower, scale))
		}
		for cell < len(s.cells)-1 && (edges[cell+1] < lower || edges[cell+1] == lower && lower < upper) {
			cell++
		}
		for i := cell; share > 0; i++ {
			part := share
			if i < len(s.cells)-1 && edges[i+1] < upper {
				part, lower = share*(edges[i+1]-lower)/(upper-lower), edges[i+1]
			}
			s.cells[i], share = s.cells[i]+float32(part), share-part
		}
	}
	s.variance = max(0, squares-s.level*s.level)
}

// logarithm approximates ln(1+|v|/scale) within 0.06, with the sign of v. It reads the exponent and the
// mantissa as one number, which is several times faster than math.Log.
func logarithm(v, scale float64) float64 {
	return math.Copysign(float64(int64(math.Float64bits(1+math.Abs(v)/scale)-math.Float64bits(1)))*(math.Ln2/(1<<52)), v)
}

// weighNodes lowers the weights of the series of each node that would exceed its share of the votes.
func (t *table) weighNodes() {
	for w := 0; w < 2 && t.query.Weighs(); w++ {
		counts, rest := make([]float64, len(t.columns[nodeColumn].values)), 0.0
		for _, s := range t.series {
			counts[s.values[nodeColumn]], rest = counts[s.values[nodeColumn]]+s.in[w].count, rest+s.in[w].count
		}
		// Cap the largest nodes until the next one has at most its share. Without MaxShare that never happens.
		share, left, most := float64(t.query.MaxShare)/float64(sketch.Whole), 1.0, 1.0
		for _, count := range slices.Backward(slices.Sorted(slices.Values(counts))) {
			if count > 0 && left*count <= share*rest {
				most = share * rest / left
				break
			}
			left, rest = left-share, rest-count
		}
		total, weights := 0.0, 0.0
		for _, s := range t.series {
			s.in[w].weight *= min(1, most/counts[s.values[nodeColumn]])
			total, weights = total+s.in[w].count, weights+s.in[w].weight
		}
		for _, s := range t.series {
			s.in[w].weight *= total / weights
		}
	}
}
