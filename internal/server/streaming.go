package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// streamingRPCLimiter counts the open streaming RPCs of one kind.
type streamingRPCLimiter struct{ openCount atomic.Int64 }

// acquire counts a new streaming RPC, or fails if limit RPCs are already open. noun names the kind
// of RPC in the error.
func (l *streamingRPCLimiter) acquire(limit int64, noun string) error {
	if l.openCount.Add(1) <= limit {
		return nil
	}
	l.release()
	// The error suggests no delay before a retry, because the client can try another member at
	// once.
	return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooMany, "", fmt.Sprint(limit)), "%d %s are open on this member, which is the limit; try another member", limit, noun)
}

func (l *streamingRPCLimiter) release() { l.openCount.Add(-1) }

// withShutdownCancel returns a context that also ends when the server shuts down.
func withShutdownCancel(ctx, shutdownCtx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(shutdownCtx, func() { cancel(raftfsm.ErrClosed) })
	return ctx, func() { stop(); cancel(nil) }
}

// keepAlive calls send at an interval until stop is called. The context ends if send fails.
func keepAlive(ctx context.Context, interval time.Duration, send func() error) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var sender sync.WaitGroup
	sender.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(interval):
				if send() != nil {
					cancel() // the client is gone
				}
			}
		}
	})
	return ctx, func() {
		cancel()
		sender.Wait()
	}
}

// finalStreamError returns the error that ends a streaming RPC. If ctx was cancelled, its cause,
// such as a revoked token, replaces err.
func finalStreamError(ctx context.Context, mapper rpcerr.Mapper, err error) error {
	if cause := context.Cause(ctx); err != nil && cause != nil {
		err = cause
	}
	return mapper.Map(err)
}

// withStreamDeadlines clears the read deadline of streaming RPCs, which may run indefinitely.
func withStreamDeadlines(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if route.FromContext(r.Context()).Kind != route.ServerStream {
			next.ServeHTTP(w, r)
			return
		}
		w.Header().Set("X-Accel-Buffering", "no") // stops nginx from buffering the messages
		r.Body = streamRequestBody{r.Body, http.NewResponseController(w)}
		next.ServeHTTP(w, r)
	})
}

// streamRequestBody is the request body of a streaming RPC. It clears the connection's read
// deadline when the body has been read. Otherwise the deadline would end the RPC, because net/http
// keeps reading to detect a disconnect.
type streamRequestBody struct {
	io.ReadCloser
	responseController *http.ResponseController
}

func (b streamRequestBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		if err := b.responseController.SetReadDeadline(time.Time{}); err != nil {
			return n, err
		}
	}
	return n, err
}

// sendMessage sends one message of a streaming RPC, unless the caller has lost its permission.
func sendMessage[M any](ctx context.Context, stream *connect.ServerStream[M], m *M) error {
	if err := auth.CallerOf(ctx).Recheck(); err != nil {
		return err
	}
	if err := stream.Send(m); err != nil {
		return connect.NewError(connect.CodeCanceled, err) // the client has disconnected, or stopped reading
	}
	return nil
}
