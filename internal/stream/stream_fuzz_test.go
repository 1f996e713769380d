package stream

import (
	"bytes"
	"encoding/hex"
	"math"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// FuzzNext passes arbitrary checkpoints and points to Next. It checks that each checkpoint has
// exactly one encoding, and that a counted point is never counted again.
func FuzzNext(f *testing.F) {
	for i, checkpoint := range append([]string{
		"", "11006401ffffffffffffffff7f", // an empty checkpoint and an invalid checkpoint
		"11e807640a01", "21e80764002dbff800000000000003010001030305ac020005010100000b000000", "2100dc0bdd0b0b0000010004e807f403f5030b0000010001",
		"31f8109c05000000000000000b000b0000010005", "31f8e88ee16f9cdd8ee16f000000000000000c010b0000010004",
		"320904000000000000000100030a0b000000",
	}, layeredCheckpoints...) {
		b, err := hex.DecodeString(checkpoint)
		if err == nil && i > 1 {
			err = Check(b)
		}
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b, int64(1000), int64(1200), true, 2, uint64(3), int32(-2), []byte{5, 255, 0, 1}, -1.5, 3.0, false, 0.0, math.NaN())
		f.Add(b, int64(0), int64(30_000_010_000), true, 0, uint64(0), int32(0), []byte{3}, 1.5, 1.5, false, 1.25, 4.5)
		f.Add(b, int64(0), int64(1105), false, 20, uint64(0), int32(5654254), []byte{1}, 42.0, 42.0, false, 0.0, 42.0)
		f.Add(b, int64(1000), int64(1200), true, 0, uint64(2), int32(-3), []byte{5, 255, 0, 255, 9}, -1.5, 3.0, true, 0.5, 7.0)
	}
	f.Fuzz(func(t *testing.T, checkpoint []byte, start, at int64, cumulative bool, scale int, zeros uint64, offset int32, counts []byte, least, greatest float64,
		explicit bool, threshold, sum float64,
	) {
		if covered, err := decodeFormat1Intervals(checkpoint); err == nil && len(checkpoint) > 0 && !bytes.Equal(encodeFormat1Intervals(covered), checkpoint) {
			t.Errorf("intervals %x are also %x", checkpoint, encodeFormat1Intervals(covered))
		}
		if runs, err := decodeProcessStates(checkpoint); err == nil && len(checkpoint) > 0 && !bytes.Equal(encodeProcessStates(runs), checkpoint) {
			t.Errorf("runs %x are also %x", checkpoint, encodeProcessStates(runs))
		}
		if s, exists, err := decodeScrapedState(checkpoint); err == nil && exists && !bytes.Equal(s.encode(), checkpoint) {
			t.Errorf("scrape %x is also %x", checkpoint, s.encode())
		}
		h := sketch.Exponential{Scale: scale, Zeros: zeros, Min: &least, Max: &greatest, ZeroThreshold: threshold, Sum: &sum}
		total := zeros
		for i, n := range counts {
			side := &h.Positive
			if i%2 == 1 {
				side = &h.Negative
			}
			*side = append(*side, sketch.ExponentialBin{Index: offset + int32(i), Count: uint64(n)})
			total += uint64(n)
		}
		p := Point{Start: start, At: at, Cumulative: cumulative, Histogram: h}
		if explicit { // place the bucket edges at multiples of the threshold
			p.Explicit = &sketch.Explicit{Counts: []uint64{zeros}, Min: &least, Max: &greatest, Sum: &sum}
			for i, n := range counts {
				p.Explicit.Edges = append(p.Explicit.Edges, threshold*(float64(offset)+float64(i)))
				p.Explicit.Counts = append(p.Explicit.Counts, uint64(n))
			}
		}
		if len(checkpoint) > 0 && checkpoint[0]&0xf0 == scrapedVersion&0xf0 {
			p.Replica = 11 + uint64(len(counts)%2)
		}
		adds, next, verdict, err := Next(checkpoint, p, noon)
		if err != nil {
			if adds != nil || !bytes.Equal(next, checkpoint) {
				t.Errorf("%v, but also %v and %x", err, adds, next)
			}
			return
		}
		if err := Check(next); len(next) > 0 && err != nil {
			t.Errorf("%x: %v", next, err)
		}
		if (verdict == Counted) != (adds != nil) || adds != nil && (adds.Count() == 0 || adds.Count() > total) {
			t.Errorf("%s %v of %d values", verdict, adds, total)
		}
		again, same, twice, err := Next(next, p, noon)
		if err != nil || again != nil || !bytes.Equal(same, next) {
			t.Errorf("%s, and then %s %v, %x after %x, %v", verdict, twice, again, same, next, err)
		}
	})
}
