package receiver

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/otlp"
)

const otlpProtocolName = "otlp"

// OTLPPath is the path of OTLP over HTTP.
const OTLPPath = "/v1/metrics"

// OTLPPathAdvice is the remedy for an export to another path.
const OTLPPathAdvice = "send OTLP to exactly the path " + OTLPPath +
	"; OTEL_EXPORTER_OTLP_METRICS_ENDPOINT includes that path, but OTEL_EXPORTER_OTLP_ENDPOINT takes no path"

// OTLPSizeAdvice is the remedy for an export that is too large.
const OTLPSizeAdvice = "send smaller batches: in a Collector, set or lower send_batch_max_size of the batch processor"

// OTLP returns the Protocol for OpenTelemetry metric exports.
func OTLP(o otlp.Options, m *metrics.Metrics) Protocol {
	return Protocol{
		Name: otlpProtocolName, Method: "Export",
		Read: readOTLP, Respond: writeOTLPResponse, WriteError: WriteOTLPError,
		IsGenuine: func(p Payload) bool { return otlp.BeginsAsExport(p.Body, otlpFormatOf(p)) },
		Decode: func(p Payload) ([]intake.Point, Report, error) {
			format := otlpFormatOf(p)
			o := o
			o.Buffers = p.Buffers
			points, response, err := otlp.Decode(p.Body, format, o)
			switch {
			case errors.Is(err, intake.ErrTooLarge):
				return nil, nil, api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "body", ""),
					"%v; %s", err, OTLPSizeAdvice)
			case err != nil:
				return nil, nil, errInvalidBody("%v%s", err, describeMislabelledExport(p))
			}
			report := &otlpReport{Response: response, format: format, pointCount: response.RejectedCount(), metrics: m}
			for i := range points {
				if !points[i].End {
					report.pointCount++
				}
			}
			return points, report, nil
		},
	}
}

// bootClockPeriod is how long after its start a member doubts its own clock. With a shorter period, a slow time server
// costs deltas. With a longer one, a sender that is ahead fills the queue of a Collector for longer.
const bootClockPeriod = 10 * time.Minute

// checkBootClock returns a temporary error if all points are too new for a leader that has just started. Without a
// battery clock, it is behind until it reaches a time server, and a rejection would destroy the deltas.
func (rc *Receiver) checkBootClock(points []intake.Point) error {
	if len(points) == 0 || time.Since(rc.startedAt) > bootClockPeriod {
		return nil
	}

	v, err := rc.core.NewValidator()
	if err != nil || v.ClockUnsynced { // the commit waits for an unsynchronised clock
		return err
	}
	if slices.ContainsFunc(points, func(p intake.Point) bool { return !v.IsTooNew(bucketStartOf(&v, p)) }) {
		return nil
	}
	return rc.core.RaiseClockAlarm(points[0].Metric, points[0].Node, time.Unix(0, points[0].At))
}

// describeMislabelledExport returns a clause for the error if a payload contradicts its headers, or else "".
func describeMislabelledExport(p Payload) string {
	switch {
	case bytes.HasPrefix(p.Body, []byte("\x1f\x8b")):
		return "; the body is compressed, which needs the header Content-Encoding: gzip"
	case !p.JSON && bytes.HasPrefix(bytes.TrimSpace(p.Body), []byte("{")) && otlp.BeginsAsExport(p.Body, otlp.JSON):
		return "; the body is JSON, which needs the header Content-Type: application/json"
	case p.JSON && otlp.BeginsAsExport(p.Body, otlp.Protobuf):
		return "; the body is protobuf, which needs the header Content-Type: application/x-protobuf"
	}
	return ""
}

func otlpFormatOf(p Payload) otlp.Format {
	if p.JSON {
		return otlp.JSON
	}
	return otlp.Protobuf
}

// readOTLP reads the body of an OTLP/HTTP request. Admission control has already limited and
// decompressed it.
func readOTLP(r *http.Request) (Payload, error) {
	format, known := otlp.FormatOf(r.Header.Get("Content-Type"))
	if !known {
		return Payload{}, api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonContentType, "content_type", "application/x-protobuf, application/json"),
			"Content-Type: %.80q is neither application/x-protobuf nor application/json", r.Header.Get("Content-Type"))
	}
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && encoding != "identity" {
		advice := "set the exporter's compression to gzip or none"
		if IsRemoteWrite(r.Header) {
			advice += ", or " + RemoteWritePathAdvice
		}
		return Payload{}, api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonContentType, "content_encoding", "gzip"),
			"Content-Encoding: %.80q is not gzip; %s", encoding, advice)
	}
	body, err := io.ReadAll(r.Body)
	return Payload{Body: body, JSON: format == otlp.JSON}, err
}

type otlpReport struct {
	*otlp.Response
	format     otlp.Format
	pointCount uint64 // number of points in the request, both accepted and rejected
	metrics    *metrics.Metrics
}

func (r *otlpReport) Finish() []byte {
	r.metrics.ObserveOTLP(r.pointCount-r.RejectedCount(), r.RejectedCount(), r.Ignored)
	r.RejectIgnored()
	return r.Encode(r.format)
}

func writeOTLPResponse(w http.ResponseWriter, r *http.Request, body []byte) error {
	setOTLPContentType(w, r)
	_, _ = w.Write(body) // fails only if the client has disconnected
	return nil
}

// WriteOTLPError writes err as an OTLP Status message.
func WriteOTLPError(w http.ResponseWriter, r *http.Request, err *connect.Error) {
	format := setOTLPContentType(w, r)
	route.WriteErrorHeader(w, err)
	_, _ = w.Write(otlp.EncodeStatus(format, uint32(err.Code()), err.Message())) // fails only if the client has disconnected
}

// setOTLPContentType gives the response the same encoding as the request, and returns that
// encoding.
func setOTLPContentType(w http.ResponseWriter, r *http.Request) otlp.Format {
	format, _ := otlp.FormatOf(r.Header.Get("Content-Type")) // an unknown content type gets the default format
	w.Header().Set("Content-Type", format.ContentType())
	return format
}
