package sketch

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func mustCompact(tb testing.TB, b []byte) []byte {
	tb.Helper()
	c, err := AppendCompact(nil, b)
	if err != nil {
		tb.Fatalf("AppendCompact(%x): %v", b, err)
	}
	return c
}

func compactSamples(tb testing.TB) map[string]*Sketch {
	native := func(scale int, sum float64, bins ...ExponentialBin) *Sketch {
		return mustSketch(tb, Exponential{Scale: scale, Positive: bins, Sum: &sum})
	}
	return map[string]*Sketch{
		"empty":     New(DefaultPrecision),
		"version 1": sketchOf(DefaultPrecision, []int64{7, 7, 7, 7}),
		"classic":   layeredSamples(tb)["classic"],
		"one value": native(3, 0.1, ExponentialBin{-27, 1}),
		"short sum": native(3, 1000, ExponentialBin{79, 1}),
		"gaps":      native(3, 0.40625, ExponentialBin{-40, 1}, ExponentialBin{-28, 2}, ExponentialBin{-19, 1}),
		"counts":    native(0, 700.5, ExponentialBin{0, 20}, ExponentialBin{1, 90}, ExponentialBin{3, 31}),
	}
}

func TestCompact_Pinned(t *testing.T) {
	want := map[string]string{
		"classic":   "42050100310000061fa3010e21a106030f",
		"counts":    "88e15f43ffff04fdff1bdadfe809",
		"empty":     "410100",
		"gaps":      "cf437520",
		"one value": "ca98999999999905",
		"short sum": "de6e01",
		"version 1": "4101040e00",
	}
	for name, s := range compactSamples(t) {
		if got := hex.EncodeToString(checkCompact(t, name, s)); got != want[name] {
			t.Errorf("%s compacts to %s, want %s", name, got, want[name])
		}
	}
}

// checkCompact compares each function for the compact form with its counterpart for the standard
// encoding. It returns the compact form of s.
func checkCompact(tb testing.TB, description string, s *Sketch) []byte {
	tb.Helper()
	const prefix = "\xff\xff"
	standard := encode(s)
	compact := mustCompact(tb, standard)
	header, _ := ReadHeader(standard)
	for _, b := range [][]byte{standard, compact} {
		if got, err := AppendCompact([]byte(prefix), b); err != nil || string(got) != prefix+string(compact) {
			tb.Fatalf("%s: AppendCompact(%x) = %x, %v, want %x", description, b, got, err, compact)
		}
		if got, err := AppendExpanded([]byte(prefix), b); err != nil || string(got) != prefix+string(standard) {
			tb.Fatalf("%s: AppendExpanded(%x) = %x, %v, want %x", description, b, got, err, standard)
		}
		if got, err := ReadCompactHeader(b); err != nil || got != header {
			tb.Fatalf("%s: ReadCompactHeader(%x) = %+v, %v, want %+v", description, b, got, err, header)
		}
		if got, err := CompactCount(b); err != nil || got != s.Count() {
			tb.Fatalf("%s: CompactCount(%x) = %d, %v, want %d", description, b, got, err, s.Count())
		}
		a := NewAccumulator(s.Precision())
		err := a.MergeCompact(b)
		if got := a.AppendCompact([]byte(prefix)); err != nil || string(got) != prefix+string(compact) {
			tb.Fatalf("%s: MergeCompact(%x) and AppendCompact = %x, %v, want %x", description, b, got, err, compact)
		}
	}
	_, checkErr := Check(compact)
	_, headerErr := ReadHeader(compact)
	for _, err := range []error{checkErr, headerErr, new(Sketch).UnmarshalBinary(compact), NewAccumulator(s.Precision()).MergeBinary(compact)} {
		if !errors.Is(err, ErrCorrupt) {
			tb.Fatalf("%s: a standard decoder returns %v for %x, want ErrCorrupt", description, err, compact)
		}
	}
	return compact
}

// checkCompactMerge checks that merging the compact forms of parts gives the same result as merging
// their standard encodings.
func checkCompactMerge(t *testing.T, description string, parts []*Sketch) {
	t.Helper()
	got, want := NewAccumulator(parts[0].Precision()), NewAccumulator(parts[0].Precision())
	for _, s := range parts {
		if err := got.MergeCompact(checkCompact(t, description, s)); err != nil {
			t.Fatalf("%s: MergeCompact: %v", description, err)
		}
		mergeBinary(t, want, encode(s))
		if g, w := got.Median(), want.Median(); g != w {
			t.Fatalf("%s: the median is %+v after MergeCompact, want %+v", description, g, w)
		}
	}
	checkSameBytes(t, description, got.Sketch(), want.Sketch())
	if g, w := got.AppendCompact(nil), checkCompact(t, description, want.Sketch()); !bytes.Equal(g, w) {
		t.Fatalf("%s: Accumulator.AppendCompact = %x, want %x", description, g, w)
	}
}

func TestCompact_EqualsStandardForAnySender(t *testing.T) {
	testenv.Long(t)
	forEachRandomFleet(t, 600, func(r *rand.Rand, description string, _ [][]Number, parts []*Sketch) {
		checkCompactMerge(t, description, parts)
		checkCompact(t, description, randomSketch(t, r))
	})
}

// randomNative returns the sketch of a random native histogram, which may be just within or just
// beyond the limits of the bit-packed form.
func randomNative(tb testing.TB, r *rand.Rand, scale, precision int) *Sketch {
	h := Exponential{Scale: scale, Sum: new(0.0)}
	octave := []float64{-4, 10, 58, packedOctaves, -packedOctaves}[r.IntN(5)]
	spread, most := math.Ldexp(1, r.IntN(10)-6), uint64(1)<<(r.IntN(2)*r.IntN(35))
	place := []func() float64{r.Float64, func() float64 { return -1e-7 }, func() float64 { return 1 + 1e-7 }}[r.IntN(3)]
	for range 1 + r.IntN(1<<r.IntN(7)) {
		b := ExponentialBin{int32(math.Ldexp(octave+spread*r.NormFloat64(), scale)), 1 + r.Uint64N(most)}
		h.Positive = append(h.Positive, b)
		*h.Sum += float64(b.Count) * math.Exp2(math.Ldexp(float64(b.Index)+place(), -scale))
	}
	if r.IntN(3) == 0 {
		*h.Sum = math.Float64frombits(math.Float64bits(*h.Sum) &^ (1<<r.IntN(53) - 1))
	}
	s, err := h.Sketch(precision)
	if err != nil {
		tb.Fatalf("Sketch of %+v: %v", h, err)
	}
	return s
}

func TestCompact_EqualsStandardForNativeHistograms(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	packed, all := 0, 0
	for seed := range uint64(1000) {
		r := rand.New(rand.NewPCG(seed, 41))
		scale, precision := r.IntN(10)-1, MinPrecision+r.IntN(4)
		var parts []*Sketch
		for range 1 + r.IntN(3) {
			s := randomNative(t, r, scale, precision)
			parts = append(parts, s)
			packed, all = packed+boolToInt(isPackedEncoding(mustCompact(t, encode(s)))), all+1
		}
		checkCompactMerge(t, fmt.Sprint("seed ", seed), parts)
	}
	if packed < all/2 || packed == all {
		t.Errorf("%d of %d sketches are packed, want most but not all", packed, all)
	}
}

func TestCompact_PacksLatencies(t *testing.T) {
	for n, most := range map[int]float64{1: 9, 3: 11.5, 10: 15, 100: 30, 10000: 80} {
		var all [][]byte
		for seed := range uint64(20) {
			all = append(all, checkCompact(t, "latencies", scrapedSketch(t, nil, latencies(seed, n, 0.05))))
		}
		if got := meanLength(all); got > most {
			t.Errorf("%d values take %.1f bytes, want at most %.1f", n, got, most)
		}
	}
}

func TestCompact_RejectsDamagedStandardEncodings(t *testing.T) {
	inputs := [][]byte{nil, {0}, {3, 1, 0, 0, 0, 0, 0}}
	for _, s := range compactSamples(t) {
		b := encode(s)
		b[len(b)-1] ^= 1
		inputs = append(inputs, b)
	}
	for _, b := range inputs {
		compact, compactErr := AppendCompact([]byte("dst"), b)
		expanded, expandErr := AppendExpanded([]byte("dst"), b)
		_, headerErr := ReadCompactHeader(b)
		_, countErr := CompactCount(b)
		for i, err := range []error{compactErr, expandErr, headerErr, countErr, NewAccumulator(DefaultPrecision).MergeCompact(b)} {
			if !errors.Is(err, ErrCorrupt) {
				t.Errorf("function %d returns %v for %x, want ErrCorrupt", i, err, b)
			}
		}
		if string(compact) != "dst" || string(expanded) != "dst" {
			t.Errorf("%x: dst became %q and %q, want it unchanged", b, compact, expanded)
		}
	}
}

func TestMergeCompact_RejectsAnotherPrecision(t *testing.T) {
	for name, s := range compactSamples(t) {
		a := NewAccumulator(MinPrecision)
		if err := a.MergeCompact(mustCompact(t, encode(s))); !errors.Is(err, ErrPrecision) || a.Count() > 0 {
			t.Errorf("%s: MergeCompact = %v and a count of %d, want ErrPrecision and 0", name, err, a.Count())
		}
	}
}

// checkArbitraryCompact checks that b is either rejected, or gives the same results as its
// expansion to the standard encoding.
func checkArbitraryCompact(t *testing.T, b []byte) {
	header, headerErr := ReadCompactHeader(b)
	count, countErr := CompactCount(b)
	if headerErr == nil && (countErr != nil || count != header.Count) {
		t.Fatalf("CompactCount(%x) = %d, %v, want %d", b, count, countErr, header.Count)
	}
	expanded, err := AppendExpanded(nil, b)
	if err == nil {
		if want, err := ReadHeader(expanded); header != want || (err == nil) != (headerErr == nil) {
			t.Fatalf("ReadCompactHeader(%x) = %+v, %v, want %+v, %v", b, header, headerErr, want, err)
		}
		if again, err := AppendExpanded(nil, mustCompact(t, expanded)); err != nil || !bytes.Equal(again, expanded) {
			t.Fatalf("%x comes back from its compact form as %x, %v", expanded, again, err)
		}
		if _, err := Check(expanded); err != nil && isPackedEncoding(b) {
			t.Fatalf("%x expands to %x: %v", b, expanded, err)
		}
	}
	got, want := NewAccumulator(DefaultPrecision), NewAccumulator(DefaultPrecision)
	if g, w := got.MergeCompact(b), want.MergeBinary(expanded); (g == nil) != (w == nil) {
		t.Fatalf("MergeCompact(%x) = %v, want %v", b, g, w)
	}
	checkSameBytes(t, "merge", got.Sketch(), want.Sketch())
}

func TestCompact_ArbitraryBytes(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(41, 2))
	for range 3000 {
		standard := encode(randomNative(t, r, r.IntN(9), DefaultPrecision))
		b := mustCompact(t, standard)
		checkArbitraryCompact(t, b[:r.IntN(len(b))])
		b[r.IntN(len(b))] ^= 1 << r.IntN(8)
		checkArbitraryCompact(t, b)
		checkArbitraryCompact(t, mutateEncoding(r, standard))
	}
}

func FuzzCompact(f *testing.F) {
	samples := compactSamples(f)
	for _, name := range slices.Sorted(maps.Keys(samples)) {
		f.Add(mustCompact(f, encode(samples[name])))
	}
	f.Fuzz(checkArbitraryCompact)
}

// BenchmarkCompact compares the compact form with the standard encoding, for native histograms and
// for sketches of version 1.
func BenchmarkCompact(b *testing.B) {
	for _, n := range []int{1, 3, 10, 100, 10000} {
		var standard [][]byte
		for seed := range uint64(min(4096, 1e6/n)) {
			standard = append(standard, encode(scrapedSketch(b, nil, latencies(seed, n, 0.05))))
		}
		b.Run(fmt.Sprint("native ", n), func(b *testing.B) { benchmarkCompact(b, standard) })
	}
	b.Run("version 1", func(b *testing.B) { benchmarkCompact(b, encodedNodeSketches(DefaultPrecision, 256, 1000)) })
}

func benchmarkCompact(b *testing.B, standard [][]byte) {
	var compact [][]byte
	for _, s := range standard {
		compact = append(compact, mustCompact(b, s))
	}
	run := func(name string, inputs [][]byte, f func([]byte) error) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				if err := f(inputs[i%len(inputs)]); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(meanLength(inputs), "B/input")
		})
	}
	var out []byte
	run("MergeBinary", standard, NewAccumulator(DefaultPrecision).MergeBinary)
	run("MergeCompact", compact, NewAccumulator(DefaultPrecision).MergeCompact)
	run("AppendCompact", standard, func(in []byte) (err error) { out, err = AppendCompact(out[:0], in); return err })
	run("AppendExpanded", compact, func(in []byte) (err error) { out, err = AppendExpanded(out[:0], in); return err })
}
