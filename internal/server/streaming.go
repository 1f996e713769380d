package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// sendTimeout is how long a client may leave a message of a stream unread before it is disconnected.
const sendTimeout = 30 * time.Second

// streamLimiter counts the open streaming RPCs of one kind.
type streamLimiter struct{ open atomic.Int64 }

// acquire fails if limit streams are open. noun names them in the error.
func (l *streamLimiter) acquire(limit int64, noun string) error {
	if l.open.Add(1) <= limit {
		return nil
	}
	l.release()
	// No retry delay: another member may have capacity now.
	return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooMany, "", fmt.Sprint(limit)), "%d %s are open on this member; ask another one", limit, noun)
}

func (l *streamLimiter) release() { l.open.Add(-1) }

// untilShutdown returns a context that also ends when the server shuts down.
func (s *Server) untilShutdown(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(s.ending, func() { cancel(raftfsm.ErrClosed) })
	return ctx, func() { stop(); cancel(nil) }
}

// streamError returns the final error of a stream. The cause of a canceled context,
// such as a revoked token, takes precedence.
func (s *Server) streamError(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && cause != nil {
		err = cause
	}
	return s.errs.Map(err)
}

// withStreamDeadlines lifts the request deadlines of streaming RPCs, which may run
// indefinitely. sendWithin sets a deadline per message instead.
func withStreamDeadlines(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if route.FromContext(r.Context()).Kind != route.ServerStream {
			next.ServeHTTP(w, r)
			return
		}
		w.Header().Set("X-Accel-Buffering", "no") // or nginx holds messages back
		deadlines := http.NewResponseController(w)
		if err := deadlines.SetWriteDeadline(time.Time{}); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		r = r.WithContext(context.WithValue(r.Context(), deadlinesKey{}, deadlines))
		r.Body = streamRequestBody{r.Body, deadlines}
		next.ServeHTTP(w, r)
	})
}

// streamRequestBody lifts the read deadline once the request has arrived. net/http
// keeps reading to detect a disconnect, and would otherwise time out.
type streamRequestBody struct {
	io.ReadCloser
	deadlines *http.ResponseController
}

func (b streamRequestBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		if err := b.deadlines.SetReadDeadline(time.Time{}); err != nil {
			return n, err
		}
	}
	return n, err
}

// deadlinesKey is the context's key of the *http.ResponseController.
type deadlinesKey struct{}

// sendWithin sends one message of a stream. It fails if the client does not read it
// within sendTimeout.
func sendWithin[M any](ctx context.Context, stream *connect.ServerStream[M], m *M) error {
	if err := auth.CallerOf(ctx).Recheck(); err != nil {
		return err
	}
	deadlines, ok := ctx.Value(deadlinesKey{}).(*http.ResponseController)
	if !ok {
		return stream.Send(m)
	}
	if err := deadlines.SetWriteDeadline(time.Now().Add(sendTimeout)); err != nil {
		return err
	}
	if err := stream.Send(m); err != nil {
		return connect.NewError(connect.CodeCanceled, err) // the client has disconnected
	}
	return deadlines.SetWriteDeadline(time.Time{})
}
