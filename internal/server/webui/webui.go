// Package webui serves the web UI: the overview, the changes, the metric page, its chart as an SVG file, the
// explanation of a change, the tables of senders, usage and members, and the login page.
//
// Pages load nothing from other sites, and escape every name. They work without JavaScript, which
// only makes them update faster. All links are relative, so that a proxy can serve the pages under
// any path.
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
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

var (
	//go:embed pages/*.html
	pageFiles embed.FS

	//go:embed pages/page.js
	pageScript []byte

	//go:embed pages/charts.js
	chartsScript []byte
)

var pageTemplates = sync.OnceValue(func() *template.Template { return template.Must(template.ParseFS(pageFiles, "pages/*.html")) })

const (
	// pageTimeout limits the time to build one page.
	pageTimeout = 15 * time.Second

	// refreshSeconds is the refresh interval of an open page.
	refreshSeconds = 10

	// maxRefreshSeconds is the longest refresh interval, which applies to slow pages.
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

// Authenticator is the part of an auth.Authorizer that the login uses.
type Authenticator interface {
	HasTokens() bool
	CheckLogin(r *http.Request, secret string) error
}

// UI serves the pages. Each request works on a copy.
type UI struct {
	Sources query.Opener
	Reader  query.Source // set in the copy
	path    string       // of the request; set in the copy
	Auth    Authenticator
	Errors  rpcerr.Mapper

	// Status returns the cluster status, limited to the parts that the caller may see.
	Status func(context.Context) *dmtv1.StatusResponse
	// Senders returns the outcomes that the caller may see, for one metric name or for all.
	Senders func(context.Context, *dmtv1.SendersRequest) (*dmtv1.SendersResponse, error)
	// Usage returns the cost of the names that the caller may see. It is nil on a gateway.
	Usage func(context.Context, *dmtv1.UsageRequest) (*dmtv1.UsageResponse, error)

	MemberID, Version string
	ClusterID         func() string
	IsGateway         bool     // MemberID and ClusterID are then unused
	ClusterNames      []string // of a gateway's clusters
}

// Routes returns the routes of the web UI.
func (ui *UI) Routes() []route.Route {
	get, post := []string{http.MethodGet}, []string{http.MethodPost}
	view := func(pattern string, build pageBuilder) route.Route {
		return route.Route{Pattern: pattern, Methods: get, Permission: route.Read, Kind: route.Page, Handler: ui.servePage(build), WriteError: ui.writePageError}
	}
	return []route.Route{
		view("/{$}", (*UI).overviewPage),
		view("/changes", (*UI).changesPage),
		view("/metric", (*UI).metricPage),
		view("/explain", (*UI).explainPage),
		view("/senders", (*UI).sendersPage),
		view("/usage", (*UI).usagePage),
		view("/cluster", (*UI).clusterPage),
		view("/plot.svg", (*UI).plotPage),
		// the script is public because the login page loads it too
		{Pattern: scriptPath, Methods: get, Permission: route.Public, Handler: ui.servePage((*UI).scriptPage)},
		{Pattern: loginPath, Methods: slices.Concat(get, post), Permission: route.Public, Handler: http.HandlerFunc(ui.serveLogin)},
		{Pattern: logoutPath, Methods: post, Permission: route.Public, Handler: http.HandlerFunc(serveLogout)},
	}
}

// pageBuilder renders a page for the given URL parameters.
type pageBuilder func(*UI, context.Context, url.Values) (*renderedPage, error)

func (ui *UI) servePage(build pageBuilder) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), pageTimeout)
		defer cancel()
		p, err := querymem.Run(ctx, func(ctx context.Context) (*renderedPage, error) {
			own, err := ui.forRequest(ctx, r)
			if err != nil {
				return nil, err
			}
			return build(own, ctx, r.URL.Query())
		})
		if connect.CodeOf(err) == connect.CodeUnauthenticated { // a gateway learns this only from its clusters
			ui.writePageError(w, r, ui.Errors.ConnectError(err))
			return
		}
		if err != nil {
			p = ui.errorPage(err)
		}
		querymem.From(ctx).Shrink(int64(cap(p.body)))
		route.Compress(p)(w, r)
	}
}

// partialPaths are the pages that are always allowed to be partial, because operators need them most when
// a cluster is down.
var partialPaths = []string{"/", "/changes", "/cluster"}

// forRequest returns a copy of ui with the Reader of a request.
func (ui *UI) forRequest(ctx context.Context, r *http.Request) (*UI, error) {
	own, form := *ui, r.URL.Query()
	own.path = r.URL.Path

	partial, err := query.ParsePartial(form)
	usage := query.Request{Partial: partial || slices.Contains(partialPaths, own.path)}
	if sel, err := window.ParseSelector(form.Get("metric")); err == nil { // the page reports an invalid one
		usage.Selectors = [][]storage.LabelCondition{storageFilter(sel.Name(), conditionsOf(sel), window.Span{}).Labels}
	}
	own.Reader = ui.Sources.Open(ctx, usage)
	return &own, err
}

// scriptPage serves all scripts as one file.
func (*UI) scriptPage(context.Context, url.Values) (*renderedPage, error) {
	return &renderedPage{http.StatusOK, "text/javascript; charset=utf-8", slices.Concat(pageScript, chartsScript)}, nil
}

// renderedPage is a complete HTTP response, ready to be written.
type renderedPage struct {
	status      int
	contentType string
	body        []byte
}

// ServeHTTP implements http.Handler.
func (p *renderedPage) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	for name, value := range pageHeaders {
		w.Header().Set(name, value)
	}
	w.Header().Set("Content-Type", p.contentType)
	w.WriteHeader(p.status)
	_, _ = w.Write(p.body) // fails only if the client has disconnected
}

// renderTemplate executes the named HTML template.
func renderTemplate(name string, data any) (*renderedPage, error) {
	var b bytes.Buffer
	if err := pageTemplates().ExecuteTemplate(&b, name, data); err != nil {
		return nil, err
	}
	return &renderedPage{http.StatusOK, "text/html; charset=utf-8", b.Bytes()}, nil
}

// errorPage returns a plain-text response with the error's message and HTTP status.
func (ui *UI) errorPage(err error) *renderedPage {
	err = ui.Errors.Map(err)
	return &renderedPage{api.HTTPStatus(connect.CodeOf(err)), "text/plain; charset=utf-8", []byte(messageOf(err) + "\n")}
}

// messageOf returns the message of an error without its Connect code.
func messageOf(err error) string {
	if ce, ok := errors.AsType[*connect.Error](err); ok {
		return ce.Message()
	}
	return rpcerr.Message(err)
}

// layoutView is the template data that all pages share.
type layoutView struct {
	Title                    string
	Refresh                  int
	Member, Cluster, Version string
	Zone                     string     // name of the time zone in which the page shows times
	Tokens                   bool       // the cluster has tokens, so the page offers a logout
	Sections                 []pageLink // of the navigation bar; nil before the login

	IsGateway bool
	Notices   query.Notices
}

func (ui *UI) newLayout(title string) layoutView {
	v := layoutView{Title: title, Refresh: refreshSeconds, Version: ui.Version, Zone: "UTC", IsGateway: ui.IsGateway}
	v.Tokens = ui.Auth.HasTokens()
	v.Sections = ui.sectionLinks()
	if !ui.IsGateway {
		v.Member, v.Cluster = ui.MemberID, ui.ClusterID()
	}
	return v
}

// sectionLinks returns the links of the navigation bar.
func (ui *UI) sectionLinks() []pageLink {
	link := func(text string, paths ...string) pageLink {
		return pageLink{text, "." + paths[0], slices.Contains(paths, ui.path)}
	}

	links := []pageLink{link("Metrics", "/", "/metric", "/explain"), link("Changes", "/changes"), link("Senders", "/senders")}
	if !ui.IsGateway {
		links = append(links, link("Usage", "/usage"))
	}
	return append(links, link("Cluster", "/cluster"))
}

// throttleAutoRefresh lengthens the refresh interval of a slow page, so that an open tab
// cannot keep the member busy.
func (v *layoutView) throttleAutoRefresh(took time.Duration) {
	if v.Refresh > 0 {
		v.Refresh = min(max(v.Refresh, int(10*took.Seconds())), maxRefreshSeconds)
	}
}

// runQuery parses and evaluates q.
func (ui *UI) runQuery(ctx context.Context, q *dmtv1.QueryRequest) (window.Answer, error) {
	now := ui.Reader.Now()
	parsed, err := api.QueryFromProto(q, now)
	if err != nil {
		return window.Answer{}, err
	}
	return ui.Reader.Query(ctx, parsed, now)
}
