package sketch

import (
	"math/big"
	"math/bits"
	"strconv"
)

// shortestDecimal returns the shortest decimal that parses to q, as an exact fraction. It panics if
// q is not finite.
func shortestDecimal(q float64) *big.Rat {
	r, ok := new(big.Rat).SetString(strconv.FormatFloat(q, 'e', -1, 64))
	if !ok {
		panic("sketch: q out of range")
	}
	return r
}

// compareLevel compares the cumulative weight up to level k with a fraction of the total, exactly.
// It visits all bins, so it is used only where the rounded weights in m.levels cannot decide.
func (m *Mixture) compareLevel(k int, part *big.Rat) int {
	return m.compareExactly(func(p *Sketch) uint64 { return m.countUpTo(p, &m.levels[k]) }, part)
}

// compareExactly compares the weight of count(p) values of each part p with a fraction of the total
// weight, in exact arithmetic.
func (m *Mixture) compareExactly(count func(*Sketch) uint64, part *big.Rat) int {
	// First add the terms that share a denominator, as those of parts with equal counts do. That
	// keeps the common denominator small.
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
	// Compare the sum with part·totalWeight by cross-multiplying.
	all := addRatios(terms)
	wanted := new(big.Int).SetUint64(m.totalWeight)
	wanted.Mul(wanted, part.Num()).Mul(wanted, all.denominator)
	return all.numerator.Mul(all.numerator, part.Denom()).Cmp(wanted)
}

// countUpTo returns the number of values of p in all levels up to and including l.
func (m *Mixture) countUpTo(p *Sketch, l *level) (n uint64) {
	lows, highs := m.countExtremes(p)
	switch {
	case l.kind == levelMin:
		return lows
	case l.kind == levelMax:
		return p.count
	case l.holdsMax:
		return p.count - highs
	}
	d := m.pooled.meta.binShift - p.binShift
	for k := len(p.negative) - 1; k >= 0; k-- {
		if l.kind == levelNegative && p.negative[k].index>>d < l.index {
			return n
		}
		n += p.negative[k].count
	}
	if l.kind == levelNegative {
		return n
	}
	n += p.zeros
	for k := 0; l.kind == levelPositive && k < len(p.positive) && p.positive[k].index>>d <= l.index; k++ {
		n += p.positive[k].count
	}
	return n
}

// ratio is a non-negative fraction, not necessarily in lowest terms.
type ratio struct{ numerator, denominator *big.Int }

// addRatios sums the fractions by divide and conquer, which needs few multiplications of long
// numbers.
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
