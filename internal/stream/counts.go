package stream

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	minScale = -11
	maxScale = 20

	// maxTotal bounds the values of a cumulative histogram, so that no sum of its bins
	// overflows. It is more than a process counts in a hundred years.
	maxTotal = 1 << 62
)

var errTooLarge = errors.New("the counts are too large")

// counts is a histogram in normal form. An exponential one is no finer than a sketch, and has
// ascending bins that are not empty. So there is one for the same values at the same scale.
type counts struct {
	scale              int
	zeros              uint64
	threshold          float64 // of the zeros; 0 or above maxZeroThreshold
	negative, positive []sketch.ExponentialBin

	explicit buckets // if it has counts, the fields above are zero

	least, greatest, sum float64 // NaN where not known
	bounds               bool    // the extremes are bounds; never so in a memory
}

// newCounts returns the histogram of a point in normal form.
func newCounts(p Point) (c counts, err error) {
	if p.Explicit != nil {
		c, err = newExplicit(p.Explicit)
	} else {
		c, err = newExponential(p.Histogram)
	}
	if c.empty() {
		c.sum = math.NaN() // not worth its bytes
	}
	return c, err
}

func newExponential(h sketch.Exponential) (counts, error) {
	if h.Scale < minScale || h.Scale > maxScale {
		return counts{}, fmt.Errorf("scale %d is not in %d..%d", h.Scale, minScale, maxScale)
	}
	total := h.Zeros
	for _, bins := range [][]sketch.ExponentialBin{h.Negative, h.Positive} {
		for _, b := range bins {
			if total > maxTotal || b.Count > maxTotal-total {
				return counts{}, errTooLarge
			}
			total += b.Count
		}
	}
	if total > maxTotal {
		return counts{}, errTooLarge
	}
	threshold, err := zeroThreshold(h)
	if err != nil {
		return counts{}, err
	}
	c := counts{
		scale: h.Scale, zeros: h.Zeros, threshold: threshold, negative: ascending(h.Negative), positive: ascending(h.Positive),
		least: finite(h.Min), greatest: finite(h.Max), sum: finite(h.Sum),
	}
	if h.Scale > sketch.MaxPrecision {
		return c.at(sketch.MaxPrecision), nil
	}
	return c, nil
}

// finite returns a number, or NaN if it is not known or infinite.
func finite(v *float64) float64 {
	if v == nil || math.IsInf(*v, 0) {
		return math.NaN()
	}
	return withoutNegativeZero(*v)
}

func withoutNegativeZero(v float64) float64 {
	if v == 0 {
		return 0
	}
	return v
}

// optional is the inverse of finite.
func optional(v float64) *float64 {
	if !known(v) {
		return nil
	}
	return &v
}

// ascending returns the bins that are not empty, each index once. It returns from itself if
// that is in normal form, so the bins of counts must never be changed in place.
func ascending(from []sketch.ExponentialBin) []sketch.ExponentialBin {
	normal := 0
	for normal < len(from) && from[normal].Count > 0 && (normal == 0 || from[normal-1].Index < from[normal].Index) {
		normal++
	}
	if normal == len(from) {
		return from
	}
	bins := slices.Clone(from)
	slices.SortFunc(bins, func(a, b sketch.ExponentialBin) int { return cmp.Compare(a.Index, b.Index) })
	return coarser(bins, 0)
}

// coarser returns the bins d scales coarser. It writes into a new slice.
func coarser(from []sketch.ExponentialBin, d int) []sketch.ExponentialBin {
	bins := make([]sketch.ExponentialBin, 0, len(from))
	for _, b := range from {
		b.Index >>= d
		switch last := len(bins) - 1; {
		case b.Count == 0:
		case last >= 0 && bins[last].Index == b.Index:
			bins[last].Count += b.Count
		default:
			bins = append(bins, b)
		}
	}
	return bins
}

// at returns the histogram at a scale that is not finer than its own.
func (c counts) at(scale int) counts {
	if d := c.scale - scale; d > 0 {
		c.negative, c.positive, c.scale = coarser(c.negative, d), coarser(c.positive, d), scale
	}
	return c
}

func (c *counts) isExplicit() bool { return c.explicit.counts != nil }

func (c *counts) empty() bool {
	return c.zeros == 0 && len(c.negative)+len(c.positive) == 0 && c.explicit.total() == 0
}

// total returns the number of values.
func (c *counts) total() uint64 {
	n := c.zeros + c.explicit.total()
	for _, bins := range [][]sketch.ExponentialBin{c.negative, c.positive} {
		for _, b := range bins {
			n += b.Count
		}
	}
	return n
}

// layered reports whether only members of cluster format 3 can decode the histogram.
func (c counts) layered() bool { return c.isExplicit() || c.threshold > 0 || known(c.sum) }

// minus returns the values of c without those of an earlier histogram of the same values and
// more. It returns false if that one has values which c has not.
//
// The extremes of both are those since the start, and bound those of the difference. They are
// values of the difference if they are new, or if all values of c are equal.
func (c counts) minus(earlier counts) (d counts, ok bool) {
	switch {
	case earlier.empty():
		return c, true
	case c.isExplicit() && earlier.isExplicit():
		d.explicit, ok = c.explicit.minus(earlier.explicit)
	case c.isExplicit(): // the two kinds share no edge, only their totals
		d.explicit, ok = c.explicit.minus(buckets{counts: []uint64{earlier.total()}})
	case earlier.isExplicit():
		d.explicit, ok = c.enclose().minus(buckets{counts: []uint64{earlier.total()}})
	default:
		d, ok = c.minusExponential(earlier)
	}
	if !ok {
		return counts{}, false
	}
	sum := c.sum - earlier.sum
	d.least, d.greatest, d.sum = c.least, c.greatest, finite(&sum)
	d.bounds = c.bounds || c.least != c.greatest && !(c.least < earlier.least && c.greatest > earlier.greatest)
	return d, true
}

func (c counts) minusExponential(earlier counts) (counts, bool) {
	if c.threshold != earlier.threshold {
		c, earlier = alignThresholds(c, earlier)
	}
	if c.scale != earlier.scale && len(earlier.negative)+len(earlier.positive) > 0 { // zeros have no scale
		scale := min(c.scale, earlier.scale)
		c, earlier = c.at(scale), earlier.at(scale)
	}
	if c.zeros < earlier.zeros {
		return counts{}, false
	}
	c.zeros -= earlier.zeros
	var ok, also bool
	c.negative, ok = minusBins(c.negative, earlier.negative)
	c.positive, also = minusBins(c.positive, earlier.positive)
	return c, ok && also
}

// refine is given a later histogram that adds no values to c. It returns the one from which the
// next values are best subtracted, and whether that is worth a write: a partial scrape must not
// replace a whole one, and a whole one must replace a partial one.
func (c counts) refine(later counts) (best counts, better bool) {
	best = later
	switch {
	case c.empty():
	case c.isExplicit() != later.isExplicit(), c.isExplicit() && c.explicit.covers(later.explicit):
		best = c
	default:
		better = c.isExplicit()
	}
	if best.sum = c.sum; !known(c.sum) && known(later.sum) {
		best.sum, better = later.sum, true
	}
	return best, better
}

func minusBins(from, earlier []sketch.ExponentialBin) ([]sketch.ExponentialBin, bool) {
	if slices.Equal(from, earlier) {
		return nil, true
	}
	var buffer [32]sketch.ExponentialBin // few bins grow between two points
	bins := buffer[:0]
	for _, b := range from {
		if len(earlier) > 0 && earlier[0].Index == b.Index {
			if earlier[0].Count > b.Count {
				return nil, false
			}
			b.Count -= earlier[0].Count
			earlier = earlier[1:]
		}
		if b.Count > 0 {
			bins = append(bins, b)
		}
	}
	return append([]sketch.ExponentialBin(nil), bins...), len(earlier) == 0 // an index that from does not have stays in front
}

// sketch returns the values as a sketch.
func (c counts) sketch() (*sketch.Sketch, error) {
	least, greatest, sum := optional(c.least), optional(c.greatest), optional(c.sum)
	if c.isExplicit() {
		h := sketch.Explicit{Edges: c.explicit.edges, Counts: c.explicit.counts, Min: least, Max: greatest, Sum: sum, Bounds: c.bounds}
		return h.Sketch(sketch.MaxPrecision)
	}
	return sketchOf(sketch.Exponential{
		Scale: c.scale, Zeros: c.zeros, ZeroThreshold: c.threshold, Negative: c.negative, Positive: c.positive,
		Min: least, Max: greatest, Sum: sum, Bounds: c.bounds,
	})
}

// sketchOf returns the values of an exponential histogram as a sketch.
func sketchOf(h sketch.Exponential) (_ *sketch.Sketch, err error) {
	if h.ZeroThreshold, err = zeroThreshold(h); err != nil {
		return nil, err
	}
	if h.Zeros == 0 {
		h.ZeroThreshold = 0
	}
	return h.Sketch(sketch.MaxPrecision)
}

// The first byte of an encoded histogram.
const (
	kindBits      = 1<<5 - 1
	leastKnown    = 1 << 5
	greatestKnown = 1 << 6
	sumKnown      = 1 << 7

	thresholdKind = 30
	explicitKind  = 31
)

// append writes the histogram. The first byte holds the kind in its low 5 bits, and three
// flags that say whether the extremes and the sum follow.
//
//	0             1
//	+-------------+-----------+-----------+-----------+------+
//	| kind, flags | least,    | greatest, | sum,      | rest |
//	|             | 0 or 8 BE | 0 or 8 BE | 0 or 8 BE |      |
//	+-------------+-----------+-----------+-----------+------+
//
//	kind            rest
//	scale + 11      zeros | negative bins | positive bins
//	30              scale + 11, 1 byte | threshold, a decimal | zeros | negative bins | positive bins
//	31              explicit buckets
//
// The sum and the kinds 30 and 31 need cluster format 3.
//
// Bins are their number and, if there are any, the first index as a varint and the counts. A 0
// among the counts stands for a gap, and the number after it says how many indexes are left
// out, less one. So most bins take a byte or two.
func (c counts) append(b []byte) []byte {
	first := len(b)
	b = append(b, 0)
	for i, v := range []float64{c.least, c.greatest, c.sum} {
		if known(v) {
			b[first] |= leastKnown << i
			b = binary.BigEndian.AppendUint64(b, math.Float64bits(v))
		}
	}
	switch {
	case c.isExplicit():
		b[first] |= explicitKind
		return c.explicit.append(b)
	case c.threshold > 0:
		b[first] |= thresholdKind
		b = appendDecimal(append(b, byte(c.scale-minScale)), c.threshold)
	default:
		b[first] |= byte(c.scale - minScale)
	}
	b = binary.AppendUvarint(b, c.zeros)
	return appendBins(appendBins(b, c.negative), c.positive)
}

// sizeHint estimates the length of the encoding.
func (c *counts) sizeHint() int {
	return 40 + 3*(len(c.negative)+len(c.positive)) + 6*len(c.explicit.edges)
}

func appendBins(b []byte, bins []sketch.ExponentialBin) []byte {
	b = binary.AppendUvarint(b, uint64(len(bins)))
	for i, bin := range bins {
		if i == 0 {
			b = binary.AppendVarint(b, int64(bin.Index))
		} else if skipped := int64(bin.Index) - int64(bins[i-1].Index) - 1; skipped > 0 {
			b = binary.AppendUvarint(append(b, 0), uint64(skipped-1))
		}
		b = binary.AppendUvarint(b, bin.Count)
	}
	return b
}

// counts reads what append wrote.
func (r *reader) counts() counts {
	first := r.Byte("kind and flags")
	float := func(flag byte) float64 {
		if first&flag == 0 {
			return math.NaN()
		}
		return r.float()
	}
	c := counts{least: float(leastKnown), greatest: float(greatestKnown), sum: float(sumKnown)}
	switch kind := first & kindBits; kind {
	case explicitKind:
		c.explicit = r.buckets()
		return c
	case thresholdKind:
		c.scale, c.threshold = int(r.Byte("scale"))+minScale, r.decimal()
		r.check(c.threshold > maxZeroThreshold)
	default:
		c.scale = int(kind) + minScale
	}
	r.check(c.scale <= sketch.MaxPrecision)
	left := uint64(maxTotal)
	c.zeros = r.count(&left)
	c.negative = r.bins(&left)
	c.positive = r.bins(&left)
	return c
}

// count reads a number of values, of which so many are left.
func (r *reader) count(left *uint64) uint64 {
	n := r.Uvarint("count")
	r.check(n <= *left)
	*left -= min(n, *left)
	return n
}

func (r *reader) bins(left *uint64) []sketch.ExponentialBin {
	n := r.Uvarint("count")
	if r.check(n <= uint64(len(r.Rest))); r.Err != nil || n == 0 { // a bin takes a byte at least
		return nil
	}
	bins := r.scratch.take(int(n))
	index := r.Varint("index")
	r.check(index == int64(int32(index)))
	for i := 0; i < len(bins) && r.Err == nil; {
		if i > 0 { // after a run
			r.check(r.Uvarint("gap") == 0)
			skipped := r.Uvarint("skipped")
			r.check(skipped < math.MaxUint32)
			index += int64(skipped) + 1
		}
		run := r.run(bins[i:], int32(index), left)
		i, index = i+run, index+int64(run)
		r.check(run > 0 && index-1 <= math.MaxInt32)
	}
	if r.Err != nil {
		return nil
	}
	return bins
}

// run reads the counts of adjacent bins until bins is full or a gap follows, and returns their
// number. This loop takes most of the time of a checkpoint, so it works on local variables.
func (r *reader) run(bins []sketch.ExponentialBin, index int32, left *uint64) (n int) {
	rest, room := r.Rest, *left
	for ; n < len(bins) && len(rest) > 0 && rest[0] != 0; n++ {
		count, size := uint64(rest[0]), 1
		if count >= 0x80 {
			count, size = binary.Uvarint(rest)
		}
		if size <= 0 || rest[size-1] == 0 || count > room {
			r.check(false)
			return 0
		}
		bins[n] = sketch.ExponentialBin{Index: index + int32(n), Count: count}
		rest, room = rest[size:], room-count
	}
	r.Rest, *left = rest, room
	return n
}
