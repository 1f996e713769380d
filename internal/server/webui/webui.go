// Package webui serves the web UI: the overview, the changes, the metric page, its chart as an SVG file, the
// explanation of a change, the tables of senders, usage and members, the login, and a page for errors.
//
// Pages load nothing from other sites, and escape every name. They work without JavaScript, which
// only makes them update faster. All links are relative, so that a proxy can serve the pages under
// any path.
package webui

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"html/template"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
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
	plotPath   = "/plot.svg"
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
	CookieName() string
	CheckSession(*http.Request, auth.Session) (tokenName string, err error)
}

// UI serves the pages. Each request works on a copy.
type UI struct {
	Sources query.Opener
	Auth    Authenticator
	Errors  rpcerr.Mapper

	// Status returns the cluster status, limited to the parts that the caller may see. It fails if the clusters
	// of a gateway deny the caller.
	Status func(context.Context) (*dmtv1.StatusResponse, error)
	// Senders returns the outcomes that the caller may see, for one metric name or for all.
	Senders func(context.Context, *dmtv1.SendersRequest) (*dmtv1.SendersResponse, error)
	// Usage returns the cost of the names that the caller may see. It is nil on a gateway.
	Usage func(context.Context, *dmtv1.UsageRequest) (*dmtv1.UsageResponse, error)

	MemberID, Version string
	ClusterID         func() string
	IsGateway         bool     // MemberID and ClusterID are then unused
	ClusterNames      []string // of a gateway's clusters

	// These describe a request, and are set only in the copy.
	Reader     query.Source
	path       string
	tokenName  string
	hasSession bool
}

// Routes returns the routes of the web UI.
func (ui *UI) Routes() []route.Route {
	get, post := []string{http.MethodGet}, []string{http.MethodPost}
	view := func(pattern string, build pageBuilder) route.Route {
		return route.Route{Pattern: pattern, Methods: get, Permission: route.Read, Kind: route.Page, Handler: ui.servePage(build), WriteError: ui.writePageError}
	}

	// Each page has the access rule of the call whose data it shows. For this one, that is Status.
	cluster := view("/cluster", (*UI).clusterPage)
	cluster.Permission = route.AnyRole
	cluster.Diagnostic = true

	return []route.Route{
		view("/{$}", (*UI).overviewPage),
		view("/changes", (*UI).changesPage),
		view("/metric", (*UI).metricPage),
		view("/explain", (*UI).explainPage),
		view("/senders", (*UI).sendersPage),
		view("/usage", (*UI).usagePage),
		cluster,
		view(plotPath, (*UI).plotPage),
		// the script is public because the login page loads it too
		{Pattern: scriptPath, Methods: get, Permission: route.Public, Handler: ui.servePage((*UI).scriptPage)},
		// the login is diagnostic, so that the page of the cluster can be reached in an outage
		{Pattern: loginPath, Methods: slices.Concat(get, post), Permission: route.Public, Diagnostic: true, Handler: http.HandlerFunc(ui.serveLogin), WriteError: ui.writePageError},
		{Pattern: logoutPath, Methods: post, Permission: route.Public, Handler: http.HandlerFunc(ui.serveLogout), WriteError: ui.writePageError},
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

			form := r.URL.Query()
			if form.Get("only") == "access" {
				return own.checkAccess(ctx)
			}

			// A gateway rejects invalid input before any cluster has checked the caller.
			p, err := build(own, ctx, form)
			if err == nil && p.status == http.StatusBadRequest {
				if _, err := own.checkAccess(ctx); isDenial(err) {
					return nil, err
				}
			}
			return p, err
		})
		if err != nil {
			ui.writePageError(w, r, ui.Errors.ConnectError(err))
			return
		}
		querymem.From(ctx).Shrink(int64(cap(p.body)))
		route.Compress(p)(w, r)
	}
}

// checkAccess lets the script of an open page learn whether the caller may still see it, without the cost of the page.
func (ui *UI) checkAccess(ctx context.Context) (*renderedPage, error) {
	// A member has checked the caller already. A gateway must ask its clusters.
	if _, err := ui.Reader.CatchUp(ctx, window.Stale.String(), time.UTC); err != nil {
		return nil, err
	}
	return &renderedPage{http.StatusNoContent, "text/plain", nil}, nil
}

// partialPaths are the pages that are always allowed to be partial, because operators need them most when
// a cluster is down.
var partialPaths = []string{"/", "/changes"}

// copyFor returns a copy of ui that describes a request, but has no Reader.
func (ui *UI) copyFor(r *http.Request) *UI {
	cookie := auth.ReadCookie(r, ui.Auth.CookieName())

	own := *ui
	own.path = r.URL.Path
	own.hasSession = cookie.Session != ""
	own.tokenName = cmp.Or(auth.CallerOf(r.Context()).Name, cookie.TokenName)
	return &own
}

// forRequest returns a copy of ui with the Reader of a request.
func (ui *UI) forRequest(ctx context.Context, r *http.Request) (*UI, error) {
	own := ui.copyFor(r)
	form := r.URL.Query()

	partial, err := query.ParsePartial(form)
	usage := query.Request{Partial: partial || slices.Contains(partialPaths, own.path)}
	if sel, err := window.ParseSelector(form.Get("metric")); err == nil { // the page reports an invalid one
		usage.Selectors = [][]storage.LabelCondition{storageFilter(sel.Name(), sel.Open().Conditions(), window.Span{}).Labels}
	}
	own.Reader = ui.Sources.Open(ctx, usage)
	return own, err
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

// renderTemplate executes the named HTML template, for a response with the given status.
func renderTemplate(status int, name string, data any) (*renderedPage, error) {
	var b bytes.Buffer
	if err := pageTemplates().ExecuteTemplate(&b, name, data); err != nil {
		return nil, err
	}
	return &renderedPage{status, "text/html; charset=utf-8", b.Bytes()}, nil
}

// layoutView is the template data that all pages share.
type layoutView struct {
	Title                    string
	Refresh                  int
	Member, Cluster, Version string
	Zone                     string     // name of the time zone in which the page shows times
	Root                     string     // relative address of the first page, without the final slash
	Sections                 []pageLink // of the navigation bar; nil before the login
	TokenName                string
	HasSession               bool
	madeAt                   time.Time // zero unless the page shows data

	IsGateway bool
	Notices   query.Notices
}

func (ui *UI) newLayout(title string) layoutView {
	v := layoutView{Title: title, Refresh: refreshSeconds, Version: ui.Version, Zone: "UTC", IsGateway: ui.IsGateway}
	v.Root = "."
	v.Sections = ui.sectionLinks(v.Root)
	v.TokenName, v.HasSession = ui.tokenName, ui.hasSession
	v.madeAt = ui.Sources.Now()
	if !ui.IsGateway {
		v.Member, v.Cluster = ui.MemberID, ui.ClusterID()
	}
	return v
}

// NeedsAccessChecks reports whether the page shows data, and refreshes too rarely to notice the end of a session.
func (v layoutView) NeedsAccessChecks() bool {
	return !v.madeAt.IsZero() && v.Refresh != refreshSeconds
}

// AsOf returns the time of the data if the page refreshes rarely or never, and otherwise "".
func (v layoutView) AsOf() (string, error) {
	if v.madeAt.IsZero() || v.Refresh > 0 && v.Refresh <= maxRefreshSeconds {
		return "", nil
	}

	zone, err := api.LoadZone(v.Zone)
	if err != nil {
		return "", err
	}
	return formatPageTime(v.madeAt.Unix(), zone), nil
}

// sectionLinks returns the links of the navigation bar.
func (ui *UI) sectionLinks(root string) []pageLink {
	link := func(text string, paths ...string) pageLink {
		return pageLink{text, root + paths[0], slices.Contains(paths, ui.path)}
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
