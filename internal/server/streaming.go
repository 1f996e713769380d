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

// streamLimiter counts streams of one kind that are open.
type streamLimiter struct{ open atomic.Int64 }

// acquire refuses the one that is one too many.
func (l *streamLimiter) acquire(limit int64, noun string) error {
	if l.open.Add(1) <= limit {
		return nil
	}
	l.release()
	// Without a time to wait: another member may have room now.
	return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooMany, "", fmt.Sprint(limit)), "%d %s are open on this member; ask another one", limit, noun)
}

func (l *streamLimiter) release() { l.open.Add(-1) }

// untilShutdown returns a context for what goes on until the caller leaves: it ends
// with the server too.
func (s *Server) untilShutdown(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(s.ending, func() { cancel(raftfsm.ErrClosed) })
	return ctx, func() { stop(); cancel(nil) }
}

// streamError returns the error that a stream ends with. If its context was ended, that is the
// reason, such as a token that was revoked.
func (s *Server) streamError(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && cause != nil {
		err = cause
	}
	return s.errs.Map(err)
}

// withStreamDeadlines frees the methods that stream of the deadlines that every request
// has: they end when one side wants. Each message gets one of its own.
func withStreamDeadlines(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if route.FromContext(r.Context()).Kind != route.ServerStream {
			next.ServeHTTP(w, r)
			return
		}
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

// streamRequestBody is the body of a request for a stream. It has to arrive in time, and lifts the
// deadline when it has: net/http goes on reading, to see the client leave.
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

// sendWithin sends one message of a stream, and fails when nobody takes it.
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
		return connect.NewError(connect.CodeCanceled, err) // nobody is left to tell
	}
	return deadlines.SetWriteDeadline(time.Time{})
}
