package ingest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
)

// WritePath is where Prometheus itself takes remote writes.
const WritePath = "/api/v1/write"

// RemoteWrite takes what Prometheus sends by remote write 1.0.
func (in *Ingester) RemoteWrite(w http.ResponseWriter, r *http.Request) {
	began := time.Now()
	refused, err := func() ([]byte, error) {
		if err := checkWrite(r.Header); err != nil {
			return nil, err
		}
		body, err := readWrite(r)
		if err != nil {
			return nil, err
		}
		return in.export(r.Context(), &dmtv1.PeerExportRequest{Body: body, Prometheus: true})
	}()
	if err == nil && len(refused) > 0 {
		err = api.Error(connect.CodeInvalidArgument, api.Detail("refused_histograms", "", ""), "%s", refused)
	}
	in.metrics.ObserveRequest(r.Context(), "RemoteWrite", false, time.Since(began), err)
	if err == nil {
		w.WriteHeader(http.StatusNoContent)
		return
	}
	RefuseWrite(w, r, in.errs.ConnectError(err))
}

// RefuseWrite answers a remote write with an error. Prometheus drops a request for good that
// is answered by any 4xx, 429 included, and repeats it after every 5xx. So a 4xx is only for
// what cannot succeed.
func RefuseWrite(w http.ResponseWriter, _ *http.Request, err *connect.Error) {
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
	_, _ = io.WriteString(w, err.Message()) // Prometheus has gone: nobody is left to tell
}

// checkWrite refuses other versions and forms.
func checkWrite(h http.Header) error {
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

// readWrite reads a body and unfolds it.
func readWrite(r *http.Request) ([]byte, error) {
	folded, err := io.ReadAll(io.LimitReader(r.Body, api.MaxRequestBytes+1))
	if err != nil {
		return nil, err
	}
	body, err := remotewrite.Unfold(folded, api.MaxRequestBytes)
	switch {
	case errors.Is(err, remotewrite.ErrTooLarge), len(folded) > api.MaxRequestBytes:
		return nil, errWriteTooLarge()
	case err != nil:
		return nil, api.Error(connect.CodeInvalidArgument, api.Detail("", "body", ""), "body: %v", err)
	}
	return body, admission.Decoded(r.Context(), len(body))
}

func errWriteTooLarge() error {
	return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "body", fmt.Sprint(api.MaxRequestBytes)),
		"the request is too large; lower max_samples_per_send in the queue_config of this remote_write")
}

// countRemoteWrite counts a remote write as the leader.
func (in *Ingester) countRemoteWrite(ctx context.Context, req *dmtv1.PeerExportRequest) (*dmtv1.PeerExportResponse, error) {
	points, report, err := remotewrite.Decode(req.GetBody(), in.prometheus)
	if errors.Is(err, remotewrite.ErrTooLarge) {
		return nil, errWriteTooLarge()
	}
	if err != nil {
		return nil, api.Error(connect.CodeInvalidArgument, api.Detail("", "body", ""), "%v", err)
	}
	if err := in.countPoints(ctx, req.GetToken(), points, report); err != nil {
		return nil, err
	}
	in.metrics.ObserveRemoteWrite(report)
	for kind, n := range report.Ignored {
		kind := remotewrite.Kind(kind)
		if n > 0 && kind != remotewrite.Metadata && in.seldom.allow(kind.String(), time.Hour) {
			in.log.Info("ignored what Prometheus sends besides native histograms; write_relabel_configs can keep it from being sent", "kind", kind)
		}
	}
	text := report.Text()
	if text != "" && in.seldom.allow("refused", 10*time.Second) {
		in.log.Warn("refused histograms of Prometheus", "why", text)
	}
	return &dmtv1.PeerExportResponse{Body: []byte(text)}, nil
}

// logLimiter keeps what happens all the time from filling the log.
type logLimiter struct {
	mu   sync.Mutex // guards next
	next map[string]time.Time
}

// allow reports whether something may be logged, which is then not allowed for a while.
func (s *logLimiter) allow(message string, again time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if now.Before(s.next[message]) {
		return false
	}
	if s.next == nil {
		s.next = make(map[string]time.Time)
	}
	s.next[message] = now.Add(again)
	return true
}
