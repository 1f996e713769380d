package server

import (
	"log/slog"
	"math"
	"net"
	"net/http"
	"runtime"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/httpjson"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// The HTTP timeouts do not affect Raft connections, because net/http clears the
// deadlines of hijacked connections.
const (
	readHeaderTimeout = 5 * time.Second
	readTimeout       = 60 * time.Second // limit for reading header and body; a request of 8 MiB needs 140 KB/s
	writeTimeout      = 90 * time.Second // limit for writing the whole response; the slowest queries take seconds
	idleTimeout       = 2 * time.Minute
)

const (
	// maxHeaderBytes limits the size of request headers. Real clients send far less.
	maxHeaderBytes = 64 << 10

	// minCompressBytes is the size of the smallest response that is compressed. Compressing a
	// 50-byte acknowledgement would take a quarter of the CPU time of ingesting a small batch
	// (BenchmarkIngest, sketches=1).
	minCompressBytes = 4 << 10

	// maxHTTP2Streams bounds the concurrent requests of one HTTP/2 connection.
	maxHTTP2Streams = 250
)

// handlerOptions returns the options of dmt's own RPC handlers.
func (s *Server) handlerOptions() connect.HandlerOption {
	return connect.WithHandlerOptions(
		connect.WithInterceptors(route.RetryInterceptor(), s.metrics, s.auth.AuditInterceptor(), admission.Interceptor()),
		connect.WithHandlerOptions(api.Codecs()...),
		admission.WithSizeLimit(),
		connect.WithCompressMinBytes(minCompressBytes),
		connect.WithConditionalHandlerOptions(func(spec connect.Spec) []connect.HandlerOption {
			if spec.Procedure == dmtv1connect.TrackerBackupProcedure {
				// Do not compress backups. Their sketches are already compact: compression saves
				// only a seventh of the bytes, and takes 20 times as much CPU time.
				return []connect.HandlerOption{connect.WithCompressMinBytes(math.MaxInt)}
			}
			return nil
		}),
		connect.WithRecover(s.errMapper.Recover),
	)
}

// newHTTPServer returns the HTTP server, which serves the route table through the middleware.
// DESIGN.md explains the order of the middleware.
func (s *Server) newHTTPServer(o Options) *http.Server {
	mux := route.NewMux(s.routes(o), httpjson.NotFound,
		route.WithClientAddress(o.TrustedProxies.ClientAddress), withRejectionSource, s.auth.Wrap, ignoreMemberRejections,
		s.listener.Wrap, s.admission.Wrap, query.WithBudget(s.queryMemory), withStreamDeadlines)
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	protocols.SetHTTP2(true)
	return &http.Server{
		Handler:           s.rejectionReporter.Wrap(httpjson.Wrap(mux)),
		ConnState:         s.onConnState,
		ConnContext:       s.listener.ConnContext,
		Protocols:         protocols,
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxHTTP2Streams, WriteByteTimeout: writeTimeout},
		// The errors that net/http logs mostly come from port scanners, so they get the debug
		// level.
		ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
}

// onConnState is the hook for http.Server.ConnState. With HTTP/1.1, the goroutine that is about to
// serve a request reports StateActive.
func (s *Server) onConnState(c net.Conn, state http.ConnState) {
	if state == http.StateActive {
		growStack()
	}
	s.listener.ConnState(c, state)
}

// growStack grows the stack to the 16 KiB that a request needs, while there are few frames to copy.
// A new connection has a small stack, and the garbage collector shrinks that of an idle one. Growing
// it deep inside a handler takes a tenth of the CPU time of a small write (BenchmarkOwnClients).
//
//go:noinline
func growStack() {
	var frame [8 << 10]byte
	runtime.KeepAlive(&frame)
}
