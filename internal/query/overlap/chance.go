package overlap

import "math"

const (
	// correctionRate is the share of bins that may be missing in a repeat, because rows were corrected. With a lower
	// rate, a few corrections would hide a repeat. With a higher one, other measurements would match more often.
	correctionRate = 1.0 / 16

	// radius is the number of buckets on each side from which the distribution of the values is estimated. More
	// would follow a change too slowly, and fewer would give a rare value less weight.
	radius = 16

	// unseenValues are assumed to lie in other bins than the values at hand. With fewer, a repeat of a few rows could
	// not be told from values that are always the same. With more, such values would pass for a repeat.
	unseenValues = 32

	// differenceBits is the cost of a bin whose counts differ by one. It grows with the logarithm of the difference. A
	// higher cost would miss corrections, and with a lower one, other measurements would be alike on average.
	differenceBits = 2.5
)

// neighbourhood estimates the chances for one pair from the pairs around it. Of each, it uses the larger side.
type neighbourhood struct {
	pairs []pair

	at, from, to int
	values       histogram // of pairs[from:to]
}

func (p *pair) largerSide() *histogram {
	if p.added.count > p.stored.count {
		return &p.added
	}
	return &p.stored
}

// moveTo selects a pair after the previous one.
func (n *neighbourhood) moveTo(i int) {
	n.at = i
	for ; n.to < min(len(n.pairs), i+radius+1); n.to++ {
		n.values.add(*n.pairs[n.to].largerSide())
	}
	for ; n.from < i-radius; n.from++ {
		n.values.subtract(*n.pairs[n.from].largerSide())
	}
}

// weighPair returns the evidence for a repeat in the selected pair, the likeness of its sides, and whether one of
// them contains the other.
func (n *neighbourhood) weighPair(p pair) (bits, likeness float64, isContained bool) {
	bits, isContained = n.weigh(&p.added, &p.stored)
	likeness = max(weighLikeness(&p.added, &p.stored), -maxUnlikenessBits)
	if isContained && (n.at == 0 || n.at == len(n.pairs)-1) {
		likeness = max(likeness, 0) // the file may have only a part of this bucket
	}
	if len(p.parts) == 1 {
		return bits, likeness, isContained
	}

	// An overlap can begin or end within one wide bucket.
	for _, isLast := range []bool{false, true} {
		e := findEnd(&p, isLast)
		if e.inner.count == 0 || e.inner.count == p.added.count {
			continue
		}

		if endBits, _ := n.weigh(&e.inner, &p.stored); endBits > endTollBits && !e.recursIn(&p.added) {
			bits = max(bits, endBits-endTollBits)
		}
		if bracketBits := e.weighBracket(&p.stored); bracketBits > 0 {
			bits = max(bits, bracketBits-endTollBits)
			likeness = max(likeness, bracketBits)
		}
	}
	return bits, likeness, isContained
}

// weighLikeness returns the logarithm of the likelihood ratio of a corrected copy and of values that were dealt to the
// two sides at random.
func weighLikeness(a, b *histogram) float64 {
	bits := log2Binomial(a.count, b.count)
	weighBin := func(at bin) {
		inA, inB := a.countByBin[at], b.countByBin[at]
		difference := max(inA, inB) - min(inA, inB)

		// Values that change slowly often have the same bins, but other extremes.
		hasOtherExtreme := at == a.minBin && a.min != b.min || at == a.maxBin && a.max != b.max
		if difference == 0 && hasOtherExtreme && !a.isInexact && !b.isInexact {
			difference = 2
		}

		if inA+inB == 1 {
			bits-- // a corrected value is as likely to be on either side
		} else {
			bits -= log2Binomial(inA, inB) + differenceBits*math.Log2(float64(1+difference))
		}
	}

	for at := range a.countByBin {
		weighBin(at)
	}
	for at := range b.countByBin {
		if a.countByBin[at] == 0 {
			weighBin(at)
		}
	}
	return bits
}

// log2Binomial returns the logarithm of the number of ways to deal a and b values to two sides.
func log2Binomial(a, b uint64) float64 {
	logFactorial := func(n float64) float64 {
		result, _ := math.Lgamma(n + 1)
		return result
	}
	return (logFactorial(float64(a)+float64(b)) - (logFactorial(float64(a)) + logFactorial(float64(b)))) / math.Ln2
}

// weigh returns the logarithm of the likelihood ratio of a repeat and of other measurements.
func (n *neighbourhood) weigh(small, large *histogram) (bits float64, isContained bool) {
	if small.count > large.count {
		small, large = large, small
	}
	credit := func(chance float64) float64 { return math.Log2((1-correctionRate)/chance + correctionRate) }

	// The neighbours know nothing of values that only this bucket has, as in an incident. The bucket's own coverage
	// therefore gives a second estimate, and the more cautious one counts.
	coverage := large.coverage()
	var byNeighbours, byCoverage, missing float64
	for b := range small.countByBin {
		if !large.containsBin(small, b) {
			missing++
			continue
		}

		share := float64(n.values.countByBin[b]) / float64(n.values.count+unseenValues)
		occupied := -math.Expm1(float64(large.count) * math.Log1p(-share))
		enough := chanceOfEnough(small, large, b)
		byNeighbours += credit(max(occupied, n.adjacentChance(b)) * enough)
		byCoverage += credit(coverage * enough)
	}

	bits = min(byNeighbours, byCoverage) + missing*math.Log2(correctionRate)
	if bits > 0 {
		bits = min(bits, -math.Log2(n.shareContaining(small)))
	}
	return bits, missing == 0
}

// shareContaining returns the share of the other buckets that contain all bins of h. It covers values that recur in
// every bucket, more regularly than chance would have it.
func (n *neighbourhood) shareContaining(h *histogram) float64 {
	matches := 0
	for i := n.from; i < n.to; i++ {
		if i != n.at && n.pairs[i].largerSide().hasBinsOf(h) {
			matches++
		}
	}
	return float64(matches) / float64(max(1, n.to-n.from-1))
}

// adjacentChance returns the share of the adjacent buckets that have values in a bin. It covers values that change
// slowly.
func (n *neighbourhood) adjacentChance(b bin) float64 {
	var matches, buckets float64
	for _, i := range []int{n.at - 1, n.at + 1} {
		if i < 0 || i == len(n.pairs) {
			continue
		}
		buckets++
		if n.pairs[i].largerSide().countByBin[b] > 0 {
			matches++
		}
	}
	return matches / max(1, buckets)
}

// chanceOfEnough returns the chance that large gets at least half of the values that both sides have in a bin, if
// all values are dealt at random. It is the normal approximation of the hypergeometric distribution.
func chanceOfEnough(small, large *histogram, b bin) float64 {
	inBin := float64(small.countByBin[b] + large.countByBin[b])
	total := float64(small.count + large.count)
	if small.countByBin[b] == 1 || inBin == total {
		return 1
	}

	share := float64(small.count) / total
	variance := inBin * share * (1 - share) * (total - inBin) / (total - 1)
	return math.Erfc((inBin*share-math.Floor(inBin/2)-0.5)/math.Sqrt(2*variance)) / 2
}
