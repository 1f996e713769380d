package sketch

import (
	"math/big"
	"math/bits"
)

// sum is an exact sum of values by weights in billionths.
type sum struct{ whole, part ledger }

func (s *sum) add(n Number, w weight) {
	if w.whole > 0 {
		s.whole.add(n, w.whole)
	}
	if w.part > 0 {
		s.part.add(n, w.part)
	}
}

// billionths returns the sum in billionths.
func (s *sum) billionths() ledger {
	l := s.whole
	l.times(uint64(Whole))
	l.plus(&s.part)
	return l
}

// weight is how much values count: whole ones, and billionths of one.
type weight struct{ whole, part uint64 }

// Sum returns the sum of all values: exactly if all are integers, else from
// what the bins allow. The sum of floats may lie beyond all of them: then the
// interval has no end on that side, as for values in an open bucket. The senders' sums
// set the estimate.
func (p *Profile) Sum() Measure { return p.over(1) }

// Mean returns the sum by the count. The mean of integers is exact, but for
// what a float64 cannot say of it.
func (p *Profile) Mean() Measure { return p.over(p.head.count) }

func (p *Profile) over(n uint64) Measure {
	if p.head.count == 0 {
		return Measure{Empty: true}
	}
	if p.overlay != nil {
		return p.layeredSum(n)
	}
	lower, upper := p.sumBounds()
	return measure(&lower, &upper, new(big.Int).SetUint64(n))
}

// sumBounds returns the least and the greatest sum of all values.
func (p *Profile) sumBounds() (lower, upper ledger) {
	if !p.head.floats {
		lower.addInt128(p.head.sum)
		return lower, lower
	}
	for i := range p.groups {
		g := &p.groups[i]
		lower.add(g.lower, g.count)
		upper.add(g.upper, g.count)
	}
	return lower, upper
}

// Trimmed returns the mean of the values from the part from of all, in
// ascending order, to the part to. Values that a cut divides count with the part
// of them that is inside:
//
//	1/(to-from) · ∫ x(⌈u·n⌉) du over [from, to]
//
// So Trimmed(0, Whole) is the mean, and Trimmed of a quarter to three quarters
// the interquartile mean. It panics unless from < to ≤ Whole.
//
// Its interval is certain. Let w be the weights of the values x in ascending
// order: they follow from the count alone, and are not negative. Each x lies in
// the interval [l, u] of its group, so
//
//	Σ w·l ≤ Σ w·x ≤ Σ w·u.
//
// Where all values are integers their sum S is known, and what is trimmed is
// the rest, Σ w·x = S - Σ (1-w)·x, so with the same right
//
//	S - Σ (1-w)·u ≤ Σ w·x ≤ S - Σ (1-w)·l,
//
// which is narrower where little is trimmed. The truth lies in both, and in what
// both share. All sums are exact; the quotient is rounded outwards.
func (p *Profile) Trimmed(from, to Billionths) Measure {
	checkParts(from, to)
	n := p.head.count
	if n == 0 {
		return Measure{Empty: true}
	}
	if p.overlay != nil && from == 0 && to == Whole {
		return p.Mean()
	}
	var inside, outside [2]sum // lower and upper ends
	estimate := p.weightedMean()
	first, last := product(int64(from), n), product(int64(to), n)
	for i := range p.groups {
		g := &p.groups[i]
		start, end := product(int64(Whole), g.below), product(int64(Whole), g.below+g.count)
		in := overlap(first, last, start, end)
		weigh(&inside, g, in)
		estimate.add(g, in)
		if !p.head.floats {
			weigh(&outside, g, end.sub(start).sub(in))
		}
	}
	lower, upper := inside[0].billionths(), inside[1].billionths()
	if !p.head.floats {
		p.narrow(&lower, &upper, outside[0].billionths(), outside[1].billionths())
	}
	return estimate.apply(measure(&lower, &upper, last.sub(first).big()))
}

func checkParts(from, to Billionths) {
	if from >= to || to > Whole {
		panic("sketch: parts out of order")
	}
}

// overlap returns how long [from, to] and [start, end] are together.
func overlap(from, to, start, end int128) int128 {
	if start.cmp(from) > 0 {
		from = start
	}
	if end.cmp(to) < 0 {
		to = end
	}
	if from.cmp(to) >= 0 {
		return int128{}
	}
	return to.sub(from)
}

// weigh adds the ends of a group, which count w billionths in all.
func weigh(to *[2]sum, g *group, w int128) {
	whole, part := bits.Div64(w.high, w.low, uint64(Whole))
	to[0].add(g.lower, weight{whole, part})
	to[1].add(g.upper, weight{whole, part})
}

// narrow narrows the interval of a sum, in billionths, by what the exact sum of
// all values leaves when the rest is between two ends.
func (p *Profile) narrow(lower, upper *ledger, leastRest, mostRest ledger) {
	var all ledger
	all.addInt128(p.head.sum)
	all.times(uint64(Whole))
	least, most := all, all
	least.minus(&mostRest)
	most.minus(&leastRest)
	if lower.less(&least) {
		*lower = least
	}
	if most.less(upper) {
		*upper = most
	}
}

// Winsorised returns the mean of all values where the lowest of them, as many
// whole ones as from is of the count, are replaced by the next one up, and the
// highest, as many as to leaves, by the next one down. So Winsorised(0, Whole)
// is the mean. It panics unless from < to ≤ Whole.
//
// Its interval is certain, as that of Trimmed is: every order statistic counts
// with a weight that follows from the count alone, the two at the cuts for those
// that they replace too. Where the sum S of integers is known, it is S, and what
// the replacing adds below, less what it takes away above. Both are sums of
// differences of two order statistics: of two groups between the lower end of
// one less the upper of the other, and the reverse; inside one group between 0
// and its width.
func (p *Profile) Winsorised(from, to Billionths) Measure {
	checkParts(from, to)
	n := p.head.count
	if n == 0 {
		return Measure{Empty: true}
	}
	low, _ := from.Of(n)          // values replaced, 0 ≤ low
	high, _ := (Whole - to).Of(n) // and low + high < n, since from < to
	if p.overlay != nil && low+high == 0 {
		return p.Mean()
	}
	floor, ceiling, estimate := p.groupOf(low+1), p.groupOf(n-high), p.weightedMean()
	var lower, upper ledger
	for i := range p.groups {
		g := &p.groups[i]
		// Of ranks low+1 … n-high, those in the group.
		begin, end := max(g.below, low), min(g.below+g.count, n-high)
		count := uint64(0)
		if begin < end {
			count = end - begin
		}
		if g == floor {
			count += low
		}
		if g == ceiling {
			count += high
		}
		if count > 0 {
			lower.add(g.lower, count)
			upper.add(g.upper, count)
			estimate.add(g, int128{0, count})
		}
	}
	if !p.head.floats {
		least, most := p.replaced(low, high, floor, ceiling)
		if lower.less(&least) {
			lower = least
		}
		if most.less(&upper) {
			upper = most
		}
	}
	return estimate.apply(measure(&lower, &upper, new(big.Int).SetUint64(n)))
}

// groupOf returns the group of the r-th smallest value.
func (p *Profile) groupOf(r uint64) *group {
	low, high := 0, len(p.groups)-1
	for low < high {
		middle := (low + high) / 2
		if g := &p.groups[middle]; g.below+g.count >= r {
			high = middle
		} else {
			low = middle + 1
		}
	}
	return &p.groups[low]
}

// replaced returns what the exact sum of all values becomes at least and at
// most when the lowest and the highest of them are replaced.
func (p *Profile) replaced(low, high uint64, floor, ceiling *group) (least, most ledger) {
	least.addInt128(p.head.sum)
	most = least
	for i := range p.groups {
		g := &p.groups[i]
		if g.below < low {
			count := min(g.count, low-g.below)
			if g != floor {
				least.add(floor.lower, count)
				least.add(g.upper.neg(), count)
			}
			most.add(floor.upper, count)
			most.add(g.lower.neg(), count)
		}
		if kept := p.head.count - high; g.below+g.count > kept {
			count := min(g.count, g.below+g.count-kept)
			if g != ceiling {
				most.add(ceiling.upper, count)
				most.add(g.lower.neg(), count)
			}
			least.add(ceiling.lower, count)
			least.add(g.upper.neg(), count)
		}
	}
	return least, most
}

// Range returns the quantile to less the quantile from, as Quantile interpolates
// them: of 0.25 and 0.75 the interquartile range. It panics unless
// 0 ≤ from ≤ to ≤ 1.
//
// The greater quantile is never below the lesser, so neither is the difference
// of any two numbers of their intervals that may be the truth below zero.
func (p *Profile) Range(from, to float64) Measure {
	if !(from <= to) {
		panic("sketch: quantiles out of order")
	}
	if p.head.count == 0 {
		return Measure{Empty: true}
	}
	low, high := quantile(p.source, p.head.count, from), quantile(p.source, p.head.count, to)
	var lower, upper, value ledger
	lower.add(high.Lower, 1)
	lower.add(low.Upper.neg(), 1)
	if lower.negative() {
		lower = ledger{}
	}
	upper.add(high.Upper, 1)
	upper.add(low.Lower.neg(), 1)
	value.add(high.Value, 1)
	value.add(low.Value.neg(), 1)
	n, e := value.big()
	estimate, _ := quotient(n, e, big.NewInt(1))
	return measure(&lower, &upper, big.NewInt(1)).with(estimate, false, low.OpenBelow || high.OpenAbove)
}
