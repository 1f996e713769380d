package sketch

import (
	"math"
	"math/bits"
	"slices"
	"sort"
)

// maxVectorColumns limits the distinct buckets of a Vectors. With more, most counters would be zero,
// and merging sketches is cheaper. It is below MaxRanges, so a merge would not round any edge.
const maxVectorColumns = 256

// maxVectorBytes limits the columns of a Vectors with very many slots. Merging sketches is slower, but
// holds only a few windows at a time.
const maxVectorBytes = 64 << 20

// Vectors merges sketches that have only explicit buckets, by adding their counts. Each sketch goes
// into a numbered slot, in any order. The slots then become running totals, so the merge of any run
// of slots takes one subtraction per bucket.
//
// Call Reset, then Add for all sketches, then Select and the other methods for each run. Their
// results equal those of the merged sketch. Vectors is not safe for concurrent use.
type Vectors struct {
	precisionShift uint8
	countsOnly     bool
	first, end     int // slots outside [first, end) are empty
	isCumulative   bool

	// Slot i is at index i+1 of the counts and sums. All elements of unused slots are zero.
	counts  []uint64
	sums    []shortSum
	columns []vectorColumn // sorted by bucket
	spare   [][]uint64

	// Extremes cannot be subtracted. Slot i is at index len(counts)+i of a tree in which element k
	// merges 2k and 2k+1.
	extremes    []slotExtremes
	hasExtremes bool // a sender has reported an extreme

	split    Split // buffer of Add
	selected rangeSet
	model    distributionModel // buffer of Quantile
	sum      shortSum          // of the selected slots
}

// vectorColumn holds the counts of one bucket.
type vectorColumn struct {
	valueRange
	lowCode, highCode uint64 // see edgeCode
	counts            []uint64
}

type slotExtremes struct {
	min, max  rangeExtreme
	hasValues bool
}

func (e *slotExtremes) add(o *slotExtremes) {
	if !e.hasValues {
		*e = *o
	} else if o.hasValues {
		e.min, e.max = e.min.moreExtreme(o.min, -1), e.max.moreExtreme(o.max, +1)
	}
}

// Reset empties v, and gives it a number of slots. With countsOnly, it accepts every kind of sketch,
// and gives only counts.
func (v *Vectors) Reset(slots, precision int, countsOnly bool) {
	if len(v.counts) != slots+1 || v.countsOnly != countsOnly {
		*v = Vectors{counts: make([]uint64, slots+1), countsOnly: countsOnly}
		if !countsOnly {
			v.sums, v.extremes = make([]shortSum, slots+1), make([]slotExtremes, 2*(slots+1))
		}
	}
	from, to := min(v.first, v.end), v.end+1
	clear(v.counts[from:to])
	if !countsOnly {
		clear(v.sums[from:to])
		clear(v.extremes[len(v.counts):][from:to])
	}
	for _, c := range v.columns {
		clear(c.counts[from:to])
		v.spare = append(v.spare, c.counts)
	}
	v.precisionShift, v.columns = uint8(maxScale-precision), v.columns[:0]
	v.first, v.end, v.isCumulative, v.hasExtremes = slots, 0, false, false
}

// SizeBytes returns the memory that v holds.
func (v *Vectors) SizeBytes() int {
	const columnBytes = 192 // a vectorColumn, and its share of the buffers
	return (columnBytes+8*len(v.counts))*(1+len(v.columns)+len(v.spare)) + 32*len(v.sums) + 40*len(v.extremes)
}

// Add merges a compact sketch into a slot. It returns false if v cannot hold or decode the sketch.
// v must then be reset.
func (v *Vectors) Add(slot int, compact []byte) bool {
	if v.split.parse(compact) {
		return v.AddSplit(slot, &v.split)
	}
	if !v.countsOnly {
		return false
	}
	count, err := CompactCount(compact)
	v.addCount(slot, count)
	return err == nil
}

// AddSplit is Add for a sketch that is already split.
func (v *Vectors) AddSplit(slot int, s *Split) bool {
	var count, union uint64
	for _, n := range s.Counts {
		count += n
		union |= n | count
	}
	isValid := count > 0 && union < maxTotalCount
	v.addCount(slot, count)
	if v.countsOnly || !isValid {
		return isValid
	}
	sum, fits := s.shortSum()
	low, high, ok := v.addBuckets(slot, s)
	e := slotExtremes{rangeExtreme{low, s.RangeFlags&rangesMinExact != 0}, rangeExtreme{high, s.RangeFlags&rangesMaxExact != 0}, true}
	in := byteReader{unread: s.Extremes}
	if s.RangeFlags != 0 {
		v.hasExtremes = true
		if s.RangeFlags&rangesMinWritten != 0 {
			e.min.value = in.readEdge()
		}
		if s.RangeFlags&rangesMaxWritten != 0 {
			e.max.value = in.readEdge()
		}
		ok = ok && in.firstError == "" && low <= e.min.value && e.min.value <= e.max.value && e.max.value <= high
	}
	v.sums[slot+1].add(&sum)
	v.extremes[len(v.counts)+slot].add(&e)
	return ok && fits && s.PrecisionShift == v.precisionShift
}

func (v *Vectors) addCount(slot int, count uint64) {
	v.first, v.end = min(v.first, slot), max(v.end, slot+1)
	v.counts[slot+1] += count
}

// addBuckets adds the counts of s to their columns, and returns its outermost edges. It decodes only
// the edges of new columns.
func (v *Vectors) addBuckets(slot int, s *Split) (low, high float64, ok bool) {
	edges, at := s.Edges, 0
	lowCode, lowSize := edgeCode(edges)
	low, high = math.Inf(1), math.Inf(-1)
	for _, count := range s.Counts {
		if lowSize > len(edges) {
			break
		}
		highCode, highSize := edgeCode(edges[lowSize:])
		if count > 0 {
			for at < len(v.columns) && (v.columns[at].highCode != highCode || v.columns[at].lowCode != lowCode) {
				at++
			}
			if at == len(v.columns) {
				if at, ok = v.insertColumn(edges, lowCode, highCode); !ok {
					return 0, 0, false
				}
			}
			c := &v.columns[at]
			c.counts[slot+1] += count
			at++
			if c.low < low {
				low = c.low
			}
			if c.high > high {
				high = c.high
			}
		}
		edges, lowCode, lowSize = edges[lowSize:], highCode, highSize
	}
	return low, high, lowSize <= len(edges)
}

// insertColumn adds the column for the bucket between two encoded edges.
func (v *Vectors) insertColumn(edges []byte, lowCode, highCode uint64) (at int, ok bool) {
	in := byteReader{unread: edges}
	bucket := valueRange{low: in.readEdge(), high: in.readEdge()}
	at = sort.Search(len(v.columns), func(i int) bool { return !v.columns[i].sortsBefore(bucket) })
	isMalformed := in.firstError != "" || bucket.low >= bucket.high || at < len(v.columns) && v.columns[at].valueRange == bucket
	if isMalformed || len(v.columns) == maxVectorColumns || 8*len(v.counts)*len(v.columns) >= maxVectorBytes {
		return 0, false
	}
	if len(v.spare) == 0 {
		v.spare = append(v.spare, make([]uint64, len(v.counts)))
	}
	last := len(v.spare) - 1
	v.columns, v.spare = slices.Insert(v.columns, at, vectorColumn{bucket, lowCode, highCode, v.spare[last]}), v.spare[:last]
	return at, true
}

// Subtract removes the values of the slot part from a slot that has received them too. That slot keeps their
// extremes, so it must then be selected only together with part. Call it before Select.
func (v *Vectors) Subtract(slot, part int) {
	if v.counts[part+1] == 0 {
		return
	}
	v.addCount(slot, -v.counts[part+1])
	if !v.countsOnly {
		v.sums[slot+1] = v.sums[slot+1].minus(&v.sums[part+1])
	}
	for i := range v.columns {
		v.columns[i].counts[slot+1] -= v.columns[i].counts[part+1]
	}
}

// accumulate turns the used slots into running totals.
func (v *Vectors) accumulate() {
	v.isCumulative = true
	addUp := func(counts []uint64) {
		for i := v.first; i < v.end; i++ {
			counts[i+1] += counts[i]
		}
	}
	addUp(v.counts)
	for _, c := range v.columns {
		addUp(c.counts)
	}
	for i := v.first; i < v.end && !v.countsOnly; i++ {
		v.sums[i+1].add(&v.sums[i])
	}
	// Select reads only elements whose slots all lie in [first, end).
	for from, to := len(v.counts)+v.first, len(v.counts)+v.end; v.hasExtremes && from < to; {
		from, to = (from+1)/2, to/2
		for k := from; k < to; k++ {
			v.extremes[k] = v.extremes[2*k]
			v.extremes[k].add(&v.extremes[2*k+1])
		}
	}
}

// Used returns the range of slots outside which all are empty.
func (v *Vectors) Used() (from, to int) { return v.first, v.end }

// Count returns the number of values in the slots [from, to).
func (v *Vectors) Count(from, to int) uint64 {
	if from, to = max(from, v.first), min(to, v.end); from >= to {
		return 0
	}
	if !v.isCumulative {
		v.accumulate()
	}
	return v.counts[to] - v.counts[from]
}

// Select merges the slots in [from, to), and returns their number of values. Unless that is 0, the
// methods below then describe these values.
func (v *Vectors) Select(from, to int) uint64 {
	count, r := v.Count(from, to), &v.selected
	from, to = max(from, v.first), min(to, v.end)
	if count == 0 || v.countsOnly {
		return count
	}
	r.ranges, r.count, v.sum = r.ranges[:0], count, v.sums[to].minus(&v.sums[from])
	for i := range v.columns {
		if c := &v.columns[i]; c.counts[to] > c.counts[from] {
			r.ranges = append(r.ranges, valueRange{c.low, c.high, c.counts[to] - c.counts[from]})
		}
	}
	var e slotExtremes
	e.min.value, e.max.value = r.outermostEdges()
	for from, to = len(v.counts)+from, len(v.counts)+to; v.hasExtremes && from < to; from, to = (from+1)/2, to/2 {
		if from%2 == 1 {
			e.add(&v.extremes[from])
		}
		if to%2 == 1 {
			e.add(&v.extremes[to-1])
		}
	}
	r.min, r.max = e.min, e.max
	return count
}

// MergeInto adds the selected values to an accumulator.
func (v *Vectors) MergeInto(a *Accumulator) {
	var sum exactSum
	copy(sum[shortSumFirstLimb:], v.sum[:])
	a.mutableLayers().addRangesAndSum(&v.selected, &sum)
}

// AtMost returns the exact number of selected values up to an edge, or false if the edge cuts a bucket.
func (v *Vectors) AtMost(edge float64) (count uint64, ok bool) {
	for _, x := range v.selected.ranges {
		if x.low >= edge {
			break
		}
		count += x.count
		if x.high > edge {
			return 0, false
		}
	}
	return count, true
}

// Quantile is Sketch.Quantile for the selected values. It returns false if they have overlapping
// buckets, or extremes from their senders.
func (v *Vectors) Quantile(q float64) (Estimate, bool) {
	r := &v.selected
	v.model.bins = v.model.bins[:0]
	for i, x := range r.ranges {
		if v.hasExtremes || i > 0 && x.low < r.ranges[i-1].high || x.isZeroBucket() || !isFinite(x.low) && !isFinite(x.high) {
			return Estimate{}, false
		}
		from, to := assumedFiniteEnds(x.low, x.high)
		v.model.add(binDistribution{from: from, to: to, count: x.count})
	}
	return v.model.estimateAtRank(quantile(disjointRanges{r}, r.count, q), float64(q*float64(r.count))), true
}

// disjointRanges gives the intervals of order statistics, but no estimates within them.
type disjointRanges struct{ *rangeSet }

func (d disjointRanges) orderStat(r uint64) orderStat {
	at := 0
	for ; r > d.ranges[at].count; at++ {
		r -= d.ranges[at].count
	}
	x := d.ranges[at]
	a := orderStat{lower: edgeToNumber(x.low), upper: edgeToNumber(x.high), lowerIsExclusive: isFinite(x.low)}
	a.openBelow, a.openAbove = !isFinite(x.low) && a.lower != a.upper, !isFinite(x.high) && a.lower != a.upper
	return a
}

// Sum returns the estimate of Profile.Sum for the selected values. It returns false if that needs
// exact bounds, because the senders' sum lies at an end of its interval.
func (v *Vectors) Sum() (sum float64, ok bool) {
	// An exact minimum replaces the least upper end, and an exact maximum the greatest lower end.
	var lower, upper, size float64
	r, leastHigh, greatestLow := &v.selected, math.Inf(1), math.Inf(-1)
	for _, x := range r.ranges {
		low, high, n := x.low, x.high, float64(x.count)
		if v.hasExtremes {
			low, high, _ = r.clip(x)
		}
		lower, upper = lower+n*low, upper+n*high
		if low < 0 && isFinite(low) {
			size -= n * low
		}
		if high < 0 {
			size -= n * high
		}
		greatestLow = low
		if high < leastHigh {
			leastHigh = high
		}
	}
	if r.min.isExact {
		upper, size = upper+r.min.value-leastHigh, size+math.Abs(leastHigh)
	}
	if r.max.isExact {
		lower += r.max.value - greatestLow
	}
	sum = v.sum.roundDown()
	margin := (sum + size) * 0x1p-32 // far above the rounding errors of the bounds
	return sum, lower < sum-margin && sum+margin < upper && sum < maxSafeInt
}

// shortSum holds the limbs of a non-negative exactSum from 2^-114 to 2^142.
type shortSum [4]uint64

const shortSumFirstLimb = 15

func (s *shortSum) add(o *shortSum) {
	carry := uint64(0)
	for i := range s {
		s[i], carry = bits.Add64(s[i], o[i], carry)
	}
}

func (s *shortSum) minus(o *shortSum) (d shortSum) {
	borrow := uint64(0)
	for i := range s {
		d[i], borrow = bits.Sub64(s[i], o[i], borrow)
	}
	return d
}

// roundDown returns the greatest float64 that is at most s.
func (s *shortSum) roundDown() float64 {
	top := len(s) - 1
	for top > 0 && s[top] == 0 {
		top--
	}
	zeros := bits.LeadingZeros64(s[top])
	leading := s[top] << zeros
	if top > 0 {
		leading |= s[top-1] >> (64 - zeros)
	}
	const dropped = 64 - 53
	exponent := 64*(shortSumFirstLimb+top) + unitExponent - zeros + dropped
	return float64(leading>>dropped) * math.Float64frombits(uint64(1023+exponent)<<52)
}
