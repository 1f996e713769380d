package client

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// BenchmarkOutage reports the resident peak of a program during an outage and the drain after it. The unit "limits" is
// the growth of that peak over the same program with a reachable cluster, divided by MaxPendingBytes.
//
// The clock is simulated, so the runtime has less time to return memory than in a real outage. Run each case in a
// process of its own, with -benchtime 1x.
func BenchmarkOutage(b *testing.B) {
	for _, shape := range []struct {
		metrics, values int // values are per metric and bucket
		limitMiB        int64
		outage          time.Duration
	}{
		{20, 10, 64, 4 * 24 * time.Hour},
		{20, 1000, 64, 24 * time.Hour},
		{10_000, 1, 64, 12 * time.Minute},
		{10_000, 100, 64, 7 * time.Minute},
		{20, 10, 8, 24 * time.Hour},
		{10_000, 1, 8, 5 * time.Minute},
		{50_000, 1, 8, 2 * time.Minute}, // one bucket exceeds the limit, so values are dropped
	} {
		b.Run(fmt.Sprintf("metrics=%d/values=%d/limit=%dMiB", shape.metrics, shape.values, shape.limitMiB), func(b *testing.B) {
			defer debug.SetGCPercent(debug.SetGCPercent(100)) // TestMain has raised it
			for b.Loop() {
				measureOutage(b, shape.metrics, shape.values, shape.limitMiB<<20, shape.outage)
			}
		})
	}
}

func measureOutage(b *testing.B, metrics, values int, limitBytes int64, outage time.Duration) {
	cluster := &discardingCluster{fakeNetwork: newFakeNetwork(newFakeCluster(), "a:1")}
	c, err := New([]string{"a:1"}, Options{HTTPClient: cluster, MaxPendingBytes: limitBytes, MaxMetrics: -1, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	defer closeNow(b, c)

	var nowUnix atomic.Int64
	nowUnix.Store(time.Now().Add(24 * time.Hour).Truncate(24 * time.Hour).Unix())
	c.sender.now = func() time.Time { return time.Unix(nowUnix.Load(), 0) }

	recorder := c.Recorder("n1", RecorderOptions{})
	handles := make([]*Handle, metrics)
	for i := range handles {
		handles[i] = recorder.Metric(fmt.Sprintf(`latency_us{route="/api/%d"}`, i))
	}

	samples, next := lognormal(1<<16, 1), 0
	recordBucket := func() {
		for _, h := range handles {
			next = (next + values) % (len(samples) - values)
			h.AddInts(samples[next : next+values])
		}

		// The client must not take the simulated time for a step of the clock.
		c.sender.mu.Lock()
		nowUnix.Add(bucketSeconds)
		c.sender.nodeClock.steps.last = c.sender.readClocks()
		c.sender.mu.Unlock()
		c.sender.rotateAndFlushDue()
	}
	drain := func() {
		if err := c.Flush(b.Context()); err != nil && !isRefusedFor(err, ReasonMemory) {
			b.Fatal(err)
		}
	}

	resetResidentPeak(b)
	for range max(6, 20_000/metrics) { // enough for several garbage collections
		recordBucket()
		drain()
	}
	idleBytes := readResidentPeak(b)

	cluster.isDown.Store(true)
	for range outage / (bucketSeconds * time.Second) {
		recordBucket()
	}
	outageBytes := readResidentPeak(b)

	cluster.isDown.Store(false)
	drain()
	peakBytes := readResidentPeak(b)

	stats := c.Stats()
	b.ReportMetric(float64(idleBytes)/(1<<20), "idle-MiB")
	b.ReportMetric(float64(outageBytes)/(1<<20), "outage-MiB")
	b.ReportMetric(float64(peakBytes)/(1<<20), "peak-MiB")
	b.ReportMetric(float64(peakBytes-idleBytes)/float64(limitBytes), "limits")
	b.ReportMetric(float64(stats.Coarsened), "coarsened")
	b.ReportMetric(float64(stats.Dropped), "dropped")
}

// discardingCluster acknowledges batches without decoding them, so that only the client uses memory.
type discardingCluster struct {
	*fakeNetwork
	isDown atomic.Bool
}

func (c *discardingCluster) Do(r *http.Request) (*http.Response, error) {
	if c.isDown.Load() {
		return nil, errFakeRefused
	}
	if !strings.HasSuffix(r.URL.Path, "/Ingest") {
		return c.fakeNetwork.Do(r)
	}

	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		return nil, err
	}
	body, err := proto.Marshal(&dmtv1.IngestResponse{Results: []*dmtv1.BatchResult{{Status: dmtv1.BatchResult_APPLIED}}})
	header := http.Header{"Content-Type": {"application/proto"}}
	return &http.Response{StatusCode: http.StatusOK, Header: header, Body: io.NopCloser(bytes.NewReader(body))}, err
}

// resetResidentPeak makes the kernel forget the memory of earlier benchmarks.
func resetResidentPeak(b *testing.B) {
	debug.FreeOSMemory()
	if err := os.WriteFile("/proc/self/clear_refs", []byte("5"), 0); err != nil {
		b.Log("the peak includes earlier benchmarks:", err)
	}
}

func readResidentPeak(b *testing.B) (sizeBytes int64) {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		b.Fatal(err)
	}

	_, line, _ := strings.Cut(string(status), "VmHWM:")
	var sizeKiB int64
	if _, err := fmt.Sscan(line, &sizeKiB); err != nil {
		b.Fatalf("read VmHWM of /proc/self/status: %v", err)
	}
	return sizeKiB << 10
}
