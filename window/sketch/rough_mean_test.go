package sketch

import (
	"math"
	"testing"
)

func TestSketch_RoughMeanIsWithinABin(t *testing.T) {
	for _, values := range [][]float64{{7}, {1, 2, 1001}, {-5, 0, 2}, {0.007, 0.007, 30.5}, {-0.25, -90.5, 0, 1.5}, {1e308, 1.5e308, 0.5}} {
		s := New(DefaultPrecision)
		var want float64
		for _, v := range values {
			if err := s.Add(v); err != nil {
				t.Fatal(err)
			}
			want += v / float64(len(values))
		}

		if got := s.RoughMean(); !(math.Abs(got-want) <= 0.006*math.Abs(want)) {
			t.Errorf("RoughMean of %v = %v, want about %v", values, got, want)
		}
	}

	histogram, err := Explicit{Edges: []float64{10}, Counts: []uint64{0, 2}, Sum: new(900.0)}.Sketch(DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	if got := histogram.RoughMean(); got != 450 {
		t.Errorf("RoughMean of two values above the last edge with the sum 900 = %v, want 450", got)
	}
	if got := New(DefaultPrecision).RoughMean(); !math.IsNaN(got) {
		t.Errorf("RoughMean of no values = %v, want NaN", got)
	}
}
