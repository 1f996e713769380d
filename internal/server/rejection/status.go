package rejection

import (
	"cmp"
	"net/http"
	"strconv"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// statusRecorder is a response writer that records the status of the response.
type statusRecorder struct {
	http.ResponseWriter
	status int
}

func (w *statusRecorder) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

// Flush implements http.Flusher, which Connect requires for streams.
func (w *statusRecorder) Flush() {
	_ = http.NewResponseController(w.ResponseWriter).Flush() // the next write reports a broken connection
}

// Unwrap lets http.ResponseController reach the underlying writer.
func (w *statusRecorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// describeErrorStatus describes the HTTP or gRPC status of a finished response. The reason is empty
// for a success, and for a request that its client has cancelled.
func (w *statusRecorder) describeErrorStatus() (reason, message string) {
	if w.status >= http.StatusBadRequest && w.status != api.HTTPStatus(connect.CodeCanceled) {
		return "http_" + strconv.Itoa(w.status), http.StatusText(w.status)
	}
	trailer := func(name string) string {
		return cmp.Or(w.Header().Get(name), w.Header().Get(http.TrailerPrefix+name))
	}
	if status := trailer("Grpc-Status"); status != "" && status != "0" {
		if code, err := strconv.ParseUint(status, 10, 32); err == nil && connect.Code(code) != connect.CodeCanceled {
			return connect.Code(code).String(), trailer("Grpc-Message")
		}
	}
	return "", ""
}
