package otlp

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

const (
	// maxListedReasons limits the distinct reasons listed in a response. SDKs log the text at every
	// export.
	maxListedReasons = 8

	maxNameTextBytes   = 80
	maxReasonTextBytes = 400
)

// Response collects the rejections and warnings for the response to one export request. The zero
// value is the response to a request that was fully accepted. It is not safe for concurrent use.
type Response struct {
	// Ignored is the number of gauge and sum points that were skipped. It is not reported to the
	// sender: nearly all senders export such points, and would log an error at every export.
	Ignored uint64

	outcomes              outcome.Tally
	rejectionsByReason    intake.RejectionSummaries
	numRejected           uint64
	exportWarning         string // concerns no single metric
	rejectionsAndWarnings []rejectionOrWarning
	// rejected points whose reason is not listed, because the response already lists
	// maxListedReasons others
	numRejectedWithoutMessage uint64
}

// rejectionOrWarning is one rejection or warning in a response, with the number of points that it
// applies to.
type rejectionOrWarning struct {
	isRejection           bool
	reason                intake.Rejection
	firstMetric           string // name of the first affected metric
	affectsSeveralMetrics bool
	numPoints             uint64
}

// Outcomes returns the outcomes of the request's points. The Response adds those that it rejects,
// and the caller adds the others.
func (r *Response) Outcomes() *outcome.Tally { return &r.outcomes }

// Reject records that a point was rejected, and the reason.
func (r *Response) Reject(p Point, rejection *intake.Rejection) {
	r.rejectPoint(p.Metric.Name(), p.Describe(0), rejection)
}

// RecordVerdict records the verdict or error from the stream.Result of a point. Errors and
// conflicts become rejections, a baseline becomes a warning, and other verdicts are not reported.
// Pass an error only if the point itself is invalid.
func (r *Response) RecordVerdict(p Point, verdict stream.Verdict, err error) {
	switch {
	case err != nil:
		r.Reject(p, intake.NewRejection(intake.ReasonBadPoint, err.Error()))
	case verdict == stream.Conflict:
		r.Reject(p, errSharedStream)
	case verdict == stream.Baseline:
		r.addWarning(p.Metric.Name(), 1, warnBaseline)
	}
}

func (r *Response) rejectPoint(metric string, p outcome.Point, rejection *intake.Rejection) {
	reason := outcome.Rejection(rejection.Reason, rejection.Message)
	if rejection == errSummary || rejection == errRunningTotal {
		reason.Effect = outcome.Expected // these points hold no values that dmt could count
	}
	r.outcomes.Add(reason, p)
	r.rejectionsByReason.Add(intake.RejectionSummary{Reason: rejection.Reason, Count: 1, Metric: metric, Message: rejection.Message})
	r.numRejected++
	if !r.addRejectionOrWarning(rejectionOrWarning{true, *rejection, metric, false, 1}) {
		r.numRejectedWithoutMessage++
	}
}

// RejectIgnored adds the histogram points that the outcomes list as ignored, unless dmt never takes their metric. Call it
// once, after all outcomes are recorded.
func (r *Response) RejectIgnored() {
	for key, s := range r.outcomes.Summaries() {
		if key.Kind != outcome.Ignored || s.Reason == intake.ReasonIgnoredName || s.Reason == reasonLongTaskTimer {
			continue
		}

		r.numRejected += s.Points
		if !r.addRejectionOrWarning(rejectionOrWarning{true, *intake.NewRejection(key.Code, s.Reason.Remedy), key.Name, false, s.Points}) {
			r.numRejectedWithoutMessage += s.Points
		}
	}
}

func (r *Response) addWarning(metric string, points uint64, warning *intake.Rejection) {
	r.addRejectionOrWarning(rejectionOrWarning{false, *warning, metric, false, points})
}

// addRejectionOrWarning lists n in the response, or merges it into the entry with the same reason.
// It returns false if the response already lists maxListedReasons other reasons.
func (r *Response) addRejectionOrWarning(n rejectionOrWarning) bool {
	for i := range r.rejectionsAndWarnings {
		if old := &r.rejectionsAndWarnings[i]; old.reason == n.reason && old.isRejection == n.isRejection {
			old.numPoints += n.numPoints
			old.affectsSeveralMetrics = old.affectsSeveralMetrics || old.firstMetric != n.firstMetric
			return true
		}
	}
	if len(r.rejectionsAndWarnings) == maxListedReasons {
		return false
	}
	r.rejectionsAndWarnings = append(r.rejectionsAndWarnings, n)
	return true
}

// Rejections returns the rejected points by reason.
func (r *Response) Rejections() intake.RejectionSummaries { return r.rejectionsByReason }

// RejectedCount returns the number of rejected points.
func (r *Response) RejectedCount() uint64 { return r.numRejected }

// Text returns the rejections and warnings as a human-readable message of at most 8 KiB. It is
// empty if there are none.
func (r *Response) Text() string {
	var parts []string
	if r.exportWarning != "" {
		parts = append(parts, intake.Shorten(r.exportWarning, maxReasonTextBytes))
	}
	for _, n := range r.rejectionsAndWarnings {
		verb := "noted"
		if n.isRejection {
			verb = "refused"
		}
		metric := strconv.Quote(intake.Shorten(n.firstMetric, maxNameTextBytes))
		if n.affectsSeveralMetrics {
			metric += " and others"
		}
		parts = append(parts, fmt.Sprintf("%s %s of %s: %s", verb, formatPointCount(n.numPoints), metric, intake.Shorten(n.reason.Message, maxReasonTextBytes)))
	}
	if r.numRejectedWithoutMessage > 0 {
		parts = append(parts, fmt.Sprintf("refused %s for other reasons", formatPointCount(r.numRejectedWithoutMessage)))
	}
	return strings.Join(parts, ". ")
}

func formatPointCount(n uint64) string {
	if n == 1 {
		return "1 point"
	}
	return fmt.Sprintf("%d points", n)
}

// Encode returns the response as an ExportMetricsServiceResponse:
//
//	message ExportMetricsServiceResponse { ExportMetricsPartialSuccess partial_success = 1; }
//	message ExportMetricsPartialSuccess { int64 rejected_data_points = 1; string error_message = 2; }
func (r *Response) Encode(f Format) []byte {
	text := r.Text()
	if f == JSON {
		if text == "" {
			return []byte("{}")
		}
		return mustMarshalJSON(map[string]any{"partialSuccess": map[string]string{
			"rejectedDataPoints": strconv.FormatUint(r.numRejected, 10), "errorMessage": text,
		}})
	}
	if text == "" {
		return nil
	}
	var partial []byte
	if r.numRejected > 0 {
		partial = protowire.AppendVarint(protowire.AppendTag(partial, 1, protowire.VarintType), r.numRejected)
	}
	partial = protowire.AppendString(protowire.AppendTag(partial, 2, protowire.BytesType), text)
	return protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), partial)
}

// EncodeStatus returns the body of an error response, with a gRPC status code:
//
//	message Status { int32 code = 1; string message = 2; }
func EncodeStatus(f Format, code uint32, message string) []byte {
	message = strings.ToValidUTF8(message, "?")
	if f == JSON {
		return mustMarshalJSON(map[string]any{"code": code, "message": message})
	}
	b := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), uint64(code))
	return protowire.AppendString(protowire.AppendTag(b, 2, protowire.BytesType), message)
}

// mustMarshalJSON encodes maps of strings and numbers, which cannot fail.
func mustMarshalJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic("otlp: " + err.Error())
	}
	return b
}
