package receiver

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"runtime"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	common "go.opentelemetry.io/proto/otlp/common/v1"
	otlpmetrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	resource "go.opentelemetry.io/proto/otlp/resource/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/otlp"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

const (
	fleetPodSeries = 50
	fleetBins      = 48
	fleetInterval  = 15 * time.Second
)

// testFleet sends scrapes of labelled histograms to one member, one request per scrape. As in a
// real fleet, 57 % of the points have no new values.
type testFleet struct {
	tb       testing.TB
	rc       *Receiver
	protocol string
	handler  http.Handler

	random    *rand.Rand
	start, at time.Time
	counts    [][fleetBins]uint64
}

// newTestFleet returns a fleet whose streams already have checkpoints. Its clock is backdated so
// that it can send the given number of scrapes before it reaches the present.
func newTestFleet(tb testing.TB, protocol string, pods, scrapes int) *testFleet {
	const warmUp = 3
	f := &testFleet{tb: tb, rc: newTestReceiver(tb, validate.Limits{}), protocol: protocol, random: rand.New(rand.NewPCG(1, 2))}
	f.counts = make([][fleetBins]uint64, pods*fleetPodSeries)
	f.at = time.Now().Add(-time.Duration(scrapes+warmUp) * fleetInterval)
	f.start = f.at
	f.handler = f.rc.RemoteWriteHandler(remotewrite.Options{})
	if protocol == "otlp" {
		f.handler = f.rc.HTTPHandler(OTLP(otlp.Options{}, f.rc.Metrics))
	}
	for s := range f.counts {
		for i := range fleetBins {
			f.counts[s][i] = 1 + f.random.Uint64N(200)
		}
	}
	for range warmUp {
		f.post(f.scrape())
		// Commit the first scrape of a classic histogram now, instead of letting it wait for
		// further buckets.
		session, err := f.rc.leadingSession(tb.Context())
		if err != nil {
			tb.Fatal(err)
		}
		due := session.Due(time.Now().Add(time.Minute))
		if err := f.rc.commitAssembledHistograms(tb.Context(), session, "", nil, due, &remoteWriteReport{Report: new(remotewrite.Report)}); err != nil {
			tb.Fatal(err)
		}
	}
	return f
}

// scrape advances the fleet by one interval, and returns the body of its request.
func (f *testFleet) scrape() []byte {
	f.at = f.at.Add(fleetInterval)
	for s := range f.counts {
		if f.random.IntN(100) >= 57 {
			for range 1 + f.random.IntN(10) {
				f.counts[s][f.random.IntN(fleetBins)]++
			}
		}
	}
	if f.protocol == "otlp" {
		return f.export()
	}
	var series [][]byte
	for s := range f.counts {
		h, pod := f.histogram(s), s/fleetPodSeries
		labels := []string{
			"instance", fmt.Sprintf("shop-%d-7d9f8b6c5", pod), "job", fmt.Sprint("shop-", pod/10),
			"route", fmt.Sprint("/api/v1/route-", s%10), "status", fmt.Sprint(200 + s%fleetPodSeries/10),
		}
		if f.protocol == "classic" {
			series = append(series, writetest.Classic("http_seconds", f.at, h, labels...)...)
		} else {
			series = append(series, writetest.Histogram(writetest.Labels(append([]string{"__name__", "http_seconds"}, labels...)...), f.at, h))
		}
	}
	return writetest.Compressed(series...)
}

// histogram returns series s with its native bins, and with twelve classic buckets.
func (f *testFleet) histogram(s int) *dto.Histogram {
	edges := []float64{0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10}
	h := &dto.Histogram{Schema: new(int32(3)), PositiveSpan: []*dto.BucketSpan{{Offset: new(int32(-fleetBins)), Length: new(uint32(fleetBins))}}}
	var total, last uint64
	for i, n := range f.counts[s] {
		h.PositiveDelta, last, total = append(h.PositiveDelta, int64(n-last)), n, total+n
		if i%4 == 3 && i/4 < len(edges) {
			h.Bucket = append(h.Bucket, &dto.Bucket{UpperBound: &edges[i/4], CumulativeCount: new(total)})
		}
	}
	h.SampleCount, h.SampleSum = &total, new(float64(total)*0.21)
	return h
}

func (f *testFleet) export() []byte {
	attribute := func(name, format string, n int) *common.KeyValue {
		return &common.KeyValue{Key: name, Value: &common.AnyValue{Value: &common.AnyValue_StringValue{StringValue: fmt.Sprintf(format, n)}}}
	}
	var data otlpmetrics.MetricsData
	for pod := range len(f.counts) / fleetPodSeries {
		all := &otlpmetrics.ExponentialHistogram{AggregationTemporality: otlpmetrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE}
		for k := range fleetPodSeries {
			s := pod*fleetPodSeries + k
			h := f.histogram(s)
			all.DataPoints = append(all.DataPoints, &otlpmetrics.ExponentialHistogramDataPoint{
				Attributes:        []*common.KeyValue{attribute("http.route", "/api/v1/route-%d", k%10), attribute("http.response.status_code", "%d", 200+k/10)},
				StartTimeUnixNano: uint64(f.start.UnixNano()), TimeUnixNano: uint64(f.at.UnixNano()), Count: h.GetSampleCount(), Sum: h.SampleSum, Scale: 3,
				Positive: &otlpmetrics.ExponentialHistogramDataPoint_Buckets{Offset: -fleetBins - 1, BucketCounts: f.counts[s][:]},
			})
		}
		metric := &otlpmetrics.Metric{Name: "http.server.request.duration", Unit: "s", Data: &otlpmetrics.Metric_ExponentialHistogram{ExponentialHistogram: all}}
		data.ResourceMetrics = append(data.ResourceMetrics, &otlpmetrics.ResourceMetrics{
			Resource: &resource.Resource{Attributes: []*common.KeyValue{
				attribute("service.name", "shop-%d", pod/10), attribute("host.name", "shop-%d-7d9f8b6c5", pod), attribute("service.instance.id", "%032d", pod),
			}},
			ScopeMetrics: []*otlpmetrics.ScopeMetrics{{
				Scope: &common.InstrumentationScope{Name: "example.com/instrumentation/http", Version: "0.60.0"}, Metrics: []*otlpmetrics.Metric{metric},
			}},
		})
	}
	body, err := proto.Marshal(&data)
	if err != nil {
		f.tb.Fatal(err)
	}
	return body
}

func (f *testFleet) post(body []byte) {
	w, ctx := httptest.NewRecorder(), route.NewContext(f.tb.Context(), &route.Route{Kind: route.Ingest})
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", bytes.NewReader(body))
	r.Header.Set("Content-Type", "application/x-protobuf")
	if f.protocol != "otlp" {
		r.Header.Set("Content-Encoding", "snappy")
	}
	f.handler.ServeHTTP(w, r)
	if w.Code >= http.StatusMultipleChoices || w.Body.Len() > 0 {
		f.tb.Fatalf("POST = %d %q, want success", w.Code, w.Body)
	}
}

// postAll sends the bodies, and returns the process's allocations and allocated bytes per point.
func (f *testFleet) postAll(bodies [][]byte) (allocations, sizeBytes float64) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for _, body := range bodies {
		f.post(body)
	}
	runtime.ReadMemStats(&after)
	points := float64(len(bodies) * len(f.counts))
	return float64(after.Mallocs-before.Mallocs) / points, float64(after.TotalAlloc-before.TotalAlloc) / points
}

// BenchmarkPoints measures a point from the HTTP handler to the end of Apply, with the flushes
// that fall into the run. An operation is a scrape of 1,000 histograms.
func BenchmarkPoints(b *testing.B) {
	for _, protocol := range []string{"native", "classic", "otlp"} {
		b.Run(protocol, func(b *testing.B) {
			f, bodies := newTestFleet(b, protocol, 20, b.N), make([][]byte, b.N)
			for i := range bodies {
				bodies[i] = f.scrape()
			}
			b.ResetTimer()
			allocations, sizeBytes := f.postAll(bodies)
			b.ReportMetric(float64(b.Elapsed())/float64(b.N*len(f.counts)), "ns/point")
			b.ReportMetric(allocations, "allocs/point")
			b.ReportMetric(sizeBytes, "B/point")
		})
	}
}
