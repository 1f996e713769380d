package sketch

import (
	"math/rand/v2"
	"testing"
)

// A frames payload survives a round trip, and is rejected if it is truncated at any byte.
func TestReadFrames(t *testing.T) {
	var tmp scratchBuffers
	r := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		var bins []bin
		var count uint64
		width := r.IntN(40)
		span := uint32(r.IntN(50))
		for i := range span + 1 {
			n := 1 + r.Uint64N(1<<width)
			bins, count = append(bins, bin{int32(i), n}), count+n
		}
		b := appendFrames(nil, bins, 0, span)
		decoded, rest, ok := readFrames(&tmp, b, count, span)
		if !ok || len(rest) > 0 {
			t.Fatalf("readFrames(%x) leaves %x, %v", b, rest, ok)
		}
		for i, n := range decoded {
			if n != bins[i].count {
				t.Fatalf("readFrames(%x) has %d in bin %d, want %d", b, n, i, bins[i].count)
			}
		}
		for cut := range b {
			if _, _, ok := readFrames(&tmp, b[:cut:cut], count, span); ok {
				t.Fatalf("readFrames(%x) accepts the first %d bytes of %x", b[:cut], cut, b)
			}
		}
	}
}
