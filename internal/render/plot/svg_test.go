package plot

import (
	"bytes"
	"encoding/xml"
	"errors"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestSVG_Golden(t *testing.T) {
	checkGolden(t, "day.svg", daySeries(t).SVG(SVGOptions{}))
	checkGolden(t, "decades.svg", decadesSeries(t).SVG(SVGOptions{Width: 600, Height: 300, ID: "second"}))
	checkGolden(t, "hostile.svg", hostileSeries(t).SVG(SVGOptions{Width: 320, Height: 160}))
}

// svgElement is a parsed element of an SVG.
type svgElement struct {
	name       string
	attributes map[string]string
	text       string
}

// parseSVG parses an SVG as XML. It fails the test on event handlers, links and XML directives.
func parseSVG(t *testing.T, svg []byte) []svgElement {
	t.Helper()
	var list []svgElement
	var open []int
	d := xml.NewDecoder(bytes.NewReader(svg))
	for {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatalf("invalid XML: %v\n%s", err, svg)
		}
		switch token := token.(type) {
		case xml.StartElement:
			e := svgElement{name: token.Name.Local, attributes: map[string]string{}}
			for _, a := range token.Attr {
				e.attributes[a.Name.Local] = a.Value
				if strings.HasPrefix(a.Name.Local, "on") || a.Name.Local == "href" {
					t.Errorf("<%s %s=%q>", e.name, a.Name.Local, a.Value)
				}
			}
			open = append(open, len(list))
			list = append(list, e)
		case xml.EndElement:
			open = open[:len(open)-1]
		case xml.CharData:
			if len(open) > 0 {
				list[open[len(open)-1]].text += string(token)
			}
		case xml.ProcInst, xml.Directive:
			t.Errorf("%T in a picture that may be part of a page", token)
		}
	}
	return list
}

func TestSVG_EscapesHostileNames(t *testing.T) {
	allowed := map[string]bool{"svg": true, "title": true, "desc": true, "style": true, "defs": true, "pattern": true, "rect": true, "path": true, "text": true}
	for _, s := range []Series{daySeries(t), decadesSeries(t), hostileSeries(t), singlePointSeries(t)} {
		elements := parseSVG(t, s.SVG(SVGOptions{}))
		var title, desc string
		for _, e := range elements {
			if !allowed[e.name] {
				t.Errorf("%q has an element <%s>", s.Metric, e.name)
			}
			switch e.name {
			case "title":
				title = e.text
			case "desc":
				desc = e.text
			case "style":
				if strings.Contains(e.text, "@import") || strings.Contains(e.text, "url(") {
					t.Errorf("the style fetches something")
				}
				if !strings.Contains(e.text, "prefers-color-scheme:dark") {
					t.Error("no dark mode")
				}
			}
		}
		if title != display.EscapeUnprintable(s.Metric) || !strings.Contains(desc, display.EscapeUnprintable(s.Metric)) || !strings.Contains(desc, "certainly in [") {
			t.Errorf("title %q, description %q of %q", title, desc, s.Metric)
		}
	}
}

func TestSVG_MarksGaps(t *testing.T) {
	count := func(s Series) (shades, words int) {
		for _, e := range parseSVG(t, s.SVG(SVGOptions{})) {
			if strings.HasPrefix(e.attributes["fill"], "url(#dmt-gap)") {
				shades++
			}
			if e.name == "text" && e.text == "no data" {
				words++
			}
		}
		return shades, words
	}
	if shades, words := count(daySeries(t)); shades != 3 || words != 1 {
		t.Errorf("%d gaps shaded and %d named, want 3 and the wide one", shades, words)
	}
	if shades, _ := count(singlePointSeries(t)); shades != 0 {
		t.Errorf("%d gaps shaded in a series without gaps", shades)
	}
	empty := Series{Metric: "m", Span: window.Span{From: 0, To: 60}, Step: 10}
	if shades, words := count(empty); shades != 1 || words != 1 {
		t.Errorf("nothing at all: %d gaps shaded, %d named", shades, words)
	}
	ends := buildSeries(t, "m", "2026-11-23 10:00:00", 10, 30, func(i int) []sketch.Number {
		if i < 10 || i >= 20 {
			return nil
		}
		return []sketch.Number{sketch.Int(1)}
	})
	if shades, words := count(ends); shades != 2 || words != 2 {
		t.Errorf("gaps at both ends: %d shaded, %d named", shades, words)
	}
}

// Every coordinate of every curve lies inside the axes, for any values.
func TestSVG_StaysInsideTheAxes(t *testing.T) {
	for _, values := range [][]float64{
		{0}, {7}, {-7}, {1e300, -1e300}, {math.MaxFloat64, -math.MaxFloat64}, {math.MaxFloat64}, {5e-324}, {-5e-324, 5e-324},
		{1e18, 1e18 + 256}, {1, 1000.001}, {-1, -1e9}, {0, 1e9}, {0.1, 0.3}, {1e-320, 1}, {123456789, 123456790},
	} {
		s := buildSeries(t, "m", "2026-11-23 10:00:00", 10, len(values), func(i int) []sketch.Number { return []sketch.Number{float(values[i])} })
		for _, scale := range []Scale{Auto, Linear, Log} {
			o := SVGOptions{Width: 500, Height: 200, Scale: scale}
			for _, e := range parseSVG(t, s.SVG(o)) {
				for _, c := range strings.FieldsFunc(e.attributes["d"], func(r rune) bool { return strings.ContainsRune("MLHVZhv ", r) }) {
					if n, err := strconv.ParseFloat(c, 64); err != nil || n < 0 || n > 500 {
						t.Errorf("values %v, scale %d: path %s", values, scale, e.attributes["d"])
						break
					}
				}
			}
		}
	}
}

func TestSVG_KeepsItsSizeInBounds(t *testing.T) {
	f := func(o SVGOptions, width, height string) {
		t.Helper()
		root := parseSVG(t, singlePointSeries(t).SVG(o))[0]
		if root.attributes["width"] != width || root.attributes["height"] != height {
			t.Errorf("%+v gives %s by %s", o, root.attributes["width"], root.attributes["height"])
		}
	}
	f(SVGOptions{}, "900", "360")
	f(SVGOptions{Width: 1, Height: 1}, "320", "160")
	f(SVGOptions{Width: 1 << 40, Height: 1 << 40}, "10000", "10000")
}

func TestSVG_HasTooltipForEachStep(t *testing.T) {
	for _, s := range []Series{daySeries(t), hostileSeries(t), singlePointSeries(t)} {
		plain := s.SVG(SVGOptions{})
		marked := s.SVG(SVGOptions{Steps: true, Marked: s.Points[0].Span})
		if bytes.Contains(plain, []byte("dmt-step")) || len(marked) <= len(plain) {
			t.Error("want hover areas if and only if Steps is set")
		}
		var steps []svgElement
		for _, e := range parseSVG(t, marked) {
			if e.attributes["class"] == "dmt-step" {
				steps = append(steps, e)
			}
		}
		if len(steps) != len(s.Points) {
			t.Fatalf("%d steps, want %d", len(steps), len(s.Points))
		}
		for i, p := range s.Points {
			if got, want := steps[i].attributes["data-from"], strconv.FormatInt(p.Span.From, 10); got != want {
				t.Errorf("step %d begins at %s, want %s", i, got, want)
			}
		}
	}
	got := string(singlePointSeries(t).SVG(SVGOptions{Steps: true}))
	for _, want := range []string{" to ", "&#xA;median ", "&#xA;certainly ", "&#xA;p25 to p75: ", "&#xA;p99 ", "&#xA;values 1"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
}

func TestSeries_OpenEnds(t *testing.T) {
	classic, err := sketch.Explicit{Edges: []float64{0.01, 10}, Counts: []uint64{1, 1, 8}}.Sketch(sketch.DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	s := buildSeries(t, "m", "2026-11-23 10:00:00", window.Minute, 3, func(int) []sketch.Number { return []sketch.Number{float(0.5), float(3)} })
	s.Points[1].Median, s.Points[1].Upper, s.Points[1].Tail = classic.Median(), classic.Median(), classic.Median()
	s.Points[2].Lower, s.Points[2].Median = classic.Quantile(0), classic.Quantile(0)
	if values := s.axisValues(true); slices.Min(values) < 0 || slices.Max(values) != 11 {
		t.Errorf("the axis holds %v, want 0 to 11", values)
	}
	for _, scale := range []Scale{Linear, Log} {
		text := string(s.SVG(SVGOptions{Scale: scale, Steps: true})) + s.Terminal(TerminalOptions{Scale: scale})
		for _, want := range []string{"median above 10", "median at most 0.01", "no upper bound", "\nthe median is above 10 in 1 step"} {
			if !strings.Contains(text, want) || strings.Contains(text, "e+308") || strings.Contains(text, "NaN") {
				t.Errorf("scale %d: want %q and no invented bound in\n%s", scale, want, text)
			}
		}
	}
}

func TestSeries_DoesNotDrawAnUnknownMedian(t *testing.T) {
	s := buildSeries(t, "m", "2026-11-23 10:00:00", window.Minute, 2, func(int) []sketch.Number { return []sketch.Number{float(3)} })
	unknown := classicHistogram(t, nil, 10).Median()
	for i := range s.Points {
		p := &s.Points[i]
		p.Lower, p.Median, p.Upper, p.Tail = unknown, unknown, unknown, unknown
	}

	svg := string(s.SVG(SVGOptions{}))
	if strings.Count(svg, medianLineAttrs) != 1 || strings.Contains(svg, "no upper bound") || !strings.Contains(svg, ">no buckets<") {
		t.Errorf("want a label, no arrows, and the median only in the legend:\n%s", svg)
	}

	text := s.Terminal(TerminalOptions{})
	if strings.Count(text, "── median") != 1 || !strings.Contains(text, "the median is unknown in 2 steps") {
		t.Errorf("want a legend and a note:\n%s", text)
	}

	heights := s.columnHeights(1, func(Point) float64 { return 1 })
	if slices.Contains(heights, 1) {
		t.Errorf("columnHeights = %v, want only NaN", heights)
	}
}
