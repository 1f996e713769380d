package webui

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"path"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
)

// errorView is the template data for a page that could not be made. The caller may be a stranger, so it
// shows nothing about the cluster.
type errorView struct {
	layoutView
	Problem   string
	LoginLink string // empty unless another token can help
}

// IsFromBrowser reports whether a request asks for HTML, as a browser does when it opens an address.
func IsFromBrowser(r *http.Request) bool {
	return r.Method == http.MethodGet && strings.Contains(r.Header.Get("Accept"), "text/html")
}

// isDenial reports whether the caller may not see a page. A gateway learns that only from its clusters, while it
// makes the page.
func isDenial(err error) bool {
	code := connect.CodeOf(err)
	return code == connect.CodeUnauthenticated || code == connect.CodePermissionDenied
}

// isTemporary reports whether a page that has failed with this Connect error should refresh itself. A query
// that is too slow or too large should not, because each attempt would keep the member busy.
func isTemporary(err error) bool {
	detail, _ := api.FromError(err) // nil if there is no detail
	return connect.CodeOf(err) == connect.CodeUnavailable || detail.GetRetryAfterMs() > 0
}

// writePageError responds to a request for a page that was rejected, or has failed.
func (ui *UI) writePageError(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	detail, _ := api.FromError(err) // nil if there is no detail
	loginLink := loginPath + "?to=" + url.QueryEscape(r.URL.RequestURI())

	// The login leads back with a GET, which would hide that another request was denied.
	needsToken := err.Code() == connect.CodeUnauthenticated && detail.GetReason() != api.ReasonNeedsTLS
	if needsToken && route.IsPageView(r) && (ui.IsGateway || ui.Auth.HasTokens()) {
		redirectRelative(w, loginLink)
		return
	}

	// A program that fetches an image has no use for a page.
	if r.URL.Path == plotPath && !IsFromBrowser(r) {
		route.WriteTextError(w, r, err)
		return
	}

	v := errorView{Problem: err.Message()}
	if detail.GetReason() == api.ReasonRole {
		v.LoginLink = loginLink
	}
	if isTemporary(err) && route.IsPageView(r) {
		v.Refresh = refreshSeconds
	}
	if after := err.Meta().Get("Retry-After"); after != "" {
		w.Header().Set("Retry-After", after)
	}
	ui.writeErrorView(w, r, api.HTTPStatus(err.Code()), v)
}

// ServeNotFound responds to a browser that has opened an address without a page. The advice may be empty.
func (ui *UI) ServeNotFound(w http.ResponseWriter, r *http.Request, advice string) {
	ui.writeErrorView(w, r, http.StatusNotFound, errorView{Problem: cmp.Or(advice, "its address is unknown")})
}

func (ui *UI) writeErrorView(w http.ResponseWriter, r *http.Request, status int, v errorView) {
	v.Title = http.StatusText(status)
	v.Root = rootOf(r)

	own := ui.copyFor(r)
	v.Sections = own.sectionLinks(v.Root)
	v.TokenName, v.HasSession = own.tokenName, own.hasSession

	p, err := renderTemplate(status, "error.html", v)
	if err != nil {
		route.WriteTextError(w, r, ui.Errors.ConnectError(err))
		return
	}
	p.ServeHTTP(w, r)
}

// rootOf returns the address of the first page relative to a request, without the final slash.
func rootOf(r *http.Request) string {
	return "." + strings.Repeat("/..", max(0, strings.Count(r.URL.EscapedPath(), "/")-1))
}

// RedirectDoubledSlashes leads a browser from a path such as //cluster to the page. The redirect of
// http.ServeMux is absolute, and would drop the path prefix of a proxy.
func RedirectDoubledSlashes(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.Contains(r.URL.Path, "//") || !IsFromBrowser(r) {
			next.ServeHTTP(w, r)
			return
		}

		clean := url.URL{Path: path.Clean(r.URL.Path), RawQuery: r.URL.RawQuery}
		w.Header().Set("Location", rootOf(r)+clean.RequestURI())
		w.WriteHeader(http.StatusSeeOther)
	})
}

// messageOf returns the message of an error without its Connect code.
func messageOf(err error) string {
	if ce, ok := errors.AsType[*connect.Error](err); ok {
		return ce.Message()
	}
	return rpcerr.Message(err)
}
