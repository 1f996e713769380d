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

	// maxTotalCount limits the number of values in a cumulative histogram, so that no sum of its
	// bins overflows. A process cannot reach it in a hundred years.
	maxTotalCount = 1 << 62
)

var errCountsTooLarge = errors.New("the histogram's counts are too large")

// histogram is an exponential or explicit histogram in canonical form. An exponential histogram has
// a scale of at most sketch.MaxPrecision, and only non-empty bins, in ascending order. The same
// values at the same scale therefore have exactly one representation.
type histogram struct {
	scale     int
	zeroCount uint64
	// upper bound of the zero bucket; a bound of at most maxZeroThreshold is stored as 0
	zeroThreshold              float64
	negativeBins, positiveBins []sketch.ExponentialBin

	// set for a histogram with explicit buckets, whose exponential fields above are then zero
	explicitBuckets explicitBuckets
	layout          []float64 // if not empty, the edges of explicitBuckets and those between its empty buckets

	minimum, maximum, sum float64 // each is NaN if unknown
	// extremesAreBounds is true if minimum and maximum only bound the values, and need not occur
	// among them. It is always false for a histogram in a checkpoint.
	extremesAreBounds bool
}

// newHistogram returns the histogram of a point in canonical form.
func newHistogram(p Point) (c histogram, err error) {
	if p.Explicit != nil {
		c, err = newExplicitHistogram(p.Explicit)
	} else {
		c, err = newExponentialHistogram(p.Histogram)
	}
	if c.isEmpty() {
		c.sum = math.NaN() // the sum of an empty histogram is not worth storing
	}
	return c, err
}

func newExponentialHistogram(h sketch.Exponential) (histogram, error) {
	if h.Scale < minScale || h.Scale > maxScale {
		return histogram{}, fmt.Errorf("histogram scale %d is not in %d..%d", h.Scale, minScale, maxScale)
	}
	total := h.Zeros
	for _, bins := range [][]sketch.ExponentialBin{h.Negative, h.Positive} {
		for _, b := range bins {
			if total > maxTotalCount || b.Count > maxTotalCount-total {
				return histogram{}, errCountsTooLarge
			}
			total += b.Count
		}
	}
	if total > maxTotalCount {
		return histogram{}, errCountsTooLarge
	}
	threshold, err := zeroThreshold(h)
	if err != nil {
		return histogram{}, err
	}
	c := histogram{
		scale: h.Scale, zeroCount: h.Zeros, zeroThreshold: threshold, negativeBins: canonicalBins(h.Negative), positiveBins: canonicalBins(h.Positive),
		minimum: finiteOrNaN(h.Min), maximum: finiteOrNaN(h.Max), sum: finiteOrNaN(h.Sum),
	}
	if h.Scale > sketch.MaxPrecision {
		return c.atScale(sketch.MaxPrecision), nil
	}
	return c, nil
}

// finiteOrNaN returns *v, or NaN if v is nil or infinite.
func finiteOrNaN(v *float64) float64 {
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

// nilIfNaN returns a pointer to v, or nil if v is NaN.
func nilIfNaN(v float64) *float64 {
	if !isKnown(v) {
		return nil
	}
	return &v
}

// canonicalBins returns the non-empty bins in ascending order, with each index once. It returns its
// argument if that is already canonical, so the bins of a histogram must never be modified in
// place.
func canonicalBins(from []sketch.ExponentialBin) []sketch.ExponentialBin {
	numCanonical := 0
	for numCanonical < len(from) && from[numCanonical].Count > 0 && (numCanonical == 0 || from[numCanonical-1].Index < from[numCanonical].Index) {
		numCanonical++
	}
	if numCanonical == len(from) {
		return from
	}
	bins := slices.Clone(from)
	slices.SortFunc(bins, compareBins)
	return downscaleBins(bins, 0)
}

func compareBins(a, b sketch.ExponentialBin) int { return cmp.Compare(a.Index, b.Index) }

// downscaleBins returns a new slice with the bins converted to a scale that is d steps coarser.
func downscaleBins(from []sketch.ExponentialBin, d int) []sketch.ExponentialBin {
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

// atScale returns the histogram reduced to the given scale, which must not be finer than its own.
func (h histogram) atScale(scale int) histogram {
	if d := h.scale - scale; d > 0 {
		h.negativeBins, h.positiveBins, h.scale = downscaleBins(h.negativeBins, d), downscaleBins(h.positiveBins, d), scale
	}
	return h
}

func (h *histogram) isExplicit() bool { return h.explicitBuckets.counts != nil }

func (h *histogram) isEmpty() bool {
	return h.zeroCount == 0 && len(h.negativeBins)+len(h.positiveBins) == 0 && h.explicitBuckets.totalCount() == 0
}

// totalCount returns the number of values.
func (h *histogram) totalCount() uint64 {
	n := h.zeroCount + h.explicitBuckets.totalCount()
	for _, bins := range [][]sketch.ExponentialBin{h.negativeBins, h.positiveBins} {
		for _, b := range bins {
			n += b.Count
		}
	}
	return n
}

// minus subtracts an earlier cumulative histogram of the same series from h, and returns the new
// values. It returns false if the earlier histogram has values that h lacks.
func (h histogram) minus(earlier histogram) (d histogram, ok bool) {
	switch {
	case earlier.isEmpty():
		return h, true
	case h.isExplicit() && earlier.isExplicit():
		d.explicitBuckets, ok = h.explicitBuckets.minus(earlier.explicitBuckets)
	// The earlier histogram is exponential and has no edges in common with h, so subtract only its
	// total count.
	case h.isExplicit():
		d.explicitBuckets, ok = h.explicitBuckets.minus(explicitBuckets{counts: []uint64{earlier.totalCount()}})
	case earlier.isExplicit():
		d.explicitBuckets, ok = h.toSingleExplicitBucket().minus(explicitBuckets{counts: []uint64{earlier.totalCount()}})
	default:
		d, ok = h.minusExponential(earlier)
	}
	if !ok {
		return histogram{}, false
	}
	sum := h.sum - earlier.sum
	d.minimum, d.maximum, d.sum = h.minimum, h.maximum, finiteOrNaN(&sum)
	// The minimum and maximum of h cover all values since the stream's start, so usually they only
	// bound the new values. They are exact if both have changed, or if all values of h are equal.
	d.extremesAreBounds = h.extremesAreBounds || h.minimum != h.maximum && !(h.minimum < earlier.minimum && h.maximum > earlier.maximum)
	return d, true
}

// plus returns the values of two histograms together, without extremes. It returns false if only
// one has explicit buckets.
func (h histogram) plus(o histogram) (histogram, bool) {
	if h.isExplicit() != o.isExplicit() {
		return histogram{}, false
	}

	sum := h.sum + o.sum
	both := histogram{minimum: math.NaN(), maximum: math.NaN(), sum: finiteOrNaN(&sum)}
	if h.isExplicit() {
		both.explicitBuckets = h.explicitBuckets.plus(o.explicitBuckets)
		return both, true
	}

	h, o = alignExponential(h, o)
	both.scale, both.zeroThreshold = h.scale, h.zeroThreshold
	both.zeroCount = h.zeroCount + o.zeroCount
	both.negativeBins = canonicalBins(slices.Concat(h.negativeBins, o.negativeBins))
	both.positiveBins = canonicalBins(slices.Concat(h.positiveBins, o.positiveBins))
	return both, true
}

// alignExponential converts two exponential histograms to a common zero threshold and scale.
func alignExponential(h, earlier histogram) (histogram, histogram) {
	if h.zeroThreshold != earlier.zeroThreshold {
		h, earlier = alignZeroThresholds(h, earlier)
	}
	// a histogram without bins has no meaningful scale
	if h.scale != earlier.scale && len(earlier.negativeBins)+len(earlier.positiveBins) > 0 {
		scale := min(h.scale, earlier.scale)
		h, earlier = h.atScale(scale), earlier.atScale(scale)
	}
	return h, earlier
}

// clone returns a copy that stays valid when the binBuffer of h is reused.
func (h histogram) clone() histogram {
	h.negativeBins, h.positiveBins = slices.Clone(h.negativeBins), slices.Clone(h.positiveBins)
	h.explicitBuckets = explicitBuckets{slices.Clone(h.explicitBuckets.edges), slices.Clone(h.explicitBuckets.counts)}
	h.layout = slices.Clone(h.layout)
	return h
}

func (h histogram) minusExponential(earlier histogram) (histogram, bool) {
	h, earlier = alignExponential(h, earlier)
	if h.zeroCount < earlier.zeroCount {
		return histogram{}, false
	}
	h.zeroCount -= earlier.zeroCount
	var ok, also bool
	h.negativeBins, ok = subtractBins(h.negativeBins, earlier.negativeBins)
	h.positiveBins, also = subtractBins(h.positiveBins, earlier.positiveBins)
	return h, ok && also
}

// chooseFinerHistogram picks the histogram to keep in the checkpoint when a later point has the
// same values as h. It keeps the more detailed one, so a complete scrape replaces a partial scrape,
// but never the reverse. The second result is true if the checkpoint gains detail and is worth
// rewriting.
func (h histogram) chooseFinerHistogram(later histogram) (best histogram, better bool) {
	best = later
	switch {
	case h.isEmpty():
	case h.isExplicit() != later.isExplicit(), h.isExplicit() && h.explicitBuckets.isAtLeastAsFineAs(later.explicitBuckets):
		best = h
		if h.explicitBuckets.isIdentical(later.explicitBuckets) {
			best.layout = later.layout
		}
	default:
		better = h.isExplicit()
	}
	best.sum = h.sum
	if !isKnown(h.sum) && isKnown(later.sum) {
		best.sum, better = later.sum, true
	}
	return best, better
}

func subtractBins(from, earlier []sketch.ExponentialBin) ([]sketch.ExponentialBin, bool) {
	if slices.Equal(from, earlier) {
		return nil, true
	}
	var buffer [32]sketch.ExponentialBin // usually only a few bins grow between two points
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
	// If any bins of the earlier histogram are left over, the later histogram lacks them, and the
	// subtraction fails.
	return append([]sketch.ExponentialBin(nil), bins...), len(earlier) == 0
}

// toSketch converts the histogram to a sketch.
func (h histogram) toSketch() (*sketch.Sketch, error) {
	least, greatest, sum := nilIfNaN(h.minimum), nilIfNaN(h.maximum), nilIfNaN(h.sum)
	if h.isExplicit() {
		explicit := sketch.Explicit{Edges: h.explicitBuckets.edges, Counts: h.explicitBuckets.counts, Min: least, Max: greatest, Sum: sum, Bounds: h.extremesAreBounds}
		return explicit.Sketch(sketch.MaxPrecision)
	}
	return exponentialToSketch(sketch.Exponential{
		Scale: h.scale, Zeros: h.zeroCount, ZeroThreshold: h.zeroThreshold, Negative: h.negativeBins, Positive: h.positiveBins,
		Min: least, Max: greatest, Sum: sum, Bounds: h.extremesAreBounds,
	})
}

// exponentialToSketch returns the values of an exponential histogram as a sketch.
func exponentialToSketch(h sketch.Exponential) (_ *sketch.Sketch, err error) {
	if h.ZeroThreshold, err = zeroThreshold(h); err != nil {
		return nil, err
	}
	if h.Zeros == 0 {
		h.ZeroThreshold = 0
	}
	return h.Sketch(sketch.MaxPrecision)
}

// Bit fields of the first byte of an encoded histogram.
const (
	kindMask   = 1<<5 - 1
	flagHasMin = 1 << 5
	flagHasMax = 1 << 6
	flagHasSum = 1 << 7

	layoutKind    = 29
	thresholdKind = 30
	explicitKind  = 31
)

// appendTo appends the encoded histogram to b. The first byte holds the kind in its low 5 bits. Its
// three high bits are flags for the presence of the minimum, the maximum and the sum.
//
//	0             1
//	+-------------+-----------+-----------+-----------+------+
//	| kind, flags | minimum,  | maximum,  | sum,      | rest |
//	|             | 0 or 8 BE | 0 or 8 BE | 0 or 8 BE |      |
//	+-------------+-----------+-----------+-----------+------+
//
//	kind            rest
//	scale + 11      zeros | negative bins | positive bins
//	30              scale + 11, 1 byte | threshold, a decimal | zeros | negative bins | positive bins
//	31              explicit buckets
//
// A list of bins begins with its length. Unless it is empty, the first index follows as a varint,
// and then the counts. A count of 0 marks a gap, and is followed by the number of skipped indexes
// minus one. Most bins therefore take one or two bytes.
func (h histogram) appendTo(b []byte) []byte {
	switch {
	case h.isExplicit():
		return h.explicitBuckets.appendTo(h.appendSummary(b, explicitKind))
	case h.zeroThreshold > 0:
		b = appendDecimal(append(h.appendSummary(b, thresholdKind), byte(h.scale-minScale)), h.zeroThreshold)
	default:
		b = h.appendSummary(b, byte(h.scale-minScale))
	}
	b = binary.AppendUvarint(b, h.zeroCount)
	return appendBins(appendBins(b, h.negativeBins), h.positiveBins)
}

// appendSummary appends the fields that precede the rest.
func (h *histogram) appendSummary(b []byte, kind byte) []byte {
	first := len(b)
	b = append(b, kind)
	for i, v := range []float64{h.minimum, h.maximum, h.sum} {
		if isKnown(v) {
			b[first] |= flagHasMin << i
			b = binary.BigEndian.AppendUint64(b, math.Float64bits(v))
		}
	}
	return b
}

// sizeHint estimates the length of the encoded histogram in bytes.
func (h *histogram) sizeHint() int {
	return 40 + 3*(len(h.negativeBins)+len(h.positiveBins)) + 6*len(h.explicitBuckets.edges)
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

func (r *decoder) readSummary() (_ histogram, kind byte) {
	first := r.Byte("kind and flags")
	float := func(flag byte) float64 {
		if first&flag == 0 {
			return math.NaN()
		}
		return r.readFloat()
	}
	return histogram{minimum: float(flagHasMin), maximum: float(flagHasMax), sum: float(flagHasSum)}, first & kindMask
}

// readHistogram decodes a histogram written by histogram.appendTo.
func (r *decoder) readHistogram() histogram {
	c, kind := r.readSummary()
	switch kind {
	case explicitKind:
		c.explicitBuckets = r.readBuckets()
		return c
	case thresholdKind:
		c.scale, c.zeroThreshold = int(r.Byte("scale"))+minScale, r.readDecimal()
		r.failUnless(c.zeroThreshold > maxZeroThreshold)
	default:
		c.scale = int(kind) + minScale
	}
	r.failUnless(c.scale <= sketch.MaxPrecision)
	left := uint64(maxTotalCount)
	c.zeroCount = r.readCount(&left)
	c.negativeBins = r.readBins(&left)
	c.positiveBins = r.readBins(&left)
	return c
}

// readCount reads a count of values and subtracts it from *left. It fails if the count exceeds
// *left.
func (r *decoder) readCount(left *uint64) uint64 {
	n := r.Uvarint("count")
	r.failUnless(n <= *left)
	*left -= min(n, *left)
	return n
}

func (r *decoder) readBins(left *uint64) []sketch.ExponentialBin {
	n := r.Uvarint("count")
	r.failUnless(n <= uint64(len(r.Rest))) // each bin takes at least one byte
	if r.Err != nil || n == 0 {
		return nil
	}
	bins := r.binBuffer.allocBins(int(n))
	index := r.Varint("index")
	r.failUnless(index == int64(int32(index)))
	for i := 0; i < len(bins) && r.Err == nil; {
		if i > 0 { // a gap precedes each sequence of adjacent bins except the first
			r.failUnless(r.Uvarint("gap") == 0)
			skipped := r.Uvarint("skipped")
			r.failUnless(skipped < math.MaxUint32)
			index += int64(skipped) + 1
		}
		run := r.readAdjacentBins(bins[i:], int32(index), left)
		i, index = i+run, index+int64(run)
		r.failUnless(run > 0 && index-1 <= math.MaxInt32)
	}
	if r.Err != nil {
		return nil
	}
	return bins
}

// readAdjacentBins reads the counts of adjacent bins until bins is full or a gap follows, and
// returns how many it read. This loop dominates the time to decode a checkpoint, so it works on
// local variables.
func (r *decoder) readAdjacentBins(bins []sketch.ExponentialBin, index int32, left *uint64) (n int) {
	rest, remaining := r.Rest, *left
	for ; n < len(bins) && len(rest) > 0 && rest[0] != 0; n++ {
		count, size := uint64(rest[0]), 1
		if count >= 0x80 {
			count, size = binary.Uvarint(rest)
		}
		if size <= 0 || rest[size-1] == 0 || count > remaining {
			r.failUnless(false)
			return 0
		}
		bins[n] = sketch.ExponentialBin{Index: index + int32(n), Count: count}
		rest, remaining = rest[size:], remaining-count
	}
	r.Rest, *left = rest, remaining
	return n
}
