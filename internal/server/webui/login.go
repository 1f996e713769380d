package webui

import (
	"net/http"
	"net/url"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/proxy"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	loginPath  = "/login"
	logoutPath = "/logout"

	// maxLoginFormBytes limits the body of the login form. It is far larger than a token.
	maxLoginFormBytes = 8 << 10
)

// loginView is the template data for the login page.
type loginView struct {
	layoutView
	To      string // redirect target after the login
	Problem string
}

// serveLogin shows the login form, or checks a posted token and stores it in a cookie.
func (ui *UI) serveLogin(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		ui.loginPage(http.StatusOK, r.URL.Query().Get("to"), "").ServeHTTP(w, r)
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxLoginFormBytes)
	to, secret := r.FormValue("to"), strings.TrimSpace(r.FormValue("token"))
	if err := ui.Auth.CheckLogin(r, secret); err != nil {
		ui.loginPage(api.HTTPStatus(connect.CodeOf(err)), to, messageOf(err)).ServeHTTP(w, r)
		return
	}
	setTokenCookie(w, r, secret, 0)
	redirectRelative(w, safeRedirectPath(to))
}

// loginPage renders the form. It is public, so it shows nothing about the cluster.
func (ui *UI) loginPage(status int, to, problem string) *renderedPage {
	p, err := renderTemplate("login.html", loginView{layoutView{Title: "Log in"}, to, problem})
	if err != nil {
		return ui.errorPage(err)
	}
	p.status = status
	return p
}

func serveLogout(w http.ResponseWriter, r *http.Request) {
	setTokenCookie(w, r, "", -1)
	redirectRelative(w, loginPath)
}

// redirectRelative redirects the browser to a path on this server. Unlike http.Redirect, it keeps
// the location relative, which works behind a proxy with a path prefix.
func redirectRelative(w http.ResponseWriter, path string) {
	w.Header().Set("Location", "."+path)
	w.WriteHeader(http.StatusSeeOther)
}

// setTokenCookie stores a token in a same-site session cookie that scripts cannot read. A negative
// maxAge deletes the cookie. The cookie has no Path, so browsers restrict it to the directory of
// the login page. Other applications behind the same proxy therefore do not receive it.
func setTokenCookie(w http.ResponseWriter, r *http.Request, secret string, maxAge int) {
	http.SetCookie(w, &http.Cookie{Name: auth.CookieName, Value: secret, MaxAge: maxAge, HttpOnly: true, Secure: proxy.UsesHTTPS(r), SameSite: http.SameSiteStrictMode})
}

// writePageError responds to a rejected page request. It redirects to the login form if the request
// lacks a valid token.
func (ui *UI) writePageError(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	switch {
	case !route.IsPageView(r):
		route.WriteRPCError(w, r, err)
	case err.Code() == connect.CodeUnauthenticated && ui.Auth.HasTokens():
		redirectRelative(w, loginPath+"?to="+url.QueryEscape(r.URL.RequestURI()))
	default:
		route.WriteTextError(w, r, err)
	}
}

// safeRedirectPath returns target if it is a path on this site, and "/" otherwise, to prevent open
// redirects.
func safeRedirectPath(target string) string {
	if !strings.HasPrefix(target, "/") || strings.HasPrefix(target, "//") || strings.ContainsAny(target, "\\\r\n\t") {
		return "/"
	}
	return target
}
