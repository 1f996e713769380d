package server

import (
	"io"
	"net/http"
	"net/http/pprof"
	"os"
	"strings"
)

const pprofPath = "/debug/pprof/"

// newPprofHandler returns the handler of /debug/pprof/, which "go tool pprof" reads. Profiling
// slows the member and reveals its code and command line, so the route is for admins only.
//
// The caller chooses the duration of a profile. Package pprof extends the write deadline by that
// duration, provided that every wrapper of the http.ResponseWriter has an Unwrap method.
//
// The command line passes through redact, because it may contain the credentials of another system.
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
