package compare

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/distributed-median-tracker/dmt/client"
)

// counterFactory sets up one histogram for a benchmark. Its result gives each goroutine a function
// that records a value. All goroutines record into the same histogram, as a program's handlers
// would.
type counterFactory func(b *testing.B) func() func(int64)

func newDMTHandle(b *testing.B) *client.Handle { return newDMTRecorder(b).Metric("latency_us") }

// newDMTRecorder returns a recorder of a client without a cluster. The client keeps its unsent
// batches, as in an outage, and its background goroutine runs.
func newDMTRecorder(b *testing.B) *client.Recorder {
	unavailable := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	b.Cleanup(unavailable.Close)

	c, err := client.New([]string{unavailable.Listener.Addr().String()}, client.Options{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		if err := c.Close(ctx); err == nil {
			b.Error("Close succeeded, although there is no cluster to send the values to")
		}
	})
	return c.Recorder("n", client.RecorderOptions{})
}

// newOTelHistogram records into an Int64Histogram of the OpenTelemetry SDK with the given
// aggregation.
func newOTelHistogram(b *testing.B, aggregation sdkmetric.Aggregation) func() func(int64) {
	provider := sdkmetric.NewMeterProvider(
		sdkmetric.WithReader(sdkmetric.NewManualReader()),
		sdkmetric.WithView(sdkmetric.NewView(sdkmetric.Instrument{Name: "*"}, sdkmetric.Stream{Aggregation: aggregation})))
	h, err := provider.Meter("compare").Int64Histogram("latency_us")
	if err != nil {
		b.Fatal(err)
	}
	ctx := context.Background()
	return func() func(int64) { return func(v int64) { h.Record(ctx, v) } }
}

// newNativeHistogram records into a native histogram of prometheus/client_golang.
func newNativeHistogram(factor float64, most uint32) func() func(int64) {
	h := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "latency_us", NativeHistogramBucketFactor: factor, NativeHistogramMaxBucketNumber: most,
	})
	return func() func(int64) { return func(v int64) { h.Observe(float64(v)) } }
}

// counters holds the recorders to compare, each safe for concurrent use. A key is the recorder's
// name, followed by the relative half-width of its buckets.
var counters = map[string]counterFactory{
	"dmt-Local/0.27%": func(b *testing.B) func() func(int64) {
		h := newDMTHandle(b)
		return func() func(int64) { return h.Local().AddInt }
	},
	"dmt-Handle/0.27%": func(b *testing.B) func() func(int64) {
		h := newDMTHandle(b)
		return func() func(int64) { return h.AddInt }
	},
	"dmt-MedianTracker/0.27%": func(b *testing.B) func() func(int64) {
		t, err := client.NewMedianTracker()
		if err != nil {
			b.Fatal(err)
		}
		return func() func(int64) { return func(v int64) { t.AddValue("node-17", v) } }
	},
	"ddsketch-mutex/1%": func(b *testing.B) func() func(int64) {
		var mu sync.Mutex
		s := newLogDDSketch(b)
		return func() func(int64) {
			return func(v int64) {
				mu.Lock()
				_ = s.Add(float64(v)) // the error is nil, because the values are in the sketch's range
				mu.Unlock()
			}
		}
	},
	"otel-exponential-160/1-5%": func(b *testing.B) func() func(int64) {
		return newOTelHistogram(b, sdkmetric.AggregationBase2ExponentialHistogram{MaxSize: 160, MaxScale: 20})
	},
	"otel-explicit-15": func(b *testing.B) func() func(int64) {
		return newOTelHistogram(b, sdkmetric.DefaultAggregationSelector(sdkmetric.InstrumentKindHistogram))
	},
	"prometheus-native-1.1/4.8%":   func(*testing.B) func() func(int64) { return newNativeHistogram(1.1, 0) },
	"prometheus-native-1.0055/.3%": func(*testing.B) func() func(int64) { return newNativeHistogram(1.0055, 0) },
}

// BenchmarkCount measures the wall time to record one value, over all goroutines.
func BenchmarkCount(b *testing.B) { benchmarkCounters(b, counters) }

// BenchmarkLabelled is BenchmarkCount for a float, with a lookup among 16 routes and 4 statuses.
func BenchmarkLabelled(b *testing.B) {
	statuses := [4]string{"200", "204", "404", "500"}
	var routes [16]string
	for i := range routes {
		routes[i] = fmt.Sprint("GET /api/v1/route-", i)
	}

	benchmarkCounters(b, map[string]counterFactory{
		"dmt-Vec": func(b *testing.B) func() func(int64) {
			vec := newDMTRecorder(b).Vec("latency_ms", "route", "status")
			return func() func(int64) {
				return func(v int64) { _ = vec.With(routes[v&15], statuses[v>>4&3]).Add(float64(v) / 1000) }
			}
		},
		"prometheus-native-1.1": func(*testing.B) func() func(int64) {
			options := prometheus.HistogramOpts{Name: "latency_ms", NativeHistogramBucketFactor: 1.1}
			vec := prometheus.NewHistogramVec(options, []string{"route", "status"})
			return func() func(int64) {
				return func(v int64) { vec.WithLabelValues(routes[v&15], statuses[v>>4&3]).Observe(float64(v) / 1000) }
			}
		},
	})
}

func benchmarkCounters(b *testing.B, counters map[string]counterFactory) {
	vs := lognormal(1, inputCount)
	for _, procs := range []int{1, 2} {
		for name, of := range counters {
			b.Run(fmt.Sprintf("goroutines=%d/%s", procs, name), func(b *testing.B) {
				newRecordFunc := of(b)
				warm := newRecordFunc()
				for _, v := range vs {
					warm(v)
				}
				b.ReportAllocs()
				b.ResetTimer()
				var wg sync.WaitGroup
				for range procs {
					wg.Go(func() {
						count := newRecordFunc()
						for i := range b.N / procs {
							count(vs[i&(inputCount-1)])
						}
					})
				}
				wg.Wait()
			})
		}
	}
}
