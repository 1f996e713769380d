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
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Metrics holds the collectors of one member. It is also a connect.Interceptor that
// records every RPC.
type Metrics struct {
	registry *prometheus.Registry

	requests         *prometheus.CounterVec // labels: method, code
	rejectedRequests *prometheus.CounterVec // labels: protocol, kind, reason
	rejectedPoints   *prometheus.CounterVec // labels: protocol, reason

	forwardAttempts        prometheus.Counter
	writeLatency           prometheus.Histogram
	processedBatches       *prometheus.CounterVec // label: outcome
	ingestedSketches       prometheus.Counter
	ingestedValues         prometheus.Counter
	ingestedBytes          prometheus.Counter
	rejectedSketches       *prometheus.CounterVec // label: reason
	otlpPoints             *prometheus.CounterVec // label: outcome
	remoteWriteHistograms  *prometheus.CounterVec // label: outcome
	ignoredRemoteWriteData *prometheus.CounterVec // label: kind
	classicAssemblyEvents  *prometheus.CounterVec // label: event
	assemblyBytes          prometheus.Gauge
	baselinePoints         *prometheus.CounterVec // label: cause
	evictedStreams         prometheus.Counter
	droppedLivenessReports prometheus.Counter

	queryDuration *prometheus.HistogramVec // label: read, the consistency level
	rowsMerged    prometheus.Counter

	upstreamCalls    *prometheus.CounterVec // label: result
	upstreamDuration prometheus.Histogram

	batchesPerLogEntry, logEntryBytes, logEntryCommitDuration prometheus.Histogram
	flushDuration                                             prometheus.Histogram
}

// durationBuckets are the classic buckets of all duration histograms, in seconds. A fast fsync
// takes 0.2 ms, an election takes a second, and clients give up after ten seconds.
var durationBuckets = []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10}

// nativeBucketFactor gives native histograms schema 4: 16 buckets for each factor of
// two, each 4.4 % wide. A smaller factor narrows their quantiles and enlarges every scrape.
const nativeBucketFactor = 1.05

// histogramOpts returns the options of a histogram with both classic and native buckets. The number
// of native buckets needs no limit, because durations from 1 µs to an hour fill only about 500
// buckets.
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
	m.requests = counters("dmt_requests_total", "Requests served, by method and code.", "method", "code")
	m.rejectedRequests = counters("dmt_refusals_total", "Requests rejected in whole or in part, on the member that the client reached. The kind is write or other.", "protocol", "kind", "reason")
	m.rejectedPoints = counters("dmt_refused_points_total", "Points and sketches rejected individually, on the member that the client reached.", "protocol", "reason")
	m.forwardAttempts = counter("dmt_forwarded_requests_total", "Attempts to forward requests to the leader. Small concurrent requests share one attempt.")
	m.writeLatency = histogram("dmt_ingest_ack_seconds", "Latency of successful writes, from request to acknowledgement, on the member that the client reached.", durationBuckets)
	m.processedBatches = counters("dmt_ingest_batches_total", "Batches that this member has processed as the leader, by outcome. The points of one metric stream in one request are a batch.", "outcome")
	m.ingestedSketches = counter("dmt_ingest_sketches_total", "Sketches ingested by this member as the leader.")
	m.ingestedValues = counter("dmt_ingest_values_total", "Values in the sketches ingested by this member as the leader.")
	m.ingestedBytes = counter("dmt_ingest_bytes_total", "Bytes of the sketches ingested by this member as the leader.")
	m.rejectedSketches = counters("dmt_ingest_refused_sketches_total", "Sketches and points that this member has rejected as the leader after decoding them, by reason.", "reason")
	m.otlpPoints = counters("dmt_otlp_points_total", "OpenTelemetry points that this member has processed as the leader, by outcome.", "outcome")
	m.remoteWriteHistograms = counters("dmt_remote_write_histograms_total", "Native and assembled classic histograms from remote write that this member has processed as the leader, by outcome.", "outcome")
	m.baselinePoints = counters("dmt_stream_baselines_total", "First points of cumulative streams whose values this member did not ingest as the leader, by cause.", "cause")
	m.droppedLivenessReports = counter("dmt_stream_reports_dropped_total", "Liveness reports (points without new values) of new series that this member dropped as the leader, at a limit on metrics, nodes or series.")
	m.evictedStreams = counter("dmt_streams_forgotten_total", "Expired, ended or silent metric streams that this member has evicted as the leader.")
	m.ignoredRemoteWriteData = counters("dmt_remote_write_ignored_total", "Remote write data other than histograms that this member has accepted and ignored as the leader, by kind. The kind float_histogram covers all results of recording rules.", "kind")
	m.classicAssemblyEvents = counters("dmt_remote_write_assembly_total", "Events in the assembly of classic histograms on this member as the leader.", "event")
	m.assemblyBytes = prometheus.NewGauge(prometheus.GaugeOpts{Name: "dmt_remote_write_assembly_bytes", Help: "Estimated memory for the assembly of classic histograms."})
	m.registry.MustRegister(m.assemblyBytes)
	m.queryDuration = prometheus.NewHistogramVec(histogramOpts("dmt_query_seconds", "Duration of successful queries, by read consistency level.", durationBuckets), []string{"read"})
	m.registry.MustRegister(m.queryDuration)
	m.rowsMerged = counter("dmt_query_rows_merged_total", "Stored sketches that queries merged.")
	m.upstreamCalls = counters("dmt_upstream_requests_total", "Requests to the upstream Prometheus, by result: ok, bad_query, too_large, overload, timeout, unavailable or canceled.", "result")
	m.upstreamDuration = histogram("dmt_upstream_request_seconds", "Duration of a request to the upstream Prometheus, including its time in the queue.", slices.Concat(durationBuckets, []float64{30, 60}))
	m.batchesPerLogEntry = histogram("dmt_entry_batches", "Number of batches per log entry.", prometheus.ExponentialBuckets(1, 2, 11))
	m.logEntryBytes = histogram("dmt_entry_bytes", "Size of log entries that this member proposed.", prometheus.ExponentialBuckets(64, 4, 10))
	m.logEntryCommitDuration = histogram("dmt_entry_commit_seconds", "Time from the proposal of a log entry until the leader has applied it.", durationBuckets)
	m.flushDuration = histogram("dmt_store_flush_seconds", "Duration of a flush, which writes the in-memory head to the state file in one transaction.", durationBuckets)
	m.initLabelValues()
	m.registerRuntime()
	return m
}

func (m *Metrics) registerRuntime() {
	m.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
}

// initLabelValues creates the series of the known label values, so that they start at 0.
func (m *Metrics) initLabelValues() {
	for _, s := range []string{"applied", "duplicate", "refused"} {
		m.processedBatches.WithLabelValues(s)
	}
	for _, s := range []string{"taken", "refused", "ignored"} {
		m.otlpPoints.WithLabelValues(s)
	}
	for _, v := range []stream.Verdict{stream.Counted, stream.Repeated, stream.Late, stream.Baseline, stream.Superseded, stream.Conflict, stream.Implausible} {
		m.remoteWriteHistograms.WithLabelValues(v.String())
	}
	m.remoteWriteHistograms.WithLabelValues("refused")
	for c := range stream.Causes {
		m.baselinePoints.WithLabelValues(c.String())
	}
	for e := range assembly.Events {
		m.classicAssemblyEvents.WithLabelValues(e.String())
	}
	for k := range remotewrite.Kinds {
		m.ignoredRemoteWriteData.WithLabelValues(k.String())
	}
	for _, r := range []window.Read{window.Linearizable, window.Leader, window.Stale} {
		m.queryDuration.WithLabelValues(r.String())
	}
	for _, r := range []string{api.ReasonTooOld, api.ReasonTooNew} {
		m.rejectedSketches.WithLabelValues(r)
	}
	for _, r := range upstream.Results() {
		m.upstreamCalls.WithLabelValues(string(r))
	}
}

// Handler serves /metrics, with a limit on concurrent scrapes.
func (m *Metrics) Handler(log *slog.Logger) http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{
		ErrorLog: promhttpLogger{log}, ErrorHandling: promhttp.ContinueOnError, MaxRequestsInFlight: 4, Timeout: 10 * time.Second, EnableOpenMetrics: true,
	})
}

// Gatherer returns the registry that Handler serves.
func (m *Metrics) Gatherer() prometheus.Gatherer { return m.registry }

// ObserveForward records one attempt to forward a request to the leader.
func (m *Metrics) ObserveForward() { m.forwardAttempts.Inc() }

// ObserveOTLP records the outcomes of the points of an OTLP export.
func (m *Metrics) ObserveOTLP(accepted, rejected, ignored uint64) {
	m.otlpPoints.WithLabelValues("taken").Add(float64(accepted))
	m.otlpPoints.WithLabelValues("refused").Add(float64(rejected))
	m.otlpPoints.WithLabelValues("ignored").Add(float64(ignored))
}

// ObserveBaseline records a stream's first point whose values were not ingested.
func (m *Metrics) ObserveBaseline(cause stream.Cause) {
	m.baselinePoints.WithLabelValues(cause.String()).Inc()
}

// ObserveDroppedReports records that n liveness reports of new series were dropped at a limit.
func (m *Metrics) ObserveDroppedReports(n int) { m.droppedLivenessReports.Add(float64(n)) }

// ObserveEvictedStreams records that n metric streams were evicted.
func (m *Metrics) ObserveEvictedStreams(n int) { m.evictedStreams.Add(float64(n)) }

// ObserveRemoteWrite records the outcomes of the samples of a remote write.
func (m *Metrics) ObserveRemoteWrite(r *remotewrite.Report) {
	for verdict, n := range r.Verdicts {
		m.remoteWriteHistograms.WithLabelValues(verdict.String()).Add(float64(n))
	}
	m.remoteWriteHistograms.WithLabelValues("refused").Add(float64(r.RejectedCount))
	for kind, n := range r.Ignored {
		m.ignoredRemoteWriteData.WithLabelValues(remotewrite.Kind(kind).String()).Add(float64(n))
	}
}

// ObserveAssembly records events in the assembly of classic histograms, and the assembler's current
// memory use.
func (m *Metrics) ObserveAssembly(events [assembly.Events]uint64, sizeBytes int) {
	for e, n := range events {
		if n > 0 {
			m.classicAssemblyEvents.WithLabelValues(assembly.Event(e).String()).Add(float64(n))
		}
	}
	m.assemblyBytes.Set(float64(sizeBytes))
}

// Commit summarises one commit of batches.
type Commit struct {
	Applied, Duplicate, Rejected int // number of batches with each outcome

	// Sketches, Bytes and Values count the content of the applied batches.
	Sketches, Bytes int
	Values          uint64
}

// ObserveCommit records a commit on the leader.
func (m *Metrics) ObserveCommit(c Commit) {
	m.processedBatches.WithLabelValues("applied").Add(float64(c.Applied))
	m.processedBatches.WithLabelValues("duplicate").Add(float64(c.Duplicate))
	m.processedBatches.WithLabelValues("refused").Add(float64(c.Rejected))
	m.ingestedSketches.Add(float64(c.Sketches))
	m.ingestedValues.Add(float64(c.Values))
	m.ingestedBytes.Add(float64(c.Bytes))
}

// ObserveRejectedSketches records rejected sketches by reason.
func (m *Metrics) ObserveRejectedSketches(reasons map[string]int) {
	for reason, n := range reasons {
		m.rejectedSketches.WithLabelValues(reason).Add(float64(n))
	}
}

// ObserveQuery records a successful query that merged the given number of rows.
func (m *Metrics) ObserveQuery(read window.Read, rows int, took time.Duration) {
	m.queryDuration.WithLabelValues(read.String()).Observe(took.Seconds())
	m.rowsMerged.Add(float64(rows))
}

// ObserveUpstream records a call to the upstream Prometheus.
func (m *Metrics) ObserveUpstream(result upstream.Result, took time.Duration) {
	m.upstreamCalls.WithLabelValues(string(result)).Inc()
	m.upstreamDuration.Observe(took.Seconds())
}

// ObserveFlush records a flush of the head.
func (m *Metrics) ObserveFlush(i storage.FlushInfo) { m.flushDuration.Observe(i.Took.Seconds()) }

// ObserveEntry records a log entry that this member proposed.
func (m *Metrics) ObserveEntry(i raftfsm.EntryInfo) {
	if i.Batches > 0 {
		m.batchesPerLogEntry.Observe(float64(i.Batches))
	}
	m.logEntryBytes.Observe(float64(i.Bytes))
	m.logEntryCommitDuration.Observe(i.Took.Seconds())
}

// ObserveRejectedRequest records a rejected request, and the number of its points that were
// rejected individually.
func (m *Metrics) ObserveRejectedRequest(l rejection.Labels, points uint64) {
	kind := "other"
	if l.Write {
		kind = "write"
	}
	m.rejectedRequests.WithLabelValues(l.Protocol, kind, l.Reason).Inc()
	if points > 0 {
		m.rejectedPoints.WithLabelValues(l.Protocol, l.Reason).Add(float64(points))
	}
}

// ObserveRequest records a finished request, and passes its error to package rejection. It also
// records the latency of a successful write, unless skipLatency is set.
func (m *Metrics) ObserveRequest(ctx context.Context, procedure string, skipLatency bool, took time.Duration, err error) {
	method := procedure[strings.LastIndexByte(procedure, '/')+1:]
	code := "ok"
	if err != nil {
		code = connect.CodeOf(err).String()
		rejection.RecordError(ctx, err)
	}
	m.requests.WithLabelValues(method, code).Inc()
	if err == nil && route.FromContext(ctx).Kind == route.Ingest && !skipLatency {
		m.writeLatency.Observe(took.Seconds())
	}
}

// WrapUnary implements connect.Interceptor. It records each unary RPC.
func (m *Metrics) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		began := time.Now()
		res, err := next(ctx, r)
		salvage, isSalvage := r.Any().(*dmtv1.HandInStreamsRequest)
		skipLatency := api.IsForwarded(r.Header()) || isSalvage && api.IsLookup(salvage)
		m.ObserveRequest(ctx, r.Spec().Procedure, skipLatency, time.Since(began), err)
		return res, err
	}
}

// WrapStreamingClient implements connect.Interceptor.
func (m *Metrics) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler implements connect.Interceptor. It records each streaming RPC when the RPC
// ends.
func (m *Metrics) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, s connect.StreamingHandlerConn) error {
		began := time.Now()
		err := next(ctx, s)
		m.ObserveRequest(ctx, s.Spec().Procedure, api.IsForwarded(s.RequestHeader()), time.Since(began), err)
		return err
	}
}

// promhttpLogger adapts slog to promhttp.Logger.
type promhttpLogger struct{ log *slog.Logger }

// Println logs an error of a scrape.
func (l promhttpLogger) Println(v ...any) { l.log.Warn("serving /metrics failed", "error", v) }
