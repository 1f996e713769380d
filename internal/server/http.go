package server

import (
	"log/slog"
	"math"
	"net/http"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/httpjson"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// times bound what one client may keep busy. None of them touches a Raft
// connection: net/http clears the deadlines of what is hijacked. A variable
// for tests only.
var times = struct{ readHeader, read, write, idle time.Duration }{
	// How long a client may take to say what it wants.
	readHeader: 5 * time.Second,
	// Header and body. 8 MiB in it are 140 KB/s.
	read: 60 * time.Second,
	// From the header to the end of the answer; the slowest questions, over
	// everything, take seconds.
	write: 90 * time.Second,
	// Until a connection that nobody uses is closed.
	idle: 2 * time.Minute,
}

const (
	// maxHeaderBytes is far more than any client sends.
	maxHeaderBytes = 64 << 10

	// compressFrom is the size from which answers are compressed for those who
	// ask. Compressing every acknowledgement, of 50 bytes, was a quarter of
	// the work of taking in a small batch (BenchmarkIngest, sketches=1).
	compressFrom = 4 << 10

	// maxStreams bounds the requests of one HTTP/2 connection at once.
	maxStreams = 250
)

// handlerOptions returns the options of dmt's own RPC handlers.
func (s *Server) handlerOptions() connect.HandlerOption {
	return connect.WithHandlerOptions(
		connect.WithInterceptors(s.metrics, s.auth.AuditInterceptor(), admission.Interceptor()),
		connect.WithHandlerOptions(api.Codecs()...),
		admission.WithSizeLimit(),
		connect.WithCompressMinBytes(compressFrom),
		connect.WithConditionalHandlerOptions(func(spec connect.Spec) []connect.HandlerOption {
			if spec.Procedure == dmtv1connect.TrackerBackupProcedure {
				// Sketches are dense already: 20 times the work for a seventh fewer bytes.
				return []connect.HandlerOption{connect.WithCompressMinBytes(math.MaxInt)}
			}
			return nil
		}),
		connect.WithRecover(s.errs.Recover),
	)
}

// newHTTPServer puts the route table behind the middleware. DESIGN.md explains the order.
func (s *Server) newHTTPServer(o Options) *http.Server {
	mux := route.NewMux(s.routes(o), httpjson.NotFound, s.auth.Wrap, s.listener.Wrap, s.admission.Wrap, withStreamDeadlines)
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	protocols.SetHTTP2(true)
	return &http.Server{
		Handler:           httpjson.Wrap(mux),
		ConnState:         s.listener.ConnState,
		ConnContext:       s.listener.ConnContext,
		Protocols:         protocols,
		ReadHeaderTimeout: times.readHeader,
		ReadTimeout:       times.read,
		WriteTimeout:      times.write,
		IdleTimeout:       times.idle,
		MaxHeaderBytes:    maxHeaderBytes,
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxStreams, WriteByteTimeout: times.write},
		// What scanners send is not for operators.
		ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
}
