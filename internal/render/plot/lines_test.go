package plot

import (
	"encoding/xml"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// minutePoints returns a point for each minute from the Unix epoch on. NaN leaves a gap.
func minutePoints(values ...float64) (points []LinePoint) {
	for i, v := range values {
		if n, err := sketch.Float(v); err == nil {
			span := window.Span{From: int64(60 * i), To: int64(60*i + 60)}
			points = append(points, LinePoint{span, sketch.Estimate{Value: n, Lower: n, Upper: n, Exact: true}})
		}
	}
	return points
}

func TestRatePoints_FillsEmptyStepsAndOmitsIncompleteOnes(t *testing.T) {
	a := window.Answer{Span: window.Span{From: 50, To: 420}, Results: []window.Result{
		{Span: window.Span{From: 50, To: 60}, Count: 30},
		{Span: window.Span{From: 60, To: 120}, Count: 30},
		{Span: window.Span{From: 180, To: 300}, Count: 240},
	}}

	var got []string
	for _, p := range RatePoints(a, 60, 419) {
		got = append(got, fmt.Sprint(p.Span.From, ":", p.Value))
	}
	if got, want := strings.Join(got, " "), "60:0.5 120:0 180:2 300:0"; got != want {
		t.Errorf("RatePoints = %s, want %s", got, want)
	}
}

func TestQuantilePoints_OmitsUnknownSteps(t *testing.T) {
	resultOf := func(e sketch.Estimate) window.Result {
		return window.Result{Estimates: []window.QuantileEstimate{{Q: 0.9, Estimate: e}}}
	}
	a := window.Answer{Results: []window.Result{
		resultOf(sketch.Estimate{OpenAbove: true}), resultOf(sketch.Estimate{OpenAbove: true, OpenBelow: true}),
	}}

	if got := QuantilePoints(a, 0.9); len(got) != 1 || got[0].OpenBelow {
		t.Errorf("QuantilePoints = %v, want only the step with a lower bound", got)
	}
}

func TestLines_DrawsEachGroup(t *testing.T) {
	l := Lines{Title: "p99 of <m>", Span: window.Span{From: 0, To: 180}, Step: 60, Unit: UnitOf("m_ms", ""), Lines: []Line{
		{Name: "<a>\x1b", Style: 0, Points: minutePoints(1, math.NaN(), 2500)},
		{Name: "b", Style: MaxLines - 1, Points: minutePoints(4, 5, 6, 9e9)}, // the last step is beyond the axis
	}}
	l.Lines[1].Points[1].OpenAbove = true

	for _, o := range []SVGOptions{{Steps: true}, {Steps: true, Fluid: true}} {
		svg := string(l.SVG(o))
		if err := xml.Unmarshal([]byte(svg), new(struct{})); err != nil {
			t.Errorf("SVG(%+v) is not XML: %v", o, err)
		}

		legend := map[bool]int{false: 1}[o.Fluid]
		for text, want := range map[string]int{
			`class="dmt-line0"`: 2 + legend, `class="dmt-line5"`: 1 + legend, `class="dmt-step"`: 3, ">10 s</text>": 1,
			`&lt;a&gt;\x1b: 2.5 s&#xA;b: 6 ms`: 1, "b: at least 5 ms": 1, `Z" ` + mutedTextAttrs: 1, l.Note(): 1 + legend,
		} {
			if got := strings.Count(svg, text); got != want {
				t.Errorf("SVG(%+v) has %q %d times, want %d:\n%s", o, text, got, want, svg)
			}
		}
	}
}

func TestSparkline_StartsAtZeroAndShowsGaps(t *testing.T) {
	f := func(want string, values ...float64) {
		t.Helper()
		s := Sparkline{Span: window.Span{From: 0, To: 240}, Points: minutePoints(values...)}
		if got := s.SVG(); !strings.Contains(got, `d="`+want+`"`) {
			t.Errorf("sparkline of %v = %s, want the path %s", values, got, want)
		}
	}
	f("M0 24L30 24L90 0M180 12L210 12", 2, 4, math.NaN(), 3)
	f("M0 48L30 48", 0)
	f("M0 48L30 48L90 0", -math.MaxFloat64, math.MaxFloat64)
}

func TestLines_HasNoNegativeRates(t *testing.T) {
	for _, points := range [][]LinePoint{nil, minutePoints(0, 0)} {
		l := Lines{Span: window.Span{From: 0, To: 180}, Step: 60, Unit: PerSecond, Lines: []Line{{Points: points}}}
		if svg := string(l.SVG(SVGOptions{})); strings.Contains(svg, ">-") {
			t.Errorf("the axis for %d rates of zero has a negative label:\n%s", len(points), svg)
		}
	}
}
