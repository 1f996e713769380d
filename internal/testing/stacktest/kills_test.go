//go:build stack && linux

package stacktest

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	promclient "github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/prometheus/common/model"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

var killsFlag = flag.Int("dmt.kills", 50, "in TestKills: how often the leader is killed")

// The requests are small, so that they cut through the scrapes.
const shortLivedConfig = `
global: {scrape_interval: 1s}
remote_write:
  - url: http://%s/api/v1/write
    queue_config: {min_shards: 4, max_shards: 4, max_samples_per_send: 100, batch_send_deadline: 1s}
scrape_configs:
  - job_name: short
    http_sd_configs: [{url: "%s/targets", refresh_interval: 1s}]
`

var shortLivedEdges = []string{"0.01", "0.025", "0.05", "0.1", "0.25", "0.5", "1", "+Inf"}

// shortLivedFleet plays processes that each end after a few scrapes. It replaces them, each under a new name.
type shortLivedFleet struct {
	mu        sync.Mutex
	random    *rand.Rand
	running   map[string]*shortLivedProcess
	started   int
	isStopped bool // no further process starts
}

type shortLivedProcess struct {
	scrapesLeft int
	registry    *promclient.Registry
	seconds     *promclient.HistogramVec
}

// serveTargets is Prometheus' service discovery.
func (f *shortLivedFleet) serveTargets(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()

	var edges []float64
	for _, text := range shortLivedEdges {
		edge, _ := strconv.ParseFloat(text, 64) // the constants are valid
		edges = append(edges, edge)
	}
	for len(f.running) < 40 && !f.isStopped {
		p := &shortLivedProcess{scrapesLeft: 2 + f.random.IntN(14), registry: promclient.NewRegistry()}
		p.seconds = promclient.NewHistogramVec(promclient.HistogramOpts{Name: "task_seconds", Buckets: edges}, []string{"status"})
		p.registry.MustRegister(p.seconds)
		f.started++
		f.running[fmt.Sprint("task-", f.started)] = p
	}

	groups := []map[string]any{}
	for name := range f.running {
		labels := map[string]string{"instance": name, "__metrics_path__": "/metrics/" + name}
		groups = append(groups, map[string]any{"targets": []string{r.Host}, "labels": labels})
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(groups) // Prometheus asks again
}

func (f *shortLivedFleet) serveMetrics(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()

	p := f.running[r.PathValue("name")]
	if p == nil {
		http.Error(w, "the process has ended", http.StatusServiceUnavailable)
		return
	}
	if p.scrapesLeft--; p.scrapesLeft == 0 {
		delete(f.running, r.PathValue("name"))
	}

	// The errors are a label set that can appear in any scrape, also in the last.
	for range 20 + f.random.IntN(40) {
		p.seconds.WithLabelValues("200").Observe(f.random.ExpFloat64() / 5)
	}
	if f.random.IntN(6) == 0 {
		p.seconds.WithLabelValues("500").Observe(f.random.ExpFloat64())
	}
	promhttp.HandlerFor(p.registry, promhttp.HandlerOpts{}).ServeHTTP(w, r)
}

// stop starts no further process, and returns an error while some still run.
func (f *shortLivedFleet) stop() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.isStopped = true
	if len(f.running) > 0 {
		return fmt.Errorf("%d processes are running", len(f.running))
	}
	return nil
}

// Prometheus never repeats an acknowledged sample, and no later scrape makes up for a process's last one. So each
// crash of the leader can lose values for good, or leave them in a wider bucket.
func TestKills_EveryScrapedValueCountsInItsBucket(t *testing.T) {
	testenv.Long(t)
	seed := testenv.Seed(t)
	c := startCluster(t)
	c.waitForLeader(1)

	fleet := &shortLivedFleet{random: rand.New(rand.NewPCG(seed, 0)), running: make(map[string]*shortLivedProcess)}
	mux := http.NewServeMux()
	mux.HandleFunc("/targets", fleet.serveTargets)
	mux.HandleFunc("/metrics/{name}", fleet.serveMetrics)
	targets := httptest.NewServer(mux)
	t.Cleanup(targets.Close)

	// The member that receives the writes is sometimes the leader, and otherwise forwards them.
	prom := startPrometheus(t, freeAddrs(t, 1)[0], fmt.Sprintf(shortLivedConfig, c.members[0].addr, targets.URL), t.TempDir())
	prom.waitUntilTrue("up == 1")

	random := rand.New(rand.NewPCG(seed, 1))
	for range *killsFlag {
		c.waitForLeader(1)
		time.Sleep(time.Duration(random.IntN(4000)) * time.Millisecond)
		leader, _ := c.waitForLeader(1)
		leader.kill()
		time.Sleep(time.Duration(random.IntN(2000)) * time.Millisecond)
		leader.start()
	}
	waitFor(t, "the end of the processes", fleet.stop)

	var got, want bucketCounts
	defer func() {
		t.Logf("%d kills, %d processes: %d of %d values in %d series", *killsFlag, fleet.started, got.sum(), want.sum(), len(want))
		if t.Failed() {
			logSenders(t, c)
		}
	}()
	compare := func() (err error) {
		time.Sleep(2 * time.Second) // both queries are large
		if want, err = prom.computeBucketCounts(); err != nil {
			return err
		}
		if got, err = c.queryBucketCounts(); err != nil {
			return err
		}
		return got.compare(want)
	}
	waitFor(t, "equal counts in all buckets", compare)

	// A sample that still waits would count again under the next leader, or when it times out.
	leader, _ := c.waitForLeader(1)
	leader.kill()
	leader.start()
	time.Sleep(waitTimeout)
	if err := compare(); err != nil {
		t.Errorf("after a further kill and %v: %v", waitTimeout, err)
	}

	if want.sum() == 0 {
		t.Error("Prometheus has scraped no values")
	}
	for _, outcome := range []string{"failed", "dropped"} {
		if n := prom.sumMetric("prometheus_remote_storage_samples_" + outcome + "_total"); n != 0 {
			t.Errorf("Prometheus has %s %v samples, want 0", outcome, n)
		}
	}
}

// bucketCounts holds, for each pair of process and status, the bounds on the number of values up to each of
// shortLivedEdges.
type bucketCounts map[[2]string][8][2]uint64

func (c bucketCounts) sum() (values uint64) {
	for _, counts := range c {
		values += counts[len(counts)-1][0]
	}
	return values
}

// compare returns an error that lists the first series that differ.
func (c bucketCounts) compare(want bucketCounts) error {
	all := maps.Clone(want)
	maps.Copy(all, c)

	var lines []string
	for key := range all {
		if c[key] != want[key] {
			lines = append(lines, fmt.Sprintf("\n%v has %v, want %v", key, c[key], want[key]))
		}
	}
	if len(lines) == 0 {
		return nil
	}
	slices.Sort(lines)
	return fmt.Errorf("%d series differ: %v", len(lines), lines[:min(len(lines), 30)])
}

// computeBucketCounts derives the counts from the raw samples. The first scrape of a process is its baseline, and a
// label set that appears later starts at zero.
func (p prometheus) computeBucketCounts() (bucketCounts, error) {
	var buckets model.Matrix
	if err := p.query(`task_seconds_bucket[1d]`, &buckets); err != nil {
		return nil, err
	}

	firstScrapeAt := make(map[model.LabelValue]model.Time)
	for _, s := range buckets {
		if at, ok := firstScrapeAt[s.Metric["instance"]]; !ok || s.Values[0].Timestamp < at {
			firstScrapeAt[s.Metric["instance"]] = s.Values[0].Timestamp
		}
	}

	counts := make(bucketCounts)
	for _, s := range buckets {
		first, last := s.Values[0], s.Values[len(s.Values)-1]
		n := uint64(last.Value)
		if first.Timestamp == firstScrapeAt[s.Metric["instance"]] {
			n -= uint64(first.Value)
		}

		// Prometheus may spell the edge 1 as 1.0.
		i := slices.IndexFunc(shortLivedEdges, func(edge string) bool {
			return string(s.Metric["le"]) == edge || string(s.Metric["le"]) == edge+".0"
		})
		key := [2]string{string(s.Metric["instance"]), string(s.Metric["status"])}
		series := counts[key]
		series[i] = [2]uint64{n, n}
		counts[key] = series
	}
	return counts, nil
}

func (c *cluster) queryBucketCounts() (bucketCounts, error) {
	q := window.Query{Metric: "task_seconds{*}", ByNode: true, GroupBy: []string{"status"}}
	for _, edge := range shortLivedEdges[:len(shortLivedEdges)-1] {
		r, err := window.ParseRange("(-inf," + edge + "]")
		if err != nil {
			return nil, err
		}
		q.Counts = append(q.Counts, r)
	}

	counts := make(bucketCounts)
	for a, err := range c.client.QueryStream(c.t.Context(), q) {
		if err != nil {
			return nil, err
		}
		for _, r := range a.Results {
			var series [8][2]uint64
			for i, n := range r.Counts {
				series[i] = [2]uint64{n.Lower, n.Upper}
			}
			series[len(series)-1] = [2]uint64{r.Count, r.Count}
			counts[[2]string{r.Node, r.Labels[0].Value}] = series
		}
	}
	return counts, nil
}

// logSenders logs the outcomes that the members have counted since their last start.
func logSenders(t *testing.T, c *cluster) {
	senders, err := c.client.Senders(t.Context(), "task_seconds")
	t.Logf("senders: %+v, %v", senders, err)
}
