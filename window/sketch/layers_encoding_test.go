package sketch

import (
	"encoding/hex"
	"math"
	"math/rand/v2"
	"testing"
)

func layeredSamples(tb testing.TB) map[string]*Sketch {
	classic := mustSketch(tb, Explicit{Edges: []float64{0.005, 0.1, 2.5}, Counts: []uint64{3, 0, 7, 1}, Sum: new(12.25)})
	layer := mustSketch(tb, Exponential{Scale: 3, Positive: []ExponentialBin{{-8, 2}, {1, 5}}, Sum: new(6.75)})
	nearZero := mustSketch(tb, Exponential{Zeros: 2, ZeroThreshold: 0.001, Negative: []ExponentialBin{{2, 1}}, Max: new(math.Pi / 1e4), Sum: new(-5.0)})
	return map[string]*Sketch{
		"classic":        classic,
		"one layer":      layer,
		"zero threshold": nearZero,
		"all kinds":      mergeAll([]*Sketch{classic, layer, nearZero, sketchOf(DefaultPrecision, []int64{7, 7, 7, 7})}),
	}
}

func TestLayeredEncoding_Pinned(t *testing.T) {
	want := map[string]string{
		"classic":        "02050100310000061fa3010e21a106030f271b79fa",
		"one layer":      "020901001b00181d03030703010000000000e03f15b7310afe06f33f01fc3b6c72c556",
		"zero threshold": "020d0100ec000e1d000001020f01000000000010c00a0e025b3cc5b796343f040efda9f1d24d6250bf23115f666f",
		"all kinds":      "02150100380401040e00181d03030703010000000000e03f15b7310afe06f33f01fc3b0e1d000001020f01000000000010c000061fa301040efda9f1d24d6250bf230e21a106030f1a33a739",
	}
	for name, s := range layeredSamples(t) {
		if got := hex.EncodeToString(encode(s)); got != want[name] {
			t.Errorf("%s encodes as %s, want %s", name, got, want[name])
		}
	}
}

func TestLayeredEncoding_SumsAndEdgesRoundTrip(t *testing.T) {
	r := rand.New(rand.NewPCG(26, 2))
	for range 5000 {
		var sum, got exactSum
		for range r.IntN(3) {
			sum.add(randomNumber(r), 1<<r.IntN(62))
		}
		x := []float64{randomNumber(r).Float64(), float64(r.IntN(2000)-1000) / math.Pow10(r.IntN(16)), math.Inf(r.IntN(2) - 1)}[r.IntN(3)]
		in := byteReader{unread: appendEdge(sum.appendTo(nil), x)}
		got.readFrom(&in)
		if edge := in.readEdge(); got != sum || edge != x || len(in.unread) > 0 || in.err() != nil {
			t.Fatalf("sum %x and edge %v read as %x and %v, with %x left: %v", sum, x, got, edge, in.unread, in.err())
		}
	}
}

// FuzzDecodeLayered decodes arbitrary bodies of encoding version 2. Every accepted sketch must also
// support every kind of query.
func FuzzDecodeLayered(f *testing.F) {
	for _, s := range layeredSamples(f) {
		b := encode(s)
		f.Add(b[1 : len(b)-checksumSize])
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		b := appendChecksum(append([]byte{layeredVersion}, body...), 0)
		if !checkForged(t, "layered", b) {
			return
		}
		s := mustDecode(t, b)
		p := s.Profile()
		checkHistogram(t, "layered", p.Histogram(numbersOf([]float64{-1, 0, 0.1, 10})), s.Count())
		for _, m := range []Measure{p.Mean(), p.Trimmed(1, Whole/2), p.Winsorised(Whole/4, Whole/2), p.Range(0.1, 0.9)} {
			if m.Value.Cmp(m.Lower) < 0 || m.Upper.Cmp(m.Value) < 0 {
				t.Fatalf("%x: the value of %+v is outside its interval", b, m)
			}
		}
		if flat, err := s.Flatten(); err == nil {
			mustDecode(t, encode(flat))
		}
		if s.Count() <= MaxCount {
			other := sketchOf(s.Precision(), []int64{1, 20, 300})
			NewMixture(s.Precision(), []*Sketch{s, other}, []uint64{1, 1}).Quantile(0.5)
			s.Merge(other)
			s.Merge(s)
			mustDecode(t, encode(s))
		}
	})
}
