package sketch

import (
	"encoding/binary"
	"math"
	"testing"
)

// FuzzDecode decodes each input both unchanged and with a corrected checksum, so that the fuzzer
// reaches the code after the checksum test.
func FuzzDecode(f *testing.F) {
	for _, b := range encodedSamples(f) {
		if len(b) < 2000 {
			f.Add(b)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		checkForged(t, "unchanged", b)
		if len(b) >= checksumSize {
			checkForged(t, "with a valid checksum", withValidChecksum(b))
		}
	})
}

// FuzzCheck compares Check with the reference implementation, which decodes and re-encodes.
func FuzzCheck(f *testing.F) {
	for _, b := range encodedSamples(f) {
		if len(b) < 2000 {
			f.Add(b)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		checkAgainstReference(t, b)
		if len(b) >= checksumSize {
			checkAgainstReference(t, withValidChecksum(b))
		}
	})
}

// FuzzValues reads values from the input, and checks that adding, merging, recording and decoding
// them all give the same bytes.
func FuzzValues(f *testing.F) {
	f.Add([]byte("one value is here, and some more of them follow"), uint8(7))
	f.Add(binary.LittleEndian.AppendUint64(nil, math.Float64bits(0.1)), uint8(5))
	f.Fuzz(func(t *testing.T, b []byte, precision uint8) {
		p := MinPrecision + int(precision)%(MaxPrecision-MinPrecision+1)
		var ns []Number
		for ; len(b) >= 9; b = b[9:] {
			bits := binary.LittleEndian.Uint64(b[1:])
			if v := math.Float64frombits(bits); b[0]&1 == 0 && isFinite(v) {
				ns = append(ns, finiteNumber(v))
			} else {
				ns = append(ns, Int(int64(bits)>>(b[0]>>2)))
			}
		}
		want := sketchOfNumbers(t, p, ns)
		checkSameBytes(t, "decoded", mustDecode(t, encode(want)), want)

		half := sketchOfNumbers(t, MaxPrecision, ns[:len(ns)/2])
		half.Coarsen(p)
		half.Merge(sketchOfNumbers(t, p, ns[len(ns)/2:]))
		checkSameBytes(t, "merged", half, want)

		var r Recorder
		addTo(t, &r, ns...)
		s := r.Drain()
		s.Coarsen(p)
		checkSameBytes(t, "recorded", s, want)
	})
}
