// Package promapi serves the query API of Prometheus, as Grafana's data source
// uses it, and /probe, from which Prometheus scrapes query results. It handles
// parameters, responses and errors; package promql evaluates the expressions.
package promapi

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	pathPrefix = "/api/v1/"

	// requestTimeout bounds one request.
	requestTimeout = 60 * time.Second

	// apiVersion is the Prometheus version that dmt reports. Grafana uses it to decide which API
	// features to call.
	apiVersion = "3.0.0"
)

// Options configures the API.
type Options struct {
	// Upstream evaluates queries for data that dmt does not have. It may be nil.
	Upstream *upstream.Client
	// Coverage compares dmt's series with those of Upstream.
	Coverage *coverage.Cache

	// SenderNodeLabel and PreferNodeLabel set the fields of promql.Evaluator with the same names.
	SenderNodeLabel string
	PreferNodeLabel bool
}

type handler struct {
	sources   query.Opener
	options   Options
	errMapper rpcerr.Mapper
	metrics   *metrics.Metrics
}

// apiRequest is the state of one API call. Before an endpoint runs, the member tries to reach the
// requested consistency level, so the endpoint reads only local state.
type apiRequest struct {
	reader    query.Source
	staleness query.Staleness
	// upstream is nil if no upstream is configured, or if the caller's token is limited to some
	// metrics.
	upstream    *upstream.Client
	coverage    *coverage.Cache
	ctx         context.Context // ends with the HTTP request or its timeout
	form        url.Values
	instants    promql.Instants // the evaluation times of a query
	labelName   string          // label name from the URL path of a label values request
	resultLimit int             // maximum number of series or list entries; 0 means no limit

	senderNodeLabel string // see Options
	preferNodeLabel bool

	// isUpstreamOnly is set by an endpoint whose response does not depend on the state of dmt.
	isUpstreamOnly bool

	promql.Notes // warnings and infos to include in the response
}

// dataWriter writes the "data" field of a successful response. Writes fail only if the client has
// disconnected, so their errors are ignored.
type dataWriter func(*bufio.Writer)

type endpointFunc func(*apiRequest) (dataWriter, error)

func jsonTextWriter(s string) dataWriter { return func(w *bufio.Writer) { _, _ = w.WriteString(s) } }

func rawJSONWriter(b json.RawMessage) dataWriter { return func(w *bufio.Writer) { _, _ = w.Write(b) } }

func constantEndpoint(s string) endpointFunc {
	return func(*apiRequest) (dataWriter, error) { return jsonTextWriter(s), nil }
}

// endpoint is one path of the API.
type endpoint struct {
	serve      endpointFunc
	parameters []string // besides commonParameters
}

// endpoints returns the endpoints by their path after pathPrefix.
func endpoints() map[string]endpoint {
	exemplarParameters := []string{"query", "start", "end"}
	return map[string]endpoint{
		"query":               {(*apiRequest).instantQuery, []string{"query", "time", "stats", "step"}}, // vmalert always sends a step
		"query_range":         {(*apiRequest).rangeQuery, []string{"query", "start", "end", "step", "stats"}},
		"format_query":        {(*apiRequest).formatQuery, []string{"query"}},
		"labels":              {(*apiRequest).labelNames, listParameters},
		"label/{name}/values": {(*apiRequest).labelValues, listParameters},
		"series":              {(*apiRequest).listSeries, listParameters},
		"metadata":            {(*apiRequest).metadata, []string{"metric", "limit_per_metric"}},
		"query_exemplars":     {upstreamOnlyEndpoint("query_exemplars", `[]`, exemplarParameters...), exemplarParameters},
		"rules":               {upstreamOnlyEndpoint("rules", `{"groups":[]}`, ruleParameters...), ruleParameters},
		"alerts":              {upstreamOnlyEndpoint("alerts", `{"alerts":[]}`), nil},
		// Never forward the following endpoints to the upstream, whose responses would reveal its
		// configuration.
		"status/buildinfo": {constantEndpoint(`{"version":"` + apiVersion + `"}`), nil},
		"status/flags":     {constantEndpoint(`{}`), nil},
		"targets":          {constantEndpoint(`{"activeTargets":[],"droppedTargets":[]}`), []string{"state", "scrapePool"}},
	}
}

// PathAdvice returns the remedy for a request of the Prometheus API to a path that is not served.
func PathAdvice() string {
	paths := slices.Sorted(maps.Keys(endpoints()))
	return "the Prometheus API has no prefix before " + pathPrefix + ", and these endpoints: " + strings.Join(paths, ", ") + ", write"
}

// Routes returns the routes of the Prometheus query API, and /probe.
func Routes(sources query.Opener, errMapper rpcerr.Mapper, m *metrics.Metrics, o Options) []route.Route {
	h := &handler{sources: sources, options: o, errMapper: errMapper, metrics: m}
	var routes []route.Route
	for path, e := range endpoints() {
		routes = append(routes, route.Route{
			Pattern: pathPrefix + path, Methods: []string{http.MethodGet, http.MethodPost}, Permission: route.Read, WriteError: writeError,
			Handler: route.Compress(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.serve(w, r, path, e) })),
		})
	}

	// A probe is a query under admission control, not a health check of the kind route.Probe.
	return append(routes, route.Route{
		Pattern: probePath, Methods: []string{http.MethodGet}, Permission: route.Read, WriteError: route.WriteTextError,
		Handler: route.Compress(http.HandlerFunc(h.serveProbe)),
	})
}

// responseBuffers holds the buffers of responses. Smaller ones would need more system calls.
var responseBuffers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, 64<<10) }}

func (h *handler) serve(w http.ResponseWriter, r *http.Request, path string, e endpoint) {
	began := time.Now()
	write, notes, err := h.callEndpoint(r, e.serve)
	err = h.errMapper.Map(withConnectCode(err))
	h.metrics.ObserveRequest(r.Context(), path, false, time.Since(began), err)
	if err != nil {
		writeError(w, r, h.errMapper.ConnectError(err))
		return
	}
	notes.Merge(promql.Notes{Infos: noteIgnoredParameters(r.Form, e.parameters)})

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	b := responseBuffers.Get().(*bufio.Writer)
	b.Reset(w)
	defer func() {
		b.Reset(nil)
		responseBuffers.Put(b)
	}()
	jsonTextWriter(`{"status":"success","data":`)(b)
	write(b)
	if len(notes.Warnings) > 0 {
		jsonTextWriter(`,"warnings":` + jsonText(notes.Warnings))(b)
	}
	if len(notes.Infos) > 0 {
		jsonTextWriter(`,"infos":` + jsonText(notes.Infos))(b)
	}
	jsonTextWriter("}\n")(b)
	_ = b.Flush() // fails only if the client has disconnected
}

// callEndpoint runs an endpoint of the API. It first parses the common parameters, and waits until
// this member is as up to date as the parameter "read" requires. A response of the upstream alone
// needs no quorum.
func (h *handler) callEndpoint(r *http.Request, e endpointFunc) (dataWriter, promql.Notes, error) {
	if h.options.Upstream != nil && upstream.IsForwarded(r) {
		return nil, promql.Notes{}, connect.NewError(connect.CodeUnavailable,
			errors.New("this member has an upstream itself, which may be a loop: point --prometheus-upstream at a Prometheus"))
	}
	if err := parseForm(r); err != nil {
		return nil, promql.Notes{}, err
	}
	partial, err := query.ParsePartial(r.Form)
	if err != nil {
		return nil, promql.Notes{}, err
	}
	expressions := r.Form["match[]"]
	if r.Form.Has("query") {
		expressions = r.Form["query"]
	}
	if err := promql.ReserveForUsage(r.Context(), api.ClusterLabel, expressions...); err != nil {
		return nil, promql.Notes{}, err
	}
	selectors, groups := promql.UsageOf(api.ClusterLabel, expressions...)
	// Results show the cluster only on request, so that they equal those of one cluster.
	usage := query.Request{Partial: partial, Selectors: selectors, HidesClusterLabel: r.Form.Has("query") && !groups}
	p := h.newRequest(r, usage)
	timeout, err := p.parseCommonParameters()
	if err != nil {
		return nil, promql.Notes{}, err
	}
	var cancel context.CancelFunc
	p.ctx, cancel = context.WithTimeout(r.Context(), timeout)
	defer cancel()
	if _, err := window.ParseRead(r.Form.Get("read")); err != nil {
		return nil, promql.Notes{}, err
	}
	if h.options.Upstream != nil { // leave time to forward the request
		timeout /= 2
	}
	catchUpCtx, cancelCatchUp := context.WithTimeout(p.ctx, timeout)
	defer cancelCatchUp()
	stale, lagErr := p.reader.CatchUp(catchUpCtx, r.Form.Get("read"), time.UTC)
	p.staleness = stale
	h.attachUpstream(p, usage)
	// A missing cluster may have a metric that the others would leave to the upstream.
	notices, readsSeries := p.reader.Notices(), len(expressions) > 0
	if lagErr != nil && (p.upstream == nil || len(notices.MissingClusters) > 0 && readsSeries) {
		return nil, promql.Notes{}, lagErr
	}
	initial := *p
	write, err := querymem.Run(p.ctx, func(ctx context.Context) (dataWriter, error) {
		*p = initial
		p.ctx = ctx
		if err := promql.DeclareParsing(ctx, slices.Concat(r.Form["query"], r.Form["match[]"])...); err != nil {
			return nil, err
		}
		return e(p)
	})
	if text := notices.MissingText(); text != "" && (readsSeries || !p.isUpstreamOnly) {
		p.Warn("%s", text)
	}
	if p.isUpstreamOnly {
		return write, p.Notes, err
	}
	p.Merge(promql.Notes{Infos: p.reader.Notices().Settings}) // the reads may have added some
	if notice := stale.Notice(); notice != "" {
		p.Warn("%s", notice)
	}
	return write, p.Notes, cmp.Or(lagErr, err)
}

// newRequest opens a source for r, whose form must be parsed.
func (h *handler) newRequest(r *http.Request, usage query.Request) *apiRequest {
	return &apiRequest{
		reader: h.sources.Open(r.Context(), usage), form: r.Form, labelName: r.PathValue("name"),
		senderNodeLabel: h.options.SenderNodeLabel, preferNodeLabel: h.options.PreferNodeLabel,
	}
}

// attachUpstream lets p use the upstream, unless the caller's token is limited. It must follow CatchUp.
func (h *handler) attachUpstream(p *apiRequest, usage query.Request) {
	if p.reader.MayReadAll(p.ctx) {
		p.upstream, p.coverage = h.options.Upstream, h.coverageFor(p.reader, usage.Selectors != nil)
	}
}

// coverageFor returns the comparison with the upstream for a request. That of a gateway is of all its
// clusters together, so it does not apply to a request that tells them apart or lacks some.
func (h *handler) coverageFor(source query.Source, usesClusterLabel bool) *coverage.Cache {
	store, isGateway := source.(coverage.Store)
	switch {
	case !isGateway || h.options.Coverage == nil:
		return h.options.Coverage
	case usesClusterLabel || len(source.Notices().MissingClusters) > 0:
		return nil
	}
	return h.options.Coverage.WithStore(store)
}

func badRequestErrorf(format string, args ...any) error {
	return &promql.Error{Message: fmt.Sprintf(format, args...)}
}

// withConnectCode wraps an error from PromQL or from the upstream in the Connect code that
// writeError maps to the right HTTP status.
func withConnectCode(err error) error {
	var promqlErr *promql.Error
	var upstreamErr *upstream.Error
	switch {
	case errors.As(err, &promqlErr) && promqlErr.Execution, errors.As(err, &upstreamErr) && upstreamErr.Status == http.StatusUnprocessableEntity:
		return connect.NewError(connect.CodeFailedPrecondition, err)
	case promqlErr != nil, upstreamErr != nil && upstreamErr.Status == http.StatusBadRequest:
		return connect.NewError(connect.CodeInvalidArgument, err)
	case upstreamErr != nil && upstreamErr.Type == "timeout":
		return connect.NewError(connect.CodeDeadlineExceeded, err)
	case upstreamErr != nil:
		return connect.NewError(connect.CodeUnavailable, err)
	}
	return err
}

// jsonText returns the JSON encoding of v, which must be of a type whose encoding cannot fail.
func jsonText(v any) string {
	b, _ := json.Marshal(v) // callers pass only types whose encoding cannot fail
	return string(b)
}

// writeError writes err in the format of Prometheus. Grafana shows the message only
// for status 400, 422 and 503.
func writeError(w http.ResponseWriter, _ *http.Request, ce *connect.Error) {
	status, kind := http.StatusServiceUnavailable, "internal"
	switch ce.Code() {
	case connect.CodeInvalidArgument:
		status, kind = http.StatusBadRequest, "bad_data"
	case connect.CodeOutOfRange, connect.CodeFailedPrecondition, connect.CodeNotFound:
		status, kind = http.StatusUnprocessableEntity, "execution"
	case connect.CodeUnauthenticated, connect.CodePermissionDenied:
		status, kind = api.HTTPStatus(ce.Code()), "unauthorized"
	case connect.CodeDeadlineExceeded, connect.CodeCanceled:
		kind = "timeout"
	case connect.CodeUnavailable, connect.CodeResourceExhausted:
		kind = "unavailable"
	}
	if after := ce.Meta().Get("Retry-After"); after != "" {
		w.Header().Set("Retry-After", after)
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = fmt.Fprintf(w, `{"status":"error","errorType":%q,"error":%s}`+"\n", kind, jsonText("dmt: "+ce.Message())) // fails only if the client has disconnected
}
