package promapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file serves /probe?record=NAME=EXPRESSION, a scrape target whose series are query results.
// Prometheus alerts on them, and cannot tell an old or missing result from a healthy one. So a probe
// has all results, read linearizably, or it fails and Prometheus sets up to 0.

const (
	probePath = "/probe"

	// maxRecords limits the expressions of a probe, which run one after another. With more, one
	// request would do the work of a dashboard under a single admission; with fewer, users need more jobs.
	maxRecords = 100

	scrapeTimeoutHeader = "X-Prometheus-Scrape-Timeout-Seconds"

	// maxTimeoutMargin is the most by which a probe ends before the scraper's timeout, so that its
	// error still arrives. It is the default of blackbox_exporter. A larger value fails more slow probes.
	maxTimeoutMargin = 500 * time.Millisecond

	// reservedPrefix begins the names of the probe's own metrics.
	reservedPrefix = "dmt_probe_"
)

// scrapeMetricNames are the series that Prometheus adds to each scrape. A record must not mask them.
var scrapeMetricNames = []string{
	"up", "scrape_duration_seconds", "scrape_samples_scraped", "scrape_samples_post_metric_relabeling",
	"scrape_series_added", "scrape_timeout_seconds", "scrape_sample_limit", "scrape_body_size_bytes",
}

// record is an expression, and the metric name of its results. Several records may have one name.
type record struct {
	name, expression string
	request          *apiRequest // set by openSources
}

func (h *handler) serveProbe(w http.ResponseWriter, r *http.Request) {
	began := time.Now()

	// Prometheus 3 allows label names in UTF-8 only with version 1.0.0 of the text format.
	format := expfmt.NegotiateAccept(r.Header, expfmt.FmtProtoDelim, expfmt.FmtText, expfmt.FmtText_1_0_0)
	body, err := h.probe(r, format)
	err = h.errMapper.Map(withConnectCode(err))
	h.metrics.ObserveRequest(r.Context(), probePath, false, time.Since(began), err)
	if err != nil {
		route.WriteTextError(w, r, h.errMapper.ConnectError(err))
		return
	}

	querymem.From(r.Context()).Shrink(int64(cap(body))) // a slow client holds only the response
	w.Header().Set("Content-Type", string(format))
	w.Header().Set("Cache-Control", "no-store")
	_, _ = w.Write(body) // fails only if the client has disconnected
}

// probe evaluates the records of a request at one time, and returns the complete response body.
func (h *handler) probe(r *http.Request, format expfmt.Format) ([]byte, error) {
	if err := parseForm(r); err != nil {
		return nil, err
	}
	records, err := parseRecords(r.Form)
	if err != nil {
		return nil, err
	}
	timeout, err := probeTimeout(r)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	if err := h.openSources(r.WithContext(ctx), records); err != nil {
		return nil, err
	}

	now := records[0].request.reader.Now()
	return querymem.Run(ctx, func(ctx context.Context) ([]byte, error) {
		results := newExposition(format, querymem.From(ctx))
		for _, rec := range records {
			vector, warnings, err := rec.evaluate(ctx, now)
			if err == nil {
				err = results.add(rec.name, vector, warnings)
			}
			if err != nil {
				return nil, fmt.Errorf("record %.200s: %w", rec.name, err)
			}
		}
		return results.encode()
	})
}

// parseRecords returns at least one record. It rejects unknown parameters, because a misspelled one
// would silently drop a record. The parameter "read" is accepted, but has no effect.
func parseRecords(form url.Values) ([]record, error) {
	for name := range form {
		if name != "record" && name != "timeout" && name != "read" {
			return nil, badRequestErrorf("%.40q is not a parameter of %s: use record and timeout", name, probePath)
		}
	}

	texts := form["record"]
	switch {
	case len(texts) == 0:
		return nil, badRequestErrorf("record: parameter is missing; write %s?record=NAME=EXPRESSION", probePath)
	case len(texts) > maxRecords:
		return nil, badRequestErrorf("the probe has %d records, the limit is %d: divide them among several jobs", len(texts), maxRecords)
	}

	records := make([]record, len(texts))
	for i, text := range texts {
		name, expression, _ := strings.Cut(text, "=") // a name has no "=", but an expression may
		name = strings.TrimSpace(name)

		switch {
		case !model.LegacyValidation.IsValidMetricName(name):
			return nil, badRequestErrorf("record: %.80q is not a metric name: write NAME=EXPRESSION, with a name like job:latency:p99", name)
		case strings.HasPrefix(name, reservedPrefix) || slices.Contains(scrapeMetricNames, name):
			return nil, badRequestErrorf("record %.200s: the name is reserved for the state of the scrape: choose another", name)
		case strings.TrimSpace(expression) == "":
			return nil, badRequestErrorf("record %.200s: expression is empty; write NAME=EXPRESSION", name)
		}
		records[i] = record{name: name, expression: expression}
	}
	return records, nil
}

// probeTimeout returns the timeout of a query, or less if the scraper gives up earlier.
func probeTimeout(r *http.Request) (time.Duration, error) {
	timeout, err := (&apiRequest{form: r.Form}).parseCommonParameters()
	text := r.Header.Get(scrapeTimeoutHeader)
	if err != nil || text == "" {
		return timeout, err
	}

	seconds, err := strconv.ParseFloat(text, 64)
	if err != nil || math.IsNaN(seconds) || seconds <= 0 {
		return 0, badRequestErrorf("%s: %.40q is not a positive number", scrapeTimeoutHeader, text)
	}
	scrapeTimeout := time.Duration(min(seconds, 2*requestTimeout.Seconds()) * float64(time.Second))
	return min(timeout, scrapeTimeout-min(maxTimeoutMargin, scrapeTimeout/10)), nil
}

// openSources gives each record a source that has all acknowledged writes. Unlike a query, a probe
// needs a quorum even for the upstream's metrics.
//
// The records share a source, and thus one wait for the leader. Only a record that uses the cluster
// label gets its own, because that use changes the clusters and labels of a gateway's source.
func (h *handler) openSources(r *http.Request, records []record) error {
	expressions := lists.Map(records, func(rec record) string { return rec.expression })
	if err := promql.ReserveForUsage(r.Context(), api.ClusterLabel, expressions...); err != nil {
		return err
	}

	var shared *apiRequest
	for i := range records {
		selectors, groups := promql.UsageOf(api.ClusterLabel, records[i].expression)
		canShare := selectors == nil && !groups
		if canShare && shared != nil {
			records[i].request = shared
			continue
		}

		usage := query.Request{Selectors: selectors, HidesClusterLabel: !groups}
		p := h.newRequest(r, usage)
		p.ctx = r.Context()
		if _, err := p.reader.CatchUp(p.ctx, window.Linearizable.String(), time.UTC); err != nil {
			return err
		}
		h.attachUpstream(p, usage)

		records[i].request = p
		if canShare {
			shared = p
		}
	}
	return nil
}

// evaluate returns the samples and warnings of the record's expression.
func (rec record) evaluate(ctx context.Context, now time.Time) (_ prom.Vector, warnings []string, _ error) {
	p := *rec.request // the copy collects the notes of this record alone
	p.ctx = ctx

	var prometheus promql.Upstream
	if p.upstream != nil {
		prometheus = p.queryUpstreamForProbe
	}
	evaluator, err := p.newEvaluator(now, prometheus)
	if err != nil {
		return nil, nil, err
	}
	if err := promql.DeclareParsing(ctx, rec.expression); err != nil {
		return nil, nil, err
	}
	result, err := evaluator.Eval(ctx, rec.expression, promql.Instants{From: now.UnixMilli(), To: now.UnixMilli()})
	if err != nil {
		return nil, nil, err
	}
	p.Merge(result.Notes)

	vector, err := samplesOf(ctx, result)
	return vector, p.Warnings, err
}

// queryUpstreamForProbe is queryUpstream with an error that names the upstream if the probe's time runs out.
// A scrape timeout is usually shorter than that of the upstream's client, whose error would do so.
func (p *apiRequest) queryUpstreamForProbe(ctx context.Context, expression string, at promql.Instants) (json.RawMessage, promql.Notes, error) {
	data, notes, err := p.queryUpstream(ctx, expression, at)
	if errors.Is(err, context.DeadlineExceeded) {
		err = &upstream.Error{
			Status: http.StatusServiceUnavailable,
			Type:   "timeout",
			Message: fmt.Sprintf("upstream Prometheus at %s: no response within the probe's timeout; "+
				"check its load, or raise scrape_timeout", p.upstream),
		}
	}
	return data, notes, err
}

var errHistogramResult = unrecordableError("the result is a histogram: apply histogram_quantile, histogram_fraction or histogram_count")

func unrecordableError(format string, args ...any) error {
	return &promql.Error{Message: fmt.Sprintf(format, args...), Execution: true}
}

func resultTypeError(resultType string) error {
	if resultType == model.ValMatrix.String() {
		resultType = "range vector"
	}
	return unrecordableError("the result is a %.40s: a record needs an instant vector or a scalar", resultType)
}

// samplesOf returns the result of an instant query as float samples. A scalar has no labels.
func samplesOf(ctx context.Context, r *promql.Result) (prom.Vector, error) {
	if r.Raw != nil {
		if err := querymem.From(ctx).Need(querymem.Upstream, len(r.Raw), listDecodingFactor); err != nil {
			return nil, err
		}
		return decodeUpstreamSamples(r.Raw)
	}

	switch value := r.Value.(type) {
	case prom.Vector:
		return value, nil
	case prom.Scalar:
		return prom.Vector{{F: value.V}}, nil
	case nil:
		return nil, errHistogramResult
	default:
		return nil, resultTypeError(string(value.Type()))
	}
}

// decodeUpstreamSamples decodes the field "data" of the upstream's response to an instant query.
func decodeUpstreamSamples(data json.RawMessage) (prom.Vector, error) {
	vector, err := promql.DecodeVector(data)
	if wrongType, ok := errors.AsType[*promql.ResultTypeError](err); ok {
		return nil, resultTypeError(wrongType.Type)
	}

	switch {
	case errors.Is(err, promql.ErrNativeHistogram):
		return nil, errHistogramResult
	case err != nil:
		return nil, unrecordableError("unexpected data from the upstream Prometheus: %v", err)
	}
	return vector, nil
}
