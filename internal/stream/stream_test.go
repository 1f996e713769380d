package stream

import (
	"bytes"
	"encoding/hex"
	"math"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// noon is the current time in the tests.
var noon = time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)

// at returns the time the given number of seconds after noon, in Unix nanoseconds.
func at(seconds float64) int64 { return noon.UnixNano() + int64(seconds*1e9) }

// withBinCounts returns a histogram of scale 0 with the given counts in consecutive bins from index
// 0.
func withBinCounts(counts ...uint64) sketch.Exponential {
	h := sketch.Exponential{}
	for i, n := range counts {
		h.Positive = append(h.Positive, sketch.ExponentialBin{Index: int32(i), Count: n})
	}
	return h
}

// testStream applies points to one stream with Next, and keeps its checkpoint.
type testStream struct {
	t          testing.TB
	checkpoint []byte
}

// send applies a point, and checks its verdict and the number of values added.
func (m *testStream) send(p Point, want Verdict, count uint64) *sketch.Sketch {
	m.t.Helper()
	before := bytes.Clone(m.checkpoint)
	adds, next, verdict, err := Next(m.checkpoint, p, noon)
	if err != nil {
		m.t.Fatalf("%+v: %v", p, err)
	}
	if !bytes.Equal(before, m.checkpoint) {
		m.t.Errorf("%+v: Next modified the checkpoint that it was given", p)
	}
	m.checkpoint = next
	got := uint64(0)
	if adds != nil {
		got = adds.Count()
	}
	if verdict != want || got != count || (adds != nil) != (verdict == Counted) {
		m.t.Errorf("(%d, %d] of %v: %s, %d values, want %s, %d", (p.Start-at(0))/1e9, (p.At-at(0))/1e9, p.Histogram, verdict, got, want, count)
	}
	return adds
}

func TestDelta_EachIntervalCountsOnce(t *testing.T) {
	m := testStream{t: t}
	f := func(start, end float64, want Verdict, count uint64) {
		t.Helper()
		m.send(Point{Start: at(start), At: at(end), Histogram: withBinCounts(2)}, want, count)
	}
	f(0, 10, Counted, 2)
	f(0, 10, Repeated, 0)
	f(20, 30, Counted, 2)
	f(10, 20, Counted, 2) // arrives after a later point
	f(10, 20, Repeated, 0)
	f(25, 35, Conflict, 0)
	f(-5, 5, Conflict, 0)
	f(-5, 40, Conflict, 0)
	f(30, 40, Counted, 2)
	f(-10, 0, Counted, 2)
	if len(m.checkpoint) > 20 {
		t.Errorf("%d bytes for time without gaps", len(m.checkpoint))
	}
}

func TestDelta_PointWithoutStartCoversOneInstant(t *testing.T) {
	m := testStream{t: t}
	v := sketch.Int(math.MaxInt64)
	for _, p := range []Point{{At: at(1), Value: &v}, {At: at(2), Value: &v}, {At: at(3), Start: at(3), Value: &v}} {
		s := m.send(p, Counted, 1)
		if s.Min() != v || s.Max() != v || !s.ExactExtremes() {
			t.Errorf("%v became %v to %v", v, s.Min(), s.Max())
		}
		m.send(p, Repeated, 0)
	}
}

func TestDelta_MergesOldestIntervalsAtTheLimit(t *testing.T) {
	m := testStream{t: t}
	p := func(i int) Point {
		return Point{Start: at(float64(10*i) - 9000), At: at(float64(10*i) - 8995), Histogram: withBinCounts(1)}
	}
	for i := range 10 * maxIntervals {
		m.send(p(i), Counted, 1)
	}
	if len(m.checkpoint) > 13*maxIntervals {
		t.Errorf("%d bytes for %d intervals", len(m.checkpoint), maxIntervals)
	}
	m.send(p(10*maxIntervals-1), Repeated, 0)
	m.send(p(9*maxIntervals+1), Repeated, 0)
	m.send(p(9*maxIntervals-1), Conflict, 0)
	m.send(p(0), Conflict, 0)
	gap := p(9*maxIntervals + 1)
	gap.Start, gap.At = gap.At, gap.At+1e9
	m.send(gap, Counted, 1)
}

func TestCumulative_CountsTheIncrease(t *testing.T) {
	m := testStream{t: t}
	f := func(start, end float64, counts []uint64, want Verdict, count uint64) {
		t.Helper()
		m.send(Point{Start: at(start), At: at(end), Cumulative: true, Histogram: withBinCounts(counts...)}, want, count)
	}
	f(-60, 0, []uint64{1, 2}, Counted, 3)
	f(-60, 0, []uint64{1, 2}, Repeated, 0)
	f(-60, 20, []uint64{1, 5}, Counted, 3)
	f(-60, 10, []uint64{1, 4}, Late, 0)
	f(-60, 30, []uint64{1, 5}, Repeated, 0) // an unchanged point, as sent at shutdown
	// The process restarts, and the old process's last point arrives after the new process's first
	// point.
	f(40, 50, []uint64{2}, Counted, 2)
	f(-60, 35, []uint64{3, 5}, Counted, 2)
	f(40, 60, []uint64{2, 1}, Counted, 1)
	f(40, 70, []uint64{1, 2}, Conflict, 0)
	f(40, 70, []uint64{2, 2}, Counted, 1)
}

func TestCumulative_FirstPointOfAnOldStreamIsTheBaseline(t *testing.T) {
	f := func(start int64, verdict Verdict, count uint64) {
		t.Helper()
		m := testStream{t: t}
		m.send(Point{Start: start, At: at(0), Cumulative: true, Histogram: withBinCounts(5)}, verdict, count)
		m.send(Point{Start: start, At: at(1), Cumulative: true, Histogram: withBinCounts(7)}, Counted, 2)
	}
	f(at(-599), Counted, 5)
	f(at(-600), Baseline, 0)
	f(0, Baseline, 0)
}

// A process in a crash loop fills the checkpoint. Points are rejected until the old start times
// expire.
func TestCumulative_CountsAgainAfterTooManyRuns(t *testing.T) {
	m := testStream{t: t}
	f := func(start float64, want Verdict, count uint64) {
		t.Helper()
		m.send(Point{Start: at(start), At: at(start + 1), Cumulative: true, Histogram: withBinCounts(1)}, want, count)
	}
	f(-3600, Baseline, 0)
	for i := range maxStartTimes - 1 {
		f(-3595+5*float64(i), Counted, 1)
	}
	f(-3400, Conflict, 0)
	f(-10, Counted, 1)
}

func TestCumulative_DecreaseWithoutStartIsARestart(t *testing.T) {
	m := testStream{t: t}
	f := func(end float64, counts []uint64, want Verdict, count uint64) {
		t.Helper()
		m.send(Point{At: at(end), Cumulative: true, Histogram: withBinCounts(counts...)}, want, count)
	}
	f(0, []uint64{5, 5}, Baseline, 0)
	f(1, []uint64{5, 6}, Counted, 1)
	f(2, []uint64{3, 9}, Counted, 12) // the total has grown, but one bin has clearly fallen
	f(1.5, []uint64{5, 7}, Late, 0)
	f(3, []uint64{4}, Counted, 4)
}

func TestCumulative_ExtremesDescribeTheDifference(t *testing.T) {
	m := testStream{t: t}
	var all []float64
	f := func(exact bool, least, greatest float64, values ...float64) {
		t.Helper()
		all = append(all, values...)
		s := m.send(Point{Start: at(-1), At: at(float64(len(all))), Cumulative: true, Histogram: histogramOf(0, all)}, Counted, uint64(len(values)))
		if s.ExactExtremes() != exact || s.Min().Float64() != least || s.Max().Float64() != greatest {
			t.Errorf("%v: %v to %v, exact: %v, want %v to %v, %v", values, s.Min(), s.Max(), s.ExactExtremes(), least, greatest, exact)
		}
	}
	f(true, 9, 9, 9)
	f(true, 9, 9, 9, 9)
	f(true, 7, 20, 7, 20)
	f(false, 8.000000000000002, 20, 10, 17) // bounded by the lower edge of the bin, and by the maximum so far
	f(false, 7, 8, 7.5)                     // bounded by the minimum so far, and by the upper edge of the bin
	f(false, 7, 21, 7, 21)                  // the minimum is unchanged, so it may be an old value
	f(true, 6, 22, 6, 10, 22)
}

// Clusters store these bytes, so any change needs a new version byte.
func TestCheckpoint_Format1BytesArePinned(t *testing.T) {
	f := func(want string, points ...Point) {
		t.Helper()
		var checkpoint []byte
		for _, p := range points {
			_, next, _, err := Next(checkpoint, p, time.Unix(0, 2000))
			if err != nil {
				t.Fatal(err)
			}
			checkpoint = next
		}
		if got := hex.EncodeToString(checkpoint); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	f("11"+"e807"+"64"+"0a"+"01",
		Point{Start: 1000, At: 1100, Histogram: withBinCounts(1)},
		Point{At: 1111, Histogram: withBinCounts(1)})
	least, greatest := -1.5, math.Inf(1)
	f("21"+"e807"+"64"+"00"+"2d"+"bff8000000000000"+"03"+"01"+"00"+"01"+"03"+"03"+"05"+"ac02"+"00"+"05"+"01"+
		"01"+"00"+"00"+"0b"+"00"+"00"+"00",
		Point{Start: 1000, At: 1100, Cumulative: true, Histogram: sketch.Exponential{
			Scale: 2, Zeros: 3, Min: &least, Max: &greatest,
			Negative: []sketch.ExponentialBin{{Index: 0, Count: 1}},
			Positive: []sketch.ExponentialBin{{Index: 6, Count: 1}, {Index: -2, Count: 5}, {Index: -1, Count: 300}},
		}},
		Point{Start: 1001, At: 1001, Cumulative: true})
	f("21"+"00"+"dc0b"+"dd0b"+"0b"+"00"+"00"+"01"+"00"+"04"+"e807"+"f403"+"00"+"0b"+"00"+"00"+"01"+"00"+"01",
		Point{At: 1500, Cumulative: true, Histogram: withBinCounts(4)},
		Point{Start: 1000, At: 1500, Cumulative: true, Histogram: withBinCounts(1)})
	f("31"+"f810"+"9c05"+"000000000000000b"+"00"+"0b"+"00"+"00"+"01"+"00"+"05",
		Point{At: 1500, Cumulative: true, Replica: 11, Histogram: withBinCounts(4)},
		Point{At: 2168, Cumulative: true, Replica: 11, Histogram: withBinCounts(5)})
}

func TestNext_RejectsInvalidPoints(t *testing.T) {
	f := func(name string, checkpoint []byte, p Point) {
		t.Helper()
		adds, next, _, err := Next(checkpoint, p, noon)
		if err == nil || adds != nil || !bytes.Equal(next, checkpoint) {
			t.Errorf("%s: %v, %v", name, adds, err)
		}
	}
	one := func(scale int, index int32, count uint64) sketch.Exponential {
		return sketch.Exponential{Scale: scale, Positive: []sketch.ExponentialBin{{Index: index, Count: count}}}
	}
	for _, cumulative := range []bool{false, true} {
		p := func(h sketch.Exponential) Point {
			return Point{Start: at(-1), At: at(0), Cumulative: cumulative, Histogram: h}
		}
		f("scale 21", nil, p(one(21, 0, 1)))
		f("scale -12", nil, p(one(-12, 0, 1)))
		f("a bin beyond all floats", nil, p(one(0, math.MaxInt32, 1)))
		f("a bin below all floats", nil, p(one(0, math.MinInt32, 1)))
		f("too many values", nil, p(one(0, 0, math.MaxUint64)))
		overflow := one(0, 0, math.MaxUint64)
		overflow.Zeros = 2
		f("counts that overflow", nil, p(overflow))
		f("no time", nil, Point{Cumulative: cumulative, Histogram: withBinCounts(1)})
		f("a negative start", nil, Point{Start: -1, At: at(0), Cumulative: cumulative, Histogram: withBinCounts(1)})
		f("an end before the start", nil, Point{Start: at(1), At: at(0), Cumulative: cumulative, Histogram: withBinCounts(1)})
		f("the future", nil, Point{At: at(601), Cumulative: cumulative, Histogram: withBinCounts(1)})
		f("other bytes", []byte{0x12, 1, 1}, p(withBinCounts(1)))
		_, other, _, err := Next(nil, Point{At: at(0), Cumulative: !cumulative, Histogram: withBinCounts(1)}, noon)
		if err != nil {
			t.Fatal(err)
		}
		f("a checkpoint of the other kind", other, p(withBinCounts(1)))
	}
	v := sketch.Int(1)
	f("a cumulative value", nil, Point{At: at(0), Cumulative: true, Value: &v})
}

func TestCumulative_TooManyProcessesAreAConflict(t *testing.T) {
	m := testStream{t: t}
	p := func(start, end float64, n uint64) Point {
		return Point{Start: at(start), At: at(end), Cumulative: true, Histogram: withBinCounts(n)}
	}
	for i := range maxStartTimes {
		m.send(p(float64(i)-7200, float64(i)-7100, 1), Baseline, 0)
	}
	m.send(p(-7000, -6990, 1), Conflict, 0)
	m.send(p(-7200, -7000, 3), Counted, 2)
	// After half an hour, all start times but one have expired.
	m.send(p(-7200, -5000, 4), Counted, 1)
	m.send(p(-4000, -3990, 1), Counted, 1)
	if len(m.checkpoint) > 60 {
		t.Errorf("%d bytes for two processes", len(m.checkpoint))
	}
	m.send(p(-7199, -3980, 9), Baseline, 0) // this run was removed from the checkpoint
	m.send(p(-7199, -3970, 10), Counted, 1)
}

func TestCumulative_IdleStreamsAreRarelyWritten(t *testing.T) {
	m := testStream{t: t}
	f := func(seconds float64, written bool) {
		t.Helper()
		before := m.checkpoint
		m.send(Point{Start: at(-6001), At: at(seconds), Cumulative: true, Histogram: withBinCounts(1)}, Repeated, 0)
		if bytes.Equal(before, m.checkpoint) == written {
			t.Errorf("written at %v: %v, want %v", seconds, !written, written)
		}
	}
	m.send(Point{Start: at(-6001), At: at(-6000), Cumulative: true, Histogram: withBinCounts(1)}, Baseline, 0)
	f(-5900, false)
	f(-5401, false)
	f(-5400, true)
	f(-4801, false)
	f(-4800, true)
}

func TestCumulative_AJobThatRunsEveryMinuteIsCounted(t *testing.T) {
	var m testStream
	for i := range 100 {
		start := float64(60*i) - 6000
		now := noon.Add(time.Duration(60*i-5999) * time.Second)
		_, next, verdict, err := Next(m.checkpoint, Point{Start: at(start), At: at(start + 1), Cumulative: true, Histogram: withBinCounts(3)}, now)
		if err != nil || verdict != Counted {
			t.Fatalf("run %d: %s, %v", i, verdict, err)
		}
		m.checkpoint = next
	}
}
