package evaluate

import (
	"math"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// dmt changes takes ratios of estimates, and must not get 5e-324 for 0.
func TestPickQuantile_MovesOnlyOnRequest(t *testing.T) {
	aboveZero := &sketch.Estimate{Upper: sketch.Int(5), AboveLower: true}
	for excludeEdges, want := range map[bool]float64{false: 0, true: math.SmallestNonzeroFloat64} {
		n := &Numbers{ExcludeEdges: excludeEdges}
		if got := n.pickQuantile(aboveZero); got != want {
			t.Errorf("pickQuantile with ExcludeEdges %v = %v, want %v", excludeEdges, got, want)
		}
	}
}
