package plot

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// evalQuery evaluates q over values, as a cluster would.
func evalQuery(t *testing.T, q window.Query, r window.Result, values []sketch.Number) window.Result {
	t.Helper()
	s := sketch.New(sketch.DefaultPrecision)
	for _, v := range values {
		if i, whole := v.Int64(); whole {
			s.AddInt(i)
		} else if err := s.Add(v.Float64()); err != nil {
			t.Fatal(err)
		}
	}
	q.Describe(&r, s)
	return r
}

func latencies(n int) (values []sketch.Number) {
	for i := range n {
		values = append(values, sketch.Int(int64(1000*math.Exp(math.Sin(float64(i))+float64(i%7)/5))))
	}
	return values
}

func testHistogram(t *testing.T, metric window.Metric, q window.Query, values []sketch.Number) Histogram {
	t.Helper()
	start := parseUnix("2026-11-23 10:00:00")
	r := evalQuery(t, q, window.Result{Node: window.AllNodes, Nodes: 3, Span: window.Span{From: start, To: start + 3600}}, values)
	h, err := HistogramOf(metric, r)
	if err != nil {
		t.Fatal(err)
	}
	total := uint64(0)
	for _, b := range h.Bars {
		total += b.Value
	}
	if total != h.Count || h.Count != uint64(len(values)) {
		t.Fatalf("the bars have %d values, want %d", total, len(values))
	}
	return h
}

const hostileName = window.Metric("a</title><script>alert(1)</script>&\"'\x00\x1b[31m\u202e\xff]]>")

func TestHistogram_Golden(t *testing.T) {
	h := testHistogram(t, "latency_us", window.Query{Bins: 20}, latencies(5000))
	checkGolden(t, "histogram.svg", h.SVG(SVGOptions{}))
	checkGolden(t, "histogram.txt", []byte(h.Terminal(TerminalOptions{Width: 100})))
	outside := testHistogram(t, hostileName, window.Query{Edges: []sketch.Number{sketch.Int(-5), float(0.5), sketch.Int(1500)}}, append(latencies(99), sketch.Int(-1000)))
	checkGolden(t, "histogram_outside.svg", outside.SVG(SVGOptions{Width: 320, Height: 160, ID: "second"}))
	checkGolden(t, "histogram_outside.txt", []byte(outside.Terminal(TerminalOptions{Width: 40})))
}

// testHeatmap returns a heat map with one gap of one step and one gap of three steps.
func testHeatmap(t *testing.T, metric window.Metric, edges []sketch.Number) Heatmap {
	t.Helper()
	start := parseUnix("2026-11-23 10:00:00")
	a := window.Answer{Metric: metric, Span: window.Span{From: start, To: start + 600}}
	for i := range int64(60) {
		if i == 5 || i >= 20 && i < 23 {
			continue
		}
		var values []sketch.Number
		for k := range 50 + i {
			values = append(values, sketch.Int(100+i*10+k*k/5))
		}
		r := window.Result{Node: window.AllNodes, Nodes: 1, Span: window.Span{From: start + 10*i, To: start + 10*i + 10}}
		a.Results = append(a.Results, evalQuery(t, window.Query{Edges: edges}, r, values))
	}
	h, err := HeatmapOf(a, 10)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func roundEdges(from, step, n int64) (edges []sketch.Number) {
	for i := range n {
		edges = append(edges, sketch.Int(from+i*step))
	}
	return edges
}

func TestHeatmap_Golden(t *testing.T) {
	h := testHeatmap(t, "latency_us", roundEdges(0, 200, 20))
	checkGolden(t, "heatmap.svg", h.SVG(SVGOptions{}))
	checkGolden(t, "heatmap.txt", []byte(h.Terminal(TerminalOptions{})))
	checkGolden(t, "heatmap_outside.svg", testHeatmap(t, hostileName, roundEdges(300, 500, 2)).SVG(SVGOptions{Width: 320, Height: 160}))
}

func TestHistogram_EscapesHostileNames(t *testing.T) {
	allowed := []string{"svg", "title", "desc", "style", "defs", "pattern", "rect", "path", "text", "g"}
	edges := []sketch.Number{float(-math.MaxFloat64), float(5e-324), sketch.Int(0), sketch.Int(math.MaxInt64), float(math.MaxFloat64)}
	h := testHistogram(t, hostileName, window.Query{Edges: edges[2:4]}, edges)
	for name, svg := range map[string][]byte{
		"histogram": h.SVG(SVGOptions{Width: 500}),
		"wide":      testHistogram(t, hostileName, window.Query{Bins: 5}, edges).SVG(SVGOptions{Width: 500}),
		"heatmap":   testHeatmap(t, hostileName, roundEdges(0, 100, 1000)).SVG(SVGOptions{Width: 500}),
	} {
		for _, e := range parseSVG(t, svg) {
			if !slices.Contains(allowed, e.name) {
				t.Errorf("%s has an element <%s>", name, e.name)
			}
			for _, c := range strings.FieldsFunc(e.attributes["d"], func(r rune) bool { return strings.ContainsRune("MLHVZhv ", r) }) {
				if n, err := strconv.ParseFloat(c, 64); err != nil || n < 0 || n > 500 {
					t.Errorf("%s has a path %.100s", name, e.attributes["d"])
					break
				}
			}
			for _, a := range []string{"x", "y", "width", "height"} {
				if v := e.attributes[a]; v != "" && e.name != "svg" {
					if n, err := strconv.ParseFloat(v, 64); err != nil || n < 0 || n > 500 {
						t.Errorf("%s: <%s %s=%q>", name, e.name, a, v)
					}
				}
			}
		}
	}
}

func TestHeatmap_GapsStayEmptyAndCellsAreDrawn(t *testing.T) {
	h := testHeatmap(t, "m", roundEdges(0, 500, 10))
	lines := strings.Split(h.Terminal(TerminalOptions{Width: 80}), "\n")
	for _, line := range lines[1 : 1+h.rowCount] {
		_, cells, ok := strings.Cut(line, "┤")
		if !ok {
			t.Fatalf("%q is not a heat map row", line)
		}
		for i, r := range []rune(cells) {
			if gap := i == 5 || i >= 20 && i < 23; gap != (r == ' ') {
				t.Errorf("%q in column %d of\n%s", r, i, strings.Join(lines, "\n"))
			}
		}
	}
	for i, histogram := range h.histograms {
		drawn := make([]uint64, h.rowCount)
		for _, c := range h.cellsInColumn(i, h.rowBoundaries()) {
			drawn[c.fromRow] = c.valueCount
		}
		for row := range h.rowCount {
			if count := histogram.Counts[h.lowestDrawnBinIndex+row].Value; drawn[row] != count || (h.cellShadeLevel(i, row, len(shadeRunes)-1) > 0) != (count > 0) {
				t.Errorf("step %d, row %d: %d values, drawn %d", i, row, count, drawn[row])
			}
		}
	}
}

func TestHistogramOf_FailsOnInvalidResults(t *testing.T) {
	if _, err := HistogramOf("m", window.Result{}); err == nil {
		t.Error("a result without histogram is accepted")
	}
	if _, err := HistogramOf("m", window.Result{Histogram: &sketch.Histogram{}}); err == nil {
		t.Error("a histogram without counts is accepted")
	}
	edges := roundEdges(0, 10, 3)
	good := func() window.Answer {
		a := window.Answer{Metric: "m", Span: window.Span{From: 0, To: 30}}
		for from := int64(0); from < 30; from += 10 {
			a.Results = append(a.Results, evalQuery(t, window.Query{Edges: edges}, window.Result{Node: "*", Span: window.Span{From: from, To: from + 10}}, []sketch.Number{sketch.Int(5)}))
		}
		return a
	}
	if _, err := HeatmapOf(good(), 10); err != nil {
		t.Fatal(err)
	}
	f := func(name string, step window.Width, change func(*window.Result)) {
		t.Helper()
		a := good()
		change(&a.Results[1])
		if _, err := HeatmapOf(a, step); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
	f("no step", 0, func(*window.Result) {})
	f("one node", 10, func(r *window.Result) { r.Node = "web-1" })
	f("an overlap", 10, func(r *window.Result) { r.Span.From = 5 })
	f("no histogram", 10, func(r *window.Result) { r.Histogram = nil })
	f("other edges", 10, func(r *window.Result) { r.Histogram.Edges = roundEdges(1, 10, 3) })
	f("too few counts", 10, func(r *window.Result) { r.Histogram.Counts = r.Histogram.Counts[1:] })
}

func TestTerminalBar_LengthMatchesCount(t *testing.T) {
	f := func(lower, upper, limit uint64, want string) {
		t.Helper()
		if got := terminalBar(sketch.Ranks{Lower: lower, Upper: upper, Value: lower}, limit, 10); got != want {
			t.Errorf("bar of %d to %d of %d = %q, want %q", lower, upper, limit, got, want)
		}
	}
	f(0, 0, 100, "")
	f(1, 1, 100, "▏")
	f(50, 50, 100, "█████")
	f(55, 55, 100, "█████▌")
	f(100, 100, 100, "██████████")
	f(40, 60, 100, "████▒▒")
	f(41, 59, 100, "████▒▒")
	f(0, 1<<62, 1<<62, "▒▒▒▒▒▒▒▒▒▒")
	for n := range uint64(101) {
		if got := utf8.RuneCountInString(terminalBar(sketch.Ranks{Lower: n / 2, Upper: n}, 100, 10)); got > 10 {
			t.Errorf("a bar of %d columns", got)
		}
	}
}

func TestFormatEdge_IsReadable(t *testing.T) {
	for text, want := range map[string]string{
		"0": "0", "1000": "1,000", "-1000000": "-1,000,000", "0.1": "0.1", "1e+20": "1e+20", "9223372036854775807": "9.223372e+18", "inf": "inf", "-inf": "-inf",
	} {
		x, err := sketch.ParseReal(text)
		if err != nil {
			t.Fatal(err)
		}
		if got := formatEdge(x); got != want {
			t.Errorf("formatEdge(%s) = %s, want %s", text, got, want)
		}
	}
	if got := fmt.Sprint(formatPercent(1, 3)); got != "33.33 %" {
		t.Errorf("formatPercent(1, 3) = %s", got)
	}
}
