//go:build stack && linux

package stacktest

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"slices"
	"testing"
	"time"

	promclient "github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/window"
)

// rollOuts is the history of a service whose pods are replaced every day, up to yesterday.
type rollOuts struct {
	name                      string
	days, histograms, scrapes int // the last two for each day
	interval                  time.Duration
	isClassic                 bool
}

const routesPerPod, valuesPerScrape = 100, 10

func (r rollOuts) points() int { return r.days * r.histograms * r.scrapes }

// values leaves out the first scrapes, which are baselines.
func (r rollOuts) values() uint64 {
	return uint64(r.days * r.histograms * (r.scrapes - 1) * valuesPerScrape)
}

// send writes the history in time order, in requests of Prometheus' default size.
func (r rollOuts) send(to *process) {
	random := rand.New(rand.NewPCG(1, 1))
	options := promclient.HistogramOpts{Name: r.name, Buckets: promclient.DefBuckets, NativeHistogramBucketFactor: 1.1}
	first := time.Now().Truncate(24*time.Hour).AddDate(0, 0, -r.days-1).Add(7 * time.Second)

	for day := range r.days {
		histograms := make([]promclient.Histogram, r.histograms)
		for i := range histograms {
			histograms[i] = promclient.NewHistogram(options)
		}

		for scrape := range r.scrapes + 1 {
			at := first.Add(time.Duration(day)*24*time.Hour + time.Duration(scrape)*r.interval)
			var series [][]byte
			for i, h := range histograms {
				for range valuesPerScrape {
					h.Observe(0.05 * math.Exp(0.6*random.NormFloat64()))
				}
				var m dto.Metric
				if err := h.Write(&m); err != nil {
					to.t.Fatal(err)
				}

				pod := fmt.Sprintf("shop-%d-%d", day, i/routesPerPod)
				labels := []string{"instance", pod + ":80", "job", "shop", "pod", pod, "route", fmt.Sprint("/", i%routesPerPod)}
				series = append(series, r.encode(at, m.Histogram, scrape == r.scrapes, labels)...)
			}

			for request := range slices.Chunk(series, 2000) {
				to.remoteWrite(writetest.Compressed(request...))
			}
		}
	}
}

func (r rollOuts) encode(at time.Time, h *dto.Histogram, isStale bool, labels []string) [][]byte {
	switch {
	case r.isClassic && isStale:
		return writetest.StaleClassic(r.name, at, h, labels...)
	case r.isClassic:
		return writetest.Classic(r.name, at, h, labels...)
	case isStale:
		h = &dto.Histogram{SampleSum: new(math.Float64frombits(0x7ff0000000000002))}
	}
	return [][]byte{writetest.Histogram(writetest.Labels(append([]string{"__name__", r.name}, labels...)...), at, h)}
}

func (p *process) remoteWrite(body []byte) {
	waitFor(p.t, "a remote write", func() error { return p.tryRemoteWrite(body) })
}

func (p *process) tryRemoteWrite(body []byte) error {
	req, err := http.NewRequestWithContext(p.t.Context(), http.MethodPost, "http://"+p.addr+"/api/v1/write", bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header = http.Header{"Content-Type": {"application/x-protobuf"}, "Content-Encoding": {"snappy"}}

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	res.Body.Close()
	if res.StatusCode != http.StatusNoContent {
		return fmt.Errorf("%s responds with %s", p.name, res.Status)
	}
	return nil
}

func startPrometheusWith(t testing.TB, r rollOuts) prometheus {
	p := startPrometheus(t, freeAddrs(t, 1)[0], "global: {external_labels: {cluster: eu, prometheus_replica: a}}", "data",
		"--enable-feature=native-histograms", "--storage.tsdb.retention.time=1y",
		"--storage.tsdb.min-block-duration=1d", "--storage.tsdb.max-block-duration=1d")
	r.send(p.process)
	return p
}

func (r rollOuts) importCommand(from, to *process, args ...string) *exec.Cmd {
	args = append([]string{"import", "http://" + from.addr, "--addr", to.addr, "--last", fmt.Sprint(r.days+2, "d")}, args...)
	return exec.CommandContext(to.t.Context(), "dmt", args...)
}

func TestStack_ImportsFromPrometheusAndVictoriaMetrics(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	_, follower := c.waitForLeader(1)

	// The scrapes are so sparse that each slice must look back.
	history := func(name string, isClassic bool) rollOuts { return rollOuts{name, 2, 3, 7, 3 * time.Hour, isClassic} }
	f := func(r rollOuts, from prometheus, labels string, selectors ...string) {
		t.Helper()
		for range 2 {
			if out, err := r.importCommand(from.process, follower, selectors...).CombinedOutput(); err != nil || bytes.Contains(out, []byte("warning")) {
				t.Fatalf("import of %s: %v\n%s", r.name, err, out)
			}
		}

		answer, err := c.client.Query(t.Context(), window.Query{Metric: window.Metric(r.name + labels)})
		if err != nil || answer.Results[0].Count != r.values() {
			t.Errorf("%s has %+v, %v; want %d values", r.name, answer.Results, err, r.values())
		}
	}

	native, classic, exported := history("native", false), history("classic", true), history("exported", true)
	f(native, startPrometheusWith(t, native), `{cluster="eu",prometheus_replica!="a"}`)
	f(classic, startPrometheusWith(t, classic), `{cluster="eu",*}`, `{cluster=~"e.",job!="other"}`)

	victoria := startVictoriaMetrics(t, freeAddrs(t, 1)[0])
	exported.send(victoria.process)
	waitFor(t, "the samples to be searchable", func() error {
		victoria.callUntilOK(http.MethodGet, "/internal/force_flush", "")
		out, err := exported.importCommand(victoria.process, follower, "--dry-run").CombinedOutput()
		if err != nil || !bytes.Contains(out, fmt.Appendf(nil, "would import %d values", exported.values())) {
			return fmt.Errorf("the dry run says: %s", out)
		}
		return nil
	})
	f(exported, victoria, "{*}")
}
