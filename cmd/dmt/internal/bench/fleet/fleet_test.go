package fleet

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func testConfig() Config {
	return Config{Name: "m", Series: 2000, Pods: 10, IntervalSeconds: 15, LifetimeSeconds: 86400, Begin: 1e9, Seed: 1}
}

func TestFleet_HasFewValuesInMostPoints(t *testing.T) {
	testenv.Long(t)
	c := testConfig()
	f := New(c)
	f.Scrape(c.Begin, c.Begin+15)
	var sizes [4]float64 // numbers of points with 0, 1 to 10, 11 to 100, and more new values
	var points float64
	var values uint64
	for at := c.Begin + 15; at < c.Begin+150; at += 15 {
		var before []pod
		for _, p := range f.pods {
			before = append(before, *p)
		}
		f.Scrape(at, at+15)
		for i, p := range f.pods {
			for k, h := range p.series {
				n := h.count - before[i].series[k].count
				if h.count > 0 {
					size, _ := slices.BinarySearch([]uint64{0, 10, 100}, n)
					sizes[size]++
					points++
					values += n
				}
			}
		}
	}
	for i, want := range []float64{0.57, 0.32, 0.10, 0.01} {
		if got := sizes[i] / points; math.Abs(got-want) > 0.015 {
			t.Errorf("size class %d has %.3f of the points, want %.2f", i, got, want)
		}
	}
	if got := f.Totals().Values; got != values {
		t.Errorf("Totals().Values = %d, the series grew by %d", got, values)
	}
}

func TestFleet_DependsOnlyOnItsConfig(t *testing.T) {
	c := testConfig()
	scrape := func(c Config) []byte { return bytes.Join(New(c).Scrape(c.Begin, c.Begin+2), nil) }
	first := scrape(c)
	if !bytes.Equal(first, scrape(c)) {
		t.Error("one config gives different requests")
	}
	c.Seed++
	if bytes.Equal(first, scrape(c)) {
		t.Error("another seed gives the same requests")
	}
}

func TestConfig_ReplacesEachPodOnceInALifetime(t *testing.T) {
	c := testConfig()
	if got, want := c.Pod(1, 3, c.Begin)+" "+c.Pod(1, 3, c.Begin+c.LifetimeSeconds), "svc-001-g0-3 svc-001-g1-3"; got != want {
		t.Errorf("pods are %s, want %s", got, want)
	}
}

func TestDrawPoisson_MeanAndVariance(t *testing.T) {
	const draws = 20_000
	r := rand.New(rand.NewPCG(1, 1))
	for _, mean := range []float64{0.1, 3, 39, 500} {
		var sum, squares float64
		for range draws {
			d := float64(drawPoisson(r, mean)) - mean
			sum, squares = sum+d, squares+d*d
		}
		if math.Abs(sum/draws) > 4*math.Sqrt(mean/draws) || math.Abs(squares/draws/mean-1) > 0.1 {
			t.Errorf("drawPoisson(%v) has mean %v and variance %v", mean, mean+sum/draws, squares/draws)
		}
	}
}

func TestEncoder_AgreesWithTheTestEncoder(t *testing.T) {
	h := histogram{count: 10, sum: 1.5}
	h.bins[2], h.bins[3], h.bins[binCount-1] = 5, 1, 4
	var e remoteWriteEncoder
	e.addPoint(seriesID{name: "m", pod: "p", route: "/r", service: "s", status: "200"}, &h, -50, 7000)
	series := writetest.Histogram(
		writetest.Labels("__name__", "m", "instance", "p", "route", "/r", "service", "s", "status", "200"), time.Unix(7, 0),
		&dto.Histogram{
			SampleCount: new(uint64(10)), SampleSum: new(1.5), Schema: new(int32(3)), ZeroThreshold: new(zeroThreshold),
			PositiveSpan:  []*dto.BucketSpan{{Offset: new(int32(-48)), Length: new(uint32(2))}, {Offset: new(int32(binCount - 5)), Length: new(uint32(1))}},
			PositiveDelta: []int64{5, -4, 3},
		})
	// Unlike Prometheus, writetest also writes the empty list of negative deltas.
	want := bytes.Replace(series, []byte{9<<3 | 2, 0}, nil, 1)
	// shorten the encoded length of the histogram by the two removed bytes
	want[bytes.Index(want, []byte("200"))+4] -= 2
	if want := writetest.Request(want); !bytes.Equal(e.requestBeingBuilt, want) {
		t.Errorf("request is\n%x, want\n%x", e.requestBeingBuilt, want)
	}
}

func TestResult_SummaryAndDiff(t *testing.T) {
	parse := func(data string) *Result {
		t.Helper()
		a, err := ParseResult([]byte(`{"data":` + data + `}`))
		if err != nil {
			t.Fatalf("ParseAnswer(%s): %v", data, err)
		}
		return a
	}
	f := func(a, b, wantSummary, wantDiff string) {
		t.Helper()
		if got := parse(a).Summary; got != wantSummary {
			t.Errorf("summary of %s = %q, want %q", a, got, wantSummary)
		}
		if got := parse(a).Diff(parse(b)); got != wantDiff {
			t.Errorf("diff of %s and %s = %q, want %q", a, b, got, wantDiff)
		}
	}
	result := func(series ...string) string { return `{"result":[` + strings.Join(series, ",") + `]}` }
	graph := func(pod, value string) string {
		return `{"metric":{"pod":"` + pod + `"},"values":[[10,"NaN"],[20,"` + value + `"]]}`
	}
	bins := func(count string) string {
		return result(`{"metric":{},"histogram":[10,{"count":"4","sum":"9","buckets":[[0,"1","2","` + count + `"]]}]}`)
	}
	f(`["a","b"]`, `["b","a"]`, "2 label values", "")
	f(`["a","b"]`, `["a","c"]`, "2 label values", "2 numbers are in only one result")
	f(result(graph("a", "1"), graph("b", "2")), result(graph("b", "2.0000000000001"), graph("a", "1")), "2 series, 4 points, last 1", "")
	f(result(graph("a", "1")), result(graph("a", "2")), "1 series, 2 points, last 1", "1 of 2 numbers differ, by up to 50 % at {pod:a} 20")
	f(result(graph("a", "1")), result(graph("a", "NaN")), "1 series, 2 points, last 1", "1 of 2 numbers differ, by up to +Inf % at {pod:a} 20")
	f(bins("4"), bins("3"), "1 series, 1 points, last 4", `1 of 3 numbers differ, by up to 25 % at {} 10 bin "1" to "2"`)
	if _, err := ParseResult([]byte(`{"data":` + result(graph("a", "x")) + `}`)); err == nil {
		t.Error("ParseAnswer accepts a value that is not a number")
	}
}

func TestWithNewPods_SharesNoPod(t *testing.T) {
	for _, lifetime := range []int64{70, secondsPerDay} {
		old := Config{Series: 100 * SeriesPerPod, Pods: 10, LifetimeSeconds: lifetime, Begin: 1000}
		const end = 1600
		next := old.WithNewPods(end, 1200)

		used := map[string]bool{}
		for i := range old.Series / SeriesPerPod {
			for at := old.Begin; at < end; at += 10 {
				used[old.Pod(i/old.Pods, i%old.Pods, at)] = true
			}
			if pod := next.Pod(i/old.Pods, i%old.Pods, next.Begin); used[pod] {
				t.Errorf("with a lifetime of %d s, the new fleet has the earlier pod %s", lifetime, pod)
			}
		}
	}
}
