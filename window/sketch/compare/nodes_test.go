//go:build unix

package compare

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http/httptest"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/client"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// discardingMember acknowledges every batch without storing it.
type discardingMember struct {
	dmtv1connect.UnimplementedTrackerHandler
}

func (discardingMember) Status(context.Context, *dmtv1.StatusRequest) (*dmtv1.StatusResponse, error) {
	return &dmtv1.StatusResponse{
		ClusterId: "c", Precision: sketch.DefaultPrecision, Clock: timestamppb.Now(), Tiers: []*dmtv1.Tier{{Width: "10s"}},
	}, nil
}

func (discardingMember) Ingest(_ context.Context, r *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	res := &dmtv1.IngestResponse{ClusterId: "c", Precision: sketch.DefaultPrecision, ClockMs: time.Now().UnixMilli()}
	for _, batch := range r.GetBatches() {
		res.Results = append(res.Results, &dmtv1.BatchResult{Status: dmtv1.BatchResult_APPLIED, Accepted: uint64(len(batch.GetEntries()))})
	}
	return res, nil
}

// nodeRecorderFactory sets up a recorder for many nodes. deliver does the background work for the values so far.
type nodeRecorderFactory func(b *testing.B) (add func(node string, v int64), deliver func() error)

// newTrackerWithMember returns a tracker that sends its values to a discardingMember on loopback.
func newTrackerWithMember(b *testing.B) (add func(string, int64), deliver func() error) {
	_, handler := dmtv1connect.NewTrackerHandler(discardingMember{})
	member := httptest.NewServer(handler)
	b.Cleanup(member.Close)

	c, err := client.New([]string{member.Listener.Addr().String()}, client.Options{})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := c.Close(context.Background()); err != nil {
			b.Error(err)
		}
	})
	return c.MedianTracker("values").AddValue, func() error { return c.Flush(b.Context()) }
}

// newNativeHistogramPerNode returns a factory for native histograms of client_golang. Their delivery gathers them
// for a scrape, but does not encode or send them.
func newNativeHistogramPerNode(factor float64) nodeRecorderFactory {
	return func(*testing.B) (func(string, int64), func() error) {
		vec := prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "values", NativeHistogramBucketFactor: factor}, []string{"node"})
		registry := prometheus.NewRegistry()
		registry.MustRegister(vec)
		return func(node string, v int64) { vec.WithLabelValues(node).Observe(float64(v)) }, func() error {
			_, err := registry.Gather()
			return err
		}
	}
}

// BenchmarkNodes reports the CPU time of the whole process for a value, including the garbage collector and the
// delivery. Each iteration is one bucket. Node IDs have 50 bytes, and the first hundredth of the nodes gets a tenth
// of the values. Wide values span 15 orders of magnitude, and a fifth of them are negative.
func BenchmarkNodes(b *testing.B) {
	recorders := []struct {
		name   string
		create nodeRecorderFactory
	}{
		{"dmt", newTrackerWithMember},
		{"prometheus-1.1", newNativeHistogramPerNode(1.1)},
		{"prometheus-1.0055", newNativeHistogramPerNode(1.0055)},
	}
	sizes := []struct{ nodes, valuesPerNode int }{{1, 100_000}, {100, 10_000}, {300, 100}, {1000, 1000}, {5000, 20}, {5000, 100}}

	for _, shape := range []string{"wide", "lognormal"} {
		for _, size := range sizes {
			for _, r := range recorders {
				b.Run(fmt.Sprintf("values=%s/nodes=%d/each=%d/%s", shape, size.nodes, size.valuesPerNode, r.name), func(b *testing.B) {
					benchmarkNodes(b, r.create, shape, size.nodes, size.nodes*size.valuesPerNode)
				})
			}
		}
	}
}

func benchmarkNodes(b *testing.B, create nodeRecorderFactory, shape string, nodeCount, valueCount int) {
	rng := rand.New(rand.NewPCG(1, 1))
	ids := make([]string, nodeCount)
	for i := range ids {
		ids[i] = fmt.Sprintf("eu-west-1/rack-%03d/%016x.hosts.example.", i%200, rng.Uint64())
	}
	nodes := make([]int32, valueCount)
	for i := range nodes {
		nodes[i] = int32(float64(nodeCount) * math.Pow(rng.Float64(), 2))
	}

	values := lognormal(1, valueCount)
	if shape == "wide" {
		for i := range values {
			values[i] = int64(math.Pow(10, 15*rng.Float64()))
			if rng.IntN(5) == 0 {
				values[i] = -values[i]
			}
		}
	}

	add, deliver := create(b)
	start := processCPUTime(b)
	for bucket := 1; b.Loop(); bucket++ {
		// Each bucket gives a node other values.
		for i, node := range nodes {
			add(ids[node], values[(i+bucket)%valueCount])
		}
		if err := deliver(); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(processCPUTime(b)-start)/float64(b.N)/float64(valueCount), "cpu-ns/value")
}

func processCPUTime(b *testing.B) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
