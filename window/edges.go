package window

import (
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// BinScale is how the automatic edges of a histogram are spaced.
type BinScale uint8

const (
	// AutoBins is LinearBins, but LogBins where more than half of the values would
	// crowd into one bin and spread better so.
	AutoBins BinScale = iota
	// LinearBins are equally wide.
	LinearBins
	// LogBins grow by about equal factors. Values of both signs have no place on
	// them, and get LinearBins.
	LogBins
)

var binScaleNames = [...]string{"auto", "linear", "log"}

// String returns "auto", "linear" or "log".
func (s BinScale) String() string { return name(binScaleNames[:], int(s)) }

// ParseBinScale reads what String writes; the empty text is AutoBins.
func ParseBinScale(s string) (BinScale, error) {
	i, err := parseName("bin_scale", s, binScaleNames[:])
	return BinScale(i), err
}

// checkBins checks what is asked of a histogram.
func (q Query) checkBins() error {
	switch {
	case len(q.Edges) > MaxEdges:
		return tooLong("edges", ReasonTooMany, len(q.Edges), MaxEdges, "edges")
	case q.BinScale > LogBins:
		return badInput("bin_scale", ReasonUnknown, "%v is none of %q", q.BinScale, binScaleNames)
	case q.Bins != 0 && len(q.Edges) > 0:
		return badInput("bins", ReasonConflict, "it excludes edges, which are %d", len(q.Edges))
	case q.BinScale != AutoBins && q.Bins == 0:
		return badInput("bin_scale", ReasonConflict, "it needs bins")
	case q.Bins != 0 && (q.Bins < MinBins || q.Bins > MaxEdges):
		e := badInput("bins", ReasonRange, "%d is not in %d..%d", q.Bins, MinBins, MaxEdges)
		e.Limit = fmt.Sprintf("%d to %d", MinBins, MaxEdges)
		return e
	}
	for i := 1; i < len(q.Edges); i++ {
		if q.Edges[i-1].Cmp(q.Edges[i]) >= 0 {
			return badInput(fmt.Sprintf("edges[%d]", i), ReasonRange, "%v is not above %v, the edge before", q.Edges[i], q.Edges[i-1])
		}
	}
	return nil
}

// RoundEdges returns round edges that make at most so many bins, MinBins or
// more, of all values: none lies outside, as long as there are round numbers
// there. It returns none for an empty profile.
func RoundEdges(p *sketch.Profile, bins int, scale BinScale) []sketch.Number {
	if p.Count() == 0 {
		return nil
	}
	low, high := p.Extent()
	linear := numbersOf(linearEdges(low.Float64(), high.Float64(), bins, p.Integers()))
	if scale == LinearBins || low.Cmp(sketch.Number{})*high.Cmp(sketch.Number{}) < 0 || p.Nearest() == (sketch.Number{}) {
		return linear
	}
	log := numbersOf(logEdges(p, bins))
	if scale == LogBins {
		return log
	}
	if crowd := fullest(p, linear); crowd <= p.Count()/2 || fullest(p, log) >= crowd {
		return linear
	}
	return log
}

// fullest returns how many values the fullest bin has.
func fullest(p *sketch.Profile, edges []sketch.Number) (most uint64) {
	for _, c := range p.Histogram(edges).Counts {
		most = max(most, c.Value)
	}
	return most
}

// numbersOf leaves out what rounding has made equal, and infinities.
func numbersOf(edges []float64) []sketch.Number {
	numbers := make([]sketch.Number, 0, len(edges))
	for _, e := range edges {
		n, err := sketch.Float(e)
		if err == nil && (len(numbers) == 0 || numbers[len(numbers)-1].Cmp(n) < 0) {
			numbers = append(numbers, n)
		}
	}
	return numbers
}

// linearEdges are multiples of 1, 2 or 5 times a power of ten: of integers, of 1
// at least.
func linearEdges(low, high float64, bins int, integers bool) []float64 {
	least := (high/2 - low/2) / float64(bins) * 2
	// Edges closer than this to each other are the same float64.
	least = max(least, max(math.Abs(low), math.Abs(high))*0x1p-50, 1e-290)
	if integers {
		least = max(least, 1)
	}
	for exponent := int(math.Floor(log10(least))) - 1; ; exponent++ {
		for _, times := range []float64{1, 2, 5} {
			step := decimal(times, exponent)
			if step < least*(1-1e-9) {
				continue
			}
			if first, last := around(low, high, times, exponent); last-first <= float64(bins) || step == math.MaxFloat64 {
				var edges []float64
				for k := first; k <= last; k++ {
					edges = append(edges, decimal(k*times, exponent))
				}
				return edges
			}
		}
	}
}

// around returns which multiples of times·10^exponent are next to low, at or
// below it, and next above high.
func around(low, high, times float64, exponent int) (first, last float64) {
	step := decimal(times, exponent)
	first, last = math.Floor(low/step), math.Floor(high/step)+1
	// Quotients and edges are rounded.
	for e := decimal(first*times, exponent); e > low; e = decimal(first*times, exponent) {
		first--
	}
	for e := decimal(last*times, exponent); e <= high && e < math.MaxFloat64; e = decimal(last*times, exponent) {
		last++
	}
	return first, last
}

// log10 is math.Log10 for subnormals too, of which amd64 makes others.
func log10(x float64) float64 { return math.Log2(x) * (math.Ln2 / math.Ln10) }

// decimal returns n·10^e, rounded once, and the largest number where that is
// none.
func decimal(n float64, e int) float64 {
	v := n * math.Pow10(e)
	switch {
	case e < -290: // 10^-e is no float64, or 10^e not the nearest
		v, _ = strconv.ParseFloat(strconv.FormatFloat(n, 'f', -1, 64)+"e"+strconv.Itoa(e), 64)
	case e < 0:
		v = n / math.Pow10(-e) // 3/10 is 0.3, 3·0.1 is not
	}
	return min(max(v, -math.MaxFloat64), math.MaxFloat64)
}

// rungs are the steps of a decade, about equally far apart: preferred numbers.
var rungs = [][]float64{
	{1, 1.25, 1.6, 2, 2.5, 3.15, 4, 5, 6.3, 8},
	{1, 2, 5},
	{1},
}

// logEdges are rungs from near to far, mirrored for negative values. A bin
// beside zero holds the zeros.
func logEdges(p *sketch.Profile, bins int) []float64 {
	least, greatest := p.Extent()
	low, high, near := least.Float64(), greatest.Float64(), p.Nearest().Float64()
	far := max(math.Abs(low), math.Abs(high))
	room := bins
	if low == 0 || high == 0 {
		room--
	}
	if high <= 0 {
		// Mirrored, a bin holds its end farther from zero and not the nearer.
		near, far = math.Nextafter(near, 0), math.Nextafter(far, 0)
		near, far = max(near, math.SmallestNonzeroFloat64), max(far, math.SmallestNonzeroFloat64)
	}
	first, last := int(math.Floor(log10(near))), int(math.Floor(log10(far)))+1
	ladder := ladder(near, far, first, last, max(room, 1))
	if high <= 0 {
		for i := range ladder {
			ladder[i] = -ladder[i]
		}
		slices.Reverse(ladder)
		if high == 0 {
			ladder = append(ladder, 0, -ladder[len(ladder)-1])
		}
		return ladder
	}
	if low == 0 {
		ladder = append([]float64{0}, ladder...)
	}
	return ladder
}

// ladder returns rungs from one at or below near to one above far, with at most
// so many bins between them.
func ladder(near, far float64, first, last, bins int) []float64 {
	for _, steps := range rungs {
		var all []float64
		for d := first - 1; d <= last+1; d++ {
			for _, s := range steps {
				all = append(all, decimal(s*100, d-2))
			}
		}
		all = slices.Compact(all) // the greatest float64 stands for all beyond
		from, _ := slices.BinarySearch(all, math.Nextafter(near, math.Inf(1)))
		to, _ := slices.BinarySearch(all, math.Nextafter(far, math.Inf(1)))
		to = min(to, len(all)-1)
		from = max(min(from, to)-1, 0)
		if to-from <= bins {
			return all[from : to+1]
		}
	}
	for decimal(1, first) > near {
		first-- // the logarithm was rounded up
	}
	// Ends with one bin at the latest, when every decade is in it.
	for every := 2; ; every++ {
		all := []float64{decimal(1, first)}
		for d := first + every; all[len(all)-1] <= far && all[len(all)-1] < math.MaxFloat64; d += every {
			all = append(all, decimal(1, d))
		}
		if len(all)-1 <= bins {
			return all
		}
	}
}
