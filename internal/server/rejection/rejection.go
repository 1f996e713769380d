// Package rejection counts and logs the requests that a member rejects in whole or in part. Many
// senders discard the response, so this may be the only trace of lost data.
//
// Middleware and handlers add the source and the errors of a request to a record in its context.
// [Reporter.Wrap] reports that record once, when the request ends. If no error was recorded, a
// failure is recognised by the status of the response.
//
// A [Table] lists the rejected writes by metric name, together with the outcomes of all histogram points.
package rejection

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

const (
	// logInterval is the minimum time between two log lines with the same Labels.
	logInterval = time.Minute

	// maxReasons bounds the distinct values of the reason label. dmt defines fewer reasons, but a
	// faulty member could send arbitrary reasons.
	maxReasons = 160

	// maxTextBytes bounds each logged text that a client can influence.
	maxTextBytes = 400
)

// Source describes the origin of a request.
type Source struct {
	Protocol string
	Write    bool   // the route stores values
	Probe    bool   // the route is a health check, whose error status is not a rejection
	Client   string // network address of the client
}

// requestRejections collects the rejections of one request. Only the goroutine that serves the
// request may use it.
type requestRejections struct {
	source         Source
	ignored        bool
	err            error
	rejectedPoints intake.RejectionSummaries
	sketches       outcome.Tally // rejected sketches
	onlyPoint      outcome.Point // the content of a request that writes one series, or the entry of faultyBatch
	faultyBatch    BatchID
	write          failedWrite
	nodeLosses     []nodeLoss

	// The arguments of RecordWrongClock.
	clockAhead       time.Duration
	mistimedSketches []outcome.Point
}

type rejectionsContextKey struct{}

// requestRejectionsFromContext returns the record of a request. Outside a request, it returns a new
// record that is never reported.
func requestRejectionsFromContext(ctx context.Context) *requestRejections {
	if r, ok := ctx.Value(rejectionsContextKey{}).(*requestRejections); ok {
		return r
	}
	return &requestRejections{}
}

// SetSource records the origin of a request once its route is known.
func SetSource(ctx context.Context, s Source) { requestRejectionsFromContext(ctx).source = s }

// Ignore excludes a request from the rejection metrics and log.
func Ignore(ctx context.Context) { requestRejectionsFromContext(ctx).ignored = true }

// RecordError records that the request failed. The first error is kept.
func RecordError(ctx context.Context, err error) {
	// If a request has ended before its handler starts, Connect returns the bare error of its context.
	isBare := connect.CodeOf(err) == connect.CodeUnknown
	switch {
	case isBare && errors.Is(err, context.Canceled):
		err = connect.NewError(connect.CodeCanceled, err)
	case isBare && errors.Is(err, context.DeadlineExceeded):
		err = connect.NewError(connect.CodeDeadlineExceeded, err)
	}

	if r := requestRejectionsFromContext(ctx); r.err == nil {
		r.err = err
	}
}

// RecordedError returns the error that RecordError has kept, or nil.
func RecordedError(ctx context.Context) error { return requestRejectionsFromContext(ctx).err }

// RecordPoints records points or sketches that were rejected individually. If the whole request
// fails too, only these rejections are reported.
func RecordPoints(ctx context.Context, points intake.RejectionSummary) {
	requestRejectionsFromContext(ctx).rejectedPoints.Add(points)
}

// RecordSketch is RecordPoints for a client's sketch, and also adds it to the Table. The leader does
// that for histogram points.
func RecordSketch(ctx context.Context, reason, message string, sketch outcome.Point) {
	RecordPoints(ctx, intake.RejectionSummary{Reason: reason, Count: 1, Metric: string(sketch.Metric), Message: message})
	requestRejectionsFromContext(ctx).sketches.Add(outcome.Rejection(reason, message), sketch)
}

// SetOnlyPoint describes a request that writes one series, so that the Table lists its failure by name.
func SetOnlyPoint(ctx context.Context, p outcome.Point) {
	requestRejectionsFromContext(ctx).onlyPoint = p
}

// SetWritableNames records that an authorised sender may write the metric names with the given
// patterns, or all names if there are none. If its request is lost, queries of these names may warn.
func SetWritableNames(ctx context.Context, patterns []string) {
	if len(patterns) == 0 {
		patterns = allNames
	}
	requestRejectionsFromContext(ctx).write.writableNames = patterns
}

var allNames = []string{"*"}

// MarkGenuine records that a failed request is no junk, so that queries warn of it at once.
func MarkGenuine(ctx context.Context) { requestRejectionsFromContext(ctx).write.isGenuine = true }

// Labels holds the metric labels of a rejection. Each label has a bounded number of values.
type Labels struct {
	Protocol, Reason string
	Write            bool
}

// Reporter counts and logs rejections. It is safe for concurrent use.
type Reporter struct {
	Table *Table

	log            *slog.Logger
	countRejection func(l Labels, points uint64)
	logLimiter     throttle.Limiter[Labels]

	mu          sync.Mutex // guards seenReasons
	seenReasons map[string]bool
}

// NewReporter returns a Reporter that updates metrics through the callback count. The callback runs
// once per request and rejection reason. It receives the number of rejected points, or 0 if the
// whole request was rejected.
func NewReporter(log *slog.Logger, count func(l Labels, points uint64)) *Reporter {
	return &Reporter{Table: NewTable(log), log: log, countRejection: count, seenReasons: make(map[string]bool)}
}

// Wrap reports the requests that next rejects. It must be the outermost handler.
func (p *Reporter) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		rec := &requestRejections{source: Source{Protocol: "unknown", Client: r.RemoteAddr}}
		response := &statusRecorder{ResponseWriter: w}
		next.ServeHTTP(response, r.WithContext(context.WithValue(r.Context(), rejectionsContextKey{}, rec)))
		for _, rejected := range rec.rejections(response) {
			p.countAndLog(r.URL.Path, rec.source, rejected)
			if rec.source.Write && rejected.Count == 0 {
				p.addFailedWrite(rec, rejected, response.status)
			}
		}
		if !rec.ignored {
			for key, s := range rec.sketches.Summaries() {
				bounded := *s
				bounded.Reason.Code = p.reasonAsMetricLabel(key.Code)
				p.Table.add(key.Name, &bounded, nil)
			}
			for _, l := range rec.nodeLosses {
				p.Table.addAndLog(l.summary.Example.Metric.Name(), l.summary, l.write)
			}
			for _, s := range rec.mistimedSketches {
				p.Table.addWrongClock(rec.clockAhead, s)
			}
		}
	})
}

// addFailedWrite adds a write that was rejected whole to the table.
func (p *Reporter) addFailedWrite(rec *requestRejections, rejected intake.RejectionSummary, status int) {
	s := &outcome.Summary{Reason: outcome.Rejection(p.reasonAsMetricLabel(rejected.Reason), rejected.Message)}

	write := rec.write
	write.isGenuine = write.isGenuine || rejected.Reason == api.ReasonTooLarge // junk is small
	if rec.isRetried(status) {
		// Most senders retry, so queries do not warn. But a member cannot tell which ones give up.
		s.Reason.Effect = outcome.Suspect
		s.Reason.Remedy = "the values are lost unless the sender retries: " + s.Reason.Remedy
		write = failedWrite{}
	} else if rec.onlyPoint.Metric != "" {
		if p.Table.markRejected(rec.faultyBatch) {
			s.Points, s.Values, s.Example = 1, rec.onlyPoint.Values, rec.onlyPoint
			p.Table.add(s.Example.Metric.Name(), s, nil)
		}
		return
	} else if rejected.Reason == api.ReasonConflict || rejected.Reason == api.ReasonTooOldToDeduplicate || rejected.Reason == api.ReasonClusterID {
		// Most such batches are already counted, or are sent again under a new producer.
		s.Reason.Effect = outcome.Suspect
	}

	s.Example.Node = joinSource(rec.source.Protocol, rec.source.Client)
	p.Table.add("", s, &write)
}

// isRetried reports whether the protocol tells the sender to repeat a request that has failed with
// the given HTTP status.
func (r *requestRejections) isRetried(status int) bool {
	detail, _ := api.FromError(r.err) // nil if the error has no api.ErrorDetail
	code := connect.CodeOf(r.err)
	if detail.GetRetryAfterMs() > 0 || code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded {
		return true
	}

	if status == http.StatusNotImplemented { // as for an unknown compression
		return false
	}
	if r.source.Protocol == "otlp" { // its exporters drop a request after status 500
		return status >= http.StatusBadGateway
	}
	return status >= http.StatusInternalServerError
}

// ReportHandshake reports a connection that failed before it could carry a request.
func (p *Reporter) ReportHandshake(client net.Addr, err error) {
	p.countAndLog("", Source{Protocol: "tls", Client: client.String()}, intake.RejectionSummary{Reason: "handshake", Message: err.Error()})
}

// rejections summarises why a finished request, or some of its points, was rejected. It returns one
// summary per reason.
func (r *requestRejections) rejections(response *statusRecorder) intake.RejectionSummaries {
	switch {
	case r.ignored:
	case len(r.rejectedPoints) > 0:
		return r.rejectedPoints
	case r.err != nil:
		// CodeCanceled means that the client has disconnected, which is not a rejection
		if code := connect.CodeOf(r.err); code != connect.CodeCanceled {
			detail, _ := api.FromError(r.err) // nil if the error has no api.ErrorDetail
			return intake.RejectionSummaries{{Reason: cmp.Or(detail.GetReason(), code.String()), Message: api.MessageOf(r.err)}}
		}
	case !r.source.Probe:
		if reason, message := response.describeErrorStatus(); reason != "" {
			return intake.RejectionSummaries{{Reason: reason, Message: message}}
		}
	}
	return nil
}

func (p *Reporter) countAndLog(path string, s Source, rejected intake.RejectionSummary) {
	labels := Labels{Protocol: s.Protocol, Reason: p.reasonAsMetricLabel(rejected.Reason), Write: s.Write}
	p.countRejection(labels, rejected.Count)
	suppressed, ok := p.logLimiter.AllowN(labels, 1, logInterval)
	if !ok {
		return
	}
	args := []any{
		"protocol", labels.Protocol, "reason", labels.Reason, "client", s.Client,
		"path", intake.Shorten(path, maxTextBytes), "error", intake.Shorten(rejected.Message, maxTextBytes),
	}
	if rejected.Count > 0 {
		args = append(args, "points", rejected.Count, "metric", intake.Shorten(rejected.Metric, maxTextBytes))
	}
	if suppressed > 0 {
		args = append(args, "suppressed", suppressed)
	}
	if s.Write {
		p.log.Warn("write rejected", args...)
	} else {
		p.log.Info("request rejected", args...)
	}
}

var reasonPattern = lazy.Regexp(`^[a-z][a-z0-9_]{0,39}$`)

// reasonAsMetricLabel returns the metric label value for a rejection reason. To bound the label's
// cardinality, it returns "other" for a malformed reason, and for any new reason once maxReasons
// reasons have been seen.
func (p *Reporter) reasonAsMetricLabel(reason string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.seenReasons[reason] && (len(p.seenReasons) >= maxReasons || !reasonPattern().MatchString(reason)) {
		return "other"
	}
	p.seenReasons[reason] = true
	return reason
}
