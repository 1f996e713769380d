package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

// RegisterQueryMemory exports the memory and the queue of each class of queries, and the memory of their cache.
func (m *Metrics) RegisterQueryMemory(budget *querymem.Budget) {
	m.registry.MustRegister(prometheus.CollectorFunc(func(to chan<- prometheus.Metric) {
		const gauge, counter = prometheus.GaugeValue, prometheus.CounterValue
		for _, s := range budget.Stats() {
			add := func(kind prometheus.ValueType, name string, value float64, help string) {
				to <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, []string{"class"}, nil), kind, value, s.Class)
			}
			add(gauge, "dmt_query_memory_bytes", float64(s.UsedBytes), "Estimated memory of running queries and their responses.")
			add(gauge, "dmt_query_memory_limit_bytes", float64(s.ShareBytes), "Share of --query-memory for small, medium or large queries.")
			add(gauge, "dmt_query_queue_length", float64(s.Queued), "Queries that wait for memory.")
			add(counter, "dmt_query_queue_entries_total", float64(s.Restarts), "Times that a query had to wait for memory.")
			add(counter, "dmt_query_queue_rejections_total", float64(s.Rejections), "Queries that left the queue without getting memory.")
			add(counter, "dmt_query_queue_seconds_total", s.Waited.Seconds(), "Time that queries have waited for memory.")
		}
	}))

	m.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "dmt_query_cache_bytes", Help: "Part of --query-memory that holds merged days for queries of all time.",
	}, func() float64 { return float64(budget.CacheBytes()) }))
}
