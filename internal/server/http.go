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

// The HTTP timeouts do not affect Raft connections, because net/http clears the
// deadlines of hijacked connections.
const (
	readHeaderTimeout = 5 * time.Second
	readTimeout       = 60 * time.Second // header and body: a request of 8 MiB needs 140 KB/s
	writeTimeout      = 90 * time.Second // until the end of the response; the slowest queries take seconds
	idleTimeout       = 2 * time.Minute
)

const (
	// maxHeaderBytes is far more than any client sends.
	maxHeaderBytes = 64 << 10

	// compressFrom is the smallest response that is compressed. Compressing
	// acknowledgements of 50 bytes takes a quarter of the CPU time of a small batch
	// (BenchmarkIngest, sketches=1).
	compressFrom = 4 << 10

	// maxStreams bounds the concurrent requests of one HTTP/2 connection.
	maxStreams = 250
)

// handlerOptions returns the options of dmt's own RPC handlers.
func (s *Server) handlerOptions() connect.HandlerOption {
	return connect.WithHandlerOptions(
		connect.WithInterceptors(route.RetryInterceptor(), s.metrics, s.auth.AuditInterceptor(), admission.Interceptor()),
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
	mux := route.NewMux(s.routes(o), httpjson.NotFound,
		route.WithClientAddress(o.TrustedProxies.ClientAddress), labelRefusals, s.auth.Wrap, ignoreMemberRefusals, s.listener.Wrap, s.admission.Wrap, withStreamDeadlines)
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	protocols.SetHTTP2(true)
	return &http.Server{
		Handler:           s.refusals.Wrap(httpjson.Wrap(mux)),
		ConnState:         s.listener.ConnState,
		ConnContext:       s.listener.ConnContext,
		Protocols:         protocols,
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxStreams, WriteByteTimeout: writeTimeout},
		// These errors mostly come from port scanners.
		ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
}
