//go:build stack && linux

package stacktest

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/common/model"
)

// An alert may be late by the sum of these intervals. dmt waits 10 s for an overdue scrape, so shorter
// ones leave no margin for a busy machine. Longer ones prolong the tests.
const (
	scrapeInterval     = 10 * time.Second
	evaluationInterval = 10 * time.Second
)

const upstreamConfig = `
global:
  scrape_interval: %v
  external_labels: {region: test, cluster: prometheus, prometheus_replica: a}
remote_write:
  - url: %s/api/v1/write
    queue_config: {min_shards: 4, max_shards: 4, batch_send_deadline: 1s}
    write_relabel_configs:
      - {source_labels: [job, __name__], regex: "unsent;.*_bucket", action: drop}
scrape_configs:
  - job_name: all
    static_configs: [%s]
    metric_relabel_configs:
      - {source_labels: [job, __name__], regex: "bucketless;.*_bucket", action: drop}
`

// stack is a new cluster in front of an upstream that has a history.
type stack struct {
	*cluster
	shop *shop
	prom prometheus // or VictoriaMetrics, which has the same API

	// Remote write and alert rules reach one member through a load balancer.
	balancerURL   string
	backend       atomic.Pointer[process]
	rejectsWrites atomic.Bool
}

// startStackWithoutUpstream starts the cluster, its load balancer and the shop.
func startStackWithoutUpstream(t *testing.T, upstreamAddr string) *stack {
	t.Helper()
	s := &stack{cluster: startCluster(t, "--prometheus-upstream", "http://"+upstreamAddr), shop: startShop(t)}
	_, follower := s.waitForLeader(1)
	s.backend.Store(follower)
	balancer := httptest.NewServer(http.HandlerFunc(s.forwardRequest))
	t.Cleanup(balancer.Close)
	s.balancerURL = balancer.URL
	return s
}

// startStack returns once Prometheus has scraped the shop and the given etcd servers.
func startStack(t *testing.T, etcds ...etcd) *stack {
	t.Helper()
	promAddr := freeAddrs(t, 1)[0]
	s := startStackWithoutUpstream(t, promAddr)

	targets := s.shop.staticConfigs()
	for _, e := range etcds {
		targets += fmt.Sprintf(", {targets: [%q], labels: {job: etcd}}", e.addr)
	}
	s.prom = startPrometheus(t, promAddr, fmt.Sprintf(upstreamConfig, scrapeInterval, s.balancerURL, targets), s.shop.createHistory(t))
	s.prom.waitUntilTrue(fmt.Sprint("sum(up) == ", len(shopTargets)+len(etcds)))
	return s
}

func (s *stack) forwardRequest(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/api/v1/write" && s.rejectsWrites.Load() {
		http.Error(w, "remote write is stopped", http.StatusServiceUnavailable)
		return
	}
	httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.backend.Load().addr}).ServeHTTP(w, r)
}

// graph is the response to a range query.
type graph struct {
	Data            struct{ Result model.Matrix }
	Infos, Warnings []string
}

// graphStep is no divisor of dmt's buckets, so that the steps fall on all parts of them.
const graphStep = 3 * time.Second

// queryGraph evaluates an expression in Prometheus or in a member.
func (p *process) queryGraph(expression string, start, end time.Time) (g graph) {
	p.t.Helper()
	path := fmt.Sprintf("/api/v1/query_range?query=%s&start=%d&end=%d&step=%v", url.QueryEscape(expression), start.Unix(), end.Unix(), graphStep)
	if err := json.Unmarshal(p.callUntilOK(http.MethodGet, path, ""), &g); err != nil {
		p.t.Fatalf("%s in %s: %v", expression, p.name, err)
	}
	return g
}

func (g graph) notes() []string { return slices.Concat(g.Infos, g.Warnings) }

// isFromDMT reports whether the graph has series, and no note mentions the upstream.
func (g graph) isFromDMT() bool {
	return len(g.Data.Result) > 0 && !strings.Contains(strings.Join(g.notes(), "\n"), "upstream")
}

// hasBothSources reports whether the graph announces that some, but not all steps are the upstream's.
func (g graph) hasBothSources() bool {
	return slices.ContainsFunc(g.Infos, func(info string) bool {
		var n, all int
		_, err := fmt.Sscanf(info, "%d of %d steps come from the upstream Prometheus", &n, &all)
		return err == nil && 0 < n && n < all
	})
}

// withoutExternalLabels returns the labels that Prometheus' own results have for a series of dmt.
func withoutExternalLabels(m model.Metric) string {
	m = m.Clone()
	for name := range prometheusLabels {
		delete(m, name)
	}
	return m.String()
}
