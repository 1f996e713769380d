package sketch

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// checkAgainstReference checks that Check and UnmarshalBinary accept b exactly if the reference
// implementation, which decodes and re-encodes, accepts it.
func checkAgainstReference(tb rapid.TB, b []byte) (accepted bool) {
	tb.Helper()
	if isLayeredEncoding(b) { // the reference implements only version 1
		return false
	}
	want := referenceCheck(b)
	h, err := Check(b)
	if (err == nil) != want {
		tb.Fatalf("Check(%x) = %v, but the reference returns accepted = %v", b, err, want)
	}
	var s Sketch
	if err := s.UnmarshalBinary(b); (err == nil) != want {
		tb.Fatalf("UnmarshalBinary(%x) = %v, but the reference returns accepted = %v", b, err, want)
	}
	if want && h != s.header() {
		tb.Fatalf("Check(%x) = %+v, the sketch has %+v", b, h, s.header())
	}
	return want
}

// randomSketch returns a sketch with few or many values, dense or sparse bins, heavy tails,
// repeated values and both signs. Some results have inexact extremes, or a scale below their
// precision.
func randomSketch(tb rapid.TB, r *rand.Rand) *Sketch {
	s := New(MinPrecision + r.IntN(4))
	draws := []func() Number{
		func() Number { return Int(lognormalValue(r)) },
		func() Number { return Int(lognormalValue(r) - 10000) },
		func() Number { return Int(1 + r.Int64N(1000)) },
		func() Number { return Int(1<<40 + r.Int64N(1<<uint(1+r.IntN(40)))) },
		func() Number { return Int(int64(r.Uint64()) >> r.IntN(64)) },
		func() Number { return finiteNumber(r.NormFloat64() * 1e3) },
		func() Number { return randomNumber(r) },
		func() Number { return randomInt(r) },
	}
	draw := draws[r.IntN(len(draws))]
	n := r.IntN(1 << r.IntN(12))
	if r.IntN(40) == 0 {
		n = 20000
	}
	for range n {
		v, times := draw(), uint64(1)
		if r.IntN(30) == 0 {
			times = 1 + r.Uint64N(1<<r.IntN(30))
		}
		if i, ok := v.Int64(); ok {
			s.AddIntN(i, times)
		} else if err := s.AddN(v.Float64(), times); err != nil {
			tb.Fatalf("AddN(%v): %v", v, err)
		}
	}
	if s.count > 0 && r.IntN(6) == 0 {
		s.inexactExtremes = true
	}
	if s.count > 0 && r.IntN(6) == 0 {
		s.coarsestSourceShift = min(s.coarsestSourceShift+uint8(r.IntN(12)), maxScale-minScale)
		s.coarsenBins(max(s.binShift, s.coarsestSourceShift))
	}
	return s
}

// tamperWithSketch changes the metadata or scale of s, often to a state that no values could
// produce, and returns s.
func tamperWithSketch(r *rand.Rand, s *Sketch) *Sketch {
	switch r.IntN(5) {
	case 0:
		s.sum = s.sum.add(signedProduct(r.Int64N(1<<uint(1+r.IntN(50)))-r.Int64N(1<<uint(1+r.IntN(50))), 1))
	case 1:
		least, greatest := referenceSumBounds(s)
		s.sum = []int128{least, least.sub(int128{0, 1}), greatest, greatest.add(int128{0, 1})}[r.IntN(4)]
	case 2:
		s.coarsenBins(min(s.binShift+1, maxScale-minScale))
	case 3:
		s.hasFloats, s.sum = true, int128{}
	case 4:
		s.min, s.max = s.max, s.min
	}
	if s.hasFloats {
		s.sum = int128{}
	}
	return s
}

// mutateEncoding returns a copy of b with up to three bytes changed and a valid checksum.
func mutateEncoding(r *rand.Rand, b []byte) []byte {
	b = bytes.Clone(b)
	body := b[:len(b)-checksumSize]
	for range 1 + r.IntN(3) {
		at := r.IntN(len(body))
		if r.IntN(2) == 0 {
			at = max(0, len(body)-1-r.IntN(4)) // the last bytes hold the padding
		}
		switch r.IntN(4) {
		case 0:
			body[at] = byte(r.Uint64())
		case 1:
			body[at]++
		default:
			body[at] ^= 1 << r.IntN(8)
		}
	}
	return withValidChecksum(b)
}

// encodeWithOtherPayload encodes s with each payload in a format that the encoder would not choose,
// where another format is possible.
func encodeWithOtherPayload(s *Sketch) []byte {
	b := s.appendHeader([]byte{version}, totalCount(s.negative))
	for _, negative := range [2]bool{true, false} {
		source := s.positive
		if negative {
			source = s.negative
		}
		part := referenceAppendBins(s, nil, negative, source)
		at := 0
		if _, _, known := s.extremesOfSign(negative); !known && len(part) > 0 {
			_, at = binary.Uvarint(part)
		}
		if totalCount(source)-2 > maxEliasFanoValues || at >= len(part) {
			b = append(b, part...)
			continue
		}
		c := binIndexMapOf(s.binShift, s.hasFloats)
		bins := make([]bin, len(source))
		c.encodeBinIndexes(bins, source)
		last := len(bins) - 1
		low, high := uint32(bins[0].index), uint32(bins[last].index)
		bins[0].count--
		bins[last].count--
		var values []uint32
		var left []bin
		for _, x := range bins {
			for range x.count {
				values = append(values, uint32(x.index))
			}
			if x.count > 0 {
				left = append(left, x)
			}
		}
		b = append(b, part[:at]...)
		if part[at] == formatRice {
			b = append(append(b, formatEliasFano), referenceEliasFano(values, low, high-low)...)
			continue
		}
		var rice referenceBits
		rice.writeRice(left, uint64(len(values)), low, high-low)
		b = append(append(b, formatRice), rice.bytes()...)
	}
	return appendChecksum(b, 0)
}

// Check validates an encoding field by field. It must accept exactly the bytes that decoding and
// re-encoding reproduces. The inputs are valid sketches, tampered sketches, sketches in the wrong
// payload format, and corrupted bytes.
func TestCheck_EqualsEncodingAgain(t *testing.T) {
	accepted, other, corruptAccepted, corruptRejected := 0, 0, 0, 0
	property := func(t *rapid.T) {
		r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 3))
		s := randomSketch(t, r)
		b := encode(s)
		if want := referenceEncode(s); !bytes.Equal(b, want) {
			t.Fatalf("AppendBinary gives %x, the reference gives %x", b, want)
		}
		if checkAgainstReference(t, b) {
			accepted++
		}
		if forged := encodeWithOtherPayload(s); !bytes.Equal(forged, b) {
			if checkAgainstReference(t, forged) {
				t.Fatalf("both payloads are accepted: %x and %x", b, forged)
			}
			other++
		}
		for range 20 {
			if checkAgainstReference(t, mutateEncoding(r, b)) {
				corruptAccepted++
			} else {
				corruptRejected++
			}
		}
		if s.count > 0 {
			checkAgainstReference(t, referenceEncode(tamperWithSketch(r, s.Clone())))
		}
	}

	// The reduced checks of a quick run are too few to be sure of every outcome.
	for range testenv.Rounds(5, 1) {
		rapid.Check(t, property)
	}
	if accepted == 0 || other == 0 || corruptAccepted == 0 || corruptRejected == 0 {
		t.Errorf("%d accepted, %d in the other payload, %d accepted and %d rejected after corruption: want some of each",
			accepted, other, corruptAccepted, corruptRejected)
	}
	t.Logf("%d accepted, %d in the other payload, %d accepted and %d rejected after corruption", accepted, other, corruptAccepted, corruptRejected)
}
