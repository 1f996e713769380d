package auth

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	// maxDenialsPerSecond is how many refused requests are written down in a second. The others
	// are counted with the next one.
	maxDenialsPerSecond = 10

	maxAuditBytes = 2 << 10 // of a request
)

// auditLog writes down who changed what, and who was refused: on the member that was asked,
// a line each. No line has a secret: requests have them in headers and in the form of the
// login, of which nothing is written down.
type auditLog struct {
	log *slog.Logger

	mu         sync.Mutex // guards what follows
	second     int64
	written    int
	suppressed int // refusals that were not written down
}

// logDenial writes down that a request was refused, c being who asked, if that is known.
func (a *auditLog) logDenial(r *http.Request, c *Caller, err error) {
	a.mu.Lock()
	if now := time.Now().Unix(); now != a.second {
		a.second, a.written = now, 0
	}
	if a.written++; a.written > maxDenialsPerSecond {
		a.suppressed++
		a.mu.Unlock()
		return
	}
	suppressed := a.suppressed
	a.suppressed = 0
	a.mu.Unlock()
	d, _ := api.FromError(err)
	who := ""
	if c != nil {
		who = c.Name
	}
	args := []any{"who", who, "from", r.RemoteAddr, "what", r.Method + " " + r.URL.Path, "outcome", connect.CodeOf(err).String(), "reason", d.GetReason()}
	if suppressed > 0 {
		args = append(args, "more_refused_before", suppressed)
	}
	a.log.Warn("refused", args...)
}

// logAction writes down an action of an operator.
func (a *auditLog) logAction(ctx context.Context, from, procedure string, req any, err error) {
	outcome, request := "ok", any(nil)
	if err != nil {
		outcome = connect.CodeOf(err).String()
	}
	if set, ok := req.(*dmtv1.SetTokenRequest); ok {
		req = set.GetToken() // not the hash of its secret
	}
	if m, ok := req.(proto.Message); ok {
		b, _ := protojson.Marshal(m) // text that is not UTF-8 was refused
		if request = json.RawMessage(b); len(b) > maxAuditBytes {
			request = string(b[:maxAuditBytes])
		}
	}
	a.log.Info("action", "who", CallerOf(ctx).Name, "from", from, "what", procedure, "request", request, "outcome", outcome)
}

// isAction reports whether a call is written down: what changes more than values, and
// backups, which hold everything. A call that a member passed on was written down there.
func isAction(ctx context.Context, spec connect.Spec, header http.Header) bool {
	n := route.FromContext(ctx).Permission
	return (n == route.Admin || n == route.MemberOrAdmin) && !api.IsForwarded(header) && (spec.IdempotencyLevel != connect.IdempotencyNoSideEffects || spec.Procedure == dmtv1connect.TrackerBackupProcedure)
}

// WrapUnary writes down calls.
func (a *auditLog) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, r connect.AnyRequest) (connect.AnyResponse, error) {
		res, err := next(ctx, r)
		if isAction(ctx, r.Spec(), r.Header()) {
			a.logAction(ctx, r.Peer().Addr, r.Spec().Procedure, r.Any(), err)
		}
		return res, err
	}
}

// WrapStreamingClient changes nothing: a member is asked.
func (a *auditLog) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

// WrapStreamingHandler writes down streams when they end.
func (a *auditLog) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, s connect.StreamingHandlerConn) error {
		err := next(ctx, s)
		if isAction(ctx, s.Spec(), s.RequestHeader()) {
			a.logAction(ctx, s.Peer().Addr, s.Spec().Procedure, nil, err)
		}
		return err
	}
}
