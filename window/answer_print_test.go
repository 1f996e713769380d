package window

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestQuantileEstimate_PrintsItsQuantile(t *testing.T) {
	e := QuantileEstimate{0.999, sketch.Estimate{Value: sketch.Int(5), Lower: sketch.Int(4), Upper: sketch.Int(6)}}
	for format, want := range map[string]string{
		"%v":   "q0.999: 5 [4, 6]",
		"%18s": "  q0.999: 5 [4, 6]",
		"%.1f": "q0.999: 5.0 [4.0, 6.0]",
		"%+v":  fmt.Sprintf("{Q:0.999 Estimate:%+v}", e.Estimate),
		"%#v":  fmt.Sprintf("window.QuantileEstimate{Q:0.999, Estimate:%#v}", e.Estimate),
	} {
		if got := fmt.Sprintf(format, e); got != want {
			t.Errorf("Sprintf(%q) = %q, want %q", format, got, want)
		}
	}
}
