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

// testStream applies points to one stream, each in a Session of its own at noon.
type testStream struct {
	t          testing.TB
	checkpoint []byte
}

// apply applies a point, and keeps the next checkpoint. The sender has no other streams.
func (m *testStream) apply(p Point) (Result, error) {
	m.t.Helper()
	s, id := newFakeStore(m.t), scrapedIdentity("a")
	s.now = noon
	s.values[id.Key] = m.checkpoint
	if !p.Cumulative {
		id.Group = 0
	}

	before := bytes.Clone(m.checkpoint)
	results, err := s.applyRequest(id, p)
	if !bytes.Equal(before, m.checkpoint) {
		m.t.Errorf("%+v: the Session modified the checkpoint that it was given", p)
	}
	if err != nil {
		return Result{}, err
	}
	m.checkpoint = s.values[id.Key]
	return results[0], results[0].Invalid
}

// send applies a point, and checks its verdict and the number of values added.
func (m *testStream) send(p Point, want Verdict, count uint64) *sketch.Sketch {
	m.t.Helper()
	r, err := m.apply(p)
	if err != nil {
		m.t.Fatalf("%+v: %v", p, err)
	}
	if got := countedValues(r); r.Verdict != want || got != count || (r.NewValues != nil) != (r.Verdict == Counted) {
		m.t.Errorf("(%d, %d] of %v: %s, %d values, want %s, %d", (p.Start-at(0))/1e9, (p.At-at(0))/1e9, p.Histogram, r.Verdict, got, want, count)
	}
	return r.NewValues
}

// body returns the checkpoint without its header and evidence.
func (m *testStream) body() []byte {
	_, body := Split(m.checkpoint)
	return body
}

// checkpointAfter returns the checkpoint of a stream that has received the points.
func checkpointAfter(t testing.TB, points ...Point) []byte {
	t.Helper()
	m := testStream{t: t}
	for _, p := range points {
		if _, err := m.apply(p); err != nil {
			t.Fatalf("%+v: %v", p, err)
		}
	}
	return m.checkpoint
}

// wantRejected checks that a point is an error, counts nothing, and leaves the checkpoint alone.
func wantRejected(t *testing.T, name string, checkpoint []byte, p Point) {
	t.Helper()
	m := testStream{t, checkpoint}
	if r, err := m.apply(p); err == nil || countedValues(r) != 0 || !bytes.Equal(m.checkpoint, checkpoint) {
		t.Errorf("%s: Next = %d values, %v, and leaves %x; want an error and %x", name, countedValues(r), err, m.checkpoint, checkpoint)
	}
}

func fromHex(t testing.TB, text string) []byte {
	t.Helper()
	b, err := hex.DecodeString(text)
	if err != nil {
		t.Fatal(err)
	}
	return b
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
	f(20, 35, Conflict, 0)
	f(25, 35, Concurrent, 0)
	f(-5, 5, Concurrent, 0)
	f(-5, 40, Concurrent, 0)
	f(30, 40, Counted, 2)
	f(-10, 0, Counted, 2)
	for start := 40.0; start < 500; start += 10 {
		f(start, start+10, Counted, 2)
	}
	if n := len(m.body()); n > 20+6*numUnmergedPoints {
		t.Errorf("%d bytes for time without gaps", n)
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
	if n := len(m.body()); n > 13*maxIntervals {
		t.Errorf("%d bytes for %d intervals", n, maxIntervals)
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
	byStart := map[float64]*testStream{-60: {t: t}, 40: {t: t}}
	f := func(start, end float64, counts []uint64, want Verdict, count uint64) {
		t.Helper()
		byStart[start].send(Point{Start: at(start), At: at(end), Cumulative: true, Histogram: withBinCounts(counts...)}, want, count)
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
	f(at(-600), Counted, 5)
	f(at(-601), Baseline, 0)
	f(0, Baseline, 0)
}

func TestCumulative_CheckpointOfAnotherProcessIsAConflict(t *testing.T) {
	m := testStream{t: t}
	m.send(cumulativePoint(-60, 0, 5), Counted, 5)
	m.send(cumulativePoint(-30, 10, 7), Conflict, 0)
	m.send(cumulativePoint(-60, 20, 6), Counted, 1)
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
func TestCheckpoint_BodiesArePinned(t *testing.T) {
	f := func(want string, points ...Point) {
		t.Helper()
		_, body := Split(checkpointAfter(t, points...))
		if got := hex.EncodeToString(body); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	f("12"+"d00f"+"64"+"14"+"01",
		Point{Start: 1000, At: 1100, Histogram: withBinCounts(1)},
		Point{At: 1111, Histogram: withBinCounts(1)})
	least, greatest := -1.5, math.Inf(1)
	f("21"+"e807"+"64"+"00"+"2d"+"bff8000000000000"+"03"+"01"+"00"+"01"+"03"+"03"+"05"+"ac02"+"00"+"05"+"01",
		Point{Start: 1000, At: 1100, Cumulative: true, Histogram: sketch.Exponential{
			Scale: 2, Zeros: 3, Min: &least, Max: &greatest,
			Negative: []sketch.ExponentialBin{{Index: 0, Count: 1}},
			Positive: []sketch.ExponentialBin{{Index: 6, Count: 1}, {Index: -2, Count: 5}, {Index: -1, Count: 300}},
		}})
	f("21"+"e907"+"00"+"00"+"0b"+"00"+"00"+"00", Point{Start: 1001, At: 1001, Cumulative: true})
	f("21"+"00"+"dc0b"+"dd0b"+"0b"+"00"+"00"+"01"+"00"+"04", Point{At: 1500, Cumulative: true, Histogram: withBinCounts(4)})
	f("31"+"f810"+"9c05"+"000000000000000b"+"00"+"0b"+"00"+"00"+"01"+"00"+"05",
		Point{At: 1500, Cumulative: true, Replica: 11, Histogram: withBinCounts(4)},
		Point{At: 2168, Cumulative: true, Replica: 11, Histogram: withBinCounts(5)})
}

func TestNext_RejectsInvalidPoints(t *testing.T) {
	f := func(name string, checkpoint []byte, p Point) {
		t.Helper()
		wantRejected(t, name, checkpoint, p)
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
		for _, index := range []int32{math.MaxInt32, math.MinInt32} {
			// A cumulative checkpoint moves past such a bin, because all later points have it too.
			m := testStream{t: t}
			if r, err := m.apply(p(one(0, index, 1))); err == nil || countedValues(r) != 0 || (m.checkpoint != nil) != cumulative {
				t.Errorf("bin %d, beyond all floats: Next = %d values, %v, and leaves %x", index, countedValues(r), err, m.checkpoint)
			}
		}
		f("too many values", nil, p(one(0, 0, math.MaxUint64)))
		overflow := one(0, 0, math.MaxUint64)
		overflow.Zeros = 2
		f("counts that overflow", nil, p(overflow))
		f("no time", nil, Point{Cumulative: cumulative, Histogram: withBinCounts(1)})
		f("a negative start", nil, Point{Start: -1, At: at(0), Cumulative: cumulative, Histogram: withBinCounts(1)})
		f("an end before the start", nil, Point{Start: at(1), At: at(0), Cumulative: cumulative, Histogram: withBinCounts(1)})
		f("the future", nil, Point{At: at(601), Cumulative: cumulative, Histogram: withBinCounts(1)})
		f("other bytes", []byte{0x13, 1, 1}, p(withBinCounts(1)))
		other := checkpointAfter(t, Point{At: at(0), Cumulative: !cumulative, Histogram: withBinCounts(1)})
		f("a checkpoint of the other kind", other, p(withBinCounts(1)))
	}
	v := sketch.Int(1)
	f("a cumulative value", nil, Point{At: at(0), Cumulative: true, Value: &v})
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
	m.send(Point{Start: at(-6001), At: at(-6000), Cumulative: true, Histogram: withBinCounts(1)}, Counted, 1)
	f(-5900, false)
	f(-5401, false)
	f(-5400, true)
	f(-4801, false)
	f(-4800, true)
}

func TestCumulative_AJobThatRunsEveryMinuteIsCounted(t *testing.T) {
	s := newFakeStore(t)
	for start := -6000.0; start < 0; start += 60 {
		p := cumulativePoint(start, start+1, 3)
		s.send(otlpIdentity(p), p, "3")
	}
}
