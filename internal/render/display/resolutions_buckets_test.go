package display

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestWidths_NameHistogramsWithoutBuckets(t *testing.T) {
	resultOf := func(h sketch.Explicit) window.Result {
		values, err := h.Sketch(sketch.DefaultPrecision)
		if err != nil {
			t.Fatal(err)
		}

		r := window.Result{Resolutions: values.Resolutions()}
		window.Query{Counts: []window.Range{window.AtMost(sketch.Int(5).Real())}}.Describe(&r, values)
		return r
	}
	bare := resultOf(sketch.Explicit{Counts: []uint64{4}})
	classic := resultOf(sketch.Explicit{Edges: []float64{1}, Counts: []uint64{2, 2}})

	for want, results := range map[string][]window.Result{
		"the values came in histograms without buckets":               {bare},
		"in 1 of them, the values came in histograms without buckets": {bare, classic},
		"100 % came in explicit buckets":                              {classic},
	} {
		var all, counts Widths
		all.AddResults(results)
		counts.AddCounts(results)

		for _, got := range []string{all.Line(), counts.Line()} {
			if !strings.Contains(got, want) || strings.Contains(got, "without") != strings.Contains(want, "without") {
				t.Errorf("Line() = %q, want %q", got, want)
			}
		}
	}
}
