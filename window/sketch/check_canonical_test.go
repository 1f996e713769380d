package sketch

import (
	"bytes"
	"errors"
	"slices"
	"testing"
)

// Check rejects fields and codes that encode the same sketch in a non-canonical way. Random
// corruption is unlikely to produce them.
func TestCheck_RejectsNonCanonicalEncodings(t *testing.T) {
	f := func(description string, b []byte) {
		t.Helper()
		if b = withValidChecksum(append(b, 0, 0, 0, 0)); checkAgainstReference(t, b) {
			t.Errorf("%s: %x accepted", description, b)
		}
		checkRejected(t, description, b)
	}
	body := func(s *Sketch) []byte { b := encode(s); return b[:len(b)-checksumSize] }

	b := body(sketchOf(7, []int64{1, 2, 3}))
	f("an explicit scale that equals the precision", slices.Concat([]byte{b[0], b[1] | flagScaled, 7, 7}, b[2:]))

	s := New(7)
	addTo(t, s, finiteNumber(0.5), finiteNumber(0.5), finiteNumber(0.5))
	b = body(s)
	for _, kinds := range []byte{kindEqual, kindEqual | kindMinFloat, kindEqual | kindMaxFloat} {
		f("contradictory type flags of min and max", slices.Concat(b[:3], []byte{kinds}, b[4:]))
	}
	f("an explicit maximum that equals the minimum", slices.Concat(b[:3], []byte{kindMinFloat | kindMaxFloat}, b[4:12], b[4:]))

	s = New(7)
	addTo(t, s, finiteNumber(4.999), finiteNumber(4.998), finiteNumber(4.997))
	s.min, s.max, s.inexactExtremes = Int(5), Int(5), true
	b = body(s)
	mustDecode(t, encode(s))
	f("a type flag for an omitted maximum", slices.Concat(b[:3], []byte{kindEqual | kindMaxFloat}, b[4:]))

	s = sketchOf(7, lognormal(1, 3000))
	bins, low, high := payloadOf(s)
	head := append(s.appendHeader([]byte{version}, 0), formatRice)
	for _, escape := range []int{0, 1, 2, 500, 501, 502, 503} {
		rice := referenceBits{needlessEscapeAt: escape}
		rice.writeRice(bins, s.count-2, low, high-low)
		b := append(bytes.Clone(head), rice.bytes()...)
		switch same := bytes.Equal(b, body(s)); {
		case escape == 0 && !same:
			t.Fatalf("without an escape: %x, want %x", b, body(s))
		case escape > 0 && !same:
			f("an escape for a short number", b)
		}
	}

	s = sketchOf(7, lognormal(1, 20_000))
	bins, low, high = payloadOf(s)
	var rice referenceBits
	rice.writeRice(bins, s.count-2, low, high-low)
	f("Rice instead of frames", append(s.appendHeader([]byte{version}, 0), append([]byte{formatRice}, rice.bytes()...)...))
	head = append(s.appendHeader([]byte{version}, 0), formatFrames)
	for _, wide := range []int{0, 1, 2, 50, 120} {
		frames := referenceBits{widenedFrameAt: wide}
		frames.writeFrames(bins, low, high)
		switch b := append(bytes.Clone(head), frames.bytes()...); {
		case wide == 0 && !bytes.Equal(b, body(s)):
			t.Fatalf("frames: %x, want %x", b, body(s))
		case wide > 0:
			f("a frame that is wider than it needs to be", b)
		}
	}
}

// payloadOf returns the bins that the payload of a sketch of positive integers holds, indexed by
// encoded index. It also returns the lowest and the highest encoded index.
func payloadOf(s *Sketch) (bins []bin, low, high uint32) {
	bins = slices.Clone(s.positive)
	indexMap := binIndexMapOf(s.binShift, s.hasFloats)
	indexMap.encodeBinIndexes(bins, s.positive)
	last := len(bins) - 1
	low, high = uint32(bins[0].index), uint32(bins[last].index)
	bins[0].count--
	bins[last].count--
	return slices.DeleteFunc(bins, func(x bin) bool { return x.count == 0 }), low, high
}

// Check rejects more than MaxBins bins, whether they have one sign or both.
func TestCheck_RejectsTooManyBins(t *testing.T) {
	f := func(positives, negatives int32) {
		t.Helper()
		for _, times := range []uint64{1, 20} {
			s := New(8)
			for _, sign := range []struct {
				n    int32
				bins *[]bin
			}{{positives, &s.positive}, {negatives, &s.negative}} {
				for i := range sign.n {
					v := int64(binLowerBoundInt(20<<maxScale+i, 0)) + 1
					if sign.bins == &s.negative {
						v = -v
					}
					i, _ := Int(v).binIndex()
					*sign.bins = append(*sign.bins, bin{i, times})
					s.min, s.max = minNumber(s.min, Int(v)), maxNumber(s.max, Int(v))
					if s.count == 0 {
						s.min, s.max = Int(v), Int(v)
					}
					s.count += times
					s.sum = s.sum.add(signedProduct(v, times))
				}
			}
			b := encode(s)
			if s.NumBins() <= MaxBins {
				mustDecode(t, b)
				continue
			}
			checkRejected(t, "too many bins", b)
			// MergeBinary does not count the bins of an Elias-Fano payload, which times = 1
			// produces
			if positives > MaxBins && times > 1 {
				if err := NewAccumulator(8).MergeBinary(b); !errors.Is(err, ErrCorrupt) {
					t.Errorf("MergeBinary of %d bins = %v, want ErrCorrupt", s.NumBins(), err)
				}
			}
		}
	}
	f(MaxBins, 0)
	f(MaxBins+1, 0)
	f(MaxBins+3, 0)
	f(MaxBins/2, MaxBins/2)
	f(MaxBins/2, MaxBins/2+1)
}

// A forged gap must not overflow to an encoded index below the lowest one, which would index
// outside the counters.
func TestMergeBinary_RejectsOverflowingGap(t *testing.T) {
	s := sketchOf(7, []int64{10_000, 20_000, 30_000})
	c := binIndexMapOf(s.binShift, s.hasFloats)
	span := c.encodedBinIndexOf(s.max) - c.encodedBinIndexOf(s.min)
	m := newRiceModel(1, span)
	for _, gap := range []uint64{uint64(span) + 1, 1 << 31, 1<<32 + 5, 1<<63 + 5, 1<<64 - 1, 1<<64 - 1000} {
		var rice referenceBits
		rice.putRice(gap, m.meanGap.riceParameter())
		rice.putRice(0, m.meanCountMinusOne.riceParameter())
		b := appendChecksum(append(append(s.appendHeader([]byte{version}, 0), formatRice), rice.bytes()...), 0)
		checkRejected(t, "a gap that wraps", b)
		if err := NewAccumulator(7).MergeBinary(b); !errors.Is(err, ErrCorrupt) {
			t.Errorf("gap %d: MergeBinary = %v, want ErrCorrupt", gap, err)
		}
	}
}

// Check accepts exactly the sums that the bins allow. The test puts many values into a bin that
// rounding to integers has narrowed, where an approximate bound on the sum could be too wide.
func TestCheck_SumsAtTheirBounds(t *testing.T) {
	f := func(s *Sketch, sum int128, want bool) {
		t.Helper()
		s.sum = sum
		if _, err := Check(encode(s)); (err == nil) != want {
			t.Errorf("sum %v of %v: Check = %v, want accepted %v", sum, s, err, want)
		}
	}
	for v := int64(100); v < 3000; v += 3 {
		s := New(7)
		for _, sign := range []int64{1, -1} {
			s.AddInt(sign)
			s.AddIntN(sign*v, 5000)
			s.AddInt(sign * 1_000_000)
			least, greatest := referenceSumBounds(s)
			f(s, least, true)
			f(s, greatest, true)
			f(s, least.sub(int128{0, 1}), false)
			f(s, greatest.add(int128{0, 1}), false)
		}
	}
}

func minNumber(a, b Number) Number {
	if b.less(a) {
		return b
	}
	return a
}

func maxNumber(a, b Number) Number {
	if a.less(b) {
		return b
	}
	return a
}

func TestCheck_AllocatesNothingOnceWarm(t *testing.T) {
	all := encodedNodeSketches(7, 8, 1000)
	all = append(all, encodedNodeSketches(7, 2, 10000)...)
	var buf codecBuffers // Check takes these buffers from a sync.Pool, which may drop them and so allocate
	round := func() {
		for _, b := range all {
			if err := buf.verifyAndDecode(b, &buf.scratch); err != nil {
				t.Fatal(err)
			}
		}
	}
	round()
	if n := testing.AllocsPerRun(10, round); n != 0 {
		t.Errorf("%v allocations for %d checks, want none", n, len(all))
	}
}
