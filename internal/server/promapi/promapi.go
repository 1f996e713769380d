// Package promapi serves the query API of Prometheus, as Grafana's data source
// uses it. It handles parameters, responses and errors; package promql
// evaluates the expressions.
package promapi

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	pathPrefix = "/api/v1/"

	// requestTimeout bounds one request. It leaves time to respond within the server's
	// write timeout.
	requestTimeout = 60 * time.Second

	// apiVersion is the reported version of Prometheus. Grafana selects its requests by
	// it.
	apiVersion = "3.0.0"
)

// Reader is the part of a query.Reader that the API uses.
type Reader interface {
	promql.Source
	Now() time.Time
	Tiers() (window.Tiers, error)
	CatchUp(ctx context.Context, level string, zone *time.Location) (notice string, err error)
	LabelValues(ctx context.Context, f storage.Filter, label string) ([]string, error)
	NodeIDs(context.Context, storage.Filter) ([]string, error)
	FirstSeries(ctx context.Context, f storage.Filter, limit int) ([]storage.Series, error)
}

type handler struct {
	reader   Reader
	upstream *upstream.Client
	errs     rpcerr.Mapper
	metrics  *metrics.Metrics
}

// request is one API call. The member has already caught up, so all of its reads are stale reads.
type request struct {
	reader   Reader
	upstream *upstream.Client // nil if there is none, or the caller's token is limited
	ctx      context.Context  // scoped to the HTTP request
	form     url.Values
	label    string // label name in the path
	limit    int    // of series or list items; 0 for none

	promql.Notes // of the response
}

// data writes the field "data" of a successful response. Writes fail only if the client has
// disconnected, so their errors are dropped.
type data func(*bufio.Writer)

type endpoint func(*request) (data, error)

func text(s string) data { return func(w *bufio.Writer) { _, _ = w.WriteString(s) } }

func raw(b json.RawMessage) data { return func(w *bufio.Writer) { _, _ = w.Write(b) } }

func constant(s string) endpoint { return func(*request) (data, error) { return text(s), nil } }

// Routes returns the rows of the route table for this API. prometheus may be nil.
func Routes(reader Reader, prometheus *upstream.Client, errs rpcerr.Mapper, m *metrics.Metrics) []route.Route {
	h := &handler{reader: reader, upstream: prometheus, errs: errs, metrics: m}
	var routes []route.Route
	for path, e := range map[string]endpoint{
		"query":               (*request).query,
		"query_range":         (*request).queryRange,
		"format_query":        (*request).formatQuery,
		"labels":              (*request).labelNames,
		"label/{name}/values": (*request).labelValues,
		"series":              (*request).series,
		"metadata":            (*request).metadata,
		"query_exemplars":     fromUpstream("query_exemplars", `[]`, "query", "start", "end"),
		"rules":               fromUpstream("rules", `{"groups":[]}`, ruleParameters...),
		"alerts":              fromUpstream("alerts", `{"alerts":[]}`),
		// These describe the member. Those of the upstream would reveal its configuration.
		"status/buildinfo": constant(`{"version":"` + apiVersion + `"}`),
		"status/flags":     constant(`{}`),
		"targets":          constant(`{"activeTargets":[],"droppedTargets":[]}`),
	} {
		routes = append(routes, route.Route{
			Pattern: pathPrefix + path, Methods: []string{http.MethodGet, http.MethodPost}, Permission: route.Read, WriteError: writeError,
			Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.serve(w, r, path, e) }),
		})
	}
	return routes
}

func (h *handler) serve(w http.ResponseWriter, r *http.Request, path string, e endpoint) {
	began := time.Now()
	write, notes, err := h.call(r, path, e)
	err = h.errs.Map(classify(err))
	h.metrics.ObserveRequest(r.Context(), path, false, time.Since(began), err)
	if err != nil {
		writeError(w, r, h.errs.ConnectError(err))
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	to, end := route.Compress(w, r)
	defer end()
	b := bufio.NewWriter(to)
	text(`{"status":"success","data":`)(b)
	write(b)
	if len(notes.Warnings) > 0 {
		text(`,"warnings":` + jsonText(notes.Warnings))(b)
	}
	if len(notes.Infos) > 0 {
		text(`,"infos":` + jsonText(notes.Infos))(b)
	}
	text("}\n")(b)
	_ = b.Flush() // see data
}

// call reads the parameters that all endpoints have, waits for the read level, and runs e.
func (h *handler) call(r *http.Request, path string, e endpoint) (data, promql.Notes, error) {
	if h.upstream != nil && upstream.IsForwarded(r) {
		return nil, promql.Notes{}, connect.NewError(connect.CodeUnavailable,
			errors.New("this member has an upstream itself, which may be a loop: point --prometheus-upstream at a Prometheus"))
	}
	if err := r.ParseForm(); err != nil {
		return nil, promql.Notes{}, invalid("parameters: %v", err)
	}
	p := &request{reader: h.reader, form: r.Form, label: r.PathValue("name")}
	if !auth.CallerOf(r.Context()).Scoped {
		p.upstream = h.upstream
	}
	timeout, err := p.commonParameters(path)
	if err != nil {
		return nil, promql.Notes{}, err
	}
	var cancel context.CancelFunc
	p.ctx, cancel = context.WithTimeout(r.Context(), timeout)
	defer cancel()
	notice, err := h.reader.CatchUp(p.ctx, r.Form.Get("read"), time.UTC)
	if err != nil {
		return nil, promql.Notes{}, err
	}
	write, err := e(p)
	if notice != "" {
		p.Warn("%s", notice)
	}
	return write, p.Notes, err
}

func invalid(format string, args ...any) error {
	return &promql.Error{Message: fmt.Sprintf(format, args...)}
}

// classify gives the errors of expressions and of the upstream the codes that writeError maps
// to their status.
func classify(err error) error {
	var ours *promql.Error
	var theirs *upstream.Error
	switch {
	case errors.As(err, &ours) && ours.Execution, errors.As(err, &theirs) && theirs.Status == http.StatusUnprocessableEntity:
		return connect.NewError(connect.CodeFailedPrecondition, err)
	case ours != nil, theirs != nil && theirs.Status == http.StatusBadRequest:
		return connect.NewError(connect.CodeInvalidArgument, err)
	case theirs != nil && theirs.Type == "timeout":
		return connect.NewError(connect.CodeDeadlineExceeded, err)
	case theirs != nil:
		return connect.NewError(connect.CodeUnavailable, err)
	}
	return err
}

// jsonText encodes strings, valid JSON, statistics, and collections of these.
func jsonText(v any) string {
	b, _ := json.Marshal(v) // cannot fail for these types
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
