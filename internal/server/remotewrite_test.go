package server_test

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/window"
)

// process is one whose native histogram is scraped.
type process struct {
	t testing.TB
	prometheus.Histogram
}

func startProcess(t testing.TB) process {
	return process{t, prometheus.NewHistogram(prometheus.HistogramOpts{Name: "lat", NativeHistogramBucketFactor: 1.1})}
}

func (p process) state() *dto.Histogram {
	var m dto.Metric
	if err := p.Write(&m); err != nil {
		p.t.Error(err)
	}
	return m.Histogram
}

// scrape is the series that a replica sends of the process.
func (p process) scrape(node, replica string, at time.Time) []byte {
	return writetest.Histogram(writetest.Labels("__name__", "lat", "instance", node, "job", "web", "prometheus_replica", replica), at, p.state())
}

// write sends a body as Prometheus does, and returns status and answer. Headers are pairs
// that replace those of Prometheus.
func write(t testing.TB, addr string, body []byte, headers ...string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+addr+"/api/v1/write", bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range [][]string{{"Content-Type", "application/x-protobuf", "Content-Encoding", "snappy", "X-Prometheus-Remote-Write-Version", "0.1.0"}, headers} {
		for i := 0; i < len(h); i += 2 {
			req.Header.Set(h[i], h[i+1])
		}
	}
	res, err := httpClient(t).Do(req)
	if err != nil {
		return 0, err.Error() // as of a member that is killed
	}
	defer res.Body.Close()
	answer, err := io.ReadAll(res.Body)
	if err != nil {
		return 0, err.Error()
	}
	if res.StatusCode == http.StatusServiceUnavailable && res.Header.Get("Retry-After") == "" {
		t.Errorf("503 without Retry-After: %s", answer)
	}
	return res.StatusCode, string(answer)
}

func TestRemoteWrite_Answers(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		follower := c.Addr((c.Leader() + 1) % 3)
		now := time.Now()
		f := func(status int, want string, body []byte, headers ...string) {
			t.Helper()
			if got, answer := write(t, follower, body, headers...); got != status || want == "" && answer != "" || !strings.Contains(answer, want) {
				t.Errorf("%d %q, want %d %q", got, answer, status, want)
			}
		}
		p := startProcess(t)
		p.Observe(3)
		f(204, "", writetest.Folded(p.scrape("web-1", "a", now.Add(-30*time.Second))))
		p.Observe(5)
		next := p.scrape("web-1", "a", now.Add(-15*time.Second))
		f(204, "", writetest.Folded(writetest.Sample(writetest.Labels("__name__", "up"), now, 1), next))
		f(204, "", writetest.Folded(next))
		f(204, "", writetest.Folded())
		p.Observe(6)
		f(400, "1 histogram was refused, and the others counted. 1 like lat: there is no label instance",
			writetest.Folded(p.scrape("", "a", now), p.scrape("web-1", "a", now)))

		f(415, "io.prometheus.write.v2.Request", writetest.Folded(next), "Content-Type", "application/x-protobuf;proto=io.prometheus.write.v3.Request")
		f(204, "", writetest.Folded(next), "Content-Type", "application/x-protobuf;proto=prometheus.WriteRequest")
		f(415, "application/x-protobuf", writetest.Folded(next), "Content-Type", "application/json")
		f(415, "snappy", writetest.Folded(next), "Content-Encoding", "gzip")
		f(400, "body", []byte("nonsense"))
		f(400, "write request", snappy.Encode(nil, []byte("nonsense")))
		f(413, "max_samples_per_send", snappy.Encode(nil, make([]byte, 9<<20)))

		a, err := c.Client().Query(t.Context(), window.Query{Metric: `lat{job="web"}`})
		if err != nil || a.Count() != 2 {
			t.Fatalf("%d values, %v, want 2", a.Count(), err)
		}
		if e := a.Results[0].Estimates[0]; e.Lower.Float64() > 5.5 || e.Upper.Float64() < 5.5 {
			t.Errorf("the median is between %v and %v, want 5.5 in it", e.Lower, e.Upper)
		}
		_, metrics := dial(t, c.Addr(c.Leader())).get("/metrics")
		for _, line := range []string{
			"dmt_ingest_values_total 2", "dmt_store_metric_streams 1",
			`dmt_remote_write_histograms_total{outcome="baseline"} 1`, `dmt_remote_write_histograms_total{outcome="counted"} 2`,
			`dmt_remote_write_histograms_total{outcome="refused"} 1`, `dmt_remote_write_ignored_total{kind="sample"} 1`,
		} {
			if !strings.Contains(metrics, line+"\n") {
				t.Errorf("/metrics does not have %s", line)
			}
		}
	})
}

func TestRemoteWrite_MayPassLaterWithoutALeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rest := c.Leader()
		c.Kill((rest + 1) % 3)
		c.Kill((rest + 2) % 3)
		if status, answer := write(t, c.Addr(rest), writetest.Folded(startProcess(t).scrape("web-1", "a", time.Now()))); status != http.StatusServiceUnavailable {
			t.Errorf("%d %q without a quorum, want 503", status, answer)
		}
	})
}

// Two replicas scrape processes that start again, answers are lost, one replica dies, and
// the leader is killed. What was observed from the first scrape on counts once.
func TestRemoteWrite_CountsOnceThroughFailover(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const processes, scrapes = 6, 24
		c := startCluster(t, 3)
		var sending sync.WaitGroup
		var observed [processes]uint64
		begin := time.Now().Add(-time.Hour)
		for i := range processes {
			sending.Go(func() {
				random := rand.New(rand.NewPCG(11, uint64(i)))
				node := fmt.Sprint("n", i)
				send := func(series []byte) {
					for try := 0; ; try++ {
						status, answer := write(t, c.Addr(random.IntN(3)), writetest.Folded(series))
						if status != 0 && status != http.StatusNoContent && status != http.StatusServiceUnavailable || try == 200 {
							t.Errorf("%s: %d %q", node, status, answer)
							return
						}
						if status == http.StatusNoContent && random.IntN(4) > 0 { // else the answer is lost
							return
						}
						time.Sleep(20 * time.Millisecond)
					}
				}
				p := startProcess(t)
				p.Observe(1) // before the first scrape
				for n := range scrapes {
					if n == 6 || n == 18 {
						p = startProcess(t)
					}
					if n > 0 {
						for range 1 + random.IntN(5) {
							p.Observe(random.Float64() * 1000)
							observed[i]++
						}
					}
					at := begin.Add(time.Duration(n) * 15 * time.Second)
					if n < 12 {
						send(p.scrape(node, "a", at))
					}
					send(p.scrape(node, "b", at.Add(7*time.Second)))
				}
			})
		}
		checkThroughFailover(t, c, &sending, observed[:])
	})
}
