package stream

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// inBuckets returns a point with explicit buckets, given as alternating counts and edges.
func inBuckets(numbers ...float64) Point {
	h := new(sketch.Explicit)
	for i, v := range numbers {
		if i%2 == 0 {
			h.Counts = append(h.Counts, uint64(v))
		} else {
			h.Edges = append(h.Edges, v)
		}
	}
	return Point{Explicit: h}
}

func (p Point) withSum(sum float64) Point {
	p.Histogram.Sum = &sum
	if p.Explicit != nil {
		p.Explicit.Sum = &sum
	}
	return p
}

func (p Point) cumulativeAt(seconds float64) Point {
	p.Start, p.At, p.Cumulative = at(-60), at(seconds), true
	return p
}

func (p Point) scrapedAt(seconds float64) Point {
	p.At, p.Cumulative, p.Replica = at(seconds), true, 11
	return p
}

func mustHistogram(t *testing.T, p Point) histogram {
	t.Helper()
	c, err := newHistogram(p)
	if err != nil {
		t.Fatalf("newHistogram(%+v) = %v", p, err)
	}
	return c
}

// difference describes the values that later adds to earlier.
func difference(t *testing.T, earlier, later Point) string {
	t.Helper()
	d, ok := mustHistogram(t, later).minus(mustHistogram(t, earlier))
	if !ok {
		return "decrease"
	}
	var parts []string
	for i, n := range d.explicitBuckets.counts {
		if n > 0 {
			low, high := d.explicitBuckets.bucketEdges(i)
			parts = append(parts, fmt.Sprintf("%d in (%v, %v]", n, low, high))
		}
	}
	if d.zeroCount > 0 {
		parts = append(parts, fmt.Sprintf("%d up to %.6g", d.zeroCount, d.zeroThreshold))
	}
	for _, b := range d.positiveBins {
		low, high := binEdges(b.Index, d.scale)
		parts = append(parts, fmt.Sprintf("%d in bin (%.6g, %.6g]", b.Count, low, high))
	}
	if isKnown(d.sum) {
		parts = append(parts, fmt.Sprint("sum ", d.sum))
	}
	return strings.Join(parts, ", ")
}

func TestHistogram_Minus(t *testing.T) {
	f := func(name string, earlier, later Point, want string) {
		t.Helper()
		if got := difference(t, earlier, later); got != want {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}
	b := inBuckets
	f("one layout", b(1, 10, 2, 20, 3), b(2, 10, 2, 20, 5), "1 in (-Inf, 10], 2 in (20, +Inf]")
	f("an edge less", b(1, 10, 2, 20, 3, 30, 0), b(1, 10, 7, 30, 0), "2 in (10, 30]")
	f("an edge more", b(1, 10, 5, 30, 0), b(1, 10, 3, 20, 4, 30, 0), "2 in (10, 30]")
	f("new edges in an empty bucket", b(1, 10, 0), b(1, 10, 3, 20, 4, 30, 0), "3 in (10, 20], 4 in (20, 30]")
	f("no shared edge", b(5), b(0, 10, 3, 20, 4, 30, 0), "2 in (10, 30]")
	f("an empty point", b(0), b(0, 10, 3, 20, 0), "3 in (10, 20]")
	f("fewer values", b(1, 10, 2), b(1, 10, 1), "decrease")
	f("fewer up to an edge", b(0, 10, 5, 20, 0), b(0, 20, 70, 30, 0), "decrease")
	f("fewer in a bucket", b(1, 10, 5, 20, 0), b(9, 10, 4, 20, 0), "decrease")
	f("a value that was scraped in too high a bucket", b(50, 10, 50, 20, 9, 30, 0), b(53, 10, 49, 20, 10, 30, 1), "3 in (-Inf, 30], 1 in (30, +Inf]")
	f("the same in the last bucket", b(50, 10, 1), b(53, 10, 0), "2 in (-Inf, 10]")

	e := func(counts ...uint64) Point { return Point{Histogram: withBinCounts(counts...)} }
	f("to explicit", e(1, 2), b(0, 1, 4, 2.5, 1, 5, 0), "2 in (1, 5]")
	f("to exponential", b(0, 1, 3, 5, 0), e(1, 2, 4), "4 in (1, 8]")
	f("to exponential, and fewer", b(0, 1, 3, 5, 0), e(1, 1), "decrease")

	f("sums", b(1).withSum(1.5), b(3).withSum(5), "2 in (-Inf, +Inf], sum 3.5")
	f("exponential sums", e(1).withSum(1.5), e(2).withSum(3), "1 in bin (1, 2], sum 1.5")
	f("no sum before", e(1), e(2).withSum(3), "1 in bin (1, 2]")
	f("no values before", e(), e(2).withSum(3), "2 in bin (1, 2], sum 3")
	f("a sum that is no number", e(1).withSum(1.5), e(2).withSum(math.NaN()), "1 in bin (1, 2]")
	f("a sum that overflows", e(1).withSum(-math.MaxFloat64), e(2).withSum(math.MaxFloat64), "1 in bin (1, 2]")

	z := func(scale int, threshold float64, zeros uint64, counts ...uint64) Point {
		h := withBinCounts(counts...)
		h.Scale, h.ZeroThreshold, h.Zeros = scale, threshold, zeros
		return Point{Histogram: h}
	}
	f("only zeros before", z(0, 0, 1), z(1, 0, 1, 2), "2 in bin (1, 1.41421]")
	f("the default threshold", z(0, 0x1p-128, 1), z(0, 0x1p-128, 3), "2 up to 0")
	f("a threshold inside a bin", z(0, 1.5, 1, 1), z(0, 1.5, 2, 3), "1 up to 1.5, 2 in bin (1, 2]")
	f("raised to an edge", z(1, 0x1p-128, 1, 5, 5), z(1, math.Sqrt2, 7, 0, 7), "1 up to 1.41421, 2 in bin (1.41421, 2]")
	f("raised, and a coarser scale", z(1, 0, 1, 5, 5), z(0, math.Sqrt2, 7, 7), "1 up to 1.41421, 2 in bin (1, 2]")
	f("raised into a bin", z(0, 0, 0, 5, 1), z(0, 1.5, 3, 4, 2), "2 up to 2, 1 in bin (2, 4]")
	f("raised, and fewer", z(0, 0, 1, 5), z(0, 2, 5, 0, 9), "decrease")
	f("back at its default after a reset", z(0, 2, 6, 0, 9), z(0, 0, 0, 1, 20), "decrease")
}

func TestScraped_KeepsTheFinerOfEqualPoints(t *testing.T) {
	m := testStream{t: t}
	upper := func(s *sketch.Sketch) float64 { return s.Quantile(1).Upper.Float64() }
	m.send(inBuckets(5, 20, 0).scrapedAt(0), Baseline, 0)
	// the same scrape, now with all its buckets
	m.send(inBuckets(2, 10, 3, 20, 0).withSum(50).scrapedAt(0), Repeated, 0)
	whole := m.checkpoint
	m.send(inBuckets(5).scrapedAt(15), Repeated, 0)
	if !bytes.Equal(m.checkpoint, whole) {
		t.Errorf("a partial scrape without new values has changed the checkpoint")
	}
	if s := m.send(inBuckets(3, 10, 3, 20, 0).scrapedAt(30), Counted, 1); upper(s) != 10 {
		t.Errorf("the new value is up to %v, want 10", upper(s))
	}
	m.send(inBuckets(1, 10, 0, 20, 1).scrapedAt(45), Counted, 2) // a restart
}

// An idle stream stores a sum that its checkpoint lacks, so that its next values have a sum too.
func TestCumulative_GainsASum(t *testing.T) {
	m := testStream{t: t}
	p := Point{Histogram: withBinCounts(2)}
	m.send(p.cumulativeAt(0), Counted, 2)
	m.send(p.withSum(3).cumulativeAt(10), Repeated, 0)
	if runs, err := decodeProcessStates(m.body()); err != nil || runs[0].lastHistogram.sum != 3 {
		t.Errorf("checkpoint %x, %v, want it with the sum 3", m.checkpoint, err)
	}
}

func TestNext_RejectsInvalidBuckets(t *testing.T) {
	for name, p := range map[string]Point{
		"no counts":              {Explicit: new(sketch.Explicit)},
		"a count too few":        inBuckets(1, 10),
		"descending edges":       inBuckets(1, 10, 0, 5, 0),
		"equal edges":            inBuckets(1, 10, 0, 10, 0),
		"an infinite edge":       inBuckets(1, math.Inf(1), 0),
		"an edge that is NaN":    inBuckets(1, math.NaN(), 0),
		"counts that overflow":   inBuckets(0x1p63, 1, 0x1p63),
		"an infinite threshold":  {Histogram: sketch.Exponential{Zeros: 1, ZeroThreshold: math.Inf(1)}},
		"a threshold that's NaN": {Histogram: sketch.Exponential{Zeros: 1, ZeroThreshold: math.NaN()}},
	} {
		p.At = at(0)
		for _, p := range []Point{p, p.cumulativeAt(0), p.scrapedAt(0)} {
			wantRejected(t, name, nil, p)
		}
	}
}

// layeredCheckpoints pins two bodies without a layout: with explicit buckets, and with a zero threshold.
var layeredCheckpoints = []string{
	"21" + "e807" + "64" + "00" + "9f" + "4004000000000000" + "04" + "01" + "0f03" + "00" + "050a" + "ac02" + "190a" + "00" + "0110" + "02",
	"31" + "cc08" + "00" + "000000000000000b" + "00" + "9e" + "4004000000000000" + "0e" + "010a" + "03" + "00" + "01" + "00" + "05",
}

func TestCheckpoint_LayeredBodiesArePinned(t *testing.T) {
	explicit := inBuckets(1, -1.5, 0, 0, 0, 0.005, 300, 0.025, 0, 7, 0, 10000, 2).withSum(2.5)
	explicit.Start = 1000
	threshold := Point{Replica: 11, Histogram: sketch.Exponential{Scale: 3, Zeros: 3, ZeroThreshold: 0.001, Positive: withBinCounts(5).Positive}}.withSum(2.5)
	for i, p := range []Point{explicit, threshold} {
		p.At, p.Cumulative = 1100, true
		_, body := Split(checkpointAfter(t, p))
		body = withoutLayout(body)
		if got := hex.EncodeToString(body); got != layeredCheckpoints[i] || Check(body) != nil {
			t.Errorf("checkpoint %s, %v, want %s", got, Check(body), layeredCheckpoints[i])
		}
	}
}

func TestDecimal_RoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		v := withoutNegativeZero(rapid.Float64().Draw(t, "v"))
		r := newDecoder(appendDecimal(nil, v))
		if got := r.readDecimal(); got != v || r.Done() != nil {
			t.Errorf("decimal = %v, %v, want %v", got, r.Err, v)
		}
	})
	// non-canonical or out of range: 10e0, -0, 0e1, 1e309, 1e-328
	for _, other := range []string{"0a00", "0001", "0004", "01d409", "019e0a"} {
		b, _ := hex.DecodeString(other)
		r := newDecoder(b)
		r.readDecimal()
		if r.Err == nil {
			t.Errorf("decimal reads %s", other)
		}
	}
}

func TestDecimal_FastPathMatchesStrconv(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		digits := rapid.Uint64Range(0, 1e17).Draw(t, "digits") / uint64(math.Pow10(rapid.IntRange(0, 17).Draw(t, "cut")))
		text := fmt.Sprintf("%de%d", digits, rapid.IntRange(-16, 16).Draw(t, "exponent"))
		v, err := strconv.ParseFloat(text, 64)
		if err != nil {
			t.Fatal(err)
		}
		wantDigits, wantExponent := formatDecimal(v)
		if got, exponent, ok := toDecimalFastPath(v); ok && (got != wantDigits || exponent != wantExponent) {
			t.Errorf("shortDecimal(%s) = %de%d, want %de%d", text, got, exponent, wantDigits, wantExponent)
		}
		for _, v := range []float64{v, withoutNegativeZero(-v)} {
			r := newDecoder(appendDecimal(nil, v))
			if got := r.readDecimal(); got != v || r.Done() != nil {
				t.Errorf("decimal = %v, %v, want %v", got, r.Err, v)
			}
		}
	})
}

// anyHistogram puts values into a histogram of random kind, layout and zero threshold.
func anyHistogram(t *rapid.T, values []float64) Point {
	if rapid.Bool().Draw(t, "exponential") {
		threshold := rapid.SampledFrom([]float64{0, 0, 0.3, 1, math.Sqrt2, 4, 100}).Draw(t, "threshold")
		h := histogramOf(scales.Draw(t, "scale"), slices.DeleteFunc(slices.Clone(values), func(v float64) bool { return math.Abs(v) <= threshold }))
		h.ZeroThreshold, h.Zeros, h.Min, h.Max = threshold, uint64(len(values)-len(h.Negative)-len(h.Positive)), nil, nil
		return Point{Histogram: h}
	}
	h := new(sketch.Explicit)
	for _, edge := range []float64{-10, 0, 0.25, 1, 2.5, 10, 75, 250} {
		if rapid.IntRange(0, 3).Draw(t, "edge") > 0 {
			h.Edges = append(h.Edges, edge)
		}
	}
	h.Counts = make([]uint64, len(h.Edges)+1)
	for _, v := range values {
		i, _ := slices.BinarySearch(h.Edges, v)
		h.Counts[i]++
	}
	if len(values) > 0 && rapid.Bool().Draw(t, "extremes") {
		h.Min, h.Max = new(slices.Min(values)), new(slices.Max(values))
	}
	return Point{Explicit: h}
}

// Each point of a process has a different layout, and the points arrive in random order.
func TestCumulative_AnyLayoutsCountOnceWithinTheirIntervals(t *testing.T) {
	checkAtFormats(t, func(t *rapid.T, l *leader) {
		var points []Point
		var all []float64
		for i := range rapid.IntRange(1, 8).Draw(t, "points") {
			all = append(all, values.Draw(t, "values")...)
			points = append(points, anyHistogram(t, all).cumulativeAt(float64(i)))
		}
		got := l.deliverAll(t, points)
		if got.Count() != uint64(len(all)) {
			t.Fatalf("%d values are counted, want %d", got.Count(), len(all))
		}
		// The k-th value must lie between the k-th lower bound and the k-th upper bound.
		var lower, upper []float64
		for b := range got.Bins() {
			for range b.Count {
				lower, upper = append(lower, b.Lower.Float64()), append(upper, b.Upper.Float64())
			}
		}
		slices.Sort(all)
		slices.Sort(lower)
		slices.Sort(upper)
		for i, v := range all {
			if v < lower[i] || v > upper[i] {
				t.Errorf("value %d is %v, outside %v to %v", i, v, lower[i], upper[i])
			}
		}
	}, current, fromFormat6)
}

func TestSalvage_ComparesAcrossLayouts(t *testing.T) {
	checkpoint := func(points ...Point) []byte { return checkpointAfter(t, points...) }
	for _, when := range []func(Point, float64) Point{Point.cumulativeAt, Point.scrapedAt} {
		first, refined := when(inBuckets(5), 0), when(inBuckets(2, 10, 3).withSum(60), 1)
		from, to := checkpoint(first, refined), checkpoint(first, refined, when(inBuckets(4, 10, 3).withSum(70), 10))
		f := func(checkpoint []byte, want Verdict) {
			t.Helper()
			if _, got, err := Salvage(checkpoint, from, to); got != want || err != nil {
				t.Errorf("Salvage(%x, %x, %x) = %v, %v, want %v", checkpoint, from, to, got, err, want)
			}
		}
		f(checkpoint(first), Counted)
		f(checkpoint(first, when(inBuckets(6), 5)), Conflict)
		f(checkpoint(first, when(inBuckets(8, 20, 1), 20)), Late)
	}
}
