package client

import (
	"context"
	"errors"
	"fmt"

	"connectrpc.com/connect"
)

var errNoFinalMessage = errors.New("the response stream ended without its final message")

// responseStream is the response to a server-streaming RPC, with its first message already
// received.
type responseStream[M any] struct {
	member       *member
	stream       *connect.ServerStreamForClient[M]
	cancel       context.CancelFunc // aborts the RPC
	firstMessage *M
}

// openStream starts a streaming RPC and waits for its first message. attemptCtx bounds only that
// wait; the stream itself lasts until ctx ends.
func openStream[Q, M any](ctx, attemptCtx context.Context, m *member, method func(*member, context.Context, *Q) (*connect.ServerStreamForClient[M], error), request *Q) (*responseStream[M], error) {
	// A stream cannot be retried once it has begun, so it may pause for as long as a whole call.
	info, _ := attemptFor(attemptCtx, request)
	info.BodyLimit = callTimeout

	ctx, cancel := context.WithCancel(context.WithValue(ctx, attemptKey{}, info))
	r := &responseStream[M]{member: m, cancel: cancel}
	inTime := context.AfterFunc(attemptCtx, cancel)
	var err error
	if r.stream, err = method(m, ctx, request); err == nil {
		r.firstMessage, err = r.next()
	}
	if !inTime() {
		err = connect.NewError(connect.CodeDeadlineExceeded, context.Cause(attemptCtx))
	}
	if err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// next returns the next message. It fails if no bytes arrive for callTimeout.
func (r *responseStream[M]) next() (*M, error) {
	if r.stream.Receive() {
		return r.stream.Msg(), nil
	}
	if err := r.stream.Err(); err != nil {
		return nil, err
	}
	return nil, errNoFinalMessage
}

func (r *responseStream[M]) close() {
	r.cancel()
	if r.stream != nil {
		_ = r.stream.Close() // the RPC is already cancelled or complete
	}
}

// truncatedStreamError returns the error for a response stream that ended early. receivedSoFar is a
// phrase for the message, such as "3 results".
func truncatedStreamError(ctx context.Context, receivedSoFar string, err error) error {
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return context.Cause(ctx)
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	// the member reported a problem of its own, such as a corrupt record
	case connect.IsWireError(err) && isMemberSpecificError(err):
		return rpcErrorToClientError(err)
	}
	return fmt.Errorf("%w: the response stream ended early, after %s: %w", ErrUnavailable, receivedSoFar, err)
}
