package ingest

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"strconv"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/assembly"
	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/storage"
)

const (
	remoteWriteName   = "remote_write"
	remoteWriteV2Name = "remote_write_2"

	// The values of the proto parameter in Content-Type.
	messageV1 = "prometheus.WriteRequest"
	messageV2 = "io.prometheus.write.v2.Request"
)

// writtenHeaders confirm the samples, histograms and exemplars of a 2.0 request.
var writtenHeaders = [...]string{
	"X-Prometheus-Remote-Write-Samples-Written",
	"X-Prometheus-Remote-Write-Histograms-Written",
	"X-Prometheus-Remote-Write-Exemplars-Written",
}

// RemoteWriteHandler registers both versions of Prometheus' remote write, and returns a
// handler that selects one by Content-Type. Call it before serving requests.
func (in *Ingester) RemoteWriteHandler(o remotewrite.Options) http.Handler {
	logLimit := &logLimiter{}
	decoder := func(decode func([]byte, remotewrite.Options) (*remotewrite.Request, error), confirms bool) func(Payload) ([]intake.Point, Report, error) {
		return func(p Payload) ([]intake.Point, Report, error) {
			o := o
			o.Flat, o.Buffers = !in.node.FormatEnabled(storage.ClusterFormat3), p.Buffers
			r, err := decode(p.Body, o)
			switch {
			case errors.Is(err, intake.ErrTooLarge):
				return nil, nil, errWriteTooLarge()
			case err != nil:
				return nil, nil, invalidBody("%v", err)
			}
			return r.Points, &remoteWriteReport{
				Report: r.Report, classic: r.Classic, confirms: confirms, metrics: in.metrics, log: in.errs.Log, logLimit: logLimit,
			}, nil
		}
	}
	v1 := in.HTTPHandler(Protocol{
		Name: remoteWriteName, Method: "RemoteWrite",
		Read: readRemoteWrite, Decode: decoder(remotewrite.DecodeV1, false), Respond: respondRemoteWrite, WriteError: WriteRemoteWriteError,
	})
	v2 := in.HTTPHandler(Protocol{
		Name: remoteWriteV2Name, Method: "RemoteWrite",
		Read: in.readRemoteWriteV2, Decode: decoder(remotewrite.DecodeV2, true), Respond: respondRemoteWriteV2, WriteError: WriteRemoteWriteError,
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if remoteWriteMessage(r.Header) == messageV2 {
			v2.ServeHTTP(w, r)
		} else {
			v1.ServeHTTP(w, r)
		}
	})
}

// remoteWriteMessage returns the protobuf message that Content-Type names, or "" for another type.
func remoteWriteMessage(h http.Header) string {
	kind, parameters, err := mime.ParseMediaType(h.Get("Content-Type"))
	if err != nil || kind != "application/x-protobuf" {
		return ""
	}
	return cmp.Or(parameters["proto"], messageV1)
}

// readRemoteWriteV2 holds requests back until all members are upgraded. An older leader
// would take the body for an empty OTLP export and acknowledge it, or reject it for good.
func (in *Ingester) readRemoteWriteV2(r *http.Request) (Payload, error) {
	p, err := readRemoteWrite(r)
	if err == nil && !in.node.FormatEnabled(storage.ClusterFormat3) {
		detail := api.ErrorDetail{Reason: api.ReasonMemberTooOld, Field: "content_type", RetryAfterMs: upgradeRetryAfter.Milliseconds()}
		err = api.Error(connect.CodeUnavailable, detail,
			"remote write 2.0 is accepted only once all members are upgraded and have a leader; until then set protobuf_message to %s", messageV1)
	}
	return p, err
}

// respondRemoteWriteV2 writes the response for the result of remoteWriteReport.Finish.
func respondRemoteWriteV2(w http.ResponseWriter, r *http.Request, body []byte) error {
	result := binread.Reader{Rest: body}
	for _, name := range writtenHeaders {
		w.Header().Set(name, strconv.FormatUint(result.Uvarint(name), 10))
	}
	if result.Err != nil {
		return fmt.Errorf("read the leader's response: %w", result.Err)
	}
	return respondRemoteWrite(w, r, result.Rest)
}

// respondRemoteWrite turns rejected histograms into an error, because the
// protocol has no partial success.
func respondRemoteWrite(w http.ResponseWriter, _ *http.Request, rejected []byte) error {
	if len(rejected) > 0 {
		return api.Error(connect.CodeInvalidArgument, api.Detail("refused_histograms", "", ""), "%s", rejected)
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// WriteRemoteWriteError writes err for Prometheus, which retries after any 5xx and
// drops the data after any 4xx, including 429. A 4xx is therefore used for permanent
// errors only.
func WriteRemoteWriteError(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	if remoteWriteMessage(r.Header) == messageV2 && w.Header().Get(writtenHeaders[0]) == "" {
		for _, name := range writtenHeaders {
			w.Header().Set(name, "0")
		}
	}
	status, reason := http.StatusServiceUnavailable, ""
	if d, ok := api.FromError(err); ok {
		reason = d.GetReason()
	}
	switch {
	case reason == api.ReasonTooLarge:
		status = http.StatusRequestEntityTooLarge
	case reason == api.ReasonContentType:
		status = http.StatusUnsupportedMediaType
	case err.Code() == connect.CodeInvalidArgument, err.Code() == connect.CodeUnauthenticated, err.Code() == connect.CodePermissionDenied:
		status = api.HTTPStatus(err.Code())
	default:
		after := err.Meta().Get("Retry-After")
		if after == "" {
			after = "1"
		}
		w.Header().Set("Retry-After", after)
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, err.Message()) // fails only if the client has disconnected
}

// checkRemoteWriteHeaders rejects other messages and encodings.
func checkRemoteWriteHeaders(h http.Header) error {
	fail := func(field, want, format string, args ...any) error {
		return api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonContentType, field, want), format, args...)
	}
	switch message := remoteWriteMessage(h); {
	case message == "":
		return fail("content_type", "application/x-protobuf", "Content-Type: %.80q is not application/x-protobuf", h.Get("Content-Type"))
	case message != messageV1 && message != messageV2:
		return fail("content_type", messageV1+", "+messageV2, "Content-Type: the message %.80q is neither %s nor %s", message, messageV1, messageV2)
	case h.Get("Content-Encoding") != "snappy":
		return fail("content_encoding", "snappy", "Content-Encoding: %.80q is not snappy", h.Get("Content-Encoding"))
	}
	return nil
}

// maxReusedBodyBytes bounds the buffers in compressedPool. 2,000 native histograms take about a
// fifth of it. With more, a rare large request leaves more memory in use.
const maxReusedBodyBytes = 1 << 20

// compressedPool holds buffers for bodies until they are decompressed.
var compressedPool = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// readRemoteWrite reads a snappy-compressed body.
func readRemoteWrite(r *http.Request) (Payload, error) {
	if err := checkRemoteWriteHeaders(r.Header); err != nil {
		return Payload{}, err
	}
	compressed := compressedPool.Get().(*bytes.Buffer)
	defer func() {
		if compressed.Reset(); compressed.Cap() <= maxReusedBodyBytes {
			compressedPool.Put(compressed)
		}
	}()
	if _, err := compressed.ReadFrom(r.Body); err != nil {
		return Payload{}, err
	}
	body, err := remotewrite.Unfold(compressed.Bytes(), api.MaxRequestBytes)
	switch {
	case errors.Is(err, intake.ErrTooLarge):
		return Payload{}, errWriteTooLarge()
	case err != nil:
		return Payload{}, invalidBody("body: %v", err)
	}
	return Payload{Body: body}, nil
}

func errWriteTooLarge() error {
	return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "body", fmt.Sprint(api.MaxRequestBytes)),
		"the request is too large; lower max_samples_per_send in the queue_config of this remote_write")
}

type remoteWriteReport struct {
	*remotewrite.Report
	classic  assembly.Input
	confirms bool // the response has the writtenHeaders

	metrics  *metrics.Metrics
	log      *slog.Logger
	logLimit *logLimiter
}

// Finish returns the description of the rejected histograms, if any. For version 2.0, the
// values of the writtenHeaders precede it as uvarints.
//
//	+---------+------------+-----------+------+
//	| samples | histograms | exemplars | text |
//	+---------+------------+-----------+------+
func (r *remoteWriteReport) Finish() []byte {
	r.metrics.ObserveRemoteWrite(r.Report)
	for kind, n := range r.Ignored {
		kind := remotewrite.Kind(kind)
		if n > 0 && kind != remotewrite.Metadata && r.logLimit.allow(kind.String(), time.Hour) {
			r.log.Info("ignored what Prometheus sends besides histograms; write_relabel_configs can keep it from being sent", "kind", kind)
		}
	}
	var body []byte
	if r.confirms {
		for _, n := range []uint64{r.Written.Samples, r.Written.Histograms, r.Written.Exemplars} {
			body = binary.AppendUvarint(body, n)
		}
	}
	return append(body, r.Text()...)
}

// logLimiter limits how often each kind of message is logged.
type logLimiter struct {
	mu   sync.Mutex // guards next
	next map[string]time.Time
}

// allow reports whether message may be logged now. If so, it blocks the message for
// interval.
func (s *logLimiter) allow(message string, interval time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if now.Before(s.next[message]) {
		return false
	}
	if s.next == nil {
		s.next = make(map[string]time.Time)
	}
	s.next[message] = now.Add(interval)
	return true
}
