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

	// maxForm bounds the login form, far above the size of a token.
	maxForm = 8 << 10
)

// login is the page that asks for a token.
type login struct {
	layout
	To      string // redirect target after the login
	Problem string
}

// serveLogin shows the login form, or checks a posted token and stores it in a cookie.
func (ui *UI) serveLogin(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		ui.loginPage(http.StatusOK, r.URL.Query().Get("to"), "").write(w, r)
		return
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxForm)
	to, secret := r.FormValue("to"), strings.TrimSpace(r.FormValue("token"))
	if err := ui.Auth.CheckLogin(r, secret); err != nil {
		ui.loginPage(api.HTTPStatus(connect.CodeOf(err)), to, messageOf(err)).write(w, r)
		return
	}
	setCookie(w, r, secret, 0)
	redirect(w, localPath(to))
}

// loginPage renders the form. It is public, so it shows nothing about the cluster.
func (ui *UI) loginPage(status int, to, problem string) *page {
	p, err := render("login.html", login{layout{Title: "Log in"}, to, problem})
	if err != nil {
		return ui.errorPage(err)
	}
	p.status = status
	return p
}

func serveLogout(w http.ResponseWriter, r *http.Request) {
	setCookie(w, r, "", -1)
	redirect(w, loginPath)
}

// redirect sends the browser to a path of this server. Unlike http.Redirect, it keeps
// the location relative.
func redirect(w http.ResponseWriter, path string) {
	w.Header().Set("Location", "."+path)
	w.WriteHeader(http.StatusSeeOther)
}

// setCookie stores a token in a same-site session cookie that scripts cannot read. A
// negative maxAge deletes it. Without a Path, browsers confine the cookie to the
// directory of the login page, away from other applications behind the same proxy.
func setCookie(w http.ResponseWriter, r *http.Request, secret string, maxAge int) {
	http.SetCookie(w, &http.Cookie{Name: auth.CookieName, Value: secret, MaxAge: maxAge, HttpOnly: true, Secure: proxy.UsesHTTPS(r), SameSite: http.SameSiteStrictMode})
}

// rejectPage writes the error of a page request, or redirects to the login form
// if a token would help.
func (ui *UI) rejectPage(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	switch {
	case !route.IsPageView(r):
		route.WriteRPCError(w, r, err)
	case err.Code() == connect.CodeUnauthenticated && ui.Auth.HasTokens():
		redirect(w, loginPath+"?to="+url.QueryEscape(r.URL.RequestURI()))
	default:
		route.WriteTextError(w, r, err)
	}
}

// localPath returns to if it is a path on this site, and "/" otherwise, to prevent
// open redirects.
func localPath(to string) string {
	if !strings.HasPrefix(to, "/") || strings.HasPrefix(to, "//") || strings.ContainsAny(to, "\\\r\n\t") {
		return "/"
	}
	return to
}
