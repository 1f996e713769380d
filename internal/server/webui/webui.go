// Package webui serves the pages for browsers: the overview, the page of a
// metric, its plot and the login.
//
// Pages load nothing from other sites and escape every name. They work without
// JavaScript, which only makes them update faster. All links are relative, so that a
// proxy can serve the pages under any path.
package webui

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/plot"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// pages holds the templates and the script.
//
//go:embed pages
var pages embed.FS

var pageTemplates = template.Must(template.ParseFS(pages, "pages/*.html"))

const (
	// pageTimeout bounds the work for one page.
	pageTimeout = 15 * time.Second

	// refreshSeconds is the refresh interval of an open page.
	refreshSeconds = 10

	// maxRefreshSeconds is the longest interval, for slow pages.
	maxRefreshSeconds = 60

	scriptPath = "/page.js"
)

// pageHeaders forbid caching, framing and content from other sites.
var pageHeaders = map[string]string{
	"Cache-Control":           "no-store",
	"Content-Security-Policy": "default-src 'none'; script-src 'self'; connect-src 'self'; style-src 'unsafe-inline'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
	"Referrer-Policy":         "same-origin", // with no-referrer, browsers post forms with the Origin "null"
	"X-Content-Type-Options":  "nosniff",
}

// Reader is the part of a query.Reader that the pages use.
type Reader interface {
	Now() time.Time
	Tiers() (window.Tiers, error)
	CatchUp(ctx context.Context, level string, zone *time.Location) (notice string, err error)
	Query(context.Context, window.Query, time.Time) (window.Answer, error)
	RankNodes(context.Context, window.OutliersQuery, time.Time) (window.Outliers, error)
	Unmatched(ctx context.Context, q window.Query, hasData bool) ([]window.NodeMatch, error)
	SearchMetrics(ctx context.Context, match func(window.Metric) bool, limit int) ([]storage.MetricInfo, map[string]int, error)
	Metrics(context.Context, query.Freshness, *window.Selector) ([]storage.MetricInfo, uint64, error)
	LabelNames(context.Context, storage.Filter) ([]string, error)
	LabelValues(ctx context.Context, f storage.Filter, label string) ([]string, error)
}

// Authenticator is the part of an auth.Authorizer that the login uses.
type Authenticator interface {
	HasTokens() bool
	CheckLogin(r *http.Request, secret string) error
}

// UI serves the pages. All fields are required.
type UI struct {
	Reader Reader
	Auth   Authenticator
	Errors rpcerr.Mapper

	// Status returns the cluster status, as far as the caller may see it.
	Status func(context.Context) *dmtv1.StatusResponse

	MemberID, Version string
	ClusterID         func() string
}

// Routes returns the rows of the route table for the web UI.
func (ui *UI) Routes() []route.Route {
	get, post := []string{http.MethodGet}, []string{http.MethodPost}
	view := func(pattern string, build pageBuilder) route.Route {
		return route.Route{Pattern: pattern, Methods: get, Permission: route.Read, Kind: route.Page, Handler: ui.servePage(build), WriteError: ui.rejectPage}
	}
	return []route.Route{
		view("/{$}", ui.overviewPage),
		view("/metric", ui.metricPage),
		view("/plot.svg", ui.plotPage),
		{Pattern: scriptPath, Methods: get, Permission: route.Public, Handler: ui.servePage(script)}, // the login page loads it too
		{Pattern: loginPath, Methods: slices.Concat(get, post), Permission: route.Public, Handler: http.HandlerFunc(ui.serveLogin)},
		{Pattern: logoutPath, Methods: post, Permission: route.Public, Handler: http.HandlerFunc(serveLogout)},
	}
}

// pageBuilder renders a page for the given URL parameters.
type pageBuilder func(context.Context, url.Values) (*page, error)

func (ui *UI) servePage(build pageBuilder) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), pageTimeout)
		defer cancel()
		p, err := build(ctx, r.URL.Query())
		if err != nil {
			p = ui.errorPage(err)
		}
		p.write(w, r)
	}
}

func script(context.Context, url.Values) (*page, error) {
	body, err := pages.ReadFile("pages/page.js")
	return &page{http.StatusOK, "text/javascript; charset=utf-8", body}, err
}

// page is a rendered response.
type page struct {
	status      int
	contentType string
	body        []byte
}

func (p *page) write(w http.ResponseWriter, r *http.Request) {
	for name, value := range pageHeaders {
		w.Header().Set(name, value)
	}
	w.Header().Set("Content-Type", p.contentType)
	to, end := route.Compress(w, r)
	defer end()
	w.WriteHeader(p.status)
	_, _ = to.Write(p.body) // fails only if the client has disconnected
}

// render fills in a template.
func render(name string, data any) (*page, error) {
	var b bytes.Buffer
	if err := pageTemplates.ExecuteTemplate(&b, name, data); err != nil {
		return nil, err
	}
	return &page{http.StatusOK, "text/html; charset=utf-8", b.Bytes()}, nil
}

// errorPage is the page for an error.
func (ui *UI) errorPage(err error) *page {
	err = ui.Errors.Map(err)
	return &page{api.HTTPStatus(connect.CodeOf(err)), "text/plain; charset=utf-8", []byte(messageOf(err) + "\n")}
}

// messageOf is the text of an error without its code.
func messageOf(err error) string {
	var ce *connect.Error
	if errors.As(err, &ce) {
		return ce.Message()
	}
	return rpcerr.Message(err)
}

// layout is the template data that all pages share.
type layout struct {
	Title                    string
	Refresh                  int
	Member, Cluster, Version string
	Zone                     string // time zone
	Tokens                   bool   // the cluster has tokens, so offer a logout
}

func (ui *UI) newLayout(title string) layout {
	return layout{title, refreshSeconds, ui.MemberID, ui.ClusterID(), ui.Version, "UTC", ui.Auth.HasTokens()}
}

// throttleRefresh lengthens the refresh interval of a slow page, so that an open tab
// cannot keep the member busy.
func (f *layout) throttleRefresh(took time.Duration) {
	if f.Refresh > 0 {
		f.Refresh = min(max(f.Refresh, int(10*took.Seconds())), maxRefreshSeconds)
	}
}

// query parses and evaluates q.
func (ui *UI) query(ctx context.Context, q *dmtv1.QueryRequest) (window.Answer, error) {
	now := ui.Reader.Now()
	parsed, err := api.QueryFromProto(q, now)
	if err != nil {
		return window.Answer{}, err
	}
	return ui.Reader.Query(ctx, parsed, now)
}

// plotPage serves the plot as an SVG file.
func (ui *UI) plotPage(ctx context.Context, form url.Values) (*page, error) {
	zone, err := api.LoadZone(form.Get("tz"))
	if err != nil {
		return nil, err
	}
	notice, err := ui.Reader.CatchUp(ctx, form.Get("read"), zone)
	if err != nil {
		return nil, err
	}
	if notice != "" { // an image cannot carry the notice
		return nil, connect.NewError(connect.CodeUnavailable, errors.New(notice+`; add "&read=stale" to the address for a picture of these`))
	}
	g, err := ui.queryGraphs(ctx, form, false)
	if err != nil {
		return nil, err
	}
	return &page{http.StatusOK, "image/svg+xml", g.series.SVG(plot.SVGOptions{Zone: zone, NoTail: form.Get("p99") == "off"})}, nil
}

// queryOf builds the query of a page from its URL. It is a stale read, because
// CatchUp has already run.
func queryOf(form url.Values) *dmtv1.QueryRequest {
	q := &dmtv1.QueryRequest{
		Metric: form.Get("metric"), Last: form.Get("last"), From: form.Get("from"), To: form.Get("to"),
		Step: form.Get("step"), Read: window.Stale.String(), Tz: form.Get("tz"),
	}
	if q.Last == allTime {
		q.Last = ""
	}
	for _, node := range form["node"] {
		if node != "" {
			q.Nodes = append(q.Nodes, node)
		}
	}
	return q
}
