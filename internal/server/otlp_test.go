package server_test

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	common "go.opentelemetry.io/proto/otlp/common/v1"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	resource "go.opentelemetry.io/proto/otlp/resource/v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

func attribute(key, value string) *common.KeyValue {
	return &common.KeyValue{Key: key, Value: &common.AnyValue{Value: &common.AnyValue_StringValue{StringValue: value}}}
}

// exportOf returns an export of one exponential histogram of scale 0. counts holds the counts of
// the bins (1, 2], (2, 4] and so on.
func exportOf(node, name string, t metrics.AggregationTemporality, start, at time.Time, counts ...uint64) *metrics.MetricsData {
	var count uint64
	for _, n := range counts {
		count += n
	}
	return &metrics.MetricsData{ResourceMetrics: []*metrics.ResourceMetrics{{
		Resource: &resource.Resource{Attributes: []*common.KeyValue{attribute("host.name", node), attribute("telemetry.sdk.language", "go")}},
		ScopeMetrics: []*metrics.ScopeMetrics{{Metrics: []*metrics.Metric{{Name: name, Data: &metrics.Metric_ExponentialHistogram{
			ExponentialHistogram: &metrics.ExponentialHistogram{AggregationTemporality: t, DataPoints: []*metrics.ExponentialHistogramDataPoint{{
				Attributes: []*common.KeyValue{attribute("route", "/cart")}, StartTimeUnixNano: uint64(start.UnixNano()), TimeUnixNano: uint64(at.UnixNano()),
				Count: count, Positive: &metrics.ExponentialHistogramDataPoint_Buckets{BucketCounts: counts},
			}}},
		}}}}},
	}}}
}

// postExport sends an export as an SDK does, and returns status and body.
func postExport(t testing.TB, addr, contentType, encoding string, body []byte) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+addr+"/v1/metrics", bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", contentType)
	if encoding != "" {
		req.Header.Set("Content-Encoding", encoding)
	}
	res, err := httpClient(t).Do(req)
	if err != nil {
		return 0, err.Error() // status 0 stands for a transport error, for example from a killed member
	}
	defer res.Body.Close()
	response, err := io.ReadAll(res.Body)
	if err != nil {
		return 0, err.Error()
	}
	return res.StatusCode, string(response)
}

func TestOTLP_Encodings(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		follower := c.Addr((c.Leader() + 1) % 3)
		now := time.Now()
		const delta = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA
		one := func(n int) *metrics.MetricsData { // each n gives a different time
			return exportOf("web-1", "lat", delta, now.Add(time.Duration(-n-1)*time.Second), now.Add(time.Duration(-n)*time.Second), 1, 2)
		}
		binary, err := proto.Marshal(one(1))
		if err != nil {
			t.Fatal(err)
		}
		text, err := protojson.Marshal(one(2))
		if err != nil {
			t.Fatal(err)
		}
		var small bytes.Buffer
		z := gzip.NewWriter(&small)
		if b, err := proto.Marshal(one(3)); err != nil {
			t.Fatal(err)
		} else if _, err := z.Write(b); err != nil {
			t.Fatal(err)
		}
		if err := z.Close(); err != nil {
			t.Fatal(err)
		}
		f := func(contentType, encoding string, body []byte, status int, want string) {
			t.Helper()
			if got, response := postExport(t, follower, contentType, encoding, body); got != status || want == "" && response != "" || !strings.Contains(response, want) {
				t.Errorf("%s %s: %d %q, want %d %q", contentType, encoding, got, response, status, want)
			}
		}
		const protobuf = "application/x-protobuf"
		f(protobuf, "", binary, 200, "")
		f(protobuf, "", binary, 200, "") // a repeated export is ingested once
		f("application/json", "", text, 200, "{}")
		f(protobuf, "gzip", small.Bytes(), 200, "")
		f(protobuf, "", nil, 200, "")
		f(protobuf, "", []byte("nonsense"), 400, "export request")
		f(protobuf, "br", binary, 415, "gzip")
		f("text/plain", "", binary, 415, "application/json")
		f(protobuf, "gzip", []byte(gzippedZeros(t, 9<<20)), 413, "smaller batches")
		f(protobuf, "", make([]byte, 9<<20), 413, "the limit of 8388608")

		grpc := connect.NewClient[emptypb.Empty, emptypb.Empty](h2cClient(t), "http://"+follower+"/opentelemetry.proto.collector.metrics.v1.MetricsService/Export", connect.WithGRPC())
		b, err := proto.Marshal(one(4))
		if err != nil {
			t.Fatal(err)
		}
		raw := &emptypb.Empty{}
		if err := proto.Unmarshal(b, raw); err != nil {
			t.Fatal(err)
		}
		if _, err := grpc.CallUnary(t.Context(), connect.NewRequest(raw)); err != nil {
			t.Error(err)
		}

		summary := one(5)
		summary.ResourceMetrics[0].ScopeMetrics[0].Metrics[0].Data = &metrics.Metric_Summary{Summary: &metrics.Summary{DataPoints: []*metrics.SummaryDataPoint{{Count: 1}}}}
		refused, err := proto.Marshal(summary)
		if err != nil {
			t.Fatal(err)
		}
		f(protobuf, "", refused, 200, "send a histogram")

		weights, err := proto.Marshal(exportOf("web-1", "weights", delta, now.Add(-time.Second), now, 1<<39))
		if err != nil {
			t.Fatal(err)
		}
		f(protobuf, "", weights, 200, `refused 1 point of "weights"`)

		a, err := c.Client().Query(t.Context(), window.Query{Metric: `lat{route="/cart"}`})
		if err != nil || a.Count() != 4*3 {
			t.Errorf("%d values, %v, want 12", a.Count(), err)
		}
		if got := metricValue(t, c.Server(c.Leader()), "dmt_ingest_values_total"); got != 4*3 {
			t.Errorf("dmt_ingest_values_total = %v, want 12", got)
		}
		if e := a.Results[0].Estimates[0]; e.Lower.Float64() < 2 || e.Lower.Float64() > 2.01 || e.Upper.Float64() != 4 {
			t.Errorf("the median is between %v and %v, want the bin that was sent", e.Lower, e.Upper)
		}
	})
}

// A cumulative stream with explicit buckets arrives as protobuf, JSON and gRPC. It changes its
// boundaries, and is merged with an exponential histogram.
func TestOTLP_ExplicitBuckets(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		follower, start := c.Addr((c.Leader()+1)%3), time.Now().Add(-time.Minute)
		const cumulative = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE
		export := func(second int, sum float64, bounds []float64, counts ...uint64) *metrics.MetricsData {
			data := exportOf("web-1", "lat", cumulative, start, start.Add(time.Duration(second)*time.Second), counts...)
			m := data.ResourceMetrics[0].ScopeMetrics[0].Metrics[0]
			e := m.GetExponentialHistogram().DataPoints[0]
			e.Sum = &sum
			if bounds != nil {
				m.Data = &metrics.Metric_Histogram{Histogram: &metrics.Histogram{AggregationTemporality: cumulative, DataPoints: []*metrics.HistogramDataPoint{{
					Attributes: e.Attributes, StartTimeUnixNano: e.StartTimeUnixNano, TimeUnixNano: e.TimeUnixNano,
					Count: e.Count, Sum: e.Sum, ExplicitBounds: bounds, BucketCounts: counts,
				}}}}
			} else {
				data.ResourceMetrics[0].Resource.Attributes[0] = attribute("host.name", "web-2")
			}
			return data
		}
		post := func(contentType string, marshal func(proto.Message) ([]byte, error), data *metrics.MetricsData) {
			t.Helper()
			body, err := marshal(data)
			if status, response := postExport(t, follower, contentType, "", body); err != nil || status != http.StatusOK || len(response) > len("{}") {
				t.Errorf("%s: %d %q, %v, want it accepted", contentType, status, response, err)
			}
		}
		post("application/x-protobuf", proto.Marshal, export(1, 35, []float64{0, 10, 20}, 0, 1, 2, 0))
		post("application/json", protojson.Marshal, export(2, 50, []float64{0, 10, 20}, 0, 1, 3, 0))
		post("application/x-protobuf", proto.Marshal, export(2, 4, nil, 3))
		body, err := proto.Marshal(export(3, 76, []float64{0, 10, 15, 20, 50}, 0, 1, 3, 0, 1, 0))
		if err != nil {
			t.Fatal(err)
		}
		raw := &emptypb.Empty{}
		raw.ProtoReflect().SetUnknown(body)
		grpc := connect.NewClient[emptypb.Empty, emptypb.Empty](h2cClient(t), "http://"+follower+"/opentelemetry.proto.collector.metrics.v1.MetricsService/Export", connect.WithGRPC())
		if _, err := grpc.CallUnary(t.Context(), connect.NewRequest(raw)); err != nil {
			t.Error(err)
		}

		a, err := c.Client().Query(t.Context(), window.Query{Metric: `lat{route="/cart"}`, Quantiles: []float64{0, 1}, Stats: []window.Stat{{Kind: window.Mean}}})
		if err != nil || a.Count() != 8 {
			t.Fatalf("%d values, %v, want 8", a.Count(), err)
		}
		r := a.Results[0]
		if least, greatest := r.Estimates[0], r.Estimates[1]; least.Upper.Float64() != 2 || int(greatest.Lower.Float64()) != 20 || greatest.Upper.Float64() != 50 {
			t.Errorf("extremes %+v and %+v, want up to 2, and 20 to 50", least, greatest)
		}
		if mean := r.Stats[0].Value.Float64(); mean != 10 {
			t.Errorf("mean %v, want the senders' 10", mean)
		}
	})
}

// Delta and cumulative streams are ingested exactly once, while responses are lost, points arrive
// late, processes restart and the leader is killed.
func TestOTLP_CountsOnceThroughFailover(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const senders, exports = 8, 30
		c := startCluster(t, 3)
		var sending sync.WaitGroup
		var counted [senders]uint64
		begin := time.Now().Add(-time.Minute)
		for i := range senders {
			sending.Go(func() {
				random := rand.New(rand.NewPCG(7, uint64(i)))
				kind, start := metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA, begin
				if i%2 == 0 {
					kind = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE
				}
				sums := make([]uint64, 4)
				last := start
				for n := range exports {
					at := begin.Add(time.Duration(n+1) * time.Second)
					if kind == metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA {
						start = last
						clear(sums)
					} else if n == exports/2 {
						start = last // the process restarts
						clear(sums)
					}
					added := 1 + random.Uint64N(5)
					sums[random.IntN(len(sums))] += added
					counted[i] += added
					body, err := proto.Marshal(exportOf(fmt.Sprint("n", i), "lat", kind, start, at, sums...))
					if err != nil {
						t.Error(err)
						return
					}
					for try := 0; ; try++ {
						status, response := postExport(t, c.Addr(random.IntN(3)), "application/x-protobuf", "", body)
						if status == http.StatusOK && response != "" || status >= 400 && status < 500 || status == http.StatusInternalServerError || try == 200 {
							t.Errorf("sender %d: %d %q", i, status, response)
							return
						}
						// otherwise pretend that the response was lost, and retry
						if status == http.StatusOK && random.IntN(4) > 0 {
							break
						}
						time.Sleep(20 * time.Millisecond)
					}
					last = at
				}
			})
		}
		checkThroughFailover(t, c, &sending, counted[:])
	})
}

// An oversized stream does not affect the other streams of the request, and streams do not count
// against the producer limit.
func TestOTLP_OneStreamIsTooLarge(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv, err := startServer(t, server.Options{Listen: "127.0.0.1:0", Limits: server.Limits{Producers: 1}, Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}})
		if err != nil {
			t.Fatal(err)
		}
		defer srv.Kill()
		if err := srv.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		now := time.Now()
		only := entry(t, "m", "n", 1)
		only.Start = now.Unix() / 3600 * 3600
		if _, err := dial(t, srv.Addr()).tracker().Ingest(t.Context(), ingestRequest(batchOf(1, 1, only))); err != nil {
			t.Fatal(err)
		}
		const cumulative = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE
		export := exportOf("web-1", "wide", cumulative, now.Add(-time.Second), now, slices.Repeat([]uint64{1}, 70_000)...)
		export.ResourceMetrics[0].ScopeMetrics[0].Metrics[0].GetExponentialHistogram().DataPoints[0].Scale = 8
		export.ResourceMetrics = append(export.ResourceMetrics, exportOf("web-2", "lat", cumulative, now.Add(-time.Second), now, 1, 2).ResourceMetrics...)
		body, err := proto.Marshal(export)
		if err != nil {
			t.Fatal(err)
		}
		status, response := postExport(t, srv.Addr(), "application/x-protobuf", "", body)
		if status != http.StatusOK || !strings.Contains(response, "refused 1 point of \"wide\"") {
			t.Errorf("%d %q, want one point to be rejected", status, response)
		}
		if n := storedValueCount(t, srv); n != 1+3 {
			t.Errorf("%d values are ingested, want 4", n)
		}
	})
}

// h2cClient returns a client for gRPC without TLS.
func h2cClient(t testing.TB) *http.Client {
	transport := &http.Transport{DialContext: networkOf(t).DialContext, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport}
}

func TestOTLP_PointsWaitForTheClockOfALeaderThatHasJustStarted(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		clock := newAdjustableClock()
		clock.advance(-3 * time.Hour)
		c := startCluster(t, 2, clock.clusterOptions())
		began := time.Now()

		f := func(wantStatus int, want string, times ...time.Time) {
			t.Helper()
			data := new(metrics.MetricsData)
			for _, at := range times {
				proto.Merge(data, exportOf("web-1", "m", metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA, at.Add(-time.Second), at, 1))
			}
			body, err := protojson.Marshal(data)
			status, response := postExport(t, c.Addr(c.Follower()), "application/json", "", body)
			if err != nil || status != wantStatus || !strings.Contains(response, want) {
				t.Errorf("export of %v: %d %q, %v, want %d %q", times, status, response, err, wantStatus, want)
			}
		}
		f(503, `its values of \"m\" wait: correct the clock`, began)

		clock.advance(3 * time.Hour)
		time.Sleep(15 * time.Second)
		f(200, "{}", began)

		tomorrow := began.Add(24 * time.Hour)
		f(200, "refused 1 point", began, tomorrow)
		time.Sleep(10 * time.Minute)
		f(200, "refused 1 point", tomorrow)
	})
}
