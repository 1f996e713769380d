package server

import (
	"io"
	"net/http"
	"net/http/pprof"
	"os"
	"strings"
)

const profilesPath = "/debug/pprof/"

// profiles returns the handler of /debug/pprof/, which "go tool pprof" reads. A profile
// slows the member while it is taken, and shows what it runs and how it was started, so
// the handler is for admins only.
//
// A profile takes as long as the caller asks. Package pprof moves the deadline for writing
// by as much, as long as each http.ResponseWriter around the server's has Unwrap.
//
// The command line passes through redact, since it may have credentials of another system.
func profiles(redact func(string) string) http.Handler {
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
