package receiver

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
	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
)

const (
	remoteWriteV1ProtocolName = "remote_write"
	remoteWriteV2ProtocolName = "remote_write_2"

	// messageTypeV1 and messageTypeV2 are the values of the proto parameter in the Content-Type
	// header.
	messageTypeV1 = "prometheus.WriteRequest"
	messageTypeV2 = "io.prometheus.write.v2.Request"
)

// RemoteWritePath is the path of both versions of remote write.
const RemoteWritePath = "/api/v1/write"

// RemoteWritePathAdvice is the remedy for a remote write request to another path.
const RemoteWritePathAdvice = "send remote write to the path " + RemoteWritePath

// IsRemoteWrite reports whether a header has a mark of remote write.
func IsRemoteWrite(h http.Header) bool {
	return h.Get("X-Prometheus-Remote-Write-Version") != "" || h.Get("X-VictoriaMetrics-Remote-Write-Version") != "" ||
		h.Get("Content-Encoding") == "snappy"
}

// RemoteWriteSizeAdvice is the remedy for a remote write request that is too large.
const RemoteWriteSizeAdvice = "lower max_samples_per_send in the queue_config of this remote_write, or max_batch_size_bytes in a Collector"

// writtenCountHeaders are the response headers of remote write 2.0 that report the number of stored
// samples, histograms and exemplars.
var writtenCountHeaders = [...]string{
	"X-Prometheus-Remote-Write-Samples-Written",
	"X-Prometheus-Remote-Write-Histograms-Written",
	"X-Prometheus-Remote-Write-Exemplars-Written",
}

// RemoteWriteHandler returns the handler for Prometheus remote write 1.0 and 2.0. The Content-Type
// of a request selects the version. It also registers both versions for forwarded requests, so call
// it before serving.
func (rc *Receiver) RemoteWriteHandler(o remotewrite.Options) http.Handler {
	logLimiter := &throttle.Limiter[string]{}
	decoder := func(decode func([]byte, remotewrite.Options) (*remotewrite.Request, error), reportsWrittenCounts bool) func(Payload) ([]intake.Point, Report, error) {
		return func(p Payload) ([]intake.Point, Report, error) {
			o := o
			o.Buffers, o.Table = p.Buffers, &rc.seriesTable
			session := rc.pending.session.Load()
			if session != nil {
				o.Assembler = &session.Assembler
			}
			r, err := decode(p.Body, o)
			switch {
			case errors.Is(err, intake.ErrTooLarge):
				return nil, nil, errWriteTooLarge()
			case err != nil:
				return nil, nil, errInvalidBody("%v", err)
			}
			return r.Points, &remoteWriteReport{
				Report: r.Report, classicSamples: r.Classic, session: session,
				reportsWrittenCounts: reportsWrittenCounts, metrics: rc.Metrics, log: rc.Errors.Log, logLimiter: logLimiter,
			}, nil
		}
	}
	v1 := rc.HTTPHandler(Protocol{
		Name: remoteWriteV1ProtocolName, Method: "RemoteWrite", IsGenuine: hasSeriesName,
		Read: readRemoteWrite, Decode: decoder(remotewrite.DecodeV1, false), Respond: writeRemoteWriteResponse, WriteError: WriteRemoteWriteError,
	})
	v2 := rc.HTTPHandler(Protocol{
		Name: remoteWriteV2ProtocolName, Method: "RemoteWrite", IsGenuine: hasSeriesName,
		Read: readRemoteWrite, Decode: decoder(remotewrite.DecodeV2, true), Respond: writeRemoteWriteV2Response, WriteError: WriteRemoteWriteError,
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if remoteWriteMessageType(r.Header) == messageTypeV2 {
			v2.ServeHTTP(w, r)
		} else {
			v1.ServeHTTP(w, r)
		}
	})
}

// hasSeriesName reports whether a payload holds the label that every series has, in either version.
func hasSeriesName(p Payload) bool { return bytes.Contains(p.Body, []byte("__name__")) }

// remoteWriteMessageType returns the protobuf message type that Content-Type names, or "" if the
// content type is not protobuf.
func remoteWriteMessageType(h http.Header) string {
	kind, parameters, err := mime.ParseMediaType(h.Get("Content-Type"))
	if err != nil || kind != "application/x-protobuf" {
		return ""
	}
	return cmp.Or(parameters["proto"], messageTypeV1)
}

// writeRemoteWriteV2Response responds to a remote write 2.0 request. The argument body comes from
// remoteWriteReport.Finish, and begins with the counts for the response headers.
func writeRemoteWriteV2Response(w http.ResponseWriter, r *http.Request, body []byte) error {
	result := binread.Reader{Rest: body}
	for _, name := range writtenCountHeaders {
		w.Header().Set(name, strconv.FormatUint(result.Uvarint(name), 10))
	}
	if result.Err != nil {
		return fmt.Errorf("decode the leader's response to a remote write: %w", result.Err)
	}
	return writeRemoteWriteResponse(w, r, result.Rest)
}

// writeRemoteWriteResponse responds to a remote write with status 204. If any histogram was
// rejected, it returns an error instead, because the protocol has no partial success.
func writeRemoteWriteResponse(w http.ResponseWriter, _ *http.Request, rejected []byte) error {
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
	if remoteWriteMessageType(r.Header) == messageTypeV2 && w.Header().Get(writtenCountHeaders[0]) == "" {
		for _, name := range writtenCountHeaders {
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
		after := cmp.Or(err.Meta().Get("Retry-After"), "1")
		w.Header().Set("Retry-After", after)
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	_, _ = io.WriteString(w, err.Message()) // fails only if the client has disconnected
}

// checkRemoteWriteHeaders rejects an unsupported content type, message type or compression.
func checkRemoteWriteHeaders(r *http.Request) error {
	fail := func(field, want, format string, args ...any) error {
		if !IsRemoteWrite(r.Header) {
			format += "; if this is an OpenTelemetry exporter, " + OTLPPathAdvice
		}
		return api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonContentType, field, want), format, args...)
	}

	compression := admission.DeclaredCompression(r)
	switch message := remoteWriteMessageType(r.Header); {
	case message == "":
		return fail("content_type", "application/x-protobuf", "Content-Type: %.80q is not application/x-protobuf", r.Header.Get("Content-Type"))
	case message != messageTypeV1 && message != messageTypeV2:
		return fail("content_type", messageTypeV1+", "+messageTypeV2, "Content-Type: the message %.80q is neither %s nor %s", message, messageTypeV1, messageTypeV2)
	case compression == "":
		return fail("content_encoding", "snappy", "Content-Encoding: the header is missing, but remote write needs snappy")
	case compression != "snappy":
		return fail("content_encoding", "snappy", "Content-Encoding: %.80q is not snappy, which remote write needs", compression)
	}
	return nil
}

// maxReusedBodyBytes bounds the size of the buffers in the two pools. A request with 2,000
// series takes about a fifth of this size. With a larger bound, a rare large request
// leaves more memory in use.
const maxReusedBodyBytes = 4 << 20

// compressedBodyPool holds the buffers for request bodies before decompression.
var compressedBodyPool = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// bodyPool holds the buffers for decompressed bodies.
var bodyPool = sync.Pool{New: func() any { return new([]byte) }}

// readRemoteWrite reads a snappy-compressed body.
func readRemoteWrite(r *http.Request) (Payload, error) {
	if err := checkRemoteWriteHeaders(r); err != nil {
		return Payload{}, err
	}
	compressed := compressedBodyPool.Get().(*bytes.Buffer)
	releaseCompressed := func() {
		compressed.Reset()
		if compressed.Cap() <= maxReusedBodyBytes {
			compressedBodyPool.Put(compressed)
		}
	}

	var p Payload
	_, err := compressed.ReadFrom(r.Body)
	if err == nil {
		p, err = decompressRemoteWrite(compressed.Bytes())
	}
	if err != nil {
		releaseCompressed()
		return Payload{}, err
	}

	return Payload{Body: p.Body, snappy: compressed.Bytes(), release: func() {
		p.release()
		releaseCompressed()
	}}, nil
}

// decompressRemoteWrite decompresses a body into a pooled buffer.
func decompressRemoteWrite(compressed []byte) (Payload, error) {
	buffer := bodyPool.Get().(*[]byte)
	body, err := remotewrite.Decompress(*buffer, compressed, api.MaxRequestBytes)
	switch {
	case errors.Is(err, intake.ErrTooLarge):
		return Payload{}, errWriteTooLarge()
	case err != nil:
		return Payload{}, errInvalidBody("body: %v", err)
	}
	return Payload{Body: body, release: func() {
		if cap(body) <= maxReusedBodyBytes {
			*buffer = body
		}
		bodyPool.Put(buffer)
	}}, nil
}

func errWriteTooLarge() error {
	return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "body", fmt.Sprint(api.MaxRequestBytes)),
		"the request is too large; %s", RemoteWriteSizeAdvice)
}

type remoteWriteReport struct {
	*remotewrite.Report
	classicSamples       assembly.Input
	session              *assemblySession // whose identities the classic samples share, or nil
	reportsWrittenCounts bool             // true for remote write 2.0, whose response headers state how much data was written

	metrics    *metrics.Metrics
	log        *slog.Logger
	logLimiter *throttle.Limiter[string]
}

// Finish returns a text that describes the rejected histograms, if any. For remote write 2.0, three
// uvarints precede the text. They count the stored samples, histograms and exemplars:
//
//	+---------+------------+-----------+------+
//	| samples | histograms | exemplars | text |
//	+---------+------------+-----------+------+
func (r *remoteWriteReport) Finish() []byte {
	r.metrics.ObserveRemoteWrite(r.Report)
	for kind, n := range r.Ignored {
		kind := remotewrite.Kind(kind)
		if n > 0 && kind != remotewrite.Metadata && kind != remotewrite.IgnoredNames && r.logLimiter.Allow(kind.String(), time.Hour) {
			r.log.Info("ignored remote write data other than histograms; write_relabel_configs can stop Prometheus from sending it", "kind", kind)
		}
	}
	var body []byte
	if r.reportsWrittenCounts {
		for _, n := range []uint64{r.Written.Samples, r.Written.Histograms, r.Written.Exemplars} {
			body = binary.AppendUvarint(body, n)
		}
	}
	return append(body, r.Text()...)
}
