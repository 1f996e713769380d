package stream

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// histogramOf puts values into a histogram, as an SDK does.
func histogramOf(scale int, values []float64) sketch.Exponential {
	h := sketch.Exponential{Scale: scale}
	for _, v := range values {
		if v == 0 {
			h.Zeros++
			continue
		}
		side := &h.Positive
		if v < 0 {
			side = &h.Negative
		}
		i := int32(math.Ceil(math.Ldexp(math.Log2(math.Abs(v)), scale))) - 1
		*side = append(*side, sketch.ExponentialBin{Index: i, Count: 1})
	}
	if len(values) > 0 {
		least, greatest := slices.Min(values), slices.Max(values)
		h.Min, h.Max = &least, &greatest
	}
	return h
}

// checkEqualsValues checks that got, the merge of all counted points, equals one histogram of all
// values.
func checkEqualsValues(t *rapid.T, got *sketch.Sketch, values []float64, coarsest int) {
	if got.Cap() < min(coarsest, sketch.MaxPrecision) {
		t.Errorf("cap %d, but no point is coarser than %d", got.Cap(), coarsest)
	}
	want, err := histogramOf(got.Cap(), values).Sketch(sketch.MaxPrecision)
	if err != nil {
		t.Fatal(err)
	}
	if got.Count() != want.Count() || got.Min() != want.Min() || got.Max() != want.Max() {
		t.Errorf("%d values from %v to %v, want %d from %v to %v", got.Count(), got.Min(), got.Max(), want.Count(), want.Min(), want.Max())
	}
	counts := func(s *sketch.Sketch) (n []uint64) {
		for b := range s.Bins() {
			n = append(n, b.Count)
		}
		return n
	}
	if !slices.Equal(counts(got), counts(want)) {
		t.Errorf("bins of %v values, want %v", counts(got), counts(want))
	}
	// If the k-th value lies in the bin of rank k, every quantile lies in its interval.
	slices.Sort(values)
	rest := values
	for b := range got.Bins() {
		for _, v := range rest[:min(b.Count, uint64(len(rest)))] {
			if n, _ := sketch.Float(v); n.Cmp(b.Lower) < 0 || n.Cmp(b.Upper) > 0 {
				t.Errorf("%v is outside its bin, %v to %v", v, b.Lower, b.Upper)
			}
		}
		rest = rest[min(b.Count, uint64(len(rest))):]
	}
}

var (
	scales = rapid.IntRange(-3, 20)
	values = rapid.SliceOfN(rapid.Custom(func(t *rapid.T) float64 {
		return float64(rapid.IntRange(-200, 2000).Draw(t, "quarters")) / 4
	}), 0, 10)
)

// leader ingests requests as package receiver does, and merges the counted values.
type leader struct {
	*fakeStore
	monitor Monitor

	// After oldRequests requests, makeOld rewrites the store as an old cluster format would have left it.
	oldRequests int
	makeOld     func(ids []Identity)
	ids         []Identity // of all requests so far

	counted  *sketch.Sketch
	verdicts []Verdict
}

// A property may begin with checkpoints of an old cluster format. Format 6 is the last one without evidence.
const (
	current     = "current format"
	fromFormat1 = "upgrade from format 1"
	fromFormat6 = "upgrade from format 6"
)

// checkAtFormats checks a property with a new leader for each of the beginnings.
func checkAtFormats(t *testing.T, property func(*rapid.T, *leader), formats ...string) {
	for _, format := range formats {
		t.Run(format, rapid.MakeCheck(func(t *rapid.T) {
			l := &leader{fakeStore: newFakeStore(t), counted: sketch.New(sketch.MaxPrecision)}
			l.hasArrived = l.monitor.HasArrived

			switch format {
			case fromFormat1:
				l.makeOld = l.rewriteInFormat1
			case fromFormat6:
				l.makeOld = l.rewriteInFormat6
			}
			if l.makeOld != nil {
				l.oldRequests = rapid.IntRange(1, 8).Draw(t, "requests before the upgrade")
			}
			property(t, l)
		}))
	}
}

// ingest commits one request with points of one stream.
func (l *leader) ingest(id Identity, points ...Point) {
	if l.makeOld != nil && len(l.ids) == l.oldRequests {
		l.makeOld(l.ids)
	}
	l.ids = append(l.ids, id)

	for i := range points {
		l.monitor.RecordArrival(&id, &points[i])
	}
	results, err := l.applyRequest(id, points...)
	if err != nil {
		l.t.Fatalf("%+v: %v", points, err)
	}

	for i, r := range results {
		if r.Confirmed != nil {
			l.counted.Merge(r.Confirmed.Values)
		}

		switch {
		case errors.Is(r.Invalid, errForgotten):
		case r.Invalid != nil:
			l.t.Fatalf("%+v: %v", points[i], r.Invalid)
		case r.Verdict == Concurrent:
			l.ingest(id.SideStream(r.SideStream), points[i])
		default:
			l.record(r.Verdict, r.NewValues)
		}
	}
}

func (l *leader) record(verdict Verdict, adds *sketch.Sketch) {
	l.verdicts = append(l.verdicts, verdict)
	if adds != nil {
		l.counted.Merge(adds)
	}
}

// otlpIdentity returns the identity of an OTLP point. A cumulative stream has other hashes for each start time.
func otlpIdentity(p Point) Identity {
	if !p.Cumulative {
		return deltaIdentity()
	}

	seconds := uint32(p.Start / 1e9)
	id := identityOf(fmt.Sprintf("%x", seconds), 1)
	id.LegacyKey = Key{1}
	id.Group = seconds
	return id
}

// deliverShuffled ingests OTLP points in random order, with some duplicates. Adjacent points of a
// stream may share a request.
func (l *leader) deliverShuffled(t *rapid.T, points []Point) {
	sent := rapid.Permutation(points).Draw(t, "order")
	for _, p := range rapid.SliceOfN(rapid.SampledFrom(points), 0, 5).Draw(t, "repeats") {
		sent = slices.Insert(sent, rapid.IntRange(0, len(sent)).Draw(t, "position"), p)
	}

	for len(sent) > 0 {
		id, n := otlpIdentity(sent[0]), 1
		for n < len(sent) && otlpIdentity(sent[n]).Key == id.Key && rapid.Bool().Draw(t, "same request") {
			n++
		}
		l.ingest(id, sent[:n]...)
		sent = sent[n:]
	}
}

// deliverAll is deliverShuffled for points that must cause no loss. It returns the counted values.
func (l *leader) deliverAll(t *rapid.T, points []Point) *sketch.Sketch {
	l.deliverShuffled(t, points)
	if slices.Contains(l.verdicts, Conflict) || slices.Contains(l.verdicts, Baseline) {
		t.Fatalf("the verdicts are %v, want no conflict and no baseline", l.verdicts)
	}
	return l.counted
}

// countsByBin returns the counted values in the first n bins of withBinCounts.
func (l *leader) countsByBin(n int) []uint64 {
	counts := make([]uint64, n)
	for b := range l.counted.Bins() {
		middle := (b.Lower.Float64() + b.Upper.Float64()) / 2
		counts[int(math.Log2(middle))] += b.Count
	}
	return counts
}

// inBin returns the bin counts of a histogram whose n values are all in one bin.
func inBin(bin int, n uint64) []uint64 { return append(make([]uint64, bin), n) }

func TestDelta_AnySplitInAnyOrderGivesTheSum(t *testing.T) {
	checkAtFormats(t, func(t *rapid.T, l *leader) {
		var points []Point
		var all []float64
		coarsest, now := maxScale, at(-3600)
		for range rapid.IntRange(1, 3*numUnmergedPoints).Draw(t, "points") {
			some, scale := values.Draw(t, "values"), scales.Draw(t, "scale")
			start := now + rapid.SampledFrom([]int64{0, 1, 5e9}).Draw(t, "gap")
			now = start + rapid.SampledFrom([]int64{1, 1e10}).Draw(t, "length")

			points = append(points, Point{Start: start, At: now, Histogram: histogramOf(scale, some)})
			all = append(all, some...)
			coarsest = min(coarsest, scale)
		}
		checkEqualsValues(t, l.deliverAll(t, points), all, coarsest)
	}, current, fromFormat1, fromFormat6)
}

// Jobs that share an identity have overlapping intervals, or equal intervals with other content. While
// the checkpoint keeps all intervals separate, it tells each job from a retry.
func TestDelta_AnyFewOverlappingJobsCountOnce(t *testing.T) {
	checkAtFormats(t, func(t *rapid.T, l *leader) {
		// Points with one start and different ends may overlap in their values too, and are a conflict.
		lengths := rapid.SliceOfN(rapid.IntRange(1, 4), 6, 6).Draw(t, "lengths")

		var points []Point
		for i := range rapid.IntRange(1, numUnmergedPoints).Draw(t, "points") {
			start := rapid.IntRange(0, len(lengths)-1).Draw(t, "start")
			points = append(points, deltaPoint(float64(start), float64(start+lengths[start]), inBin(i, 1)...))
		}

		l.deliverAll(t, points)
		if got := l.countsByBin(len(points)); slices.Min(got) != 1 || slices.Max(got) != 1 {
			t.Errorf("the points are counted %v times, want once each", got)
		}
	}, current)
}

// With more jobs, a point may be mistaken for a retry, as docs/counts.md states.
func TestDelta_AnyIntervalsCountAtMostOnce(t *testing.T) {
	checkAtFormats(t, func(t *rapid.T, l *leader) {
		var points []Point
		for i := range rapid.IntRange(1, 40).Draw(t, "points") {
			start := rapid.IntRange(0, 30).Draw(t, "start")
			end := start + rapid.IntRange(0, 3).Draw(t, "length")
			points = append(points, deltaPoint(float64(start), float64(end), inBin(i, 1)...))
		}

		l.deliverShuffled(t, points)
		l.deliverShuffled(t, points)
		if got := l.countsByBin(len(points)); slices.Max(got) != 1 {
			t.Errorf("the points are counted %v times, want some once, and none twice", got)
		}
	}, current, fromFormat1, fromFormat6)
}

// Processes that share an identity, in sequence or concurrently, repeat all their values in every
// point, at random scales.
func TestCumulative_AnyPointsInAnyOrderGiveTheSum(t *testing.T) {
	checkAtFormats(t, func(t *rapid.T, l *leader) {
		var points []Point
		var all []float64
		coarsest := maxScale
		for i := range rapid.IntRange(1, 4).Draw(t, "processes") {
			start := at(float64(-500 + i*rapid.SampledFrom([]int{1, 100}).Draw(t, "apart")))
			now := start
			var own []float64
			for range rapid.IntRange(1, 6).Draw(t, "points") {
				own = append(own, values.Draw(t, "values")...)
				scale := scales.Draw(t, "scale")
				coarsest = min(coarsest, scale)
				now += 1e10
				points = append(points, Point{Start: start, At: now, Cumulative: true, Histogram: histogramOf(scale, own)})
			}
			all = append(all, own...)
		}
		checkEqualsValues(t, l.deliverAll(t, points), all, coarsest)
	}, current, fromFormat1, fromFormat6)
}

// modelSender is a process that is scraped, or exports by OTLP, every 15 s from time 0 on.
type modelSender struct {
	replica uint64 // 0 for OTLP
	start   int64  // 0 if its points have no start time
}

var modelSenders = rapid.Custom(func(t *rapid.T) modelSender {
	return modelSender{
		replica: rapid.Uint64Range(0, 1).Draw(t, "replica"),
		start:   rapid.SampledFrom([]int64{0, at(-60), at(-3600)}).Draw(t, "start"),
	}
})

func (s modelSender) point(scrape int, counts []uint64) Point {
	p := scrapedBy(s.replica, float64(15*scrape), counts...)
	p.Start = s.start
	return p
}

// beginsWithBaseline reports whether the sender's first scrape lacks a recent start time.
func (s modelSender) beginsWithBaseline() bool { return s.start != at(-60) }

// The label sets of one metric name appear at any time, and arrive in any order within a scrape.
// Only the baselines that docs/counts.md states are left out.
func TestFirstPoint_AnyNewSeriesCountsButNoOldValues(t *testing.T) {
	type series struct {
		appearsAt, relabelledAt int // numbers of scrapes
		bin                     int
		total                   uint64
	}
	const scrapes, never = 8, math.MaxInt

	checkAtFormats(t, func(t *rapid.T, l *leader) {
		sender := modelSenders.Draw(t, "sender")

		// A new series is a baseline if it contains one that has stopped. So series share a bin only if
		// none is relabelled.
		sharesBin := rapid.Bool().Draw(t, "shares a bin")
		all := make([]*series, rapid.IntRange(1, 5).Draw(t, "series"))
		for i := range all {
			s := &series{relabelledAt: never}
			if i > 0 {
				s.appearsAt = rapid.IntRange(0, scrapes-2).Draw(t, "appears at")
			}
			if !sharesBin {
				s.bin = i
				s.relabelledAt = s.appearsAt + rapid.IntRange(1, scrapes).Draw(t, "relabelled after")
			}
			all[i] = s
		}

		want := make([]uint64, len(all))
		for scrape := range scrapes {
			for _, s := range rapid.Permutation(all).Draw(t, "order") {
				if scrape < s.appearsAt {
					continue
				}

				n := rapid.Uint64Range(0, 20).Draw(t, "new values")
				isBaseline := scrape == 0 && sender.beginsWithBaseline() || scrape == s.relabelledAt && s.total > 0
				if !isBaseline {
					want[s.bin] += n
				}
				s.total += n

				// A Monitor reads only the last eight bytes of a key, so the number must lie in those.
				id := scrapedIdentity(fmt.Sprintf("%t%d", scrape >= s.relabelledAt, slices.Index(all, s)))
				for range rapid.IntRange(1, 2).Draw(t, "attempts") {
					l.ingest(id, sender.point(scrape, inBin(s.bin, s.total)))
				}
			}
		}

		if got := l.countsByBin(len(want)); !slices.Equal(got, want) {
			t.Errorf("the bins have %v values, want %v", got, want)
		}
	}, current)
}

// A stream is evicted at any time, and its sender repeats any earlier points. A cumulative stream then
// loses its next point as a baseline, and a delta stream loses nothing.
func TestFirstPoint_AnyEvictionCountsNothingTwice(t *testing.T) {
	checkAtFormats(t, func(t *rapid.T, l *leader) {
		sender := modelSenders.Draw(t, "sender")
		isDelta := rapid.Bool().Draw(t, "delta")
		id := scrapedIdentity("a")
		if isDelta {
			id = deltaIdentity()
		}

		// Each point has one new value, in a bin of its own.
		var sent []Point
		want := make([]uint64, rapid.IntRange(1, 12).Draw(t, "points"))
		isBaseline := sender.beginsWithBaseline()
		for i := range want {
			p := sender.point(i, slices.Repeat([]uint64{1}, i+1))
			if isDelta {
				p = deltaPoint(float64(15*i-15), float64(15*i), inBin(i, 1)...)
			}
			if isDelta || !isBaseline {
				want[i] = 1
			}
			l.ingest(id, p)
			sent = append(sent, p)

			isBaseline = rapid.IntRange(0, 2).Draw(t, "eviction") == 0
			if isBaseline {
				l.forget(id)
			}
			if isBaseline && rapid.Bool().Draw(t, "last stream of its sender") {
				delete(l.values, SenderKey(id.Sender.ID))
			}

			for _, p := range rapid.SliceOfN(rapid.SampledFrom(sent), 0, 3).Draw(t, "repeats") {
				l.ingest(id, p)
			}
		}

		if got := l.countsByBin(len(want)); !slices.Equal(got, want) {
			t.Errorf("the points are counted %v times, want %v", got, want)
		}
	}, current, fromFormat6)
}
