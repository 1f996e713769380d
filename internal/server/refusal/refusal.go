// Package refusal counts and logs the requests that a member rejects in whole or in
// part. Many senders discard the response, so this may be the only trace of lost data.
//
// Middleware and handlers add what they know to a record in the request's context,
// and [Reporter.Wrap] reports that record once, when the request ends. An error that
// nobody recorded is recognized by the status of the response.
package refusal

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/http"
	"regexp"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/intake"
)

const (
	// logInterval is the least time between two log lines with the same Labels.
	logInterval = time.Minute

	// maxReasons bounds the values of the reason label. It exceeds the number of our
	// own reasons, but a faulty member could send any others.
	maxReasons = 160

	// maxTextBytes bounds each logged text that a client can influence.
	maxTextBytes = 400
)

// Source describes the origin of a request.
type Source struct {
	Protocol string
	Write    bool   // the route stores values
	Probe    bool   // an error status is the route's result, not a refusal
	Client   string // address
}

// record belongs to the goroutine that serves the request.
type record struct {
	source  Source
	ignored bool
	err     error
	points  intake.Tally
}

type recordKey struct{}

// recordOf returns the record of a request, or a throwaway one outside a request.
func recordOf(ctx context.Context) *record {
	if r, ok := ctx.Value(recordKey{}).(*record); ok {
		return r
	}
	return &record{}
}

// SetSource records the origin of a request once its route is known.
func SetSource(ctx context.Context, s Source) { recordOf(ctx).source = s }

// Ignore excludes a request from the report.
func Ignore(ctx context.Context) { recordOf(ctx).ignored = true }

// RecordError records that the request failed. The first error is kept.
func RecordError(ctx context.Context, err error) {
	if r := recordOf(ctx); r.err == nil {
		r.err = err
	}
}

// RecordPoints records points or sketches that were rejected individually. Their
// reasons replace that of the request's error, if it has one.
func RecordPoints(ctx context.Context, points intake.Rejected) { recordOf(ctx).points.Add(points) }

// Labels classify a refusal. The number of distinct values is bounded.
type Labels struct {
	Protocol, Reason string
	Write            bool
}

// Reporter counts and logs refusals. It is safe for concurrent use.
type Reporter struct {
	log   *slog.Logger
	count func(l Labels, points uint64)

	mu      sync.Mutex // guards the maps
	reasons map[string]bool
	logged  map[Labels]logState
}

type logState struct {
	next       time.Time
	suppressed int
}

// NewReporter returns a Reporter that calls count once for each reason of a request.
// points is 0 if the request was rejected whole.
func NewReporter(log *slog.Logger, count func(l Labels, points uint64)) *Reporter {
	return &Reporter{log: log, count: count, reasons: make(map[string]bool), logged: make(map[Labels]logState)}
}

// Wrap reports the refusals of next. It must be the outermost handler.
func (p *Reporter) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		rec := &record{source: Source{Protocol: "unknown", Client: r.RemoteAddr}}
		response := &statusWriter{ResponseWriter: w}
		next.ServeHTTP(response, r.WithContext(context.WithValue(r.Context(), recordKey{}, rec)))
		for _, refused := range rec.refusals(response) {
			p.report(r.URL.Path, rec.source, refused)
		}
	})
}

// ReportHandshake reports a connection that failed before it could carry a request.
func (p *Reporter) ReportHandshake(client net.Addr, err error) {
	p.report("", Source{Protocol: "tls", Client: client.String()}, intake.Rejected{Reason: "handshake", Message: err.Error()})
}

// refusals returns the refusals of a finished request, one for each reason.
func (r *record) refusals(response *statusWriter) intake.Tally {
	switch {
	case r.ignored:
	case len(r.points) > 0:
		return r.points
	case r.err != nil:
		if code := connect.CodeOf(r.err); code != connect.CodeCanceled { // canceled means that the client has left
			detail, _ := api.FromError(r.err) // nil if there is none
			return intake.Tally{{Reason: cmp.Or(detail.GetReason(), code.String()), Message: r.err.Error()}}
		}
	case !r.source.Probe:
		if reason, message := response.failure(); reason != "" {
			return intake.Tally{{Reason: reason, Message: message}}
		}
	}
	return nil
}

func (p *Reporter) report(path string, s Source, refused intake.Rejected) {
	labels := Labels{Protocol: s.Protocol, Reason: p.boundReason(refused.Reason), Write: s.Write}
	p.count(labels, refused.Count)
	suppressed, ok := p.allowLog(labels)
	if !ok {
		return
	}
	args := []any{
		"protocol", labels.Protocol, "reason", labels.Reason, "client", s.Client,
		"path", intake.Shorten(path, maxTextBytes), "error", intake.Shorten(refused.Message, maxTextBytes),
	}
	if refused.Count > 0 {
		args = append(args, "points", refused.Count, "metric", intake.Shorten(refused.Metric, maxTextBytes))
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

var reasonPattern = regexp.MustCompile(`^[a-z][a-z0-9_]{0,39}$`)

// boundReason passes the first maxReasons well-formed reasons, and maps the rest to "other".
func (p *Reporter) boundReason(reason string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.reasons[reason] && (len(p.reasons) >= maxReasons || !reasonPattern.MatchString(reason)) {
		return "other"
	}
	p.reasons[reason] = true
	return reason
}

// allowLog reports whether a line is due, and how many were suppressed since the last.
func (p *Reporter) allowLog(l Labels) (suppressed int, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	state, now := p.logged[l], time.Now()
	if now.Before(state.next) {
		state.suppressed++
		p.logged[l] = state
		return 0, false
	}
	p.logged[l] = logState{next: now.Add(logInterval)}
	return state.suppressed, true
}
