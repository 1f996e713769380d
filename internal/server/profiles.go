package server

import (
	"io"
	"net/http"
	"net/http/pprof"
	"os"
	"strings"
)

const pprofPath = "/debug/pprof/"

// newPprofHandler returns the handler of /debug/pprof/. The route is for admins only, because
// profiling slows the member and reveals its code and command line. The redact function hides the
// credentials in the command line.
//
// Package pprof extends the write deadline by the requested duration of a profile. For that, every
// wrapper of the http.ResponseWriter needs an Unwrap method.
func newPprofHandler(redact func(string) string) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/cmdline", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		_, _ = io.WriteString(w, redact(strings.Join(os.Args, "\x00"))) // fails only if the client has disconnected
	})
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}
