package metrics

import (
	"runtime"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/server/listener"
)

// NewGateway returns the metrics of a gateway in a registry of their own. It exports none of ingestion, Raft or
// storage, because their constant 0 could raise or silence an alert that is meant for members.
func NewGateway() *Metrics {
	m := New()
	m.registry = prometheus.NewRegistry()
	m.registry.MustRegister(m.requests, m.rejectedRequests, m.rejectedPoints, m.writeLatency)
	m.registry.MustRegister(m.queryDuration, m.rowsMerged, m.upstreamCalls, m.upstreamDuration)
	m.registerRuntime()
	return m
}

// RegisterClusterCalls exports a gateway's calls to its clusters, and returns the function that records one.
func (m *Metrics) RegisterClusterCalls() func(cluster, result string, took time.Duration, receivedBytes int) {
	calls := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "dmt_gateway_calls_total", Help: "Calls to each cluster, by result: ok, rejected, denied, unavailable, outdated or incompatible.",
	}, []string{"cluster_name", "result"})
	received := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "dmt_gateway_received_bytes_total", Help: "Bytes of the responses of each cluster to reads.",
	}, []string{"cluster_name"})
	duration := prometheus.NewHistogramVec(
		histogramOpts("dmt_gateway_call_seconds", "Duration of the calls to each cluster.", durationBuckets), []string{"cluster_name"})
	m.registry.MustRegister(calls, received, duration)
	return func(cluster, result string, took time.Duration, receivedBytes int) {
		calls.WithLabelValues(cluster, result).Inc()
		received.WithLabelValues(cluster).Add(float64(receivedBytes))
		duration.WithLabelValues(cluster).Observe(took.Seconds())
	}
}

// RegisterGatewayState exports those gauges of a member that a gateway has too. certificates may be nil.
func (m *Metrics) RegisterGatewayState(version string, connections func() listener.Stats, certificates *certs.Identity) {
	st := newStateCollector(nil) // only for its descriptions
	m.registry.MustRegister(prometheus.CollectorFunc(func(to chan<- prometheus.Metric) {
		const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
		stats := connections()
		to <- prometheus.MustNewConstMetric(st.buildInfoDesc, gauge, 1, version, runtime.Version())
		to <- prometheus.MustNewConstMetric(st.openConnsDesc, gauge, float64(stats.Clients), "clients")
		to <- prometheus.MustNewConstMetric(st.evictedConnsDesc, counter, float64(stats.Evicted))
		to <- prometheus.MustNewConstMetric(st.rejectedConnsDesc, counter, float64(stats.Rejected))
		if certificates != nil {
			expiry := float64(certificates.Expiry().Unix())
			to <- prometheus.MustNewConstMetric(st.certificateExpiryDesc, gauge, expiry)
			to <- prometheus.MustNewConstMetric(st.credentialExpiryDesc, gauge, expiry, "certificate")
		}
	}))
}
