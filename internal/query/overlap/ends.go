package overlap

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// A stored bucket can be much wider than those of the new values, which are its parts. If an overlap ends within it,
// the stored values are the first or last of the new ones. If the overlap also begins there, they only include them.

const (
	// endTollBits is subtracted if only an end of a bucket matches, because its length is chosen to fit.
	endTollBits = 8

	// bracketTollBits is subtracted from the evidence of a bracket, because both ends are tried and its chance is only
	// approximated. More would miss overlaps of few distinct values.
	bracketTollBits = 2

	// minSteadyParts is the number of parts from which a rate is estimated. Fewer can be steady by chance.
	minSteadyParts = 6

	// rateErrors is the tolerance for a count, in multiples of the error that the variation of the rate suggests. With
	// fewer, rotated logs of varying traffic would be refused. With more, only samplers would be checked.
	rateErrors = 6

	// minVariedBins is the number of bins from which other measurements seldom contain a long run of values.
	minVariedBins = 16
)

// end holds the first or last new values of a pair.
type end struct {
	inner histogram // as many parts as the stored values contain
	next  histogram // the part after those, if any
}

func findEnd(p *pair, isLast bool) (e end) {
	for i := range p.parts {
		if isLast {
			i = len(p.parts) - 1 - i
		}
		part := p.parts[i]

		fits := part.isInexact || p.stored.min <= part.min && part.max <= p.stored.max
		for b, n := range part.countByBin {
			fits = fits && e.inner.countByBin[b]+n <= p.stored.countByBin[b]
		}
		if !fits {
			e.next = part
			break
		}
		e.inner.add(part)
	}
	return e
}

// recursIn reports whether the other new values contain e.inner too. Stored ones may then do so by nature.
func (e *end) recursIn(added *histogram) bool {
	for b, n := range e.inner.countByBin {
		if added.countByBin[b] < 2*n {
			return false
		}
	}
	return true
}

// brackets reports whether the stored values can be e.inner and some of e.next.
func (e *end) brackets(stored *histogram) bool {
	for b, n := range stored.countByBin {
		if n > e.inner.countByBin[b]+e.next.countByBin[b] {
			return false
		}
	}
	return true
}

// weighBracket returns the evidence of a bracket, or 0 if there is none.
func (e *end) weighBracket(stored *histogram) float64 {
	if !e.brackets(stored) {
		return 0
	}

	var bits, mostBits float64
	for b, n := range stored.countByBin {
		// The count of another sample would have a variance of at least n.
		chance := float64(1+e.next.countByBin[b]) / math.Sqrt(2*math.Pi*float64(n))
		binBits := max(0, -math.Log2(chance))
		bits += binBits
		mostBits = max(mostBits, binBits)
	}

	// One bin follows from the others, because the length was chosen to fit the count.
	return max(0, bits-mostBits-bracketTollBits)
}

// seam describes the bucket in which the new values begin or end.
type seam int

const (
	unclearSeam  seam = iota
	closedSeam        // the stored values fill just the rest of the bucket
	overfullSeam      // they are more, and contain as many of the new values
)

// checkSeam judges the first or last pair. If the new values take over from stored ones of the same rate, as rotated
// logs do, the count shows whether their times overlap.
func (n *Node) checkSeam(pairs []pair, isLast bool) seam {
	// The stored values come from the outside, and must end in this pair or the next.
	outside, beyond := n.before.count, n.after.count
	inward := slices.Clone(pairs[:min(3, len(pairs))])
	if isLast {
		outside, beyond = beyond, outside
		inward = slices.Clone(pairs[max(0, len(pairs)-3):])
		slices.Reverse(inward)
	}
	shared := slices.IndexFunc(append(inward, pair{stored: histogram{count: beyond}}), func(p pair) bool { return p.stored.count == 0 })
	if shared < 1 || shared > 2 || len(n.known) > 0 {
		return unclearSeam
	}

	p := &inward[0]
	rate, room, tolerance := n.estimateRoom(p.span, isLast)
	excess := float64(p.stored.count) - room
	switch {
	case rate == 0 || float64(outside) > rate*float64(p.span.Seconds())+tolerance:
		return unclearSeam
	case shared == 1 && room >= 1 && math.Abs(excess) <= 1:
		return closedSeam
	case excess <= tolerance:
		return unclearSeam
	}

	// Stored values that begin in this bucket too may as well be those of another process that started at the same time.
	isTwin := len(pairs) == 1 && math.Abs(float64(p.stored.count)-float64(p.added.count)) <= tolerance
	if outside == 0 && (isTwin || len(p.stored.countByBin) < minVariedBins) {
		return unclearSeam
	}

	if e := findEnd(p, isLast); e.inner.count == 0 || float64(e.inner.count+e.next.count) < excess-tolerance {
		return unclearSeam
	}
	if shared == 2 {
		if e := findEnd(&inward[1], isLast); e.inner.count == 0 || !e.brackets(&inward[1].stored) {
			return unclearSeam
		}
	}
	return overfullSeam
}

// estimateRoom returns the rate of the new values in and next to their first or last bucket, per second. room is the
// number of values that the rest of the bucket would have at that rate. All results are 0 if there are too few parts.
func (n *Node) estimateRoom(bucket window.Span, isLast bool) (rate, room, tolerance float64) {
	// A point has the distance of a part from the outer edge of the bucket, and the number of values up to there.
	type point struct{ seconds, count float64 }
	var points []point

	parts := slices.All(n.added)
	if isLast {
		parts = slices.Backward(n.added)
	}
	var count float64
	for _, b := range parts {
		seconds := b.Span.From - bucket.From
		if isLast {
			seconds = bucket.To - b.Span.To
		}
		if seconds >= bucket.Seconds()+MarginSeconds {
			break
		}
		points = append(points, point{float64(seconds), count})
		count += float64(b.Sketch.Count())
	}
	if len(points) < minSteadyParts || points[1].seconds > float64(bucket.Seconds()) {
		return 0, 0, 0
	}

	// The outermost part may be incomplete.
	first, last := points[1], points[len(points)-1]
	rate = (last.count - first.count) / (last.seconds - first.seconds)
	room = rate*first.seconds - first.count

	var deviation float64
	for _, p := range points[1:] {
		deviation = max(deviation, math.Abs(p.count-first.count-rate*(p.seconds-first.seconds)))
	}

	// Both ends of the room can deviate, and the error of the rate grows with the time to which it is extended.
	reach := first.seconds / (last.seconds - first.seconds)
	return rate, room, 1 + deviation*(2+rateErrors*math.Sqrt(reach*(1+reach)))
}
