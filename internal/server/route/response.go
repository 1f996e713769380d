package route

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"

	"connectrpc.com/connect"
	"github.com/klauspost/compress/gzip"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
)

// Reject responds with err in the error format of the request's route. The
// connection stays usable if the unread body is small enough for net/http to discard.
func Reject(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	write := FromContext(r.Context()).WriteError
	if write == nil {
		write = WriteRPCError
	}
	rejection.RecordError(r.Context(), err)
	write(w, r, WithRetryHints(r.Header, err))
}

var rpcErrorWriter = connect.NewErrorWriter(api.Codecs()...)

// WriteRPCError writes err in the request's RPC protocol (Connect, gRPC or gRPC-Web), or as plain
// text if the request is not an RPC.
func WriteRPCError(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	if !rpcErrorWriter.IsSupported(r) {
		WriteTextError(w, r, err)
		return
	}
	_ = rpcErrorWriter.Write(w, r, err) // fails only if the client has disconnected
}

// WriteTextError writes err as one line of plain text.
func WriteTextError(w http.ResponseWriter, _ *http.Request, err *connect.Error) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	WriteErrorHeader(w, err)
	_, _ = fmt.Fprintln(w, err.Message()) // fails only if the client has disconnected
}

// WriteErrorHeader writes the HTTP status and the Retry-After header of err.
func WriteErrorHeader(w http.ResponseWriter, err *connect.Error) {
	if after := err.Meta().Get("Retry-After"); after != "" {
		w.Header().Set("Retry-After", after)
	}
	status := api.HTTPStatus(err.Code())
	if d, _ := api.FromError(err); d.GetReason() == api.ReasonTooLarge {
		status = http.StatusRequestEntityTooLarge
	}
	w.WriteHeader(status)
}

// gzipWriterPool reuses gzip writers, because creating a writer allocates a megabyte and takes more
// CPU time than compressing most responses.
var gzipWriterPool = sync.Pool{New: func() any {
	z, _ := gzip.NewWriterLevel(nil, gzip.BestSpeed) // fails only for an invalid level
	return z
}}

// Compress returns a writer for the response body that uses gzip if the client
// accepts it. Call it before WriteHeader, and call end once, after the last write.
func Compress(w http.ResponseWriter, r *http.Request) (to io.Writer, end func()) {
	if !strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		return w, func() {}
	}
	w.Header().Set("Content-Encoding", "gzip")
	z := gzipWriterPool.Get().(*gzip.Writer)
	z.Reset(w)
	return z, func() {
		_ = z.Close() // fails only if the client has disconnected
		z.Reset(nil)
		gzipWriterPool.Put(z)
	}
}
