package window

import (
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// BinScale selects the spacing of a histogram's automatic edges.
type BinScale uint8

const (
	// AutoBins uses LinearBins, unless more than half of the values would fall into one bin and
	// LogBins spreads them better.
	AutoBins BinScale = iota
	// LinearBins are equally wide.
	LinearBins
	// LogBins grow by roughly equal factors. Values of both signs do not fit a logarithmic scale,
	// and get LinearBins instead.
	LogBins
)

var binScaleNames = [...]string{"auto", "linear", "log"}

// String returns "auto", "linear" or "log".
func (s BinScale) String() string { return enumName(binScaleNames[:], int(s)) }

// ParseBinScale is the inverse of BinScale.String. The empty string is AutoBins.
func ParseBinScale(s string) (BinScale, error) {
	i, err := parseEnum("bin_scale", s, binScaleNames[:])
	return BinScale(i), err
}

// checkHistogramFields validates the histogram fields of the query.
func (q Query) checkHistogramFields() error {
	switch {
	case len(q.Edges) > MaxEdges:
		return limitExceededError("edges", ReasonTooMany, len(q.Edges), MaxEdges, "edges")
	case q.BinScale > LogBins:
		return inputErrorf("bin_scale", ReasonUnknown, "%v is not one of %q", q.BinScale, binScaleNames)
	case q.Bins != 0 && len(q.Edges) > 0:
		return inputErrorf("bins", ReasonConflict, "cannot be combined with edges (%d given)", len(q.Edges))
	case q.BinScale != AutoBins && q.Bins == 0:
		return inputErrorf("bin_scale", ReasonConflict, "requires bins")
	case q.Bins != 0 && (q.Bins < MinBins || q.Bins > MaxEdges):
		e := inputErrorf("bins", ReasonRange, "%d is not in %d..%d", q.Bins, MinBins, MaxEdges)
		e.Limit = fmt.Sprintf("%d to %d", MinBins, MaxEdges)
		return e
	}
	for i := 1; i < len(q.Edges); i++ {
		if q.Edges[i-1].Cmp(q.Edges[i]) >= 0 {
			return inputErrorf(fmt.Sprintf("edges[%d]", i), ReasonRange, "%v is not above the previous edge %v", q.Edges[i], q.Edges[i-1])
		}
	}
	return nil
}

// roundEdges chooses round numbers as the edges of a histogram of p. The argument bins is the
// maximum number of bins, and must be at least MinBins. The edges enclose all values, except values
// too large for any round float64. An empty profile gives nil.
func roundEdges(p *sketch.Profile, bins int, scale BinScale) []sketch.Number {
	if p.Count() == 0 {
		return nil
	}
	low, high := p.Extent()
	linear := edgesToNumbers(linearEdges(low.Float64(), high.Float64(), bins, p.Integers()))
	if scale == LinearBins || low.Cmp(sketch.Number{})*high.Cmp(sketch.Number{}) < 0 || p.Nearest() == (sketch.Number{}) {
		return linear
	}
	log := edgesToNumbers(logEdges(p, bins))
	if scale == LogBins {
		return log
	}
	if linearMax := maxBinCount(p, linear); linearMax <= p.Count()/2 || maxBinCount(p, log) >= linearMax {
		return linear
	}
	return log
}

// maxBinCount returns the number of values in the fullest bin between the edges.
func maxBinCount(p *sketch.Profile, edges []sketch.Number) (most uint64) {
	for _, c := range p.Histogram(edges).Counts {
		most = max(most, c.Value)
	}
	return most
}

// edgesToNumbers converts edges to Numbers. It omits infinities, and duplicates caused by rounding.
func edgesToNumbers(edges []float64) []sketch.Number {
	numbers := make([]sketch.Number, 0, len(edges))
	for _, e := range edges {
		n, err := sketch.Float(e)
		if err == nil && (len(numbers) == 0 || numbers[len(numbers)-1].Cmp(n) < 0) {
			numbers = append(numbers, n)
		}
	}
	return numbers
}

// linearEdges returns equally spaced edges. Their step is 1, 2 or 5 times a power of ten, and at
// least 1 for integer values.
func linearEdges(low, high float64, bins int, integers bool) []float64 {
	least := (high/2 - low/2) / float64(bins) * 2
	// Keep the step large enough that neighbouring edges are different float64 values.
	least = max(least, max(math.Abs(low), math.Abs(high))*0x1p-50, 1e-290)
	if integers {
		least = max(least, 1)
	}
	for exponent := int(math.Floor(log10(least))) - 1; ; exponent++ {
		for _, times := range []float64{1, 2, 5} {
			step := scaleByPow10(times, exponent)
			if step < least*(1-1e-9) {
				continue
			}
			if first, last := stepMultiplesAround(low, high, times, exponent); last-first <= float64(bins) || step == math.MaxFloat64 {
				var edges []float64
				for k := first; k <= last; k++ {
					edges = append(edges, scaleByPow10(k*times, exponent))
				}
				return edges
			}
		}
	}
}

// stepMultiplesAround finds the multiples of step = times·10^exponent that enclose [low, high].
// first is the largest integer with first·step ≤ low, and last is the smallest integer with high <
// last·step.
func stepMultiplesAround(low, high, times float64, exponent int) (first, last float64) {
	step := scaleByPow10(times, exponent)
	first, last = math.Floor(low/step), math.Floor(high/step)+1
	// Floating-point rounding may leave first or last slightly off, so correct them.
	for e := scaleByPow10(first*times, exponent); e > low; e = scaleByPow10(first*times, exponent) {
		first--
	}
	for e := scaleByPow10(last*times, exponent); e <= high && e < math.MaxFloat64; e = scaleByPow10(last*times, exponent) {
		last++
	}
	return first, last
}

// log10 returns the decimal logarithm of x. math.Log10 returns wrong results for subnormals on
// amd64.
func log10(x float64) float64 { return math.Log2(x) * (math.Ln2 / math.Ln10) }

// scaleByPow10 returns n·10^e with a single rounding, clamped to the finite float64 range.
func scaleByPow10(n float64, e int) float64 {
	v := n * math.Pow10(e)
	switch {
	case e < -290: // for such tiny exponents, math.Pow10 is inexact or its reciprocal overflows
		v, _ = strconv.ParseFloat(strconv.FormatFloat(n, 'f', -1, 64)+"e"+strconv.Itoa(e), 64)
	case e < 0:
		// dividing rounds correctly: 3/10 gives 0.3, whereas 3·0.1 gives 0.30000000000000004
		v = n / math.Pow10(-e)
	}
	return min(max(v, -math.MaxFloat64), math.MaxFloat64)
}

// preferredNumbers lists sets of round histogram edges between 1 and 10, finest first. The edges of
// each set are about evenly spaced on a logarithmic axis.
var preferredNumbers = [][]float64{
	{1, 1.25, 1.6, 2, 2.5, 3.15, 4, 5, 6.3, 8},
	{1, 2, 5},
	{1},
}

// logEdges returns logarithmically spaced edges, mirrored for negative values. Zeros get a bin of
// their own next to the others.
func logEdges(p *sketch.Profile, bins int) []float64 {
	least, greatest := p.Extent()
	low, high, near := least.Float64(), greatest.Float64(), p.Nearest().Float64()
	far := max(math.Abs(low), math.Abs(high))
	binsLeft := bins
	if low == 0 || high == 0 {
		binsLeft--
	}
	if high <= 0 {
		// The edges are computed for magnitudes and negated afterwards, which swaps the edge that a
		// bin includes. Compensate by moving near and far slightly towards zero.
		near, far = math.Nextafter(near, 0), math.Nextafter(far, 0)
		near, far = max(near, math.SmallestNonzeroFloat64), max(far, math.SmallestNonzeroFloat64)
	}
	first, last := int(math.Floor(log10(near))), int(math.Floor(log10(far)))+1
	edges := roundLogEdges(near, far, first, last, max(binsLeft, 1))
	if high <= 0 {
		for i := range edges {
			edges[i] = -edges[i]
		}
		slices.Reverse(edges)
		if high == 0 {
			edges = append(edges, 0, -edges[len(edges)-1])
		}
		return edges
	}
	if low == 0 {
		edges = append([]float64{0}, edges...)
	}
	return edges
}

// roundLogEdges returns round, logarithmically spaced histogram edges that enclose [near, far]. The
// argument bins is the maximum number of bins. The exponents first and last select the powers of
// ten around that range.
func roundLogEdges(near, far float64, first, last, bins int) []float64 {
	for _, steps := range preferredNumbers {
		var all []float64
		for d := first - 1; d <= last+1; d++ {
			for _, s := range steps {
				all = append(all, scaleByPow10(s*100, d-2))
			}
		}
		all = slices.Compact(all) // overflowing edges were all clamped to MaxFloat64
		from, _ := slices.BinarySearch(all, math.Nextafter(near, math.Inf(1)))
		to, _ := slices.BinarySearch(all, math.Nextafter(far, math.Inf(1)))
		to = min(to, len(all)-1)
		from = max(min(from, to)-1, 0)
		if to-from <= bins {
			return all[from : to+1]
		}
	}
	for scaleByPow10(1, first) > near {
		first-- // the caller's logarithm was rounded up; the first edge must not exceed near
	}
	// Even one bin per power of ten gives too many bins. So widen the bins by one power of ten at a
	// time, until they are few enough.
	for every := 2; ; every++ {
		all := []float64{scaleByPow10(1, first)}
		for d := first + every; all[len(all)-1] <= far && all[len(all)-1] < math.MaxFloat64; d += every {
			all = append(all, scaleByPow10(1, d))
		}
		if len(all)-1 <= bins {
			return all
		}
	}
}
