package plot

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// fineHeatmap evaluates both queries of a heat map, with one step per sketch, and checks the
// result's invariants.
func fineHeatmap(t *testing.T, steps ...*sketch.Sketch) Heatmap {
	t.Helper()
	all := sketch.NewAccumulator(sketch.DefaultPrecision)
	for _, s := range steps {
		all.Merge(s)
	}
	var survey window.Result
	SurveyQuery(window.Query{}).Describe(&survey, all)
	survey.Explain(all, sketch.DefaultPrecision)
	rows, ok := RowsOf(survey)
	if !ok {
		t.Fatalf("RowsOf found no rows for values from %v to %v", survey.Min, survey.Max)
	}
	a := window.Answer{Metric: "m_seconds", Span: window.Span{To: 10 * int64(len(steps))}}
	for i, s := range steps {
		r := window.Result{Node: window.AllNodes, Span: window.Span{From: 10 * int64(i), To: 10 * int64(i+1)}}
		rows.Query(window.Query{}).Describe(&r, s)
		a.Results = append(a.Results, r)
	}
	h, err := rows.Heatmap(a, Series{Step: 10, Unit: UnitOf("m_seconds", "")})
	if err != nil {
		t.Fatal(err)
	}
	for i, s := range steps {
		var drawn uint64
		for _, c := range h.cellsInColumn(i, h.rowBoundaries()) {
			drawn += c.valueCount
		}
		if drawn != s.Count() {
			t.Errorf("the cells of step %d have %d values, want %d", i, drawn, s.Count())
		}
	}
	if bounds := h.rowBoundaries(); !slices.IsSorted(bounds) || bounds[0] != 0 || bounds[h.rowCount] != 1 || h.rowCount > maxHeatmapRows+2 {
		t.Errorf("bounds of %d rows = %v, want them to rise from 0 to 1", h.rowCount, bounds)
	}
	if svg := string(h.SVG(SVGOptions{Fluid: true, Steps: true})); strings.Contains(svg, "NaN") || strings.Contains(svg, "Inf") {
		t.Errorf("a coordinate is not finite in\n%s", svg)
	}
	return h
}

func sketchOf(t *testing.T, values ...float64) *sketch.Sketch {
	t.Helper()
	s := sketch.New(sketch.DefaultPrecision)
	for _, v := range values {
		if err := s.Add(v); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// logNormalModes returns 20,000 log-normal values around each median.
func logNormalModes(medians ...float64) (values []float64) {
	r := rand.New(rand.NewPCG(1, 2))
	for _, m := range medians {
		for range 20_000 {
			values = append(values, m*math.Exp(0.3*r.NormFloat64()))
		}
	}
	return values
}

// cellAt returns the cell of a step that holds v.
func cellAt(h Heatmap, step int, v float64) heatCell {
	bin := slices.IndexFunc(h.rowLayout.edges, func(e sketch.Number) bool { return v <= e.Float64() })
	if bin < 0 {
		bin = len(h.rowLayout.edges)
	}
	for _, c := range h.cellsInColumn(step, h.rowBoundaries()) {
		if c.fromRow <= bin-h.lowestDrawnBinIndex && bin-h.lowestDrawnBinIndex < c.toRow {
			return c
		}
	}
	return heatCell{}
}

func labelsOf(h Heatmap) string {
	var labels []string
	for _, t := range h.valueTicks(400) {
		labels = append(labels, t.label)
	}
	return strings.Join(labels, "|")
}

func classicHistogram(t *testing.T, bounds []float64, counts ...uint64) *sketch.Sketch {
	t.Helper()
	s, err := sketch.Explicit{Edges: bounds, Counts: counts}.Sketch(sketch.DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestRows_ShowThreeModes(t *testing.T) {
	values := logNormalModes(0.02, 0.08, 0.2)
	h := fineHeatmap(t, sketchOf(t, values...))
	cells := h.cellsInColumn(0, h.rowBoundaries())
	level := func(v float64) int { return cellAt(h, 0, v).colourLevel(h.colourScaleMaxDensity([][]heatCell{cells})) }
	for _, valley := range [][3]float64{{0.02, 0.04, 0.08}, {0.08, 0.126, 0.2}} {
		if left, middle, right := level(valley[0]), level(valley[1]), level(valley[2]); middle+6 > min(left, right) {
			t.Errorf("levels at %v = %d, %d, %d, want a valley of 6 levels", valley, left, middle, right)
		}
	}
	if h.rowCount < maxHeatmapRows/2 {
		t.Errorf("%d rows, want at least %d", h.rowCount, maxHeatmapRows/2)
	}
	for _, c := range cells {
		from, _ := h.rowRange(c.fromRow)
		_, to := h.rowRange(c.toRow - 1)
		var want uint64
		for _, v := range values {
			if from.Float64() < v && v <= to.Float64() {
				want++
			}
		}
		if !c.isExact || c.valueCount != want {
			t.Errorf("cell (%v, %v] has %d values, exact %v, want exactly %d", from, to, c.valueCount, c.isExact, want)
		}
	}
	if got, want := labelsOf(h), "10 ms|20 ms|50 ms|100 ms|200 ms|500 ms"; !strings.Contains(got, want) {
		t.Errorf("labels = %s, want %s", got, want)
	}
}

func TestRows_AreNoFinerThanTheData(t *testing.T) {
	bounds := []float64{0.01, 0.025, 0.1, 0.25}
	buckets := classicHistogram(t, bounds, 5, 100, 200, 50, 7)
	h := fineHeatmap(t, buckets)
	if got, want := encodeCellsForScript(h.cellsInColumn(0, h.rowBoundaries())), "5,100,200,50,7"; got != want || labelsOf(h) != "10 ms|25 ms|100 ms|250 ms" {
		t.Errorf("classic cells = %s at %s, want %s at the buckets' edges", got, labelsOf(h), want)
	}

	coarse, err := sketch.Exponential{Scale: 0, Positive: []sketch.ExponentialBin{{Index: -6, Count: 10}, {Index: -5, Count: 900}, {Index: -4, Count: 30}}}.Sketch(sketch.DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	coarse.Separate()
	h = fineHeatmap(t, sketchOf(t, logNormalModes(0.02, 0.2)...), coarse, buckets)
	if c := cellAt(h, 0, 0.02); c.toRow-c.fromRow != 1 {
		t.Errorf("a cell of the fine step has %d rows, want 1", c.toRow-c.fromRow)
	}
	c := cellAt(h, 1, 0.04)
	from, _ := h.rowRange(c.fromRow)
	if _, to := h.rowRange(c.toRow - 1); c.valueCount != 900 || !c.isExact || from.Float64() != 1.0/32 || to.Float64() != 1.0/16 {
		t.Errorf("the cell of a coarse bin is %+v, (%v, %v], want exactly 900 in (1/32, 1/16]", c, from, to)
	}
	if c := cellAt(h, 2, 0.03); c != cellAt(h, 2, 0.09) || c.isExact || c == cellAt(h, 2, 0.02) {
		t.Errorf("a classic bucket beside fine steps is not one estimated cell: %s", encodeCellsForScript(h.cellsInColumn(2, h.rowBoundaries())))
	}

	mixed := classicHistogram(t, []float64{0.003, 0.03, 0.2}, 1, 100, 100, 3)
	mixed.Merge(buckets)
	h = fineHeatmap(t, mixed)
	if cells := h.cellsInColumn(0, h.rowBoundaries()); len(cells) > 8 || cellAt(h, 0, 1e9).valueCount < 7 {
		t.Errorf("cells of two layouts = %s, want at most 8, and the open bucket in the last", encodeCellsForScript(cells))
	}
}

func TestRows_Axis(t *testing.T) {
	f := func(name string, wantLog bool, want string, values ...float64) {
		t.Helper()
		h := fineHeatmap(t, sketchOf(t, values...))
		if got := labelsOf(h); h.rowLayout.valueAxis.isLogarithmic != wantLog || !strings.Contains("|"+got+"|", want) {
			t.Errorf("%s: logarithmic %v with %s, want %v with %s", name, h.rowLayout.valueAxis.isLogarithmic, got, wantLog, want)
		}
	}
	f("zeros", true, "|0 s|5 ms|", append(logNormalModes(0.02, 0.2), make([]float64, 90_000)...)...)
	f("a high outlier", true, "|> ", append(logNormalModes(0.02), 1e9)...)
	f("a low outlier", true, "|≤ ", append(logNormalModes(0.02), 1e-9)...)
	f("both signs", false, "|-1 s|0 s|1 s|", -4.5, 0, 0.5, 4.5)
	f("negative values", false, "|-20 s|", -30.5, -10.5)
	f("a narrow range", false, "|110 s|", 100.5, 120.5)
	f("small integers", false, "|0 s|1 s|2 s|3 s|", 0, 1, 1, 3)
	f("one value", false, "|42 s|", 42.5)
	f("one integer", false, "|7 s|", 7)
	f("only zeros", false, "|0 s|", 0, 0)
}

func TestRows_GiveEachIntegerOneRow(t *testing.T) {
	var values []float64
	for v := range 1000 {
		values = append(values, float64(v+1))
	}
	h := fineHeatmap(t, sketchOf(t, values...))
	if cells := h.cellsInColumn(0, h.rowBoundaries()); cells[9].toRow != 10 || !strings.Contains(h.encodeRowsForScript(h.rowBoundaries()), `"3 s","3 s"`) {
		t.Errorf("cells of 1 to 1000 = %s in %s, want no gaps between them", encodeCellsForScript(cells), h.encodeRowsForScript(h.rowBoundaries()))
	}
}

func TestRows_CoverExtremeValues(t *testing.T) {
	pool := []float64{0, 1, -1, 0.1, 1000, 1000.0001, 5e-324, -5e-324, 1e-300, 1e300, 1 << 53, 1<<50 - 1, math.MaxInt64, math.MaxFloat64, -math.MaxFloat64}
	for _, a := range pool {
		for _, b := range pool {
			if a <= b {
				fineHeatmap(t, sketchOf(t, a), sketchOf(t, b))
			}
		}
	}
}

func TestFluid_KeepsTextOutOfStretchedParts(t *testing.T) {
	h := fineHeatmap(t, sketchOf(t, logNormalModes(0.02)...))
	h.series.Unit = UnitOf("m", `<b>"&`)
	svg := h.SVG(SVGOptions{Fluid: true, Steps: true})
	elements := parseSVG(t, svg)
	if root := elements[0]; root.attributes["viewBox"] != "" || root.attributes["width"] != "" {
		t.Errorf("the root has a fixed width: %v", root.attributes)
	}
	for _, e := range elements {
		if e.name == "b" || e.attributes["class"] == "dmt-area" && e.attributes["width"] != "100.00%" {
			t.Errorf("unexpected element %v", e)
		}
	}
	for _, part := range strings.Split(string(svg), `<svg class="dmt-stretched"`)[1:] {
		if inside, _, _ := strings.Cut(part, "</svg>"); strings.Contains(inside, "<text") {
			t.Errorf("stretched text in %s", inside)
		}
	}
}

func TestRows_NoneForHistogramsWithoutBuckets(t *testing.T) {
	values, err := sketch.Explicit{Counts: []uint64{10}, Sum: new(505.0)}.Sketch(sketch.DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}

	survey := window.Result{Resolutions: values.Resolutions()}
	SurveyQuery(window.Query{}).Describe(&survey, values)
	if rows, ok := RowsOf(survey); ok {
		t.Errorf("RowsOf = %v, want no rows", rows.edges)
	}
}
