package remotewrite

import (
	"bytes"
	"errors"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var noon = time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)

// observed is the native histogram of values, as the client library of Prometheus makes it.
func observed(t testing.TB, factor float64, values ...float64) *dto.Histogram {
	h := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "x", NativeHistogramBucketFactor: factor})
	for _, v := range values {
		h.Observe(v)
	}
	var m dto.Metric
	if err := h.Write(&m); err != nil {
		t.Fatal(err)
	}
	return m.Histogram
}

func decode(t testing.TB, o Options, series ...[]byte) ([]intake.Point, *Report) {
	t.Helper()
	body, err := Unfold(writetest.Folded(series...), 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	points, report, err := Decode(body, o)
	if err != nil {
		t.Fatal(err)
	}
	return points, report
}

// Every value lies in the bin that it was counted in, at every schema.
func TestDecode_BinsHoldTheirValues(t *testing.T) {
	for _, factor := range []float64{1.002, 1.01, 1.1, 2, 4, 300, 70000} {
		for _, v := range []float64{1, 2, 1024, 0.5, 0.3, 7, 1e300, 1e-30, math.MaxFloat64, -1, -2, -0.7, 0} {
			points, report := decode(t, Options{}, writetest.Histogram(writetest.Labels("__name__", "x", "instance", "a"), noon, observed(t, factor, v, v)))
			if len(points) != 1 || report.Refused != 0 {
				t.Fatalf("%v at %v: %d points, %s", v, factor, len(points), report.Text())
			}
			p := points[0]
			if p.At != noon.UnixNano() || !p.Cumulative || p.Start != 0 || p.Replica == 0 {
				t.Errorf("%+v", p)
			}
			s, err := p.Histogram.Sketch(sketch.MaxPrecision)
			if err != nil || s.Count() != 2 {
				t.Fatalf("%v at %v: %v, %v", v, factor, s, err)
			}
			n, _ := sketch.Float(v)
			for b := range s.Bins() {
				if n.Cmp(b.Lower) < 0 || n.Cmp(b.Upper) > 0 {
					t.Errorf("%v at schema %d is counted in %v to %v", v, p.Histogram.Scale, b.Lower, b.Upper)
				}
			}
		}
	}
}

func TestDecode_LeavesOutWhatIsNoNumber(t *testing.T) {
	for _, factor := range []float64{1.002, 1.1, 70000} {
		h := observed(t, factor, 5, math.Inf(1), math.Inf(-1), math.NaN(), math.MaxFloat64)
		points, report := decode(t, Options{}, writetest.Histogram(writetest.Labels("__name__", "x", "instance", "a"), noon, h))
		if len(points) != 1 {
			t.Fatal(report.Text())
		}
		if s, err := points[0].Histogram.Sketch(7); err != nil || s.Count() != 2 {
			t.Errorf("%v, %v, want 2 values", s, err)
		}
	}
}

func TestDecode_Series(t *testing.T) {
	h := observed(t, 1.1, 3)
	of := func(o Options, pairs ...string) intake.Point {
		t.Helper()
		points, report := decode(t, o, writetest.Histogram(writetest.Labels(pairs...), noon, h))
		if len(points) != 1 {
			t.Fatalf("%v: %s", pairs, report.Text())
		}
		return points[0]
	}
	one := of(Options{}, "__name__", "lat", "instance", "web-1:80", "job", "web", "prometheus_replica", "a", "empty", "")
	if one.Metric != `lat{job="web"}` || one.Node != "web-1:80" {
		t.Errorf("%s on %s", one.Metric, one.Node)
	}
	other := of(Options{}, "__name__", "lat", "instance", "web-1:80", "job", "web", "prometheus_replica", "b")
	if other.Stream.Key != one.Stream.Key || other.Replica == one.Replica {
		t.Error("another replica must send the same stream")
	}
	if p := of(Options{}, "__name__", "lat", "instance", "web-2:80", "job", "web", "prometheus_replica", "a"); p.Stream.Key == one.Stream.Key || p.Replica != one.Replica {
		t.Error("another instance must be another stream of the same replica")
	}
	p := of(Options{NodeLabel: "pod", ReplicaLabels: []string{"replica"}}, "__name__", "lat", "instance", "web-1:80", "pod", "p1", "replica", "a", "prometheus_replica", "b")
	if p.Metric != `lat{prometheus_replica="b"}` || p.Node != "p1" {
		t.Errorf("%s on %s", p.Metric, p.Node)
	}
}

func TestDecode_IgnoresAndRefuses(t *testing.T) {
	labels := func() []byte { return writetest.Labels("__name__", "lat", "instance", "a") }
	good := observed(t, 1.1, 3)
	f := func(series []byte, ignored Kind, refused string) {
		t.Helper()
		points, report := decode(t, Options{}, series, writetest.Histogram(labels(), noon, good))
		if len(points) != 1 {
			t.Errorf("%d points, want the good one", len(points))
		}
		for k, n := range report.Ignored {
			if want := Kind(k) == ignored; (n == 1) != want {
				t.Errorf("%d of %s ignored", n, Kind(k))
			}
		}
		if text := report.Text(); !strings.Contains(text, refused) || (text == "") != (refused == "") || strings.Contains(text, "\n") {
			t.Errorf("%q, want %q", text, refused)
		}
	}
	field := func(n protowire.Number, kind protowire.Type, v uint64) []byte {
		b := protowire.AppendTag(nil, n, kind)
		if kind == protowire.Fixed64Type {
			return protowire.AppendFixed64(b, v)
		}
		return protowire.AppendVarint(b, v)
	}
	f(writetest.Sample(labels(), noon, 1), Samples, "")
	for _, stale := range [][]byte{
		writetest.Sample(labels(), noon, math.Float64frombits(staleBits)),
		writetest.Histogram(labels(), noon, good, field(3, protowire.Fixed64Type, staleBits)...),
	} {
		points, report := decode(t, Options{}, stale, writetest.Histogram(labels(), noon, good))
		if len(points) != 2 || !points[0].End || points[0].At != points[1].At || points[0].Stream.Key != points[1].Stream.Key || report.Ignored != [Kinds]uint64{} {
			t.Errorf("Decode(stale marker) = %+v, ignored %v, want the end of the good stream", points, report.Ignored)
		}
	}
	f(writetest.Histogram(labels(), noon, good, field(14, protowire.VarintType, gaugeHint)...), GaugeHistograms, "")
	f(writetest.Histogram(labels(), noon, good, field(2, protowire.Fixed64Type, 0)...), FloatHistograms, "")
	f(writetest.Histogram(labels(), noon, good, field(4, protowire.VarintType, protowire.EncodeZigZag(customBuckets))...), CustomBuckets, "")

	f(writetest.Histogram(labels(), noon, good, field(4, protowire.VarintType, protowire.EncodeZigZag(9))...), Kinds, "1 like lat: the schema")
	f(writetest.Histogram(labels(), noon, good, field(1, protowire.VarintType, 7)...), Kinds, "the count")
	f(writetest.Histogram(labels(), noon, good, field(12, protowire.VarintType, 7)...), Kinds, "the buckets")
	f(writetest.Histogram(labels(), time.UnixMilli(-1), good), Kinds, "the time")
	f(writetest.Histogram(writetest.Labels("__name__", "lat\nx"), noon, good), Kinds, "1 like lat x: there is no label instance")
	f(writetest.Histogram(writetest.Labels("__name__", "lat", "instance", "a", "b", strings.Repeat("x", 257)), noon, good), Kinds, "a label has more")
	wide := observed(t, 1.1, 0)
	*wide.ZeroThreshold = 1e-3
	f(writetest.Histogram(labels(), noon, wide), Kinds, "zero threshold")
}

func TestUnfold_LooksAtTheLengthFirst(t *testing.T) {
	if _, err := Unfold(snappy.Encode(nil, make([]byte, 1001)), 1000); !errors.Is(err, intake.ErrTooLarge) {
		t.Errorf("%v, want ErrTooLarge", err)
	}
	if _, err := Unfold([]byte{0xff, 0xff, 0xff, 0xff, 0x0f}, 1000); err == nil {
		t.Error("4 GB were unfolded")
	}
	if _, err := Unfold([]byte("nonsense"), 1000); err == nil {
		t.Error("nonsense was unfolded")
	}
}

func TestDecode_BoundsWhatItReads(t *testing.T) {
	series := writetest.Labels("__name__", "lat", "instance", "a")
	for range maxHistograms + 1 {
		series = append(series, 4<<3|2, 0) // an empty one
	}
	if _, _, err := Decode(writetest.Request(series), Options{}); !errors.Is(err, intake.ErrTooLarge) {
		t.Errorf("%v, want ErrTooLarge", err)
	}
	h := observed(t, 1.1, 3)
	h.PositiveDelta = make([]int64, intake.MaxBuckets)
	if _, _, err := Decode(bytes.Repeat(writetest.Request(writetest.Histogram(nil, noon, h)), 100), Options{}); !errors.Is(err, intake.ErrTooLarge) {
		t.Errorf("%v, want ErrTooLarge", err)
	}
}

func TestDecode_RejectsHugeHistogramsBeforeAllocating(t *testing.T) {
	labels, h := writetest.Labels("__name__", "lat", "instance", "a"), observed(t, 1.1, 3)
	for name, fields := range map[string][]byte{
		"spans":           bytes.Repeat([]byte{11<<3 | 2, 0}, 1<<20),
		"unpacked deltas": bytes.Repeat([]byte{12 << 3, 0}, 1<<20),
		"packed deltas":   append([]byte{12<<3 | 2, 0x80, 0x80, 0x40}, make([]byte, 1<<20)...),
	} {
		request := writetest.Request(writetest.Histogram(labels, noon, h, fields...), writetest.Histogram(labels, noon, h))
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		points, report, err := Decode(request, Options{})
		runtime.ReadMemStats(&after)
		if err != nil || len(points) != 1 || report.Refused != 1 || report.Tally()[0].Reason != "too_many_buckets" {
			t.Errorf("Decode(%s) = %d points, %+v, %v, want one point and too_many_buckets", name, len(points), report, err)
		}
		if got := after.TotalAlloc - before.TotalAlloc; got > 8<<20 {
			t.Errorf("Decode(%s) allocated %d MiB, want at most 8", name, got>>20)
		}
	}
}

// FuzzDecode gives Decode any request. Each point that it takes has bins which add up.
func FuzzDecode(f *testing.F) {
	labels := writetest.Labels("__name__", "lat", "instance", "a", "prometheus_replica", "b")
	f.Add(writetest.Request(writetest.Sample(labels, noon, 1)))
	f.Add(writetest.Request(writetest.Histogram(labels, noon, observed(f, 1.1, 1, 2, 3, -5, 0, math.Inf(1)))))
	f.Add(writetest.Request(writetest.Histogram(labels, noon, observed(f, 70000, 1, 1e300))))
	f.Fuzz(func(t *testing.T, b []byte) {
		points, report, err := Decode(b, Options{})
		if (err == nil) == (report == nil) {
			t.Errorf("%v and %v", report, err)
		}
		for _, p := range points {
			sum := p.Histogram.Zeros
			for _, bin := range slices.Concat(p.Histogram.Negative, p.Histogram.Positive) {
				if bin.Count == 0 || bin.Count > math.MaxUint64-sum {
					t.Errorf("%d values after %d", bin.Count, sum)
				}
				sum += bin.Count
			}
			if p.Replica == 0 || p.Node == "" || p.Metric == "" {
				t.Errorf("%+v", p)
			}
		}
	})
}
