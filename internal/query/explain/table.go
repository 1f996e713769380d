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
	units       []string // as in window.Result
	lacksLabels bool     // see maxLabels

	encodedPools [2][]byte // the merged values of each window; nil before summarise

	counts [2]float64 // of all values
	edges  []float64  // divide the values into cells; a cell includes its upper edge

	hasNegatives bool // some values are certainly below zero

	// successors has the label values and nodes that hold traffic in each window which a roll-out has given to others in
	// the other window. Those of the base are the old values.
	successors [2]map[condition]bool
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

	isRolledOut bool // a roll-out has passed traffic between its values
}

func (c *column) idOf(value string) int32 {
	id, ok := c.ids[value]
	if !ok {
		id = int32(len(c.values))
		c.ids[value] = id
		c.values = append(c.values, value)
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
	sketch   []byte
	count    float64
	weight   float64   // differs from count if the query weights nodes
	level    float64   // the mean of the logarithms of the values
	variance float64   // of those logarithms
	blur     float64   // how far the level could move unseen, if most values share a wide bin
	cells    []float32 // the fraction of the values in each cell

	geometric geometricSummary
}

// geometricSummary has a level whose differences are the logarithms of ratios. The level of a summary understates the
// ratios of the smallest values, which matter little to a quantile.
type geometricSummary struct {
	level    float64
	variance float64
	blur     float64 // the error of the level, if most values share a wide bin
}

func newTable(q window.Query, before, after []Series) *table {
	t := &table{query: q, q: q.Quantiles[0]}

	isSeen := make(map[window.Metric]bool)
	units := make(map[string]bool)
	uses := make(map[string]int) // the number of metrics with each label name
	clusterLabel := ""
	for _, s := range slices.Concat(before, after) {
		if isSeen[s.Metric] {
			continue
		}
		isSeen[s.Metric] = true
		units[s.Metric.Unit()] = true
		clusterLabel = s.Cluster.Name
		for _, l := range s.Metric.Short().Labels() {
			uses[l.Name]++
		}
	}

	t.units = slices.Sorted(maps.Keys(units))

	delete(uses, clusterLabel) // it has a column of its own
	labels := slices.SortedFunc(maps.Keys(uses), func(a, b string) int {
		return cmp.Or(uses[b]-uses[a], cmp.Compare(a, b))
	})
	if len(labels) > maxLabels {
		labels = labels[:maxLabels]
		t.lacksLabels = true
	}
	slices.Sort(labels)

	names := slices.Concat([]string{""}, labels, []string{clusterLabel})
	t.columns = lists.Map(names, func(name string) column {
		return column{name: name, ids: make(map[string]int32)}
	})
	clusterColumn := len(names) - 1

	// Many series share a metric, so its labels are parsed only once.
	valuesByMetric := make(map[window.Metric][]int32)
	valuesOf := func(m window.Metric) []int32 {
		values := valuesByMetric[m]
		if values == nil {
			values = make([]int32, len(t.columns))
			for i, l := range m.Group(names[1:clusterColumn]) {
				values[1+i] = t.columns[1+i].idOf(l.Value)
			}
			valuesByMetric[m] = values
		}
		return values
	}

	rows := make(map[string]*series)
	var key []byte
	for w, list := range [2][]Series{before, after} {
		for _, s := range list {
			key = append(key[:0], s.Metric...)
			key = append(key, 0)
			key = append(key, s.Node...)
			key = append(key, 0)
			key = append(key, s.Cluster.Value...)

			row := rows[string(key)]
			if row == nil {
				row = &series{values: slices.Clone(valuesOf(s.Metric))}
				row.values[nodeColumn] = t.columns[nodeColumn].idOf(s.Node)
				row.values[clusterColumn] = t.columns[clusterColumn].idOf(s.Cluster.Value)
				rows[string(key)] = row
				t.series = append(t.series, row)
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
	// These are the shares of each window's traffic whose series, or whose value, the other window lacks.
	var ofSeries, ofValues [2]float64
	for _, v := range t.trafficByValue(column) {
		for w := range v.all {
			ofSeries[w] += v.alone[w]
			if v.all[1-w] == 0 {
				ofValues[w] += v.all[w]
			}
		}
	}

	mostOfSeries := max(ofSeries[base], ofSeries[current])
	mostOfValues := max(ofValues[base], ofValues[current])
	return mostOfValues > mostOfSeries/3
}

// assignStrata groups the series that may replace each other. They may differ in the node, the cluster, the columns
// of a roll-out, and those for which mayDiffer holds.
func (t *table) assignStrata(mayDiffer func(column int) bool) {
	for _, s := range t.series {
		s.stratum = 0
	}

	clusterColumn := len(t.columns) - 1
	for column := nodeColumn + 1; column < clusterColumn; column++ {
		if t.columns[column].isRolledOut || mayDiffer(column) {
			continue
		}

		// Split each stratum by its values in this column.
		refined := make(map[[2]int32]int32)
		for _, s := range t.series {
			key := [2]int32{s.stratum, s.values[column]}
			stratum, ok := refined[key]
			if !ok {
				stratum = int32(len(refined))
				refined[key] = stratum
			}
			s.stratum = stratum
		}
	}
}

// purpose selects the parts of a summary that are computed.
type purpose int

const (
	forMovers purpose = iota // only the count, the weight and the geometric summary
	forCauses                // all parts
)

// summarise completes the summaries of all series. pooled has the merged values of each window.
func (t *table) summarise(ctx context.Context, pooled [2]*sketch.Sketch, use purpose) error {
	scale := t.chooseEdges(pooled)
	for w, values := range pooled {
		t.counts[w] = float64(values.Count())
		t.encodedPools[w], _ = values.MarshalBinary() // never fails
	}
	geometricScale := t.chooseGeometricScale(pooled, scale)

	// All summaries share one allocation.
	numCells := 0
	if use == forCauses {
		numCells = len(t.edges) - 1
	}
	cells := make([]float32, 2*len(t.series)*numCells)

	var decoded sketch.Sketch
	for i, s := range t.series {
		if i%1024 == 0 && ctx.Err() != nil {
			return ctx.Err()
		}

		for w := range s.in {
			in := &s.in[w]
			in.cells = cells[:numCells]
			cells = cells[numCells:]
			if in.sketch == nil {
				continue
			}

			if err := decoded.UnmarshalTrusted(in.sketch); err != nil {
				node := t.columns[nodeColumn].values[s.values[nodeColumn]]
				return fmt.Errorf("decode a sketch of node %s: %w", node, err)
			}
			decoded.Coarsen(sketch.MinPrecision) // a quarter of the bins, still narrower than most cells

			in.count = float64(decoded.Count())
			in.weight = in.count
			in.geometric.fill(&decoded, geometricScale)
			if use == forCauses {
				in.fill(&decoded, t.edges, scale)
			}
		}
	}

	t.weighNodes()
	return nil
}

// chooseEdges sets edges that are dense around the quantile of each window, and that include the edges of
// histogram buckets. It returns a magnitude below which values count as near zero.
func (t *table) chooseEdges(pooled [2]*sketch.Sketch) (scale float64) {
	// The levels are evenly spaced in their log odds: coarsely around the median, and finely around the quantile.
	odds := math.Log(t.q / (1 - t.q))
	levels := []float64{0, 1}
	for k := -6.0; k <= 6; k++ {
		coarse := 1 / (1 + math.Exp(-k))
		fine := 1 / (1 + math.Exp(-odds-k/4))
		levels = append(levels, coarse, fine)
	}

	for _, values := range pooled {
		first := len(t.edges)
		for _, level := range levels {
			e := values.NearestRank(level)
			lower, upper := finiteRange(sketch.Bin{
				Lower:     e.Lower,
				Upper:     e.Upper,
				OpenBelow: e.OpenBelow,
				OpenAbove: e.OpenAbove,
			})

			// A bin that is wide or has many values, such as those of a timeout, gets a cell of its own.
			hasManyValues := slices.Contains(t.edges[first:], upper)
			if level == 0 || isRelevant(lower, upper) || hasManyValues {
				justBelow := math.Nextafter(upper, math.Inf(-1))
				t.edges = append(t.edges, min(lower, justBelow))
			}
			t.edges = append(t.edges, upper)
		}
	}

	slices.Sort(t.edges)
	t.edges = slices.Compact(t.edges)
	t.edges = slices.Insert(t.edges, 0, t.edges[0]) // the first cell has only the minimum

	scale = math.MaxFloat64
	for _, edge := range t.edges {
		magnitude := math.Abs(edge)
		if magnitude <= math.SmallestNonzeroFloat64 {
			continue
		}
		scale = min(scale, magnitude)
	}
	return scale
}

// chooseGeometricScale returns the scale of the geometric summaries, and sets hasNegatives. If all values are positive,
// it lies far below them. Otherwise it stays, because the step from zero to any value would be a huge ratio.
func (t *table) chooseGeometricScale(pooled [2]*sketch.Sketch, scale float64) float64 {
	least := math.Inf(1)
	for _, values := range pooled {
		least = min(least, values.NearestRank(0).Upper.Float64())
	}
	t.hasNegatives = least < 0

	if least <= 0 {
		return scale
	}
	return max(scale/1024, math.SmallestNonzeroFloat64)
}

// finiteRange returns the bounds of a bin, with a guess for an open end.
func finiteRange(b sketch.Bin) (lower, upper float64) {
	const limit = math.MaxFloat64 / 4 // leaves room for sums and differences

	lower = b.Lower.Float64()
	upper = b.Upper.Float64()
	if lower > -limit && upper < limit {
		return lower, upper
	}

	lower = min(max(lower, -limit), limit)
	upper = min(max(upper, -limit), limit)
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

// fill summarises a sketch whose count is set already. It spreads the values of a bin evenly over its width.
func (s *summary) fill(values *sketch.Sketch, edges []float64, scale float64) {
	lastCell := len(s.cells) - 1
	cell := 0
	squares := 0.0
	for b := range values.Bins() {
		lower, upper := finiteRange(b)
		share := float64(b.Count) / s.count

		level := logarithm(lower/2+upper/2, scale)
		s.level += share * level
		squares += share * level * level
		if share > 0.5 {
			width := logarithm(upper, scale) - logarithm(lower, scale)
			s.blur = share * share * share * width
		}

		// A cell includes its upper edge. A bin that begins there belongs to it only if it has no width.
		for cell < lastCell {
			edge := edges[cell+1]
			isAbove := edge < lower || (edge == lower && lower < upper)
			if !isAbove {
				break
			}
			cell++
		}

		for i := cell; share > 0; i++ {
			part := share
			if i < lastCell && edges[i+1] < upper {
				edge := edges[i+1]
				part = share * (edge - lower) / (upper - lower)
				lower = edge
			}
			s.cells[i] += float32(part)
			share -= part
		}
	}
	s.variance = max(0, squares-s.level*s.level)
}

// fill summarises a sketch. It takes the values of a bin to lie at its middle.
func (s *geometricSummary) fill(values *sketch.Sketch, scale float64) {
	logScale := math.Log(scale)
	levelOf := func(v float64) float64 {
		return math.Copysign(math.Log(scale+math.Abs(v))-logScale, v)
	}

	count := float64(values.Count())
	squares := 0.0
	for b := range values.Bins() {
		lower, upper := finiteRange(b)
		share := float64(b.Count) / count

		level := levelOf(lower/2 + upper/2)
		s.level += share * level
		squares += share * level * level

		// The more values lie in the neighbouring bins, the better they locate the level.
		if share > 0.5 {
			toEdge := min(levelOf(upper)-level, level-levelOf(lower))
			s.blur = share * share * share * toEdge
		}
	}
	s.variance = max(0, squares-s.level*s.level)
}

// logarithm approximates ln(1+|v|/scale) within 0.06, with the sign of v. It reads the exponent and the
// mantissa as one number, which is several times faster than math.Log.
func logarithm(v, scale float64) float64 {
	const perBit = math.Ln2 / (1 << 52) // a doubling adds 1<<52 to the bits

	x := 1 + math.Abs(v)/scale
	bits := int64(math.Float64bits(x) - math.Float64bits(1))
	return math.Copysign(float64(bits)*perBit, v)
}

// weighNodes lowers the weights of the series of each node that would exceed its share of the votes.
func (t *table) weighNodes() {
	if !t.query.Weighs() {
		return
	}
	share := float64(t.query.MaxShare) / float64(sketch.Whole)

	for _, w := range []int{base, current} {
		counts := make([]float64, len(t.columns[nodeColumn].values)) // by node
		total := 0.0
		for _, s := range t.series {
			node := s.values[nodeColumn]
			counts[node] += s.in[w].count
			total += s.in[w].count
		}

		// Cap the largest nodes until the next one has at most its share. Without MaxShare that never happens.
		most := 1.0   // the weight of a capped node
		left := 1.0   // the share of the nodes that are not capped
		rest := total // and their count
		ascending := slices.Sorted(slices.Values(counts))
		for _, count := range slices.Backward(ascending) {
			if count > 0 && left*count <= share*rest {
				most = share * rest / left
				break
			}
			left -= share
			rest -= count
		}

		weights := 0.0
		for _, s := range t.series {
			node := s.values[nodeColumn]
			s.in[w].weight *= min(1, most/counts[node])
			weights += s.in[w].weight
		}

		// The weights must still add up to the number of values.
		for _, s := range t.series {
			s.in[w].weight *= total / weights
		}
	}
}
