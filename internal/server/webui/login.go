package webui

import (
	"net/http"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/proxy"
)

const (
	loginPath  = "/login"
	logoutPath = "/logout"

	// maxLoginFormBytes limits the body of the login form. It is far larger than a token.
	maxLoginFormBytes = 8 << 10

	// cookieLifetime outlasts the session, so that the login can say that the session has expired.
	cookieLifetime = 30 * auth.SessionLifetime
)

// loginView is the template data for the login page.
type loginView struct {
	layoutView
	To           string // redirect target after the login
	Problem      string // of the posted token, or of the browser's session
	CurrentToken string // name of the token of a valid session
	HasLoggedOut bool
	SessionHours float64
}

// serveLoginForm shows the form, and says why it appears. It is public, so it shows nothing about the cluster.
func (ui *UI) serveLoginForm(w http.ResponseWriter, r *http.Request) {
	form := r.URL.Query()
	v := loginView{To: form.Get("to"), HasLoggedOut: form.Has("out")}

	if session := auth.ReadCookie(r, ui.Auth.CookieName()).Session; session != "" {
		name, err := ui.Auth.CheckSession(r, session)
		switch {
		case err == nil:
			v.CurrentToken = name
		case isDenial(err):
			v.Problem = "Log in again: " + messageOf(err)
		default:
			v.Problem = "Your session cannot be checked: " + messageOf(err)
		}
	}
	ui.writeLoginForm(w, r, http.StatusOK, v)
}

func (ui *UI) writeLoginForm(w http.ResponseWriter, r *http.Request, status int, v loginView) {
	v.layoutView = layoutView{Title: "Log in", Root: "."}
	v.To = safeRedirectPath(v.To)
	v.SessionHours = auth.SessionLifetime.Hours()

	p, err := renderTemplate(status, "login.html", v)
	if err != nil {
		ui.writePageError(w, r, ui.Errors.ConnectError(err))
		return
	}
	p.ServeHTTP(w, r)
}

// serveLogin shows the form, or checks a posted token and begins a session.
func (ui *UI) serveLogin(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		ui.serveLoginForm(w, r)
		return
	}

	r.Body = http.MaxBytesReader(w, r.Body, maxLoginFormBytes)
	to := r.FormValue("to")
	secret := strings.TrimSpace(r.FormValue("token"))

	issuer := auth.ByMember
	if ui.IsGateway {
		issuer = auth.ByGateway
	}
	session := auth.NewSession(secret, issuer, ui.Sources.Now())

	name, err := ui.Auth.CheckSession(r, session)
	if err != nil {
		ui.writeLoginForm(w, r, api.HTTPStatus(connect.CodeOf(err)), loginView{To: to, Problem: "The login failed: " + messageOf(err)})
		return
	}

	ui.setCookie(w, r, auth.Cookie{Session: session, TokenName: name}.String(), int(cookieLifetime.Seconds()))
	redirectRelative(w, safeRedirectPath(to))
}

func (ui *UI) serveLogout(w http.ResponseWriter, r *http.Request) {
	ui.setCookie(w, r, "", -1)
	redirectRelative(w, loginPath+"?out")
}

// redirectRelative redirects the browser to a path on this server. Unlike http.Redirect, it keeps
// the location relative, which works behind a proxy with a path prefix.
func redirectRelative(w http.ResponseWriter, path string) {
	w.Header().Set("Location", "."+path)
	w.WriteHeader(http.StatusSeeOther)
}

// setCookie sets the cookie of the session, or deletes it if maxAge is negative. The cookie has no Path, so
// browsers restrict it to the directory of the login page, and other applications behind the same proxy do not
// receive it.
func (ui *UI) setCookie(w http.ResponseWriter, r *http.Request, value string, maxAge int) {
	http.SetCookie(w, &http.Cookie{
		Name:     ui.Auth.CookieName(),
		Value:    value,
		MaxAge:   maxAge,
		HttpOnly: true,
		Secure:   proxy.UsesHTTPS(r),
		// A link on another site must open the page. That is safe, because the cookie is valid only for
		// requests without side effects.
		SameSite: http.SameSiteLaxMode,
	})
}

// safeRedirectPath returns target if it is a path on this site, and "/" otherwise, to prevent open
// redirects.
func safeRedirectPath(target string) string {
	if !strings.HasPrefix(target, "/") || strings.HasPrefix(target, "//") || strings.ContainsAny(target, "\\\r\n\t") {
		return "/"
	}
	return target
}
