package ingest

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"mime"
	"net/http"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
)

const remoteWriteName = "remote_write"

// RemoteWrite returns version 1.0 of the remote write protocol of Prometheus.
func RemoteWrite(o remotewrite.Options, m *metrics.Metrics, log *slog.Logger) Protocol {
	logLimit := &logLimiter{}
	return Protocol{
		Name: remoteWriteName, Method: "RemoteWrite",
		Read: readRemoteWrite, Respond: respondRemoteWrite, WriteError: writeRemoteWriteError,
		Decode: func(p Payload) ([]intake.Point, Report, error) {
			points, report, err := remotewrite.Decode(p.Body, o)
			switch {
			case errors.Is(err, intake.ErrTooLarge):
				return nil, nil, errWriteTooLarge()
			case err != nil:
				return nil, nil, invalidBody("%v", err)
			}
			return points, &remoteWriteReport{Report: report, metrics: m, log: log, logLimit: logLimit}, nil
		},
	}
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

// writeRemoteWriteError writes err for Prometheus, which retries after any 5xx and
// drops the data after any 4xx, including 429. A 4xx is therefore used for permanent
// errors only.
func writeRemoteWriteError(w http.ResponseWriter, _ *http.Request, err *connect.Error) {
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

// checkRemoteWriteHeaders rejects other protocol versions and encodings.
func checkRemoteWriteHeaders(h http.Header) error {
	fail := func(field, want, format string, args ...any) error {
		return api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonContentType, field, want), format, args...)
	}
	kind, parameters, err := mime.ParseMediaType(h.Get("Content-Type"))
	message := parameters["proto"]
	switch {
	case err != nil || kind != "application/x-protobuf":
		return fail("content_type", "application/x-protobuf", "Content-Type: %.80q is not application/x-protobuf", h.Get("Content-Type"))
	case message != "" && message != "prometheus.WriteRequest", strings.HasPrefix(h.Get("X-Prometheus-Remote-Write-Version"), "2"):
		return fail("content_type", "prometheus.WriteRequest", "remote write 2.0 is not supported: remove protobuf_message from this remote_write in prometheus.yml, or set it to prometheus.WriteRequest")
	case h.Get("Content-Encoding") != "snappy":
		return fail("content_encoding", "snappy", "Content-Encoding: %.80q is not snappy", h.Get("Content-Encoding"))
	}
	return nil
}

// readRemoteWrite reads a snappy-compressed body.
func readRemoteWrite(r *http.Request) (Payload, error) {
	if err := checkRemoteWriteHeaders(r.Header); err != nil {
		return Payload{}, err
	}
	compressed, err := io.ReadAll(r.Body)
	if err != nil {
		return Payload{}, err
	}
	body, err := remotewrite.Unfold(compressed, api.MaxRequestBytes)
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
	metrics  *metrics.Metrics
	log      *slog.Logger
	logLimit *logLimiter
}

// Finish returns the description of the rejected histograms, if any.
func (r *remoteWriteReport) Finish() []byte {
	r.metrics.ObserveRemoteWrite(r.Report)
	for kind, n := range r.Ignored {
		kind := remotewrite.Kind(kind)
		if n > 0 && kind != remotewrite.Metadata && r.logLimit.allow(kind.String(), time.Hour) {
			r.log.Info("ignored what Prometheus sends besides native histograms; write_relabel_configs can keep it from being sent", "kind", kind)
		}
	}
	return []byte(r.Text())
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
