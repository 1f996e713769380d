package intake

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestBuffers_BinsDoNotOverlap(t *testing.T) {
	for range 2 {
		b := AcquireBuffers()
		if n := len(b.Points()); n != 0 {
			t.Fatalf("AcquireBuffers has %d points, want 0", n)
		}
		for n := range binsPerChunk/8 + 2 {
			var p Point
			p.Histogram.Positive = b.Bins(n)
			for range n + n%2 { // appending one bin too many must not overwrite the next point's bins
				p.Histogram.Positive = append(p.Histogram.Positive, sketch.ExponentialBin{Index: int32(n)})
			}
			b.Add(&p)
		}
		for n, p := range b.Points() {
			for _, bin := range p.Histogram.Positive {
				if bin.Index != int32(n) {
					t.Fatalf("point %d has a bin of point %d", n, bin.Index)
				}
			}
		}
		b.Release()
	}
}
