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
	"math"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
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
	Now() time.Time
	Tiers() (window.Tiers, error)
	CatchUp(ctx context.Context, level string, zone *time.Location) (notice string, err error)
	Query(context.Context, window.Query, time.Time) (window.Answer, error)
	QueryStream(ctx context.Context, q window.Query, now time.Time, send func(window.Query, window.Answer) error) error
	Count(context.Context, window.Query, time.Time) (window.Answer, error)
	Names(context.Context, storage.Filter) (map[string][]string, error)
	LabelNames(context.Context, storage.Filter) ([]string, error)
	LabelValues(ctx context.Context, f storage.Filter, label string) ([]string, error)
	NodeIDs(context.Context, storage.Filter) ([]string, error)
	FirstSeries(ctx context.Context, f storage.Filter, limit int) ([]storage.Series, error)
}

type handler struct {
	reader  Reader
	errs    rpcerr.Mapper
	metrics *metrics.Metrics
}

// response is a successful result. Its write function encodes the field "data".
type response struct {
	warnings, infos []string
	write           func(*bufio.Writer)
}

// staticResponse returns an endpoint with constant data.
func staticResponse(data string) func(*request) (response, error) {
	return func(*request) (response, error) {
		return response{write: func(w *bufio.Writer) { _, _ = w.WriteString(data) }}, nil // fails only if the client has disconnected
	}
}

// Routes returns the rows of the route table for this API.
func Routes(reader Reader, errs rpcerr.Mapper, m *metrics.Metrics) []route.Route {
	h := &handler{reader: reader, errs: errs, metrics: m}
	var routes []route.Route
	for path, endpoint := range map[string]func(*request) (response, error){
		"query":               (*request).query,
		"query_range":         (*request).queryRange,
		"labels":              (*request).labelNames,
		"label/{name}/values": (*request).labelValues,
		"series":              (*request).series,
		"metadata":            (*request).metadata,
		"status/buildinfo":    staticResponse(`{"version":"` + apiVersion + `"}`),
		"query_exemplars":     staticResponse(`[]`),
		"rules":               staticResponse(`{"groups":[]}`),
		"alerts":              staticResponse(`{"alerts":[]}`),
	} {
		routes = append(routes, route.Route{
			Pattern: pathPrefix + path, Methods: []string{http.MethodGet, http.MethodPost}, Permission: route.Read, WriteError: writeError,
			Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { h.serve(w, r, path, endpoint) }),
		})
	}
	return routes
}

func (h *handler) serve(w http.ResponseWriter, r *http.Request, path string, endpoint func(*request) (response, error)) {
	began := time.Now()
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()
	res, err := func() (res response, err error) {
		if err := r.ParseForm(); err != nil {
			return res, &promql.Error{Message: "parameters: " + err.Error()}
		}
		notice, err := h.reader.CatchUp(ctx, r.Form.Get("read"), time.UTC)
		if err != nil {
			return res, err
		}
		if res, err = endpoint(&request{reader: h.reader, ctx: ctx, form: r.Form, label: r.PathValue("name")}); notice != "" {
			res.warnings = append(res.warnings, notice)
		}
		return res, err
	}()
	var invalid *promql.Error
	if errors.As(err, &invalid) {
		err = connect.NewError(connect.CodeInvalidArgument, invalid)
	}
	err = h.errs.Map(err)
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
	_, _ = b.WriteString(`{"status":"success","data":`) // here and below, writes fail only if the client has disconnected
	res.write(b)
	for name, list := range map[string][]string{"warnings": res.warnings, "infos": res.infos} {
		if len(list) > 0 {
			_, _ = b.WriteString(`,"` + name + `":` + jsonText(list))
		}
	}
	_, _ = b.WriteString("}\n")
	_ = b.Flush()
}

// jsonText encodes strings, and slices and maps of them.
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

// request is one API call, and the promql.Source of its expression. The member has
// already caught up, so all of its reads are stale reads.
type request struct {
	reader Reader
	ctx    context.Context // scoped to the HTTP request
	form   url.Values
	label  string // label name in the path
}

// Query implements promql.Source. The warning about missing nodes needs only their names.
func (p *request) Query(ctx context.Context, q window.Query) (window.Answer, error) {
	q.Read = window.Stale
	return p.reader.Query(storage.BriefCompleteness(ctx), q, p.reader.Now())
}

// QueryStream implements promql.Source.
func (p *request) QueryStream(ctx context.Context, q window.Query, take func(window.Answer) error) error {
	q.Read = window.Stale
	return p.reader.QueryStream(storage.BriefCompleteness(ctx), q, p.reader.Now(), func(_ window.Query, part window.Answer) error { return take(part) })
}

// Count implements promql.Source.
func (p *request) Count(ctx context.Context, q window.Query) (window.Answer, error) {
	q.Read = window.Stale
	return p.reader.Count(ctx, q, p.reader.Now())
}

// Units implements promql.Source.
func (p *request) Units(ctx context.Context, names []string) (map[string][]string, error) {
	return p.reader.Names(ctx, storage.Filter{Names: names})
}

// LabelNames implements promql.Source.
func (p *request) LabelNames(ctx context.Context, s promql.Scope) ([]string, error) {
	return p.reader.LabelNames(ctx, narrow(storage.Filter{Names: []string{s.Name}, Span: s.Span}, s.Labels...))
}

// Nodes implements promql.Source.
func (p *request) Nodes(ctx context.Context, s promql.Scope, match func(id string) bool) ([]string, error) {
	return p.reader.NodeIDs(ctx, narrow(storage.Filter{Names: []string{s.Name}, Span: s.Span, Node: match}, s.Labels...))
}

var _ promql.Source = (*request)(nil)

// timeParam reads a parameter: unix seconds with a fraction, or RFC 3339.
func (p *request) timeParam(name string, fallback int64) (ms int64, err error) {
	text := p.form.Get(name)
	if text == "" {
		return fallback, nil
	}
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && math.Abs(seconds) < float64(window.MaxTime) {
		return int64(math.Round(seconds * 1000)), nil
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		return 0, &promql.Error{Message: fmt.Sprintf("%s: %.40q is neither unix seconds nor a time like 2026-11-23T10:00:00Z", name, text)}
	}
	return t.UnixMilli(), nil
}

func (p *request) query() (response, error) {
	at, err := p.timeParam("time", p.reader.Now().UnixMilli())
	if err != nil {
		return response{}, err
	}
	return p.evalQueryParam(promql.Instants{From: at, To: at}, false)
}

func (p *request) queryRange() (response, error) {
	now := p.reader.Now().UnixMilli()
	from, err := p.timeParam("start", now)
	if err != nil {
		return response{}, err
	}
	to, err := p.timeParam("end", now)
	if err != nil {
		return response{}, err
	}
	text := p.form.Get("step")
	step, err := strconv.ParseFloat(text, 64)
	if err != nil {
		d, err := window.ParseDuration(text)
		if err != nil {
			return response{}, &promql.Error{Message: fmt.Sprintf("step: %.40q is neither seconds nor a duration like 1m", text)}
		}
		step = d.Seconds()
	}
	if !(step >= 0.001 && step < float64(window.MaxTime)) || to < from {
		return response{}, &promql.Error{Message: "step has to be more than 0, and start not after end"}
	}
	return p.evalQueryParam(promql.Instants{From: from, To: to, Step: int64(step * 1000)}, true)
}

func (p *request) evalQueryParam(at promql.Instants, matrix bool) (response, error) {
	expression := p.form.Get("query")
	if strings.TrimSpace(expression) == "" {
		return response{}, &promql.Error{Message: "query: there is no expression"}
	}
	r, err := p.eval(expression, at)
	if err != nil {
		return response{}, err
	}
	return response{warnings: r.Warnings, infos: r.Infos, write: func(w *bufio.Writer) { writeResult(w, r, at, matrix) }}, nil
}

func (p *request) eval(expression string, at promql.Instants) (*promql.Result, error) {
	tiers, err := p.reader.Tiers()
	if err != nil {
		return nil, err
	}
	return promql.Eval(p.ctx, p, promql.Clock{Now: p.reader.Now(), Tiers: tiers}, expression, at)
}
