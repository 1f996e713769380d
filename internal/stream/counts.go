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

// counts is a histogram in normal form: no finer than a sketch, and with ascending bins that
// are not empty. So there is one for the same values at the same scale.
type counts struct {
	scale              int
	zeros              uint64
	negative, positive []sketch.ExponentialBin
	least, greatest    float64 // NaN where not known
	bounds             bool    // the extremes are bounds; never so in a memory
}

// newCounts returns a histogram in normal form.
func newCounts(h sketch.Exponential) (counts, error) {
	if h.Scale < minScale || h.Scale > maxScale {
		return counts{}, fmt.Errorf("scale %d is not in %d..%d", h.Scale, minScale, maxScale)
	}
	total := h.Zeros
	for _, bins := range [][]sketch.ExponentialBin{h.Negative, h.Positive} {
		for _, b := range bins {
			if total > maxTotal || b.Count > maxTotal-total {
				return counts{}, errors.New("the counts are too large")
			}
			total += b.Count
		}
	}
	if total > maxTotal {
		return counts{}, errors.New("the counts are too large")
	}
	c := counts{
		scale: h.Scale, zeros: h.Zeros, negative: ascending(h.Negative), positive: ascending(h.Positive),
		least: finite(h.Min), greatest: finite(h.Max),
	}
	return c.at(min(h.Scale, sketch.MaxPrecision)), nil
}

// finite returns a number, or NaN if it is not known or infinite.
func finite(v *float64) float64 {
	switch {
	case v == nil || math.IsInf(*v, 0):
		return math.NaN()
	case *v == 0:
		return 0 // and not -0
	}
	return *v
}

// ascending returns a copy of the bins that are not empty, each index once.
func ascending(from []sketch.ExponentialBin) []sketch.ExponentialBin {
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

func (c counts) empty() bool { return c.zeros == 0 && len(c.negative)+len(c.positive) == 0 }

// total returns the number of values.
func (c counts) total() uint64 {
	n := c.zeros
	for _, b := range slices.Concat(c.negative, c.positive) {
		n += b.Count
	}
	return n
}

// minus returns the values of c without those of an earlier histogram of the same values and
// more. It returns false if that one has values which c has not.
//
// The extremes of both are those since the start, and bound those of the difference. They are
// values of the difference if they are new, or if all values of c are equal.
func (c counts) minus(earlier counts) (counts, bool) {
	scale := min(c.scale, earlier.scale)
	d, earlier := c.at(scale), earlier.at(scale)
	if d.zeros < earlier.zeros {
		return counts{}, false
	}
	d.zeros -= earlier.zeros
	var ok, also bool
	d.negative, ok = minusBins(d.negative, earlier.negative)
	d.positive, also = minusBins(d.positive, earlier.positive)
	if !ok || !also {
		return counts{}, false
	}
	d.bounds = !earlier.empty() && c.least != c.greatest && !(c.least < earlier.least && c.greatest > earlier.greatest)
	return d, true
}

func minusBins(from, earlier []sketch.ExponentialBin) ([]sketch.ExponentialBin, bool) {
	bins := make([]sketch.ExponentialBin, 0, len(from))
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
	return bins, len(earlier) == 0 // an index that from does not have stays in front
}

// sketch returns the values as a sketch.
func (c counts) sketch() (*sketch.Sketch, error) {
	h := sketch.Exponential{Scale: c.scale, Zeros: c.zeros, Negative: c.negative, Positive: c.positive, Bounds: c.bounds}
	if known(c.least) {
		h.Min = &c.least
	}
	if known(c.greatest) {
		h.Max = &c.greatest
	}
	return h.Sketch(sketch.MaxPrecision)
}

const (
	scaleBits     = 1<<5 - 1
	leastKnown    = 1 << 5
	greatestKnown = 1 << 6
)

// append writes the histogram. The first byte holds the scale plus 11 in its low 5 bits, and
// two flags that say whether the extremes follow.
//
//	0              1
//	+--------------+-----------+-----------+-------+----------+----------+
//	| scale, flags | least,    | greatest, | zeros | negative | positive |
//	|              | 0 or 8 BE | 0 or 8 BE |       |   bins   |   bins   |
//	+--------------+-----------+-----------+-------+----------+----------+
//
// Bins are their number and, if there are any, the first index as a varint and the counts. A 0
// among the counts stands for a gap, and the number after it says how many indexes are left
// out, less one. So most bins take a byte or two.
func (c counts) append(b []byte) []byte {
	first := byte(c.scale - minScale)
	if known(c.least) {
		first |= leastKnown
	}
	if known(c.greatest) {
		first |= greatestKnown
	}
	b = append(b, first)
	for _, v := range []float64{c.least, c.greatest} {
		if known(v) {
			b = binary.BigEndian.AppendUint64(b, math.Float64bits(v))
		}
	}
	b = binary.AppendUvarint(b, c.zeros)
	return appendBins(appendBins(b, c.negative), c.positive)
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
	first := r.Byte("scale and flags")
	c := counts{scale: int(first&scaleBits) + minScale, least: math.NaN(), greatest: math.NaN()}
	r.check(c.scale <= sketch.MaxPrecision && first < 1<<7)
	if first&leastKnown != 0 {
		c.least = r.float()
	}
	if first&greatestKnown != 0 {
		c.greatest = r.float()
	}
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
	bins := make([]sketch.ExponentialBin, 0, n)
	u := r.Uvarint("index")
	index := int64(u>>1) ^ -int64(u&1)
	for range n {
		count := r.count(left)
		if count == 0 && len(bins) > 0 {
			skipped := r.Uvarint("skipped")
			r.check(skipped < math.MaxUint32)
			index += int64(skipped) + 1
			count = r.count(left)
		}
		r.check(count > 0 && index == int64(int32(index)))
		if r.Err != nil {
			return nil
		}
		bins = append(bins, sketch.ExponentialBin{Index: int32(index), Count: count})
		index++
	}
	return bins
}
