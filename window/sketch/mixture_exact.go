package sketch

import (
	"math/big"
	"math/bits"
	"strconv"
)

// decimal returns the shortest decimal that reads as q, exactly. It panics for what
// is no number.
func decimal(q float64) *big.Rat {
	r, ok := new(big.Rat).SetString(strconv.FormatFloat(q, 'e', -1, 64))
	if !ok {
		panic("sketch: q out of range")
	}
	return r
}

// compare compares what all values up to a level weigh with a part of the whole, in
// whole numbers. It takes the time of all bins, and is for what m.levels leaves
// open.
func (m *Mixture) compare(k int, part *big.Rat) int {
	return m.compareExactly(func(p *Sketch) uint64 { return m.countUpTo(p, &m.levels[k]) }, part)
}

// compareExactly compares the weight of some values of each part with a part of the whole.
func (m *Mixture) compareExactly(count func(*Sketch) uint64, part *big.Rat) int {
	// Parts that share a denominator, as equally many values make them, are added
	// first: what is left are fractions that differ.
	byDenominator := make(map[uint64]*big.Int)
	term, factor := new(big.Int), new(big.Int)
	for i, p := range m.parts {
		n, all := count(p), p.Count()
		if n == 0 {
			continue
		}
		g := gcd(n, all)
		sum := byDenominator[all/g]
		if sum == nil {
			sum = new(big.Int)
			byDenominator[all/g] = sum
		}
		sum.Add(sum, term.Mul(term.SetUint64(n/g), factor.SetUint64(m.weights[i])))
	}
	terms := make([]ratio, 0, len(byDenominator))
	for d, n := range byDenominator {
		terms = append(terms, ratio{n, new(big.Int).SetUint64(d)})
	}
	// n/d against part·whole.
	all := addRatios(terms)
	wanted := new(big.Int).SetUint64(m.whole)
	wanted.Mul(wanted, part.Num()).Mul(wanted, all.denominator)
	return all.numerator.Mul(all.numerator, part.Denom()).Cmp(wanted)
}

// countUpTo returns how many values of a part are in the levels up to one.
func (m *Mixture) countUpTo(p *Sketch, l *level) (n uint64) {
	lows, highs := m.extremes(p)
	switch {
	case l.kind == least:
		return lows
	case l.kind == greatest:
		return p.count
	case l.last:
		return p.count - highs
	}
	d := m.pooled.head.shift - p.shift
	for k := len(p.negative) - 1; k >= 0; k-- {
		if l.kind == inNegative && p.negative[k].index>>d < l.index {
			return n
		}
		n += p.negative[k].count
	}
	if l.kind == inNegative {
		return n
	}
	n += p.zeros
	for k := 0; l.kind == inPositive && k < len(p.positive) && p.positive[k].index>>d <= l.index; k++ {
		n += p.positive[k].count
	}
	return n
}

// ratio is a number above zero. It need not be in lowest terms.
type ratio struct{ numerator, denominator *big.Int }

// addRatios adds them, half of them to the other half, so that long numbers are
// multiplied by long ones and few times.
func addRatios(rs []ratio) ratio {
	switch len(rs) {
	case 0:
		return ratio{new(big.Int), big.NewInt(1)}
	case 1:
		return rs[0]
	}
	a, b := addRatios(rs[:len(rs)/2]), addRatios(rs[len(rs)/2:])
	left, right := new(big.Int).Mul(a.numerator, b.denominator), new(big.Int).Mul(b.numerator, a.denominator)
	return ratio{left.Add(left, right), new(big.Int).Mul(a.denominator, b.denominator)}
}

// gcd returns the greatest common divisor of two numbers above zero.
func gcd(a, b uint64) uint64 {
	twos := bits.TrailingZeros64(a | b)
	a >>= bits.TrailingZeros64(a)
	for b != 0 {
		b >>= bits.TrailingZeros64(b)
		if a > b {
			a, b = b, a
		}
		b -= a
	}
	return a << twos
}
