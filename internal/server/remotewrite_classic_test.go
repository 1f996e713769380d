package server_test

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/window"
)

// startDualProcess returns a process whose histogram is both classic and native.
func startDualProcess(t testing.TB) scrapedProcess {
	return scrapedProcess{t, prometheus.NewHistogram(prometheus.HistogramOpts{Name: "lat", Buckets: []float64{1, 2.5, 5, 10}, NativeHistogramBucketFactor: 1.01})}
}

// wantMedian checks the count of a metric, and that the interval of its median is within bounds.
func wantMedian(t *testing.T, c *clustertest.Cluster, metric window.Metric, count uint64, lower, upper float64) {
	t.Helper()
	a, err := c.Client().Query(t.Context(), window.Query{Metric: metric})
	if err != nil || a.Count() != count {
		t.Fatalf("Query(%s) = %d values, %v, want %d", metric, a.Count(), err, count)
	}
	if e := a.Results[0].Estimates[0]; e.Lower.Float64() < lower || e.Upper.Float64() > upper {
		t.Errorf("the median of %s is between %v and %v, want it within %v and %v", metric, e.Lower, e.Upper, lower, upper)
	}
}

// Three shards send to three members, and the leader is killed between the parts of a scrape.
func TestRemoteWrite_AssemblesClassicHistogramsThroughFailover(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c, p := startCluster(t, 3), startDualProcess(t)
		send := func(member int, series ...[]byte) {
			t.Helper()
			if status, response := remoteWrite(t, c.Addr(member), writetest.Compressed(series...)); status != http.StatusNoContent {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
		}
		begin := time.Now().Add(-time.Hour)
		for n := range 6 {
			p.Observe(3)
			at, h := begin.Add(time.Duration(n)*15*time.Second), p.snapshot()
			series := writetest.Classic("classic", at, h, "instance", "a")
			series = append(series, writetest.Classic("dual", at, h, "instance", "a")...)
			var shards [3][][]byte
			for i, s := range series {
				shards[i%3] = append(shards[i%3], s)
			}
			for _, i := range []int{1, 0, 1, 2} {
				send(i, shards[i]...)
				if n == 3 && i == 0 {
					old := c.Leader()
					c.Kill(old)
					c.Leader()
					c.Restart(old)
				}
			}
			send(0, writetest.Histogram(writetest.Labels("__name__", "dual", "instance", "a"), at, h))
			if n == 0 || n == 4 {
				// the leader waits for further series, because the bucket layout is new to it
				time.Sleep(12 * time.Second)
			}
		}
		wantMedian(t, c, "classic", 5, 2.5, 5)
		wantMedian(t, c, "dual", 5, 2.95, 3.05)
		if _, metrics := dial(t, c.Addr(c.Leader())).get("/metrics"); !strings.Contains(metrics, `dmt_remote_write_assembly_total{event="partial"} 0`) {
			t.Error("/metrics shows a partial scrape")
		}
	})
}

func TestRemoteWrite_Version2(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c, p, now := startCluster(t, 3), startDualProcess(t), time.Now()
		f := func(body []byte, wantStatus int, wantWritten, wantText string) {
			t.Helper()
			req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+c.Addr(c.Follower())+"/api/v1/write", bytes.NewReader(snappy.Encode(nil, body)))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/x-protobuf;proto=io.prometheus.write.v2.Request")
			req.Header.Set("Content-Encoding", "snappy")
			res, err := httpClient(t).Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			text, _ := io.ReadAll(res.Body) // after a read error, the truncated text fails the comparison
			written := ""
			for _, kind := range []string{"Samples", "Histograms", "Exemplars"} {
				written += res.Header.Get("X-Prometheus-Remote-Write-" + kind + "-Written")
			}
			if res.StatusCode != wantStatus || written != wantWritten || !strings.HasPrefix(string(text), wantText) {
				t.Errorf("write = %d, written %s, %q, want %d, %s, %q", res.StatusCode, written, text, wantStatus, wantWritten, wantText)
			}
		}
		custom := func(node string, at time.Time) []byte {
			return writetest.CreatedV2(writetest.CustomBuckets(writetest.Labels("__name__", "lat", "instance", node), at, p.snapshot()), now.Add(-time.Minute))
		}
		up := writetest.Sample(writetest.Labels("__name__", "up"), now, 1)
		p.Observe(3)
		f(writetest.RequestV2(up), 204, "100", "")
		f(writetest.RequestV2(custom("a", now.Add(-30*time.Second))), 204, "010", "")
		p.Observe(4)
		f(writetest.RequestV2(up, custom("a", now.Add(-15*time.Second)), custom("*", now)), 400, "110", "1 histogram was refused")
		f(writetest.Request(up), 400, "000", "read the write request")
		f(nil, 204, "000", "")
		p.Observe(4)
		f(writetest.RequestV2(writetest.Classic("lat", now, p.snapshot(), "instance", "a")...), 204, "700", "")
		time.Sleep(12 * time.Second)
		wantMedian(t, c, "lat", 3, 2.5, 5) // the first value counts too, because the process started recently
	})
}

// The final scrape of a process is still pending when the leader steps down, and one shard delivers
// its part only a second later.
func TestRemoteWrite_KeepsPendingScrapesWhenSteppingDown(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"transfer", "remove", "shutdown"} {
		t.Run(how, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c, p := startCluster(t, 3), startDualProcess(t)
				leader, follower := c.Server(c.Leader()), c.Addr(c.Follower())
				send := func(series [][]byte) {
					if status, response := remoteWrite(t, follower, writetest.Compressed(series...)); status != http.StatusNoContent {
						t.Errorf("write = %d %q, want 204", status, response)
					}
				}
				send(writetest.Classic("lat", time.Now().Add(-time.Minute), p.snapshot(), "instance", "a"))
				p.Observe(3)
				last := writetest.Classic("lat", time.Now(), p.snapshot(), "instance", "a")
				send(last[2:])
				time.AfterFunc(time.Second, func() { send(last[:2]) })
				var err error
				switch how {
				case "transfer":
					err = leader.Node().Transfer(t.Context(), "")
				case "remove":
					_, err = dial(t, follower).tracker().Remove(t.Context(), &dmtv1.RemoveRequest{Id: leader.Node().ID()})
				case "shutdown":
					err = leader.Shutdown(t.Context())
				}
				time.Sleep(15 * time.Second)
				if err != nil {
					t.Fatal(err)
				}
				wantMedian(t, c, "lat", 1, 2.5, 5)
			})
		})
	}
}
