package sketch

import (
	"bytes"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestMergeRemainder_EqualsMergingTheKeptSketches(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		precision := rapid.IntRange(MinPrecision, MaxPrecision).Draw(rt, "precision")
		whole := New(precision)
		draw := func(label string) (list [][]byte) {
			for _, values := range rapid.SliceOfN(genNumbers(), 0, 4).Draw(rt, label) {
				s := sketchOfNumbers(rt, precision, values)
				whole.Merge(s)
				list = append(list, encode(s))
			}
			return list
		}
		removed, kept := draw("removed"), draw("kept")

		earlier := sketchOfNumbers(rt, precision, genNumbers().Draw(rt, "earlier"))
		got, want := NewAccumulator(precision), earlier.Clone()
		got.Merge(earlier)
		for _, b := range kept {
			want.Merge(mustDecode(rt, b))
		}

		if !got.MergeRemainder(encode(whole), slices.Values(removed), slices.Values(kept)) {
			rt.Fatalf("MergeRemainder = false, want true")
		}
		checkSameBytes(rt, "MergeRemainder", got.Sketch(), want)
	})
}

func TestMergeRemainder_RejectsWhatItCannotSubtract(t *testing.T) {
	of := func(precision int, values ...float64) *Sketch {
		s := New(precision)
		for _, v := range values {
			if err := s.Add(v); err != nil {
				t.Fatal(err)
			}
		}
		return s
	}
	plain := func(values ...float64) []byte { return encode(of(7, values...)) }
	compact := func(tag byte, b []byte, extra ...byte) []byte {
		return slices.Concat([]byte{tagGeneral | tag}, b[1:len(b)-checksumSize], extra)
	}

	var spread []float64
	for i := range MaxBins {
		spread = append(spread, math.Exp2(float64(i)/64))
	}
	coarse := of(5, 1000)
	coarse.Refine(7)

	for _, c := range []struct {
		name                 string
		whole, removed, kept []byte
	}{
		{"whole is coarsened", plain(append(spread, -1)...), plain(spread...), plain(-1)},
		{"whole has another precision", encode(of(8, 1, 2)), encode(of(8, 1)), encode(of(8, 2))},
		{"kept is coarser", plain(1, 1000, 5000), plain(1, 5000), encode(coarse)},
		{"kept is coarsened", plain(append(slices.Repeat(spread[1:2], MaxBins-1), -1, slices.Max(spread))...), plain(), plain(append(spread, -1)...)},
		{"kept is finer", plain(1, 2), plain(1), encode(of(8, 2))},
		{"kept is layered", plain(1, 2), plain(1), compact(layeredVersion, plain(2))},
		{"kept has a wrong checksum", plain(1), plain(1), append(plain(), 0)},
		{"kept has a truncated header", plain(0, 1), plain(1), compact(version, plain(0))[:3]},
		{"whole has trailing bytes", compact(version, plain(1, 2), 0), plain(1), plain(2)},
		{"removed has trailing bytes", plain(1, 2), compact(version, plain(1), 0), plain(2)},
		{"whole is missing", nil, plain(), plain()},
		{"another count", plain(1.5, 2, 3), plain(1.5), plain(3)},
		{"another maximum", plain(1.5, 3), plain(1.5), plain(4)},
		{"another sum", plain(1, 2, 9), plain(1), plain(3, 9)},
		{"a removed bin is absent", plain(1.5, 3, 9), plain(2), plain(1.5, 9)},
		{"a removed bin is too high", plain(1.5, 3, 9), plain(10), plain(1.5, 9)},
		{"a removed bin is too full", plain(1.5, 2, 3, 9), plain(2, 2), plain(1.5, 9)},
		{"a removed negative bin is absent", plain(-1.5, -3, -9), plain(-2), plain(-1.5, -9)},
	} {
		acc := NewAccumulator(7)
		acc.Merge(of(7, 42))
		ok := acc.MergeRemainder(c.whole, slices.Values([][]byte{c.removed}), slices.Values([][]byte{c.kept}))
		if ok || !bytes.Equal(encode(acc.Sketch()), plain(42)) {
			t.Errorf("%s: MergeRemainder = %v with %v, want false and no change", c.name, ok, acc.Sketch())
		}
	}
}

func TestMergeRemainder_RejectsAMissingWhole(t *testing.T) {
	none := slices.Values([][]byte{})
	if NewAccumulator(MaxPrecision).MergeRemainder(nil, none, none) {
		t.Errorf("MergeRemainder(nil) = true, want false")
	}
}

// FuzzMergeRemainder removes an arbitrary sketch from itself, and keeps it.
func FuzzMergeRemainder(f *testing.F) {
	for _, b := range encodedSamples(f) {
		if compact, err := AppendCompact(nil, b); err == nil && len(b) < 2000 {
			f.Add(compact)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		one, none := slices.Values([][]byte{b}), slices.Values([][]byte{})
		acc := NewAccumulator(DefaultPrecision)
		acc.MergeRemainder(b, one, none)
		if acc.Count() != 0 {
			t.Fatalf("%x less itself has %d values, want none", b, acc.Count())
		}

		if acc.MergeRemainder(b, none, one) {
			if count, err := CompactCount(b); err != nil || acc.Count() != count {
				t.Fatalf("%x less nothing has %d values, want %d (%v)", b, acc.Count(), count, err)
			}
		}
	})
}
