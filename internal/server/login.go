package server

import (
	"net/http"
	"net/url"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

const (
	loginPath  = "/login"
	logoutPath = "/logout"

	// cookieName is where a browser keeps its token. Only pages are asked for with it.
	cookieName = "dmt_token"

	// maxForm is far more than a token has.
	maxForm = 8 << 10
)

// isPage reports whether a request is for a page, which changes nothing.
func isPage(r *http.Request) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead) && (r.URL.Path == "/" || r.URL.Path == "/metric" || r.URL.Path == "/plot.svg")
}

// login is the page that asks for a token.
type login struct {
	frame
	To      string // where the browser goes then
	Problem string
}

// handleLogin routes what gives a browser its token and takes it away.
func (s *Server) handleLogin(mux *http.ServeMux) {
	show := func(w http.ResponseWriter, r *http.Request, status int, to, problem string) {
		p, err := render("login.html", login{frame{Title: "Log in"}, to, problem}) // strangers learn nothing of the cluster
		if err != nil {
			p = s.problem(err)
		} else {
			p.status = status
		}
		p.write(w, r)
	}
	mux.HandleFunc("GET "+loginPath, func(w http.ResponseWriter, r *http.Request) { show(w, r, http.StatusOK, r.URL.Query().Get("to"), "") })
	mux.HandleFunc("POST "+loginPath, func(w http.ResponseWriter, r *http.Request) {
		r.Body = http.MaxBytesReader(w, r.Body, maxForm)
		to, secret := r.FormValue("to"), strings.TrimSpace(r.FormValue("token"))
		asked := r.Clone(r.Context())
		asked.Header.Set("Authorization", "Bearer "+secret)
		if _, err := s.admit(asked, needRead); err != nil {
			s.audit.refused(r, nil, err)
			show(w, r, api.HTTPStatus(connect.CodeOf(err)), to, messageOf(err))
			return
		}
		setCookie(w, r, secret, 0)
		http.Redirect(w, r, localPath(to), http.StatusSeeOther)
	})
	mux.HandleFunc("POST "+logoutPath, func(w http.ResponseWriter, r *http.Request) {
		setCookie(w, r, "", -1)
		http.Redirect(w, r, loginPath, http.StatusSeeOther)
	})
}

// setCookie keeps a token where scripts cannot read it, and only this site can use it. It
// ends with the browser, or now.
func setCookie(w http.ResponseWriter, r *http.Request, secret string, maxAge int) {
	http.SetCookie(w, &http.Cookie{Name: cookieName, Value: secret, Path: "/", MaxAge: maxAge, HttpOnly: true, Secure: r.TLS != nil, SameSite: http.SameSiteStrictMode})
}

// toLogin sends a browser to the page that asks for a token, and back from there.
func toLogin(w http.ResponseWriter, r *http.Request) {
	http.Redirect(w, r, loginPath+"?to="+url.QueryEscape(r.URL.RequestURI()), http.StatusSeeOther)
}

// localPath returns a path of this site, whatever an address asks for.
func localPath(to string) string {
	if !strings.HasPrefix(to, "/") || strings.HasPrefix(to, "//") || strings.ContainsAny(to, "\\\r\n\t") {
		return "/"
	}
	return to
}
