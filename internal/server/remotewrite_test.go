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

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/window"
)

// scrapedProcess is a process with a native histogram that a test scrapes.
type scrapedProcess struct {
	t testing.TB
	prometheus.Histogram
}

func startProcess(t testing.TB) scrapedProcess {
	return scrapedProcess{t, prometheus.NewHistogram(prometheus.HistogramOpts{Name: "lat", NativeHistogramBucketFactor: 1.1})}
}

func (p scrapedProcess) snapshot() *dto.Histogram {
	var m dto.Metric
	if err := p.Write(&m); err != nil {
		p.t.Error(err)
	}
	return m.Histogram
}

// scrape returns the series that a Prometheus replica sends for the process.
func (p scrapedProcess) scrape(node, replica string, at time.Time) []byte {
	return writetest.Histogram(writetest.Labels("__name__", "lat", "instance", node, "job", "web", "prometheus_replica", replica), at, p.snapshot())
}

// remoteWrite sends a body as Prometheus does, and returns the status and body of the response.
// headers holds alternating names and values that override the default headers.
func remoteWrite(t testing.TB, addr string, body []byte, headers ...string) (int, string) {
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
		return 0, err.Error() // status 0 stands for a transport error, for example from a killed member
	}
	defer res.Body.Close()
	response, err := io.ReadAll(res.Body)
	if err != nil {
		return 0, err.Error()
	}
	if res.StatusCode == http.StatusServiceUnavailable && res.Header.Get("Retry-After") == "" {
		t.Errorf("503 without Retry-After: %s", response)
	}
	return res.StatusCode, string(response)
}

func TestRemoteWrite_Responses(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		follower := c.Addr((c.Leader() + 1) % 3)
		now := time.Now()
		f := func(status int, want string, body []byte, headers ...string) {
			t.Helper()
			if got, response := remoteWrite(t, follower, body, headers...); got != status || want == "" && response != "" || !strings.Contains(response, want) {
				t.Errorf("%d %q, want %d %q", got, response, status, want)
			}
		}
		p := startProcess(t)
		p.Observe(3)
		f(204, "", writetest.Compressed(p.scrape("web-1", "a", now.Add(-30*time.Second))))
		p.Observe(5)
		next := p.scrape("web-1", "a", now.Add(-15*time.Second))
		f(204, "", writetest.Compressed(writetest.Sample(writetest.Labels("__name__", "up"), now, 1), next))
		f(204, "", writetest.Compressed(next))
		f(204, "", writetest.Compressed())
		p.Observe(6)
		f(400, "1 histogram was refused, and the others counted. 1 like lat: the node name",
			writetest.Compressed(p.scrape("*", "a", now), p.scrape("web-1", "a", now)))

		f(415, "io.prometheus.write.v2.Request", writetest.Compressed(next), "Content-Type", "application/x-protobuf;proto=io.prometheus.write.v3.Request")
		f(204, "", writetest.Compressed(next), "Content-Type", "application/x-protobuf;proto=prometheus.WriteRequest")
		f(415, "application/x-protobuf", writetest.Compressed(next), "Content-Type", "application/json")
		f(415, "snappy", writetest.Compressed(next), "Content-Encoding", "gzip")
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

func TestRemoteWrite_IsRetryableWithoutALeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		rest := c.Leader()
		c.Kill((rest + 1) % 3)
		c.Kill((rest + 2) % 3)
		if status, response := remoteWrite(t, c.Addr(rest), writetest.Compressed(startProcess(t).scrape("web-1", "a", time.Now()))); status != http.StatusServiceUnavailable {
			t.Errorf("%d %q without a quorum, want 503", status, response)
		}
	})
}

// Two replicas scrape processes that restart. Responses are lost, one replica dies, and the leader
// is killed. Every value observed after the first scrape is ingested exactly once.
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
						status, response := remoteWrite(t, c.Addr(random.IntN(3)), writetest.Compressed(series))
						if status != 0 && status != http.StatusNoContent && status != http.StatusServiceUnavailable || try == 200 {
							t.Errorf("%s: %d %q", node, status, response)
							return
						}
						// otherwise pretend that the response was lost, and retry
						if status == http.StatusNoContent && random.IntN(4) > 0 {
							return
						}
						time.Sleep(20 * time.Millisecond)
					}
				}
				p := startProcess(t)
				p.Observe(1) // this value precedes the first scrape, so it is part of the baseline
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

func TestRemoteWrite_InvalidTextCostsNoOtherSeries(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		p := startProcess(t)
		series := func(name, label, value string) []byte {
			return writetest.Histogram(writetest.Labels("__name__", name, "instance", "web\xff", label, value), time.Now(), p.snapshot())
		}

		for range 2 {
			body := writetest.Compressed(series("lat", "shop", "caf\xe9"), series("lat\xff", "a", "b"), series("lat", "sh\xffp", "b"))
			if status, text := remoteWrite(t, c.Addr(c.Follower()), body); status != http.StatusBadRequest {
				t.Errorf("write = %d %s, want 400 for the two invalid names", status, text)
			}
			time.Sleep(15 * time.Second)
			p.Observe(1)
		}

		if answer, err := c.Client().Query(t.Context(), window.Query{Metric: "lat{*}"}); err != nil || answer.Count() != 1 {
			t.Errorf("Query = %+v, %v, want the value of the series with the repaired label", answer, err)
		}
		if _, err := c.Client().Senders(t.Context(), "lat\ufffd"); err != nil {
			t.Error(err)
		}
	})
}
