//go:build stack && linux

package stacktest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"

	"github.com/distributed-median-tracker/dmt/window"
)

// Each job has one target, so a metric of dmt is one series. Without start times, only a clear fall
// shows a restart. The restarted target therefore keeps only the histograms that traffic drives far
// above their counts at startup.
const scrapeConfigs = `
scrape_configs:
  - job_name: steady
    static_configs: [{targets: ["%s"]}]
  - job_name: restarted
    static_configs: [{targets: ["%s"]}]
    metric_relabel_configs:
      - {source_labels: [__name__], regex: "(grpc_server_handling|etcd_disk_wal_fsync_duration)_seconds_.*", action: keep}
`

func TestStack_CountsEqualTheScrapedSamples(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	steady, restarted := startEtcd(t, "steady"), startEtcd(t, "restarted")
	leader, follower := c.waitForLeader(1)
	jobs := fmt.Sprintf(scrapeConfigs, steady.addr, restarted.addr)
	prom := startPrometheus(t, freeAddrs(t, 1)[0], fmt.Sprintf(prometheusConfig, leader.addr)+jobs, t.TempDir())
	vmagent := startVMAgent(t, jobs, follower, prom.process)

	began, random := time.Now(), rand.New(rand.NewPCG(1, 0))
	sendBursts := func(n int, method string) {
		for range n {
			steady.sendRequests(method, 1+random.IntN(100))
			restarted.sendRequests(method, 20+random.IntN(40))
			time.Sleep(time.Duration(random.IntN(2000)) * time.Millisecond)
		}
	}
	// waitForScrapes waits until both scrapers have tried both targets again, with the given result.
	waitForScrapes := func(up int) {
		prom.waitUntilTrue(fmt.Sprintf("count(up == %d and timestamp(up) > %d / 1000) == 4", up, time.Now().UnixMilli()))
	}
	wantEqualCounts := func(after string) {
		var want seriesCounts
		waitFor(t, "equal counts after "+after, func() (err error) {
			if want, err = prom.computeCounts(); err != nil {
				return err
			}
			return c.compareCounts(want)
		})
		for _, scraper := range []string{"prometheus", "vmagent"} {
			series, values := want.sumOfScraper(scraper)
			t.Logf("%3.0f s, after %s: %d values in %d series of %s", time.Since(began).Seconds(), after, values, series, scraper)
			if values == 0 {
				t.Fatalf("%s has scraped no values", scraper)
			}
		}
	}

	waitForScrapes(1)
	sendBursts(8, "put")
	sendBursts(3, "range")
	waitForScrapes(1)
	wantEqualCounts("the first bursts")

	// The final scrape of the old process is already stored, so that neither an election nor
	// vmagent's reordering can lose it.
	restarted.kill()
	restarted.start()
	restarted.sendRequests("put", 10)
	waitForScrapes(1)
	sendBursts(4, "put")
	waitForScrapes(1)
	wantEqualCounts("the restart of a target")

	sendBursts(2, "put")
	leader, _ = c.waitForLeader(1)
	leader.kill()
	sendBursts(3, "deleterange")
	c.waitForLeader(0)
	leader.start()
	sendBursts(5, "put")
	waitForScrapes(1)
	wantEqualCounts("the death of the leader")

	steady.kill()
	restarted.kill()
	waitForScrapes(0)
	wantEqualCounts("the end of the targets")

	if n := prom.sumMetric("prometheus_remote_storage_samples_failed_total"); n != 0 {
		t.Errorf("Prometheus has failed to send %v samples, want 0", n)
	}
	if n := vmagent.sumMetric("vmagent_remotewrite_packets_dropped_total"); n != 0 {
		t.Errorf("vmagent has dropped %v requests, want 0", n)
	}
}

// seriesCounts holds the number of values of each series.
type seriesCounts map[window.Metric]uint64

// sumOfScraper counts the values of one scraper, and the series that have them.
func (c seriesCounts) sumOfScraper(scraper string) (series int, values uint64) {
	for metric, n := range c {
		if n > 0 && strings.Contains(string(metric), fmt.Sprintf("cluster=%q", scraper)) {
			series, values = series+1, values+n
		}
	}
	return series, values
}

// computeCounts derives the counts from the raw samples of the +Inf buckets. A target's first scrape
// of a metric name is the baseline. A series that appears later, or whose count falls, starts at zero.
func (p prometheus) computeCounts() (seriesCounts, error) {
	var totals model.Matrix
	if err := p.query(`{__name__=~".+_bucket", le="+Inf"}[1h]`, &totals); err != nil {
		return nil, err
	}
	targetAndName := func(m model.Metric) [3]model.LabelValue {
		return [...]model.LabelValue{m["cluster"], m["job"], m["__name__"]}
	}
	firstScrapeAt := make(map[[3]model.LabelValue]model.Time)
	for _, s := range totals {
		if at, ok := firstScrapeAt[targetAndName(s.Metric)]; !ok || s.Values[0].Timestamp < at {
			firstScrapeAt[targetAndName(s.Metric)] = s.Values[0].Timestamp
		}
	}
	counts := make(seriesCounts)
	for _, s := range totals {
		metric, err := metricOfBucket(s.Metric)
		if err != nil {
			return nil, err
		}
		var previous model.SampleValue
		if s.Values[0].Timestamp == firstScrapeAt[targetAndName(s.Metric)] {
			previous = s.Values[0].Value
		}
		for _, sample := range s.Values {
			if sample.Value < previous {
				previous = 0
			}
			counts[metric] += uint64(sample.Value - previous)
			previous = sample.Value
		}
	}
	return counts, nil
}

// metricOfBucket returns the metric under which dmt stores the histogram of a bucket series.
func metricOfBucket(bucket model.Metric) (window.Metric, error) {
	var labels []window.Label
	for name, value := range prometheusLabels.Merge(model.LabelSet(bucket)) {
		if name != "__name__" && name != "le" && name != "instance" {
			labels = append(labels, window.Label{Name: string(name), Value: string(value)})
		}
	}
	return window.NewMetric(strings.TrimSuffix(string(bucket["__name__"]), "_bucket"), labels...)
}

// compareCounts returns an error that lists the series whose count in the cluster differs from want.
func (c *cluster) compareCounts(want seriesCounts) error {
	metrics, err := c.client.Metrics(c.t.Context(), window.Linearizable)
	if err != nil {
		return err
	}
	var differences []error
	got := make(seriesCounts)
	for _, m := range metrics {
		got[m.Metric] = m.Count
		if _, ok := want[m.Metric]; !ok {
			differences = append(differences, fmt.Errorf("%s was never scraped", m.Metric))
		}
	}
	for metric, n := range want {
		if got[metric] != n {
			differences = append(differences, fmt.Errorf("%s has %d values, want %d", metric, got[metric], n))
		}
	}
	return errors.Join(differences...)
}
