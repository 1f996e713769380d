package server_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	common "go.opentelemetry.io/proto/otlp/common/v1"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

// BenchmarkOTLP measures OTLP ingest on three members. One operation is an export of 1,000
// cumulative histograms of 94 buckets, each with new values.
func BenchmarkOTLP(b *testing.B) {
	const series = 1000
	c := clustertest.Start(b, 3)
	c.Leader()
	start := time.Now().Add(-time.Minute)
	counts := make([]uint64, 94)
	n := 0
	for b.Loop() {
		b.StopTimer()
		n++
		for i := range counts {
			counts[i] += uint64(i*n) % 3
		}
		data := exportOf("web-1", "lat", metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE, start, start.Add(time.Duration(n)*time.Millisecond), counts...)
		h := data.ResourceMetrics[0].ScopeMetrics[0].Metrics[0].GetExponentialHistogram()
		one := h.DataPoints[0]
		h.DataPoints = nil
		for i := range series {
			p := proto.CloneOf(one)
			p.Attributes = []*common.KeyValue{attribute("route", fmt.Sprint("/", i))}
			h.DataPoints = append(h.DataPoints, p)
		}
		body, err := proto.Marshal(data)
		if err != nil {
			b.Fatal(err)
		}
		b.StartTimer()
		if status, response := postExport(b, c.Addr(n%3), "application/x-protobuf", "", body); status != http.StatusOK || response != "" {
			b.Fatalf("%d %q", status, response)
		}
	}
	b.ReportMetric(series*float64(b.N)/b.Elapsed().Seconds(), "points/s")
}
