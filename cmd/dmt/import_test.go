package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"
)

// scriptVictoria implements "victoria FILE NAME...". It sets $SOURCE to the address of a server that exports
// the lines of FILE by histogram name, to the user "ann" with the password "secret".
func scriptVictoria(ts *testscript.TestScript, _ bool, args []string) {
	export, names := ts.ReadFile(args[0]), args[1:]
	mux := http.NewServeMux()
	mux.HandleFunc("GET /api/v1/label/__name__/values", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"status":"success","data":["%s_bucket"]}`, strings.Join(names, `_bucket","`))
	})
	mux.HandleFunc("POST /api/v1/export", func(w http.ResponseWriter, r *http.Request) {
		for line := range strings.Lines(export) {
			if name := strings.Split(line, `"`)[5]; strings.Contains(r.FormValue("match[]"), "|"+name+"|") {
				fmt.Fprint(w, line)
			}
		}
	})

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, password, _ := r.BasicAuth(); user != "ann" || password != "secret" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		mux.ServeHTTP(w, r)
	}))
	ts.Defer(server.Close)
	ts.Setenv("SOURCE", server.Listener.Addr().String())
}
