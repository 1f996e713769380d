// Package httpjson adapts the RPC API for clients without a Connect or gRPC
// library, such as curl.
//
// Every error becomes one JSON object with the reason and field at the top
// level, including errors in the path, method or content type. Streaming
// responses become newline-delimited JSON.
package httpjson

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
)

const trackerPathPrefix = "/" + dmtv1connect.TrackerName + "/"

// trackerMethods returns the methods of the service. Its first call decodes the descriptors, which only servers need.
func trackerMethods() protoreflect.MethodDescriptors {
	return dmtv1.File_dmt_v1_tracker_proto.Services().ByName("Tracker").Methods()
}

// Wrap adapts plain HTTP calls of the Tracker service. Other requests pass
// unchanged.
func Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		contentType := r.Header.Get("Content-Type")
		// Pass a path that contains ".." on to the next handler, so that http.ServeMux can redirect
		// it.
		unclean := strings.Contains(r.URL.Path, "/../")
		if unclean || !strings.HasPrefix(r.URL.Path, trackerPathPrefix) || strings.HasPrefix(contentType, "application/grpc") || strings.HasPrefix(contentType, "application/connect") {
			next.ServeHTTP(w, r)
			return
		}
		buffer := &errorBufferingWriter{ResponseWriter: w}
		defer buffer.writeBufferedError()
		if err, status := checkRPCRequest(r); err != nil {
			rejectRequest(w, r, status, err)
			return
		}
		if method := trackerMethods().ByName(protoreflect.Name(r.URL.Path[len(trackerPathPrefix):])); method.IsStreamingServer() {
			serveNDJSON(next, w, r)
			return
		}
		next.ServeHTTP(buffer, r)
	})
}

// checkRPCRequest rejects an unknown RPC, a wrong HTTP method, a field in the URL, or an unsupported
// content type.
func checkRPCRequest(r *http.Request) (err *connect.Error, status int) {
	name := strings.TrimPrefix(r.URL.Path, trackerPathPrefix)
	method := trackerMethods().ByName(protoreflect.Name(name))
	mediaType, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";")
	mediaType = strings.ToLower(strings.TrimSpace(mediaType))
	switch {
	case method == nil:
		return api.FieldError(connect.CodeUnimplemented, api.Detail(api.ReasonUnknownMethod, "path", ""),
			"there is no method %.80q; the methods are %s", name, strings.Join(trackerMethodNames(), ", ")), http.StatusNotFound
	case r.Method == http.MethodGet && r.URL.Query().Has("message") && isReadOnly(method):
		return nil, 0 // the Connect protocol allows GET for read-only RPCs
	case r.Method != http.MethodPost:
		return api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonHTTPMethod, "method", http.MethodPost),
			"%.20s is not allowed; send a POST with the request as JSON: curl -H 'Content-Type: application/json' -d '{}' %s", r.Method, shell.Quote("http://"+r.Host+r.URL.Path)), http.StatusMethodNotAllowed
	case findFieldInURL(r, method) != "":
		return api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonUnknownField, findFieldInURL(r, method), ""),
			"the parameters of the URL are not read; put this field into the body"), http.StatusBadRequest
	case mediaType == "application/json":
		r.Header.Set("Content-Type", mediaType) // drop any charset: JSON is always UTF-8
	case mediaType != "application/proto" || method.IsStreamingServer():
		problem := "the header is missing"
		if mediaType != "" {
			problem = fmt.Sprintf("%.80q is not supported", mediaType)
		}
		return api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonContentType, "Content-Type", "application/json"),
			"Content-Type: %s; send the header Content-Type: application/json", problem), http.StatusUnsupportedMediaType
	}
	return nil, 0
}

// findFieldInURL returns the first field of a method's request that the URL has as a parameter, or "".
func findFieldInURL(r *http.Request, method protoreflect.MethodDescriptor) string {
	if r.URL.RawQuery == "" {
		return ""
	}

	parameters, fields := r.URL.Query(), method.Input().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); parameters.Has(f.TextName()) || parameters.Has(f.JSONName()) {
			return f.TextName()
		}
	}
	return ""
}

// isReadOnly reports whether a method changes nothing.
func isReadOnly(method protoreflect.MethodDescriptor) bool {
	o, ok := method.Options().(*descriptorpb.MethodOptions)
	return ok && o.GetIdempotencyLevel() == descriptorpb.MethodOptions_NO_SIDE_EFFECTS
}

func trackerMethodNames() []string {
	names := make([]string, trackerMethods().Len())
	for i := range names {
		names[i] = string(trackerMethods().Get(i).Name())
	}
	slices.Sort(names)
	return names
}

// NotFound responds with 404 and an advice, or else the list of RPCs. A gRPC client gets the same in its protocol.
func NotFound(w http.ResponseWriter, r *http.Request, advice string) {
	if advice == "" {
		advice = fmt.Sprintf("calls go to POST %sMETHOD, where METHOD is one of %s", trackerPathPrefix, strings.Join(trackerMethodNames(), ", "))
	}
	err := api.FieldError(connect.CodeUnimplemented, api.Detail(api.ReasonUnknownMethod, "path", ""),
		"nothing is served at %.80q; %s", r.Method+" "+r.URL.Path, advice)

	if strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		rejection.RecordError(r.Context(), err)
		_ = connect.NewErrorWriter().Write(w, r, err) // fails only if the client has disconnected
		return
	}
	rejectRequest(w, r, http.StatusNotFound, err)
}

// RequirePost rejects methods other than POST. The argument payload describes the body that the
// endpoint expects. It appears in the error, for users who try the URL in a browser.
func RequirePost(payload string, next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			next.ServeHTTP(w, r)
			return
		}
		rejectRequest(w, r, http.StatusMethodNotAllowed, api.FieldError(connect.CodeInvalidArgument, api.Detail(api.ReasonHTTPMethod, "method", http.MethodPost),
			"%.20s is not allowed; send a POST with %s", r.Method, payload))
	}
}

// jsonError is the body of an error response. Connect clients read the fields Code, Message and
// Details. Details is encoded as protobuf, so the other fields repeat its content for plain HTTP
// clients.
type jsonError struct {
	Code         string            `json:"code"`
	Message      string            `json:"message"`
	Reason       string            `json:"reason"`
	Field        string            `json:"field"`
	Limit        string            `json:"limit,omitempty"`
	Leader       string            `json:"leader,omitempty"`
	RetryAfterMs int64             `json:"retry_after_ms,omitempty"`
	Hint         json.RawMessage   `json:"hint,omitempty"`
	Details      []jsonErrorDetail `json:"details,omitempty"`
}

// jsonErrorDetail is an error detail in Connect's JSON format.
type jsonErrorDetail struct {
	Type  string          `json:"type"`
	Value string          `json:"value"` // the protobuf message in base64, without padding
	Debug json.RawMessage `json:"debug,omitempty"`
}

func newJSONError(err *connect.Error) *jsonError {
	e := &jsonError{Code: err.Code().String(), Message: err.Message()}
	for _, d := range err.Details() {
		e.Details = append(e.Details, jsonErrorDetail{Type: d.Type(), Value: base64.RawStdEncoding.EncodeToString(d.Bytes())})
	}
	return e
}

// copyDetailToTopLevel copies the fields of the ErrorDetail to the top level of the JSON error.
func (e *jsonError) copyDetailToTopLevel() {
	for _, detail := range e.Details {
		d := &dmtv1.ErrorDetail{}
		b, err := base64.RawStdEncoding.DecodeString(detail.Value)
		if err == nil && detail.Type == string(d.ProtoReflect().Descriptor().FullName()) && proto.Unmarshal(b, d) == nil {
			e.Reason, e.Field, e.Limit, e.Leader, e.RetryAfterMs = d.GetReason(), d.GetField(), d.GetLimit(), d.GetLeader(), d.GetRetryAfterMs()
			if h := d.GetHint(); h != nil {
				e.Hint, _ = protojson.MarshalOptions{UseProtoNames: true}.Marshal(h) // it has just been decoded, so it is valid
			}
		}
	}
	// Connect reports an oversized body of unknown length without a detail.
	if e.Reason == "" && textmatch.IsOversizedMessage(e.Message) {
		e.Reason, e.Limit = api.ReasonTooLarge, fmt.Sprint(api.MaxRequestBytes)
		e.Message = fmt.Sprintf("request of more than %d bytes; send it in parts", api.MaxRequestBytes)
	}
}

// rejectRequest records err for the rejection metrics, and writes it as a JSON response.
func rejectRequest(w http.ResponseWriter, r *http.Request, status int, err *connect.Error) {
	rejection.RecordError(r.Context(), err)
	writeError(w, status, newJSONError(err))
}

func writeError(w http.ResponseWriter, status int, e *jsonError) {
	e.copyDetailToTopLevel()
	if e.Reason == api.ReasonTooLarge && status == http.StatusTooManyRequests {
		status = http.StatusRequestEntityTooLarge
	}
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(e) // encoding strings, numbers and valid JSON cannot fail
	h := w.Header()
	h.Del("Content-Length")
	h.Set("Content-Type", "application/json")
	if status == http.StatusMethodNotAllowed {
		h.Set("Allow", http.MethodPost)
	}
	w.WriteHeader(status)
	_, _ = io.Copy(w, &b) // fails only if the client has disconnected
}

// errorBufferingWriter passes a response through, but buffers a Connect error so that the error can
// be rewritten.
type errorBufferingWriter struct {
	http.ResponseWriter
	bufferedStatus int // HTTP status of the buffered error, or 0 if no error is buffered
	bufferedBody   bytes.Buffer
}

func (w *errorBufferingWriter) WriteHeader(status int) {
	if status >= 400 && w.bufferedStatus == 0 && w.Header().Get("Content-Type") == "application/json" && w.Header().Get("Content-Encoding") == "" {
		w.bufferedStatus = status
		return
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *errorBufferingWriter) Write(b []byte) (int, error) {
	if w.bufferedStatus != 0 {
		return w.bufferedBody.Write(b)
	}
	return w.ResponseWriter.Write(b)
}

// Unwrap lets http.ResponseController reach the underlying writer.
func (w *errorBufferingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// writeBufferedError writes the buffered error, if any.
func (w *errorBufferingWriter) writeBufferedError() {
	if w.bufferedStatus == 0 {
		return
	}
	e := &jsonError{}
	if err := json.Unmarshal(w.bufferedBody.Bytes(), e); err != nil {
		w.ResponseWriter.WriteHeader(w.bufferedStatus)
		_, _ = w.bufferedBody.WriteTo(w.ResponseWriter) // fails only if the client has disconnected
		return
	}
	writeError(w.ResponseWriter, w.bufferedStatus, e)
}
