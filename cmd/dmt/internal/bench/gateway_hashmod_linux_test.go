package bench

import (
	"context"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

var (
	prometheusFlag = flag.String("prometheus", "", "in the gateway's benchmarks: absolute path of a Prometheus binary, 3.9 or later")
	targetsFlag    = flag.Int("targets", 400, "in BenchmarkGatewayHashmod: number of targets")
	membersFlag    = flag.Int("members", clusterSize, "in BenchmarkGatewayHashmod: members of each cluster; with 1, no leader is killed")
)

const (
	hashmodClusters = 4
	hashmodInterval = 5 * time.Second
)

// hashmodRoutes is the number of histograms of each name on a target.
var hashmodRoutes = map[string]int{"classic_seconds": 20, "native_seconds": 10}

// BenchmarkGatewayHashmod lets a Prometheus divide its targets among four clusters, and send all of them to a
// fifth. It compares their CPU time, kills a leader and a gateway, and then compares the results.
func BenchmarkGatewayHashmod(b *testing.B) {
	if *prometheusFlag == "" {
		b.Skip("needs -prometheus")
	}
	lab := newProcessLab(b)
	prometheusAddr := lab.freeAddrs(1)[0]
	upstream := []string{"--prometheus-upstream", "http://" + prometheusAddr}
	var clusters []*localCluster
	var addrs [][]string
	for i := range hashmodClusters + 1 {
		clusters = append(clusters, lab.startCluster(*membersFlag, upstream...))
		addrs = append(addrs, clusters[i].addrs())
	}
	shards, single := addrs[:hashmodClusters], addrs[hashmodClusters]
	idle := lab.measureCores(clusters, 20*time.Second)

	// Prometheus writes to a follower if there is one, because its address outlives the leader.
	var receivers []string
	for _, c := range clusters {
		receiver := c.members[0]
		if len(c.members) > 1 {
			var err error
			receiver, err = c.findFollower(b.Context())
			lab.check(err)
		}
		receivers = append(receivers, receiver.addr)
	}
	targets := lab.startPrometheus(prometheusAddr, *targetsFlag, receivers)
	time.Sleep(2 * hashmodInterval)
	busy := lab.measureCores(clusters, 2*time.Minute)
	measured := time.Now()
	for i := range clusters {
		// A cluster that Prometheus has not kept up to date has done less work, which voids the comparison.
		result := lab.query(lab.newClient(addrs[i]...), window.Query{Metric: "classic_seconds{*}"})[0]
		if result.Span.To < measured.Add(-2*hashmodInterval).Unix() {
			b.Errorf("the values of cluster %d cover only %v at %v: the machine is overloaded", i, result.Span, measured)
		}
		fmt.Printf("cluster %d: %d targets, %.4f cores when idle, %.4f during ingest: %.1f %% of the single cluster, or %.1f %% above idle\n",
			i, result.Nodes, idle[i], busy[i], 100*busy[i]/busy[hashmodClusters],
			100*(busy[i]-idle[i])/(busy[hashmodClusters]-idle[hashmodClusters]))
	}

	beforeFaults := time.Now().Add(-10 * time.Second)
	gateways := []*memberProcess{lab.startGateway(shards, upstream...), lab.startGateway(shards, upstream...)}
	merged := lab.newClient(gateways[0].addr, gateways[1].addr)
	if *membersFlag > 1 {
		leader, err := clusters[0].findLeader(b.Context())
		lab.check(err)
		lab.queryWhileKilling(merged, leader)
	}
	lab.queryWhileKilling(merged, gateways[0])
	targets.setActive(false)
	for name, values := range targets.values {
		lab.compareResults(merged, lab.newClient(single...), name, values)
	}
	for _, expr := range []string{
		"histogram_quantile(0.99, sum by (le) (rate(classic_seconds_bucket[1m])))",
		"histogram_quantile(0.9, sum by (le, route) (rate(classic_seconds_bucket[1m])))",
		"histogram_quantile(0.99, sum by (route) (rate(native_seconds[1m])))",
		"sum by (le) (increase(classic_seconds_bucket[1m]))",
		`sum(rate(classic_seconds_bucket{le="0.25"}[1m])) / sum(rate(classic_seconds_count[1m]))`,
		"sum by (instance) (rate(classic_seconds_count[1m]))",
		"sum(rate(classic_seconds_count[1m])) / sum(up)", // needs the upstream
	} {
		path := graphPath(expr, beforeFaults, time.Minute)
		if got, want := lab.queryPromQL(gateways[1].addr, path), lab.queryPromQL(single[0], path); got != want {
			b.Errorf("%s is\n%.5000s, want\n%.5000s", expr, got, want)
		}
	}
}

// measureCores returns the mean number of cores that each cluster uses during the next period.
func (l processLab) measureCores(clusters []*localCluster, period time.Duration) (cores []float64) {
	var before []time.Duration
	for _, c := range clusters {
		before = append(before, l.cpuTime(c.members...))
	}
	time.Sleep(period)
	for i, c := range clusters {
		cores = append(cores, float64(l.cpuTime(c.members...)-before[i])/float64(period))
	}
	return cores
}

// startPrometheus starts a Prometheus and its targets, and returns when they begin to observe values. The
// targets are divided among the first hashmodClusters receivers. Any further receiver gets all of them.
func (l processLab) startPrometheus(addr string, targets int, receivers []string) *hashmodExporter {
	exporter := newHashmodExporter(targets)
	server := httptest.NewServer(exporter)
	l.Cleanup(server.Close)
	var config strings.Builder
	fmt.Fprintf(&config, "global: {scrape_interval: %v, scrape_native_histograms: true}\nremote_write:\n", hashmodInterval)
	for i, receiver := range receivers {
		fmt.Fprintf(&config, "- url: http://%s/api/v1/write\n  send_native_histograms: true\n", receiver)
		if i < hashmodClusters {
			fmt.Fprintf(&config, `  write_relabel_configs:
  - {source_labels: [instance], action: hashmod, modulus: %d, target_label: __tmp_shard}
  - {source_labels: [__tmp_shard], action: keep, regex: "%d"}
  - {action: labeldrop, regex: __tmp_shard}
`, hashmodClusters, i)
		}
	}
	config.WriteString("scrape_configs:\n- job_name: shop\n  static_configs:\n")
	for i := range targets {
		fmt.Fprintf(&config, "  - {targets: [%q], labels: {instance: pod-%d, __metrics_path__: /%[2]d}}\n", server.Listener.Addr(), i)
	}
	dir := l.TempDir()
	file := filepath.Join(dir, "prometheus.yml")
	l.check(os.WriteFile(file, []byte(config.String()), 0o600))
	l.startServer(&memberProcess{name: "prometheus", addr: addr, binary: *prometheusFlag, flags: []string{
		"--config.file", file, "--storage.tsdb.path", filepath.Join(dir, "data"), "--web.listen-address", addr,
	}}, "/-/ready")
	time.Sleep(8 * hashmodInterval) // the first scrape is a baseline, so it must be empty
	exporter.setActive(true)
	return exporter
}

func (l processLab) query(c *client.Client, q window.Query) []window.Result {
	l.Helper()
	ctx, cancel := context.WithTimeout(l.Context(), time.Minute)
	defer cancel()
	answer, err := c.Query(ctx, q)
	l.check(err)
	return answer.Results
}

// queryWhileKilling makes 150 queries, and kills victim at the 30th. No query may fail, and the count must not fall.
func (l processLab) queryWhileKilling(c *client.Client, victim *memberProcess) {
	var last uint64
	var longest time.Duration
	process := victim.cmd.Process
	for i := range 150 {
		if i == 30 {
			go func() { _ = process.Kill() }() // concurrent with the query; checked below
		}
		began := time.Now()
		count := l.query(c, window.Query{Metric: "classic_seconds{*}"})[0].Count
		if count < last {
			l.Errorf("the count fell from %d to %d", last, count)
		}
		last, longest = count, max(longest, time.Since(began))
		time.Sleep(100 * time.Millisecond)
	}
	if victim.checkUnexpectedExit() == nil {
		l.Fatalf("%s was not killed", victim.name)
	}
	fmt.Printf("killed %s: no query failed, and the longest took %d ms\n", victim.name, longest.Milliseconds())
}

// compareResults compares the results of a gateway with those of the single cluster, and with the exact values.
func (l processLab) compareResults(merged, single *client.Client, name string, values []float64) {
	whole := window.Query{Metric: window.Metric(name + "{*}"), Quantiles: []float64{0.01, 0.5, 0.9, 0.99, 0.999}}
	for _, c := range []*client.Client{single, merged} {
		for i := 0; i < 60 && l.query(c, whole)[0].Count < uint64(len(values)); i++ {
			time.Sleep(time.Second)
		}
	}
	got, want := l.query(merged, whole)[0], l.query(single, whole)[0]
	fmt.Printf("%s: %d values observed, %d through the gateway, %d in the single cluster\n", name, len(values), got.Count, want.Count)
	if got.Count != uint64(len(values)) || want.Count != got.Count {
		l.Fatalf("the counts of %s differ; on an overloaded machine, Prometheus may be more than a minute behind", name)
	}
	slices.Sort(values)
	for _, q := range whole.Quantiles {
		estimate, _ := got.Quantile(q)
		if exact := values[int(q*float64(len(values)-1))]; exact < estimate.Lower.Float64() || exact > estimate.Upper.Float64() {
			l.Errorf("quantile %v of %s is %+v, want an interval around %v", q, name, estimate, exact)
		}
	}
	byRoute, byNode, steps := whole, whole, whole
	byRoute.GroupBy, byNode.ByNode, steps.Step = []string{"route"}, true, 10*time.Second
	for kind, q := range map[string]window.Query{"whole": whole, "by route": byRoute, "by node": byNode, "steps": steps} {
		got, want, equal := l.query(merged, q), l.query(single, q), 0
		for i := range min(len(got), len(want)) {
			if got[i].Count == want[i].Count && reflect.DeepEqual(got[i].Estimates, want[i].Estimates) {
				equal++
			}
		}
		fmt.Printf("%s, %s: %d of %d results are equal\n", name, kind, equal, len(want))
		// The crash of a leader delays the values of incomplete classic scrapes, which may change steps.
		if q.Step == 0 && (equal != len(want) || equal != len(got)) {
			l.Errorf("the results of %s, %s, differ", name, kind)
		}
	}
}

// hashmodExporter serves target N at /N. While it is active, each scrape adds up to 10 values to each histogram.
type hashmodExporter struct {
	*http.ServeMux

	mu       sync.Mutex // guards the fields below
	isActive bool
	random   *rand.Rand
	values   map[string][]float64 // all observations, by name
}

func newHashmodExporter(targets int) *hashmodExporter {
	e := &hashmodExporter{ServeMux: http.NewServeMux(), random: rand.New(rand.NewPCG(1, 1)), values: map[string][]float64{}}
	for target := range targets {
		registry, histograms := prometheus.NewRegistry(), map[string][]prometheus.Observer{}
		for name, routes := range hashmodRoutes {
			opts := prometheus.HistogramOpts{Name: name}
			if name == "native_seconds" {
				opts.NativeHistogramBucketFactor = 1.1
			}
			vec := prometheus.NewHistogramVec(opts, []string{"route"})
			registry.MustRegister(vec)
			for route := range routes {
				histograms[name] = append(histograms[name], vec.WithLabelValues(fmt.Sprint("/r", route)))
			}
		}
		handler := promhttp.HandlerFor(registry, promhttp.HandlerOpts{DisableCompression: true})
		e.HandleFunc(fmt.Sprint("/", target), func(w http.ResponseWriter, r *http.Request) {
			e.observe(histograms)
			handler.ServeHTTP(w, r)
		})
	}
	return e
}

func (e *hashmodExporter) setActive(isActive bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.isActive = isActive
}

func (e *hashmodExporter) observe(histograms map[string][]prometheus.Observer) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.isActive {
		return
	}
	for name, list := range histograms {
		for _, h := range list {
			for range e.random.IntN(11) {
				value := 0.05 * math.Exp(e.random.NormFloat64())
				h.Observe(value)
				e.values[name] = append(e.values[name], value)
			}
		}
	}
}
