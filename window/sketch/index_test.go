package sketch

import (
	"math"
	"math/big"
	"math/rand/v2"
	"testing"
)

// power returns base^n.
func power(base uint64, n int64) *big.Int {
	z := new(big.Int).SetUint64(base)
	return z.Exp(z, big.NewInt(n), nil)
}

// powerOfTwo returns 2^n for n ≥ 0.
func powerOfTwo(n int64) *big.Int { return new(big.Int).Lsh(big.NewInt(1), uint(n)) }

// TestThresholds proves the table in integer arithmetic: t = floor(2^63·2^(k/n)) exactly if t^n ≤
// 2^(63n+k) < (t+1)^n.
func TestThresholds(t *testing.T) {
	for scale := 0; scale <= maxScale; scale++ {
		n := int64(1) << scale
		for k := range n {
			threshold := thresholds[k<<(maxScale-scale)]
			exact := powerOfTwo(63*n + k)
			if power(threshold, n).Cmp(exact) > 0 || power(threshold+1, n).Cmp(exact) <= 0 {
				t.Errorf("scale %d: threshold %d = %#x is not floor(2^63·2^(%d/%d))", scale, k, threshold, k, n)
			}
		}
	}
}

// isInBin reports, using only integer arithmetic, whether 2^(i/256) < m·2^e ≤ 2^((i+1)/256).
func isInBin(m uint64, e, i int64) bool {
	x := power(m, 256)
	i -= 256 * e
	return i < 0 || x.Cmp(powerOfTwo(i)) > 0 && x.Cmp(powerOfTwo(i+1)) <= 0
}

func TestBinIndexOf_IsExact(t *testing.T) {
	f := func(u uint64) {
		t.Helper()
		if i := binIndexOf(u); !isInBin(u, 0, int64(i)) && !(u == 1 && i == -1) {
			t.Errorf("binIndexOf(%d) = %d, but the bin does not hold it", u, i)
		}
	}
	for u := range uint64(2000) {
		f(u + 1)
	}
	for bit := range 64 {
		f(1 << bit)
		f(1<<bit | 1)
		f(1<<bit - 1 | 1)
	}
	f(math.MaxUint64)
	r := rand.New(rand.NewPCG(1, 1))
	for range 3000 {
		f(r.Uint64()>>r.IntN(64) | 1)
	}
}

// For every bin bound up to 2^64, the greatest integer at or below the bound belongs to a lower
// bin, and the next integer does not.
func TestBinIndexOf_AtBinBounds(t *testing.T) {
	for i := int32(0); i < 64<<maxScale; i++ {
		u := binLowerBoundInt(i, 0)
		if got := binIndexOf(u); got >= i {
			t.Fatalf("binIndexOf(%d) = %d, want below %d", u, got, i)
		}
		if got := binIndexOf(u + 1); got < i {
			t.Fatalf("binIndexOf(%d) = %d, want %d or above", u+1, got, i)
		}
	}
}

func TestBinIndexOfFloat_IsExact(t *testing.T) {
	f := func(x float64) {
		t.Helper()
		b := math.Float64bits(x)
		m, e := b&(1<<52-1), int64(b>>52)
		if e > 0 {
			m, e = m|1<<52, e-1
		}
		i := int64(binIndexOfFloat(x))
		// Normalise the mantissa to 64 bits, so that i - 256·e is positive.
		for m>>63 == 0 {
			m, e = m<<1, e-1
		}
		if !isInBin(m, e-1074, i) {
			t.Errorf("binIndexOfFloat(%g) = %d, but the bin does not hold it", x, i)
		}
	}
	for _, x := range []float64{math.SmallestNonzeroFloat64, 1e-323, 0x1p-1022, 0x1p-1023, math.MaxFloat64, 1, 2, 0.5, math.Pi} {
		f(x)
		f(math.Nextafter(x, 2))
		if x > math.SmallestNonzeroFloat64 {
			f(math.Nextafter(x, 0))
		}
	}
	r := rand.New(rand.NewPCG(2, 1))
	for range 3000 {
		if x := math.Abs(math.Float64frombits(r.Uint64())); isFinite(x) && x > 0 {
			f(x)
		}
		f(math.Float64frombits(r.Uint64()>>(12+r.IntN(52)) | 1)) // a subnormal value
	}
}

func TestBinIndexOfFloat_MatchesIntegerIndex(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 1))
	for range 100000 {
		u := r.Uint64()>>11>>r.IntN(53) | 1
		if a, b := binIndexOf(u), binIndexOfFloat(float64(u)); a != b {
			t.Fatalf("binIndexOf(%d) = %d, binIndexOfFloat = %d", u, a, b)
		}
	}
}

// TestBinRange checks that both ends of a bin's range are in the bin and that
// the next numbers outside are not.
func TestBinRange(t *testing.T) {
	r := rand.New(rand.NewPCG(4, 1))
	for range 200000 {
		n := randomNumber(r)
		if n == (Number{}) {
			continue
		}
		shift := uint8(r.IntN(maxScale - minScale + 1))
		floats := n.isFloat || r.IntN(2) == 0
		index, negative := n.binIndex()
		index >>= shift
		lower, upper := numberRangeOfBin(index, shift, negative, floats)
		if n.less(lower) || upper.less(n) {
			t.Fatalf("numberRangeOfBin at shift %d = [%v, %v], which lacks %v", shift, lower, upper, n)
		}
		for _, end := range []Number{lower, upper} {
			if i, sign := end.binIndex(); i>>shift != index || sign != negative {
				t.Fatalf("numberRangeOfBin of %v at shift %d: end %v is outside", n, shift, end)
			}
		}
		for _, out := range []Number{nextNumber(lower, floats, -1), nextNumber(upper, floats, +1)} {
			if out == (Number{}) || out == lower || out == upper {
				continue // zero has no bin, and the extreme numbers have no neighbour
			}
			if i, sign := out.binIndex(); i>>shift == index && sign == negative {
				t.Fatalf("numberRangeOfBin of %v at shift %d = [%v, %v], but %v is inside", n, shift, lower, upper, out)
			}
		}
	}
}

// nextNumber returns the neighbour of n in the given direction. The neighbour is an integer unless
// floats is set.
func nextNumber(n Number, floats bool, direction int) Number {
	v, isInt := n.Int64()
	f := math.Nextafter(n.Float64(), math.Inf(direction))
	edge := isInt && (direction > 0 && v == math.MaxInt64 || direction < 0 && v == math.MinInt64)
	if !floats {
		if edge {
			return n
		}
		return Int(v + int64(direction))
	}
	if isInt && !edge && magnitude(v) >= 1<<53 {
		return Int(v + int64(direction))
	}
	if !isFinite(f) {
		return n
	}
	return finiteNumber(f)
}

func TestBinIndexMap_NumbersOnlyBinsWithIntegers(t *testing.T) {
	for shift := range uint8(maxScale + 1) {
		c := binIndexMapOf(shift, false)
		want := uint32(1)
		for i := int32(-1); i < 63<<maxScale>>shift; i++ {
			if lower, upper := numberRangeOfBin(i, shift, false, false); upper.less(lower) {
				continue
			}
			if got := c.encodeBinIndex(i); got != want {
				t.Fatalf("shift %d: encodeBinIndex(%d) = %d, want %d", shift, i, got, want)
			}
			if got := c.decodeBinIndex(want); got != i {
				t.Fatalf("shift %d: decodeBinIndex(%d) = %d, want %d", shift, want, got, i)
			}
			want++
		}
	}
}
