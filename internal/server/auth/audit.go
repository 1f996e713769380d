package auth

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	// maxDenialsPerSecond limits how many denied requests are logged per second. The next log line
	// reports how many were suppressed.
	maxDenialsPerSecond = 10

	maxAuditBytes = 2 << 10 // a longer request message is truncated in the audit log
)

// auditLog logs administrative actions and denied requests on the member that received them. It
// never logs a secret, because secrets appear only in headers and in the login form.
type auditLog struct {
	log     *slog.Logger
	limiter throttle.Limiter[string]
}

// denialLoggerContextKey is the context key of the logging function that AuditDenial calls.
type denialLoggerContextKey struct{}

// AuditDenial logs that a handler has denied all or part of an authorised request. The reason is a
// constant such as api.ReasonLimited.
//
// An RPC handler need not call AuditDenial if it returns the denial as an error. The audit
// interceptor logs such errors.
func AuditDenial(ctx context.Context, reason string) {
	if log, ok := ctx.Value(denialLoggerContextKey{}).(func(string)); ok {
		log(reason)
	}
}

// withDenialLogger prepares a request's context for AuditDenial, which logs the request r and its
// caller c.
func (a *auditLog) withDenialLogger(ctx context.Context, r *http.Request, c *Caller) context.Context {
	return context.WithValue(ctx, denialLoggerContextKey{}, func(reason string) { a.logDenial(r, c, connect.CodePermissionDenied, reason) })
}

func errorReason(err error) string {
	d, _ := api.FromError(err)
	return d.GetReason()
}

// logDenial logs a denied request. c is nil if the caller is unknown.
func (a *auditLog) logDenial(r *http.Request, c *Caller, code connect.Code, reason string) {
	suppressed, ok := a.limiter.AllowN("refused", maxDenialsPerSecond, time.Second)
	if !ok {
		return
	}
	callerName := ""
	if c != nil {
		callerName = c.Name
	}
	args := []any{"who", callerName, "from", route.ClientAddress(r.Context()), "what", r.Method + " " + r.URL.Path, "outcome", code.String(), "reason", reason}
	if suppressed > 0 {
		args = append(args, "more_refused_before", suppressed)
	}
	a.log.Warn("refused", args...)
}

// logAction logs an administrative RPC and its outcome.
func (a *auditLog) logAction(ctx context.Context, procedure string, req any, err error) {
	outcome, request := "ok", any(nil)
	if err != nil {
		outcome = connect.CodeOf(err).String()
	}
	if set, ok := req.(*dmtv1.SetTokenRequest); ok {
		req = set.GetToken() // omit the hash of the secret
	}
	if m, ok := req.(proto.Message); ok {
		b, _ := protojson.Marshal(m) // fails only for invalid UTF-8, which the codec has rejected
		request = json.RawMessage(b)
		if len(b) > maxAuditBytes {
			request = string(b[:maxAuditBytes])
		}
	}
	a.log.Info("action", "who", CallerOf(ctx).Name, "from", route.ClientAddress(ctx), "what", procedure, "request", request, "outcome", outcome)
}

// isAuditedAction reports whether an RPC is audited. Administrative changes are audited, and so are
// backups, which expose all data. A forwarded RPC is audited by the follower, not by the leader.
func isAuditedAction(ctx context.Context, spec connect.Spec, header http.Header) bool {
	permission := route.FromContext(ctx).Permission
	// The second condition matches the Join RPC, which is administrative although it arrives on a
	// member route. All other Tracker RPCs on member routes are forwarded requests, which the next
	// line excludes.
	administrative := permission == route.Admin || permission == route.Member && strings.HasPrefix(spec.Procedure, "/"+dmtv1connect.TrackerName)
	return administrative && !api.IsForwarded(header) && (spec.IdempotencyLevel != connect.IdempotencyNoSideEffects || spec.Procedure == dmtv1connect.TrackerBackupProcedure)
}

// WrapUnary implements connect.Interceptor.
func (a *auditLog) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		res, err := next(ctx, r)
		if isAuditedAction(ctx, r.Spec(), r.Header()) {
			a.logAction(ctx, r.Spec().Procedure, r.Any(), err)
		} else if connect.CodeOf(err) == connect.CodePermissionDenied {
			AuditDenial(ctx, errorReason(err))
		}
		return res, err
	}
}

// WrapStreamingClient implements connect.Interceptor.
func (a *auditLog) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler implements connect.Interceptor. It logs an audited streaming RPC when the
// RPC ends.
func (a *auditLog) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, s connect.StreamingHandlerConn) error {
		err := next(ctx, s)
		if isAuditedAction(ctx, s.Spec(), s.RequestHeader()) {
			a.logAction(ctx, s.Spec().Procedure, nil, err)
		}
		return err
	}
}
