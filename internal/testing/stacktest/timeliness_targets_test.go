//go:build stack && linux

package stacktest

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// fleetEdges are close enough that interpolation adds little to the error of a quantile.
var fleetEdges = []float64{0.05, 0.1, 0.15, 0.2, 0.25, 0.35, 0.5, 1, 1.5, 2, 2.5, 3, 3.5, 4, 5, 7.5, math.Inf(1)}

// writeMetrics writes the histograms of a pod. After a restart, errors have no series until the next one
// occurs. Prometheus misses the first values of such a series, so more of them would hide dmt's lateness.
func (j *fleetJob) writeMetrics(w io.Writer, pod *fleetPod, at time.Duration) {
	start := pod.processStart(at)
	requests, hasRestarted := j.requestsIn(timeSpan{start, at}), start > pod.listed.from

	for _, code := range []int{http.StatusOK, http.StatusInternalServerError} {
		counts, sum := make([]int, len(fleetEdges)), 0.0
		for _, r := range requests {
			if r.pod == pod && r.hasFailed == (code != http.StatusOK) {
				i, _ := slices.BinarySearch(fleetEdges, r.seconds)
				counts[i]++
				sum += r.seconds
			}
		}
		if hasRestarted && code != http.StatusOK && sum == 0 {
			continue
		}

		total := 0
		for i, edge := range fleetEdges {
			total += counts[i]
			fmt.Fprintf(w, "request_seconds_bucket{code=\"%d\",le=\"%v\"} %d\n", code, edge, total)
		}
		fmt.Fprintf(w, "request_seconds_sum{code=\"%d\"} %v\n", code, sum)
		fmt.Fprintf(w, "request_seconds_count{code=\"%d\"} %d\n", code, total)
	}
}

// fleetTargets serves the metrics of all pods, and lists the pods in files for service discovery.
type fleetTargets struct {
	jobs  []*fleetJob
	start time.Time
	addr  string
	dir   string
}

func startFleetTargets(t testing.TB, jobs []*fleetJob) *fleetTargets {
	t.Helper()
	f := &fleetTargets{jobs: jobs, start: time.Now(), dir: t.TempDir()}

	// A removed pod still responds, as during a graceful shutdown. So its stale markers come late.
	mux := http.NewServeMux()
	for _, job := range jobs {
		for _, pod := range job.pods {
			mux.HandleFunc("/"+pod.instance, func(w http.ResponseWriter, _ *http.Request) {
				at := time.Since(f.start)
				if pod.isDown(at) {
					http.Error(w, "the pod is down", http.StatusServiceUnavailable)
					return
				}
				job.writeMetrics(w, pod, at)
			})
		}
	}
	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	f.addr = server.Listener.Addr().String()

	if err := f.updateDiscovery(); err != nil {
		t.Fatal(err)
	}
	return f
}

func (f *fleetTargets) discoveryPath(job *fleetJob) string {
	return filepath.Join(f.dir, job.name+".yml")
}

// updateDiscovery replaces the file of each job whose pods have changed.
func (f *fleetTargets) updateDiscovery() error {
	at := time.Since(f.start)
	for _, job := range f.jobs {
		var text []byte
		for _, pod := range job.pods {
			if pod.listed.contains(at) {
				text = fmt.Appendf(text, "- {targets: [%q], labels: {instance: %s, __metrics_path__: /%[2]s}}\n", f.addr, pod.instance)
			}
		}

		path := f.discoveryPath(job)
		if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, text) {
			continue
		}
		if err := os.WriteFile(path+".new", text, 0o600); err != nil {
			return err
		}
		if err := os.Rename(path+".new", path); err != nil {
			return err
		}
	}
	return nil
}

// prometheusConfig returns a configuration that scrapes the fleet, and writes to the receivers with default settings.
// The samples for promptAddr wait for at most a second.
func (f *fleetTargets) prometheusConfig(receiverAddrs []string, promptAddr string) string {
	var config strings.Builder
	config.WriteString("scrape_configs:\n")
	for _, job := range f.jobs {
		fmt.Fprintf(&config, "  - {job_name: %s, scrape_interval: %.0fs, file_sd_configs: [{files: [%q]}]}\n",
			job.name, job.interval.Seconds(), f.discoveryPath(job))
	}

	config.WriteString("remote_write:\n")
	for _, addr := range receiverAddrs {
		fmt.Fprintf(&config, "  - url: http://%s/api/v1/write\n", addr)
	}
	fmt.Fprintf(&config, "  - {url: 'http://%s/api/v1/write', queue_config: {batch_send_deadline: 1s}}\n", promptAddr)
	return config.String()
}
