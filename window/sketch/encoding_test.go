package sketch

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// TestEncoding_Pinned pins the bytes of version 1. They are stored in state files and logs, so any
// change needs a new encoding version.
func TestEncoding_Pinned(t *testing.T) {
	f := func(description string, s *Sketch, want string) {
		t.Helper()
		if got := hex.EncodeToString(encode(s)); got != want {
			t.Errorf("%s:\n got %s\nwant %s", description, got, want)
		}
	}
	ints := func(precision int, vs ...int64) *Sketch { return sketchOf(precision, vs) }
	floats := ints(7)
	addTo(t, floats, finiteNumber(0.25), Int(-3), finiteNumber(1e300), Int(0), finiteNumber(5e-324))
	wide := New(8)
	for i := range 5000 {
		addTo(t, wide, finiteNumber(math.Ldexp(1, i%2000-1000)), finiteNumber(-math.Ldexp(1.1, i/3-800)))
	}

	f("empty", ints(7), "01010073a987d6")
	f("one", ints(7, 42), "010101540006773f8b")
	f("two, of both signs", ints(5, -100, 101), "010302c701c9010001d551e06d")
	f("constant", ints(7, 7, 7, 7, 7), "0101040e00b18523ca")
	f("zeros", ints(6, 0, 0, 0), "01020300006bfa2a28")
	f("three", ints(8, 1, 10, 100), "01000302630901122e9afce0")
	f("floats", floats, "01050502059c7500883ce4377e0101cb9610000018044752c154")
	f("1 to 40, by Rice", ints(7, upTo40()...), "0101280227e505010100000000000000000075cd74b7")
	f("dense, by Rice", ints(5, append(longTail(40), upTo40()...)...), "01035002cdefbe06e0c3ff1601020000000000000000000000f0ff3f32fdff096dbd8ee51f362a655a3e449bc009c30af6424c0420919955932420240097c1b7ef")
	f("denser, by Rice", ints(6, slices.Repeat(append(longTail(60), upTo40()...), 9)...),
		"0102840702aebcdb0795d2e9bc0301fefcfbefbfff9e273322822419000000feff44fcff0ffffb5dabbbaa6cfbff8f2cfcf7ff2feae7fb7c8c6b3c878d5f461c69c4814386050d2dac610c1f4219862108412041051124d825a450420816fe3140f02adb7e082848b005f71082060a29e4b00408f62960b80708b6a740a1060d1a62d0f0317407a800a3f9")
	if got := crc32.ChecksumIEEE(encode(ints(7, longTail(1000)...))); got != 0xe934ebb6 {
		t.Errorf("1000 by Elias-Fano: checksum %#x", got)
	}
	if got := crc32.ChecksumIEEE(encode(ints(5, longTail(20_000)...))); got != 0xfb614c50 {
		t.Errorf("20,000 in frames: checksum %#x", got)
	}
	if got := crc32.ChecksumIEEE(encode(wide)); got != 0xcedf7411 {
		t.Errorf("below its precision: checksum %#x", got)
	}
}

func upTo40() (vs []int64) {
	for v := range int64(40) {
		vs = append(vs, v+1)
	}
	return vs
}

// longTail returns heavy-tailed values. It uses no floating point, whose functions may differ in
// the last bit between machines.
func longTail(n int) []int64 {
	r := rand.New(rand.NewPCG(1, 1))
	vs := make([]int64, n)
	for i := range vs {
		vs[i] = 1000 + int64(r.Uint64()>>(40+r.IntN(12)))
	}
	return vs
}

func TestEncoding_RoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := sketchOfNumbers(t, rapid.IntRange(MinPrecision, MaxPrecision).Draw(t, "precision"), genNumbers().Draw(t, "values"))
		b := encode(s)
		d := mustDecode(t, b)
		checkSameBytes(t, "decoded", d, s)
		if d.Count() != s.Count() || d.Min() != s.Min() || d.Max() != s.Max() || d.NumBins() != s.NumBins() {
			t.Fatalf("decoded %d values, %v to %v, %d bins", d.Count(), d.Min(), d.Max(), d.NumBins())
		}
		h, err := ReadHeader(b)
		if checked, err := Check(b); err != nil || checked != h {
			t.Fatalf("Check = %+v, %v, ReadHeader = %+v", checked, err, h)
		}
		if err != nil || h != s.header() {
			t.Fatalf("ReadHeader = %+v, %v, want %+v", h, err, s.header())
		}
		prefix := []byte("prefix")
		if b2, _ := s.AppendBinary(prefix); !bytes.Equal(b2, append([]byte("prefix"), b...)) {
			t.Fatalf("AppendBinary after a prefix = %x", b2)
		}
	})
}

// encodedSamples returns encoded sketches of every kind: all payload formats, both signs, floats,
// scales below the precision, and layers.
func encodedSamples(tb testing.TB) map[string][]byte {
	r := rand.New(rand.NewPCG(9, 9))
	many := func(n int, draw func() Number) *Sketch {
		s := New(7)
		for range n {
			addTo(tb, s, draw())
		}
		return s
	}
	all := map[string][]byte{
		"empty":         encode(New(5)),
		"one":           encode(many(1, func() Number { return Int(-5) })),
		"few":           encode(many(5, func() Number { return Int(r.Int64N(100) - 50) })),
		"lognormal":     encode(sketchOf(7, lognormal(1, 1000))),
		"few lognormal": encode(sketchOf(8, lognormal(1, 90))),
		"dense":         encode(sketchOf(5, lognormal(1, 3000))),
		"frames":        encode(sketchOf(6, lognormal(1, 20_000))),
		"even frames":   encode(sketchOf(8, slices.Repeat(upTo40(), 200))),
		"floats":        encode(many(300, func() Number { return finiteNumber(r.NormFloat64()) })),
		"any":           encode(many(200, func() Number { return randomNumber(r) })),
		"constant":      encode(many(1000, func() Number { return Int(7) })),
		"wide":          encode(many(9000, func() Number { return Int(int64(r.Uint64()) >> r.IntN(60)) })),
		"huge counts": encode(many(40, func() Number { return Int(r.Int64N(1000)) }).modifiedBy(func(s *Sketch) {
			s.AddIntN(500, MaxCount)
			s.AddIntN(3, MaxCount/3)
		})),
	}
	for name, s := range layeredSamples(tb) {
		all[name] = encode(s)
	}
	return all
}

func (s *Sketch) modifiedBy(f func(*Sketch)) *Sketch {
	f(s)
	return s
}

func TestDecode_RejectsEveryFlippedBit(t *testing.T) {
	for name, b := range encodedSamples(t) {
		for bit := range len(b) * 8 {
			b[bit/8] ^= 1 << (bit % 8)
			checkRejected(t, name+" with a flipped bit", b)
			b[bit/8] ^= 1 << (bit % 8)
		}
	}
}

func TestDecode_RejectsEveryTruncation(t *testing.T) {
	for name, b := range encodedSamples(t) {
		for n := range b {
			checkRejected(t, name+" truncated", b[:n])
		}
		checkRejected(t, name+" with an extra byte", append(bytes.Clone(b), 0))
	}
}

// checkRejected checks that UnmarshalBinary and Check return ErrCorrupt for b, and that
// UnmarshalBinary leaves its sketch unchanged.
func checkRejected(t *testing.T, description string, b []byte) {
	t.Helper()
	s := sketchOf(7, []int64{1, 2, 3})
	before := encode(s)
	if err := s.UnmarshalBinary(b); !errors.Is(err, ErrCorrupt) {
		t.Fatalf("%s: UnmarshalBinary(%x) = %v, want ErrCorrupt", description, b, err)
	}
	if !bytes.Equal(encode(s), before) {
		t.Fatalf("%s: UnmarshalBinary changed the sketch", description)
	}
	if _, err := Check(b); !errors.Is(err, ErrCorrupt) {
		t.Fatalf("%s: Check = %v, want ErrCorrupt", description, err)
	}
}

// The test corrupts encodings and then corrects their checksum. Any accepted bytes must be exactly
// the encoding of the decoded sketch. A rejected merge must leave the accumulator unchanged.
func TestDecode_AcceptsOnlyCanonicalBytes(t *testing.T) {
	testenv.Long(t)
	accepted := 0
	for name, b := range encodedSamples(t) {
		if len(b) > 2000 {
			continue // large samples would be slow, and cover no further code
		}

		// A quick run flips every header bit, but only some of the later bits.
		stride := testenv.Rounds(5, 1)
		if name == "any" {
			stride = testenv.Rounds(23, 1) // merging this sample allocates megabytes
		}
		for bit := range (len(b) - checksumSize) * 8 {
			if bit >= 8*40 && bit%stride != 0 {
				continue
			}
			b[bit/8] ^= 1 << (bit % 8)
			if checkForged(t, name, withValidChecksum(b)) {
				accepted++
			}
			b[bit/8] ^= 1 << (bit % 8)
		}
		for n := range len(b) - checksumSize {
			checkForged(t, name, withValidChecksum(b[:n+checksumSize]))
		}
	}
	if accepted == 0 {
		t.Error("nothing was accepted: no corruption produced another valid sketch")
	}
}

// withValidChecksum returns a copy of b with its last four bytes replaced by the correct checksum.
func withValidChecksum(b []byte) []byte {
	end := len(b) - checksumSize
	out := bytes.Clone(b[:end])
	return binary.LittleEndian.AppendUint32(out, crc32.Checksum(out, castagnoli))
}

func checkForged(tb testing.TB, description string, b []byte) (accepted bool) {
	tb.Helper()
	var s Sketch
	err := s.UnmarshalBinary(b)
	if err == nil && !bytes.Equal(encode(&s), b) {
		tb.Fatalf("%s: %x accepted, but encodes as %x", description, b, encode(&s))
	}
	if err == nil && !s.Empty() {
		checkInvariants(tb, description, &s)
	}
	var trusted Sketch
	if trustedErr := trusted.UnmarshalTrusted(b); err == nil && (trustedErr != nil || !bytes.Equal(encode(&trusted), b)) {
		tb.Fatalf("%s: UnmarshalTrusted(%x) = %x, %v", description, b, encode(&trusted), trustedErr)
	}
	precision := MaxPrecision
	if h, err := ReadHeader(b); err == nil {
		precision = h.Precision
	}
	a := NewAccumulator(precision)
	a.Merge(sketchOf(precision, []int64{1, 20, 300}))
	before, _ := a.AppendBinary(nil)
	switch mergeErr := a.MergeBinary(b); {
	case mergeErr == nil && err == nil:
		s.Merge(sketchOf(precision, []int64{1, 20, 300}))
		checkSameBytes(tb, description, a.Sketch(), &s)
	case mergeErr == nil:
		a.Sketch().Median() // MergeBinary trusts its input, so the result may be wrong, but it must not panic
	case err == nil:
		tb.Fatalf("%s: %x accepted, but not by the accumulator: %v", description, b, mergeErr)
	default:
		if after, _ := a.AppendBinary(nil); !bytes.Equal(before, after) {
			tb.Fatalf("%s: MergeBinary(%x) failed and changed the accumulator", description, b)
		}
	}
	return err == nil
}

// checkInvariants checks the properties that every sketch has, whatever its values.
func checkInvariants(tb testing.TB, description string, s *Sketch) {
	tb.Helper()
	n := uint64(0)
	last := finiteNumber(-math.MaxFloat64)
	for b := range s.Bins() {
		if b.Upper.less(b.Lower) || b.Lower.less(last) || b.Count == 0 || b.Lower.less(s.Min()) || s.Max().less(b.Upper) {
			tb.Fatalf("%s: bin %+v after %v, in [%v, %v]", description, b, last, s.Min(), s.Max())
		}
		n += b.Count
		last = b.Upper
		if s.Layered() {
			last = b.Lower
		}
	}
	if n != s.Count() || s.numUnlayeredBins() > MaxBins {
		tb.Fatalf("%s: %d values in %d bins, want %d", description, n, s.NumBins(), s.Count())
	}
	for _, q := range []float64{0, 0.01, 0.5, 0.9, 1} {
		if e := s.Quantile(q); e.Upper.less(e.Lower) || e.Value.less(e.Lower) || e.Upper.less(e.Value) {
			tb.Fatalf("%s: Quantile(%v) = %+v", description, q, e)
		}
	}
}

// Decoding rejects the encodings of sketches that no values could produce.
func TestDecode_RejectsImpossibleSketches(t *testing.T) {
	f := func(description string, tamper func(s *Sketch), vs ...int64) {
		t.Helper()
		s := sketchOf(7, vs)
		mustDecode(t, encode(s))
		tamper(s)
		checkRejected(t, description, encode(s))
	}
	float := func(s *Sketch) { s.hasFloats, s.sum = true, int128{} }
	f("one integer, flagged as floats", float, 5)
	f("two integers, flagged as floats", float, -3, 4)
	f("zeros, flagged as floats", float, 0, 0, 0)
	f("one repeated integer, flagged as floats", float, 7, 7, 7, 7)
	f("a scale lower than needed", func(s *Sketch) { s.coarsenBins(s.binShift + 1) }, lognormal(1, 100)...)
	f("the same with more than half the bins", func(s *Sketch) { s.coarsenBins(s.binShift + 1) }, oneValuePerBin(3000)...)
	f("a sum too large", func(s *Sketch) { s.sum = signedProduct(9, 3).add(int128{0, 1}) }, 1, 5, 9)
	f("a sum too small", func(s *Sketch) { s.sum = int128{} }, 10, 50, 90)
	f("a sum that the bins forbid", func(s *Sketch) { s.sum.low++ }, 10, 50, 90)
	f("a sum that the extremes forbid", func(s *Sketch) { s.sum.low += 3 }, 1000, 1001, 1002)
	f("a minimum in no bin", func(s *Sketch) { s.min = Int(3) }, 10, 50, 90)
	f("a maximum in no bin", func(s *Sketch) { s.max = Int(3000) }, 10, 50, 90)
	f("a count above maxTotalCount", func(s *Sketch) { s.count = maxTotalCount + 1; s.sum = signedProduct(10, s.count) }, 10, 50, 90)
	f("a minimum of zero without zeros", func(s *Sketch) { s.zeroCount = 0 }, 0, 50, 90)
	f("an empty sketch with flags", func(s *Sketch) { s.inexactExtremes = true })
}

// The test moves a value into a bin between two neighbouring subnormal float64 values, which can
// contain no number.
func TestDecode_RejectsBinsWithoutAnyFloat(t *testing.T) {
	s := New(8)
	addTo(t, s, finiteNumber(5e-324), finiteNumber(1e-323), finiteNumber(1.5e-323))
	mustDecode(t, encode(s))
	s.positive[1].index -= 5
	checkRejected(t, "a value between 5e-324 and 1e-323", encode(s))
}

// An accumulator does not compare the sum with the bins. So the check of the sum against the
// minimum and maximum is its only protection from a forged sum.
func TestReadHeader_RejectsSumOutsideExtremes(t *testing.T) {
	s := sketchOf(7, []int64{10, 50, 90})
	s.sum = int128{1, 0}
	if h, err := ReadHeader(encode(s)); !errors.Is(err, ErrCorrupt) {
		t.Errorf("ReadHeader = %+v, %v, want ErrCorrupt", h, err)
	}
	if err := NewAccumulator(7).MergeBinary(encode(s)); !errors.Is(err, ErrCorrupt) {
		t.Errorf("MergeBinary = %v, want ErrCorrupt", err)
	}
}

// oneValuePerBin returns a value for each of n neighbouring bins at scale 7.
func oneValuePerBin(n int32) (vs []int64) {
	for i := range n {
		vs = append(vs, int64(binLowerBoundInt(20<<DefaultPrecision+i, maxScale-DefaultPrecision))+1)
	}
	return vs
}

func TestDecode_LimitsAllocation(t *testing.T) {
	checkRejected(t, "too long", withValidChecksum(make([]byte, MaxEncodedSize+1)))
	forged := binary.AppendUvarint([]byte{version, 1}, 1<<50) // the count field
	forged = binary.AppendVarint(forged, 1)
	forged = binary.AppendUvarint(forged, math.MaxInt64-1)
	forged = append(forged, 0, formatEliasFano)
	for _, format := range []byte{formatEliasFano, formatRice, formatFrames} {
		forged[len(forged)-1] = format
		b := withValidChecksum(append(slices.Clone(forged), 0, 0, 0, 0))
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		checkRejected(t, "a payload of 2^50 values", b)
		runtime.ReadMemStats(&after)
		if n := after.TotalAlloc - before.TotalAlloc; n > 1<<20 {
			t.Errorf("format %d: %d bytes are allocated for a forged sketch", format, n)
		}
	}
}

// TestEncodedSize_Worst fills MaxBins bins with counts that need the longest codes.
func TestEncodedSize_Worst(t *testing.T) {
	s, r := New(8), rand.New(rand.NewPCG(1, 1))
	for i := range int32(MaxBins) {
		count := uint64(1) << (i % 2 * r.Int32N(50))
		s.AddIntN(int64(binLowerBoundInt(20<<maxScale+2*i, 0))+1, count)
	}
	if n := len(encode(s)); n > MaxEncodedSize/2 {
		t.Errorf("%d bins of any count take %d bytes, want at most half of MaxEncodedSize", s.NumBins(), n)
	} else {
		t.Logf("%d bins take %d bytes", s.NumBins(), n)
	}
	mustDecode(t, encode(s))
}

// TestEncodedSize_Goals checks the size targets for 1000 lognormal values, averaged over seeds.
func TestEncodedSize_Goals(t *testing.T) {
	f := func(precision int, want float64) {
		t.Helper()
		if got := meanLength(encodedNodeSketches(precision, 50, 1000)); got > want {
			t.Errorf("precision %d: %.1f bytes, want at most %v", precision, got, want)
		} else {
			t.Logf("precision %d: %.1f bytes", precision, got)
		}
	}
	f(7, 360)
	f(5, 160)
}
