package route

import (
	"fmt"
	"net/http"

	"connectrpc.com/connect"
	"github.com/klauspost/compress/gzhttp"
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
	write(w, r, WithRetryHints(r.Context(), r.Header, err))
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

// Compress is the middleware that compresses a response with gzip, if the client accepts that.
var Compress, _ = gzhttp.NewWrapper(gzhttp.CompressionLevel(gzip.BestSpeed), gzhttp.EnableZstd(false)) // the options are valid
