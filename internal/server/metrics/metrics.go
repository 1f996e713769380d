// Package metrics exports a member's own Prometheus metrics.
//
// Events are counted as they happen; gauges are read at each scrape. Labels
// have a bounded set of values, and never hold the name of a stored metric or node.
package metrics

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/assembly"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/server/refusal"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Metrics holds the collectors of one member. It is also a connect.Interceptor that
// records every RPC.
type Metrics struct {
	registry *prometheus.Registry

	requests      *prometheus.CounterVec // method, code
	refusals      *prometheus.CounterVec // protocol, kind, reason
	refusedPoints *prometheus.CounterVec // protocol, reason

	forwarded             prometheus.Counter
	acks                  prometheus.Histogram
	batches               *prometheus.CounterVec // outcome
	sketches              prometheus.Counter
	values                prometheus.Counter
	bytes                 prometheus.Counter
	refusedSketches       *prometheus.CounterVec // reason
	otlpPoints            *prometheus.CounterVec // outcome
	remoteWriteHistograms *prometheus.CounterVec // outcome
	remoteWriteIgnored    *prometheus.CounterVec // kind
	classicEvents         *prometheus.CounterVec // event
	assemblyBytes         prometheus.Gauge
	baselines             *prometheus.CounterVec // cause
	forgottenStreams      prometheus.Counter
	droppedReports        prometheus.Counter

	queries    *prometheus.HistogramVec // read
	rowsMerged prometheus.Counter

	upstreamCalls *prometheus.CounterVec // result
	upstreamTimes prometheus.Histogram

	entryBatches, entryBytes, entryTimes prometheus.Histogram
	flushTimes                           prometheus.Histogram
}

// secondsBuckets serve all duration histograms: a fast fsync takes 0.2 ms, an
// election a second, and clients give up after ten.
var secondsBuckets = []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}

// nativeBucketFactor gives native histograms schema 4: 16 buckets for each factor of
// two, each 4.4 % wide. A smaller factor narrows their quantiles and enlarges every scrape.
const nativeBucketFactor = 1.05

// histogramOpts describes a histogram that is exposed with both classic and native buckets.
// The native ones need no limit: durations from 1 µs to an hour fill about 500.
func histogramOpts(name, help string, buckets []float64) prometheus.HistogramOpts {
	return prometheus.HistogramOpts{Name: name, Help: help, Buckets: buckets, NativeHistogramBucketFactor: nativeBucketFactor}
}

// New returns the metrics of one member in a registry of their own.
func New() *Metrics {
	m := &Metrics{registry: prometheus.NewRegistry()}
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
		m.registry.MustRegister(c)
		return c
	}
	counters := func(name, help string, labels ...string) *prometheus.CounterVec {
		c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
		m.registry.MustRegister(c)
		return c
	}
	histogram := func(name, help string, buckets []float64) prometheus.Histogram {
		h := prometheus.NewHistogram(histogramOpts(name, help, buckets))
		m.registry.MustRegister(h)
		return h
	}
	m.requests = counters("dmt_requests_total", "Requests answered, by method and code.", "method", "code")
	m.refusals = counters("dmt_refusals_total", "Requests rejected in whole or in part, on the member that the client reached. The kind is write or other.", "protocol", "kind", "reason")
	m.refusedPoints = counters("dmt_refused_points_total", "Points and sketches rejected individually, on the member that the client reached.", "protocol", "reason")
	m.forwarded = counter("dmt_forwarded_requests_total", "Calls that passed requests on to the leader, every attempt; small requests share one.")
	m.acks = histogram("dmt_ingest_ack_seconds", "From a client's request with values until its acknowledgement, on the member that was asked.", secondsBuckets)
	m.batches = counters("dmt_ingest_batches_total", "Batches that this member has processed as the leader, by outcome. The points of one metric stream in one request are a batch.", "outcome")
	m.sketches = counter("dmt_ingest_sketches_total", "Sketches counted by this member as the leader.")
	m.values = counter("dmt_ingest_values_total", "Values in the sketches counted by this member as the leader.")
	m.bytes = counter("dmt_ingest_bytes_total", "Bytes of the sketches counted by this member as the leader.")
	m.refusedSketches = counters("dmt_ingest_refused_sketches_total", "Sketches and points that this member has rejected as the leader after decoding them, by reason.", "reason")
	m.otlpPoints = counters("dmt_otlp_points_total", "Points of OpenTelemetry that this member has settled as the leader, by outcome.", "outcome")
	m.remoteWriteHistograms = counters("dmt_remote_write_histograms_total", "Native and assembled classic histograms of Prometheus that this member has settled as the leader, by outcome.", "outcome")
	m.baselines = counters("dmt_stream_baselines_total", "First points of cumulative streams whose values this member has not counted as the leader, by cause.", "cause")
	m.droppedReports = counter("dmt_stream_reports_dropped_total", "Points without new values whose series this member, as the leader, has not made live because of a limit on metrics, nodes or series.")
	m.forgottenStreams = counter("dmt_streams_forgotten_total", "Ended or silent metric streams that this member has forgotten as the leader.")
	m.remoteWriteIgnored = counters("dmt_remote_write_ignored_total", "What Prometheus sent besides histograms, by kind: taken by this member as the leader, and ignored. The kind float_histogram stands for all results of recording rules.", "kind")
	m.classicEvents = counters("dmt_remote_write_assembly_total", "Events in the assembly of classic histograms on this member as the leader.", "event")
	m.assemblyBytes = prometheus.NewGauge(prometheus.GaugeOpts{Name: "dmt_remote_write_assembly_bytes", Help: "Estimated memory for the assembly of classic histograms."})
	m.registry.MustRegister(m.assemblyBytes)
	m.queries = prometheus.NewHistogramVec(histogramOpts("dmt_query_seconds", "Time to answer a query, by read level.", secondsBuckets), []string{"read"})
	m.registry.MustRegister(m.queries)
	m.rowsMerged = counter("dmt_query_rows_merged_total", "Stored sketches that queries merged.")
	m.upstreamCalls = counters("dmt_upstream_requests_total", "Requests to the upstream Prometheus, by result: ok, bad_query, too_large, overload, timeout, unavailable or canceled.", "result")
	m.upstreamTimes = histogram("dmt_upstream_request_seconds", "Duration of a request to the upstream Prometheus, including its time in the queue.", slices.Concat(secondsBuckets, []float64{30, 60}))
	m.entryBatches = histogram("dmt_entry_batches", "Batches of values that share a log entry.", prometheus.ExponentialBuckets(1, 2, 11))
	m.entryBytes = histogram("dmt_entry_bytes", "Size of log entries that this member proposed.", prometheus.ExponentialBuckets(64, 4, 10))
	m.entryTimes = histogram("dmt_entry_commit_seconds", "From the proposal of a log entry until it is applied on the leader.", secondsBuckets)
	m.flushTimes = histogram("dmt_store_flush_seconds", "Time of a flush: one transaction from memory into the state file.", secondsBuckets)
	// Initialize the known label values, so that their series start at 0.
	for _, s := range []string{"applied", "duplicate", "refused"} {
		m.batches.WithLabelValues(s)
	}
	for _, s := range []string{"taken", "refused", "ignored"} {
		m.otlpPoints.WithLabelValues(s)
	}
	for _, v := range []stream.Verdict{stream.Counted, stream.Repeated, stream.Late, stream.Baseline, stream.Unheard} {
		m.remoteWriteHistograms.WithLabelValues(v.String())
	}
	m.remoteWriteHistograms.WithLabelValues("refused")
	for c := range stream.Causes {
		m.baselines.WithLabelValues(c.String())
	}
	for e := range assembly.Events {
		m.classicEvents.WithLabelValues(e.String())
	}
	for k := range remotewrite.Kinds {
		m.remoteWriteIgnored.WithLabelValues(k.String())
	}
	for _, r := range []window.Read{window.Linearizable, window.Leader, window.Stale} {
		m.queries.WithLabelValues(r.String())
	}
	for _, r := range []string{api.ReasonTooOld, api.ReasonTooNew} {
		m.refusedSketches.WithLabelValues(r)
	}
	for _, r := range upstream.Results() {
		m.upstreamCalls.WithLabelValues(string(r))
	}
	m.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return m
}

// Handler serves /metrics, with a limit on concurrent scrapes.
func (m *Metrics) Handler(log *slog.Logger) http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{
		ErrorLog: prometheusLog{log}, ErrorHandling: promhttp.ContinueOnError, MaxRequestsInFlight: 4, Timeout: 10 * time.Second, EnableOpenMetrics: true,
	})
}

// Gatherer returns the registry that Handler serves.
func (m *Metrics) Gatherer() prometheus.Gatherer { return m.registry }

// ObserveForward records one attempt to forward a request to the leader.
func (m *Metrics) ObserveForward() { m.forwarded.Inc() }

// ObserveOTLP records the outcomes of the points of an OTLP export.
func (m *Metrics) ObserveOTLP(accepted, rejected, ignored uint64) {
	m.otlpPoints.WithLabelValues("taken").Add(float64(accepted))
	m.otlpPoints.WithLabelValues("refused").Add(float64(rejected))
	m.otlpPoints.WithLabelValues("ignored").Add(float64(ignored))
}

// ObserveBaseline records a first point whose values were not counted.
func (m *Metrics) ObserveBaseline(cause stream.Cause) {
	m.baselines.WithLabelValues(cause.String()).Inc()
}

// ObserveDroppedReports records that n reports of new series were dropped at a limit.
func (m *Metrics) ObserveDroppedReports(n int) { m.droppedReports.Add(float64(n)) }

// ObserveForgotten records that n metric streams were forgotten.
func (m *Metrics) ObserveForgotten(n int) { m.forgottenStreams.Add(float64(n)) }

// ObserveRemoteWrite records the outcomes of the samples of a remote write.
func (m *Metrics) ObserveRemoteWrite(r *remotewrite.Report) {
	for verdict, n := range r.Verdicts {
		m.remoteWriteHistograms.WithLabelValues(verdict.String()).Add(float64(n))
	}
	m.remoteWriteHistograms.WithLabelValues("refused").Add(float64(r.Refused))
	for kind, n := range r.Ignored {
		m.remoteWriteIgnored.WithLabelValues(remotewrite.Kind(kind).String()).Add(float64(n))
	}
}

// ObserveAssembly records events of the assembly of classic histograms, and its current size.
func (m *Metrics) ObserveAssembly(events [assembly.Events]uint64, sizeBytes int) {
	for e, n := range events {
		if n > 0 {
			m.classicEvents.WithLabelValues(assembly.Event(e).String()).Add(float64(n))
		}
	}
	m.assemblyBytes.Set(float64(sizeBytes))
}

// Commit summarizes one commit of batches.
type Commit struct {
	Applied, Duplicate, Rejected int // batches by outcome

	// These count the content of the applied batches.
	Sketches, Bytes int
	Values          uint64
}

// ObserveCommit records a commit on the leader.
func (m *Metrics) ObserveCommit(c Commit) {
	m.batches.WithLabelValues("applied").Add(float64(c.Applied))
	m.batches.WithLabelValues("duplicate").Add(float64(c.Duplicate))
	m.batches.WithLabelValues("refused").Add(float64(c.Rejected))
	m.sketches.Add(float64(c.Sketches))
	m.values.Add(float64(c.Values))
	m.bytes.Add(float64(c.Bytes))
}

// ObserveRejected records rejected sketches by reason.
func (m *Metrics) ObserveRejected(reasons map[string]int) {
	for reason, n := range reasons {
		m.refusedSketches.WithLabelValues(reason).Add(float64(n))
	}
}

// ObserveQuery records a successful query that merged the given number of rows.
func (m *Metrics) ObserveQuery(read window.Read, rows int, took time.Duration) {
	m.queries.WithLabelValues(read.String()).Observe(took.Seconds())
	m.rowsMerged.Add(float64(rows))
}

// ObserveUpstream records a call to the upstream Prometheus.
func (m *Metrics) ObserveUpstream(result upstream.Result, took time.Duration) {
	m.upstreamCalls.WithLabelValues(string(result)).Inc()
	m.upstreamTimes.Observe(took.Seconds())
}

// ObserveFlush records a flush of the head.
func (m *Metrics) ObserveFlush(i storage.FlushInfo) { m.flushTimes.Observe(i.Took.Seconds()) }

// ObserveEntry records a log entry that this member proposed.
func (m *Metrics) ObserveEntry(i raftfsm.EntryInfo) {
	if i.Batches > 0 {
		m.entryBatches.Observe(float64(i.Batches))
	}
	m.entryBytes.Observe(float64(i.Bytes))
	m.entryTimes.Observe(i.Took.Seconds())
}

// ObserveRefusal records a rejected request, and the points that were rejected individually.
func (m *Metrics) ObserveRefusal(l refusal.Labels, points uint64) {
	kind := "other"
	if l.Write {
		kind = "write"
	}
	m.refusals.WithLabelValues(l.Protocol, kind, l.Reason).Inc()
	if points > 0 {
		m.refusedPoints.WithLabelValues(l.Protocol, l.Reason).Add(float64(points))
	}
}

// ObserveRequest records a finished request, and passes its error to package refusal.
// It also records the latency of a successful write, unless untimed is set.
func (m *Metrics) ObserveRequest(ctx context.Context, procedure string, untimed bool, took time.Duration, err error) {
	method := procedure[strings.LastIndexByte(procedure, '/')+1:]
	code := "ok"
	if err != nil {
		code = connect.CodeOf(err).String()
		refusal.RecordError(ctx, err)
	}
	m.requests.WithLabelValues(method, code).Inc()
	if err == nil && route.FromContext(ctx).Kind == route.Ingest && !untimed {
		m.acks.Observe(took.Seconds())
	}
}

// WrapUnary counts requests.
func (m *Metrics) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		began := time.Now()
		res, err := next(ctx, r)
		salvage, isSalvage := r.Any().(*dmtv1.HandInStreamsRequest)
		untimed := api.IsForwarded(r.Header()) || isSalvage && api.IsLookup(salvage)
		m.ObserveRequest(ctx, r.Spec().Procedure, untimed, time.Since(began), err)
		return res, err
	}
}

// WrapStreamingClient implements connect.Interceptor.
func (m *Metrics) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler counts streams when they end.
func (m *Metrics) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, s connect.StreamingHandlerConn) error {
		began := time.Now()
		err := next(ctx, s)
		m.ObserveRequest(ctx, s.Spec().Procedure, api.IsForwarded(s.RequestHeader()), time.Since(began), err)
		return err
	}
}

// prometheusLog adapts slog to promhttp.Logger.
type prometheusLog struct{ log *slog.Logger }

// Println logs an error of a scrape.
func (l prometheusLog) Println(v ...any) { l.log.Warn("answer to a scrape", "error", v) }
