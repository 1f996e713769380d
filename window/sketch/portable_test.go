package sketch

import (
	"crypto/sha256"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
)

// The tests of this file pin digests of many sketches. CI runs them on amd64,
// 386 and arm64. Their inputs use no floating-point arithmetic, which may differ between processors.

// portableSketches returns sketches of the given number of draws, in several shapes and at every
// precision. Each draw is added up to 2^countBits times.
func portableSketches(draws, countBits int) (all []*Sketch) {
	r := rand.New(rand.NewPCG(uint64(draws), uint64(countBits)))
	bell := func() int64 { return r.Int64N(400) + r.Int64N(400) + r.Int64N(400) }
	shapes := []func() Number{
		func() Number { return Int(300 + bell()) },
		func() Number { return Int(bell() - 600) },
		func() Number { return Int(1000 + int64(r.Uint64()>>(40+r.IntN(12)))) },
		func() Number { return Int(1<<40 + bell()<<30) },
		func() Number { return finiteNumber(math.Ldexp(float64(1+bell()), -11)) },
		func() Number { return finiteNumber(math.Float64frombits(r.Uint64() &^ (1 << 62))) },
	}
	forEachPrecision(func(precision int) {
		for _, draw := range shapes {
			s := New(precision)
			for range draws {
				v, n := draw(), 1+r.Uint64N(1<<r.IntN(countBits+1))
				if i, ok := v.Int64(); ok {
					s.AddIntN(i, n)
				} else {
					_ = s.AddN(v.Float64(), n) // v is finite
				}
			}
			all = append(all, s)
		}
	})
	return all
}

func TestEncoding_IsPortable(t *testing.T) {
	estimates := sha256.New()
	f := func(draws, countBits int, want string) {
		t.Helper()
		digest := sha256.New()
		for _, s := range portableSketches(draws, countBits) {
			b := encode(s)
			checkSameBytes(t, "decoded", mustDecode(t, b), s)
			compact, err := AppendCompact(nil, b)
			if err != nil {
				t.Fatalf("AppendCompact(%x): %v", b, err)
			}
			digest.Write(b)
			digest.Write(compact)
			fmt.Fprintln(estimates, s.Median().Float64(), s.Quantile(0.99).Float64(), s.Quantile(0.001).Lower)
		}
		if got := fmt.Sprintf("%.8x", digest.Sum(nil)); got != want {
			t.Errorf("%d draws with counts of %d bits: digest of the encodings = %s, want %s", draws, countBits, got, want)
		}
	}
	f(100, 0, "83be10a68dad55a7")
	f(5000, 0, "73a55eb9d9b54cd9")   // frames, whose width also falls
	f(70_000, 0, "e1202ab93621e342") // too many values for Elias-Fano
	f(5000, 12, "c4ac5297044cdd76")
	f(300, 33, "227bd19ff31a6dda") // Rice quotients of over 32 bits
	f(5000, 36, "e8bec46891938dc5")

	if got, want := fmt.Sprintf("%.8x", estimates.Sum(nil)), "c05b807692258511"; got != want {
		t.Errorf("digest of the estimates = %s, want %s", got, want)
	}
}

// These inputs give another result if a multiplication is fused with the next addition. The compiler
// also turns a division by two into a multiplication, which is inexact for subnormal numbers.
func TestExplicit_IsPortable(t *testing.T) {
	sum := 1.525843831218991 // the lowest sum that the edge below allows
	histograms := []Explicit{{Edges: []float64{1.5258453570643482, 3}, Counts: []uint64{0, 1, 0}, Sum: &sum}}
	for low := range uint64(8) {
		for width := range uint64(4) {
			edges := []float64{math.Float64frombits(low), math.Float64frombits(low + width + 1)}
			histograms = append(histograms, Explicit{Edges: edges, Counts: []uint64{0, 1, 0}})
		}
	}

	digest := sha256.New()
	for _, h := range histograms {
		s, err := h.Sketch(DefaultPrecision)
		if err != nil {
			t.Fatal(err)
		}
		mean := Mean(finiteNumber(h.Edges[0]), finiteNumber(h.Edges[1]))
		fmt.Fprintf(digest, "%d %v\n", encode(s), mean.Float64())
	}
	if got, want := fmt.Sprintf("%.8x", digest.Sum(nil)), "dceeb2f712e09c8a"; got != want {
		t.Errorf("digest of the encodings and means = %s, want %s", got, want)
	}
}

// A quotient whose low 32 bits are small needs an escaped code like any other large one.
func TestWriteRice_LargeQuotient(t *testing.T) {
	for _, v := range []uint64{1 << 32, 1<<32 + 3, 1 << 40, 1 << 63} {
		var w bitWriter
		w.writeRice(v, 0)
		written := 8*uint(len(w.output)) + w.bitCount
		r := bitReader{input: w.flush()}
		if got := r.readRice(0); got != v || riceLength(v, 0) != written {
			t.Errorf("writeRice(%d) wrote %d bits that read as %d; riceLength = %d", v, written, got, riceLength(v, 0))
		}
	}
}
