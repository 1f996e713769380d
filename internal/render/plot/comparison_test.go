package plot

import (
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestComparison_BarsAddUpToTheShare(t *testing.T) {
	of := func(values ...float64) (s sketch.Sketch) {
		for _, v := range values {
			if err := s.Add(v); err != nil {
				t.Fatal(err)
			}
		}
		return s
	}
	classic := func(edges []float64, counts ...uint64) sketch.Sketch {
		s, err := sketch.Explicit{Edges: edges, Counts: counts}.Sketch(sketch.DefaultPrecision)
		if err != nil {
			t.Fatal(err)
		}
		return *s
	}
	buckets := []float64{0.1, 0.25, 1}
	for name, sketches := range map[string][2]sketch.Sketch{
		"decades":       {of(0, 0.001, 0.5), of(3, 7e6)},
		"constant":      {of(5, 5), of(5)},
		"negative":      {of(-3, 0), of(-80.5, 2)},
		"extreme":       {of(-math.MaxFloat64), of(math.MaxFloat64)},
		"only before":   {of(1, 2), {}},
		"classic":       {classic(buckets, 5, 2, 0, 0), classic(buckets, 0, 1, 2, 9)},
		"open bucket":   {{}, classic(buckets, 0, 0, 0, 9)},
		"other buckets": {classic(buckets, 5, 2, 1, 1), classic([]float64{0.2, 3}, 1, 4, 0)},
		"mixed":         {classic(buckets, 5, 2, 1, 0), of(0.3, 2)},
	} {
		c := Comparison{Name: "<b>", Sketches: sketches, Totals: [2]uint64{10, 100}}
		labels, shares := c.bars()
		for i, bars := range shares {
			sum := 0.0
			for _, share := range bars {
				sum += share
			}
			if want := float64(sketches[i].Count()) / float64(c.Totals[i]); math.Abs(sum-want) > 1e-9 || len(bars) != len(labels)-1 {
				t.Errorf("%s: window %d has the bars %v between %q, want a sum of %v", name, i, bars, labels, want)
			}
		}
		if want := []string{"", "0.1", "0.25", "1", ""}; name == "classic" && !slices.Equal(labels, want) {
			t.Errorf("edges of classic buckets = %q, want %q", labels, want)
		}
		if svg := string(c.SVG("id")); !strings.Contains(svg, "&lt;b&gt;") || strings.Contains(svg, "NaN") {
			t.Errorf("%s: SVG = %s, want an escaped name and finite coordinates", name, svg)
		}
	}
	if svg := new(Comparison).SVG("id"); svg != nil {
		t.Errorf("SVG without values = %s, want nil", svg)
	}
}
