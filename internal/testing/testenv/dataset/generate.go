package dataset

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
)

const (
	hour = 3600
	day  = 24 * hour
)

// syntheticDataSetSpec describes how to generate a substitute for a real data set.
type syntheticDataSetSpec struct {
	name              string
	numRows, numNodes int
	startUnix         int64

	// rowsPerNodeSkew controls how unevenly the rows are spread over the nodes. At 1 they are
	// spread evenly. Larger values favour the first nodes.
	rowsPerNodeSkew float64

	// randomRow generates the i-th row of a node. It returns the row's time, in seconds after
	// startUnix, and its value.
	randomRow func(r *rand.Rand, node, i int) (offset int64, value float64)
}

var setModels = []syntheticDataSetSpec{
	{name: "flight_delays", numRows: 20_000, numNodes: 220, startUnix: 978_310_020, rowsPerNodeSkew: 3, randomRow: randomDelayRow},
	{name: "nab_system", numRows: 152_965, numNodes: 31, startUnix: 1_372_896_000, rowsPerNodeSkew: 1.3, randomRow: randomSystemMetricRow},
	{name: "quake_magnitude", numRows: 1_707, numNodes: 12, startUnix: 1_517_363_399, rowsPerNodeSkew: 2, randomRow: randomMagnitudeRow},
	{name: "seattle_rtt", numRows: 417_186, numNodes: 99, startUnix: 1_325_376_060, rowsPerNodeSkew: 1, randomRow: randomRoundTripRow},
	{name: "weblog_bytes", numRows: 9_331, numNodes: 1_674, startUnix: 1_431_857_100, rowsPerNodeSkew: 2.4, randomRow: randomResponseSizeRow},
}

// randomDelayRow draws integers over 90 days. Nearly half are negative, and the
// median is zero.
func randomDelayRow(r *rand.Rand, _, _ int) (int64, float64) {
	offset := 60 * r.Int64N(90*day/60)
	switch p := r.Float64(); {
	case p < 0.486:
		return offset, -math.Ceil(math.Abs(12 * r.NormFloat64()))
	case p < 0.525:
		return offset, 0
	default:
		return offset, math.Ceil(logNormal(r, 14, 1.1))
	}
}

// randomSystemMetricRow draws a value every five minutes. Nodes are active in different weeks of two
// years, and their typical values span eight orders of magnitude. Some nodes report integers, and
// some mostly zero.
func randomSystemMetricRow(r *rand.Rand, node, i int) (int64, float64) {
	offset := int64(node%8)*110*day + int64(i)*300
	scale := []float64{45, 0.1, 90, 6_000, 2, 250_000, 30, 5e7, 5}[node%9]
	daily := 1 + 0.3*math.Sin(2*math.Pi*float64(offset)/day)
	value := logNormal(r, scale*daily, 0.05+0.25*float64(node%5))
	switch {
	case node%9 == 7 && r.Float64() < 0.9:
		return offset, 0
	case scale >= 90:
		return offset, math.Round(value)
	default:
		return offset, value
	}
}

// randomMagnitudeRow draws small decimals over a week. A few are negative or zero,
// and one node reports only large ones.
func randomMagnitudeRow(r *rand.Rand, node, _ int) (int64, float64) {
	offset := r.Int64N(7 * day)
	if node == 2 {
		return offset, round(4.3+0.7*r.NormFloat64(), 1)
	}
	return offset, round(logNormal(r, 2.1, 0.39)-1, 1+node%2)
}

// randomRoundTripRow draws heavy-tailed decimals. Every node reports about a hundred values at a
// time, every 16 minutes for half a day.
func randomRoundTripRow(r *rand.Rand, node, i int) (int64, float64) {
	offset := int64(i%43) * 16 * 60
	switch p := r.Float64(); {
	case p < 0.006:
		return offset, 0
	case p < 0.02:
		return offset, round(logNormal(r, 2.5, 1), 2)
	default:
		return offset, round(logNormal(r, 0.15+0.0015*float64(node), 0.9), 2)
	}
}

// randomResponseSizeRow draws an HTTP response size. The sizes span six orders of magnitude, and
// half are those of a few popular files. The times fall in the first minute of an hour, over 84
// hours.
func randomResponseSizeRow(r *rand.Rand, _, _ int) (int64, float64) {
	offset := r.Int64N(84)*hour + r.Int64N(60)
	switch p := r.Float64(); {
	case p < 0.004:
		return offset, math.Round(logNormal(r, 4e7, 0.3))
	case p < 0.5:
		popular := []float64{1_000, 3_600, 4_900, 12_300, 15_000, 37_000, 52_000}
		return offset, popular[r.IntN(len(popular))]
	default:
		return offset, 35 + math.Round(logNormal(r, 12_000, 2))
	}
}

func logNormal(r *rand.Rand, median, sigma float64) float64 {
	return median * math.Exp(sigma*r.NormFloat64())
}

func round(v float64, decimals int) float64 {
	unit := math.Pow10(decimals)
	return float64(int64(math.Round(v*unit))) / unit // convert via an integer to avoid -0
}

// generate builds the data set from a fixed seed, so every call returns the same rows.
func (m syntheticDataSetSpec) generate() *Set {
	r := rand.New(rand.NewPCG(1, uint64(m.numRows)))
	names := make([]string, m.numNodes)
	for i := range names {
		names[i] = fmt.Sprintf("%c-%d", 'a'+i%7, i) // tests select nodes by their first and last character
	}
	rows, counts := make([]Row, m.numRows), make([]int, m.numNodes)
	for i := range rows {
		node := i // every node has at least one row
		if i >= m.numNodes {
			node = int(float64(m.numNodes) * math.Pow(r.Float64(), m.rowsPerNodeSkew))
		}
		offset, value := m.randomRow(r, node, counts[node])
		counts[node]++
		rows[i] = Row{Unix: m.startUnix + offset, Node: names[node], Value: value}
	}
	slices.SortFunc(rows, compareTimes)
	return &Set{Name: m.name, Rows: rows, Summaries: summarizeRandomSpans(r, rows, names)}
}

// These constants limit how many exact summaries a generated data set has. More summaries would
// test more time spans, but each costs the tests one query.
const (
	maxSummariesPerScope = 500
	numRandomWindows     = 50
)

// summarizeRandomSpans summarizes the whole set, single nodes, hours and days, and
// random windows. Every summary covers at least one row.
func summarizeRandomSpans(r *rand.Rand, rows []Row, nodes []string) []Summary {
	var all []Summary
	byNode := groupByNode(rows)
	add := func(scope, node string, from, to int64) {
		all = append(all, summarize(byNode[node], Summary{Scope: scope, Node: node, From: from, To: to}))
	}
	first, end := rows[0].Unix, rows[len(rows)-1].Unix+1
	add("global", AllNodes, first, end)
	for _, node := range randomSample(r, nodes) {
		add("node", node, first, end)
	}
	for _, from := range randomSample(r, nonEmptyIntervalStarts(rows, hour)) {
		add("hour", AllNodes, from, from+hour)
	}
	for _, from := range randomSample(r, nonEmptyIntervalStarts(rows, day)) {
		add("day", AllNodes, from, from+day)
	}
	for range numRandomWindows {
		row := rows[r.IntN(len(rows))]
		// reach limits how many hours the random window extends before and after the row
		reach := 1 + (end-first)/hour>>(1+r.IntN(6))
		from, to := (row.Unix/hour-r.Int64N(reach))*hour, (row.Unix/hour+1+r.Int64N(reach))*hour
		add("window", AllNodes, from, to)
		add("node-window", row.Node, from, to)
	}
	return all
}

// groupByNode returns the rows of each node, and all of them under AllNodes.
func groupByNode(rows []Row) map[string][]Row {
	byNode := map[string][]Row{AllNodes: rows}
	for _, row := range rows {
		byNode[row.Node] = append(byNode[row.Node], row)
	}
	return byNode
}

// summarize fills in the statistics of s by sorting the values in its span.
func summarize(rows []Row, s Summary) Summary {
	from, _ := slices.BinarySearchFunc(rows, Row{Unix: s.From}, compareTimes)
	to, _ := slices.BinarySearchFunc(rows, Row{Unix: s.To}, compareTimes)
	n := to - from
	values := make([]float64, n)
	for i := range values {
		values[i] = rows[from+i].Value
	}
	slices.Sort(values)
	s.Count, s.Min, s.Max, s.Lower, s.Upper = uint64(n), values[0], values[n-1], values[(n-1)/2], values[n/2]
	return s
}

// nonEmptyIntervalStarts returns the starts of the aligned intervals that contain rows.
func nonEmptyIntervalStarts(rows []Row, widthSeconds int64) []int64 {
	starts := make([]int64, len(rows))
	for i, row := range rows {
		starts[i] = row.Unix - row.Unix%widthSeconds
	}
	return slices.Compact(starts)
}

// randomSample shuffles list and returns at most maxSummariesPerScope of its elements.
func randomSample[T any](r *rand.Rand, list []T) []T {
	r.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(len(list), maxSummariesPerScope)]
}
