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
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxWatches bounds the watches of one member. Each asks its question up to
	// ten times a second.
	maxWatches = 1000

	// aliveEvery is the longest silence of a watch. Clients take three times as
	// long for the death of the member, see client.Watch.
	aliveEvery = 5 * time.Second

	// renewEvery is how long a watch relies on nothing having been counted: what
	// expires, is deleted or leaves a window that moves shows this late.
	renewEvery = 10 * time.Second

	// sendFor is how long a consumer may take nothing before it is cut off.
	sendFor = 30 * time.Second
)

// openStreams counts streams of one kind that are open.
type openStreams struct{ open atomic.Int64 }

// enter refuses the one that is one too many.
func (o *openStreams) enter(most int64, what string) error {
	if o.open.Add(1) <= most {
		return nil
	}
	o.leave()
	// Without a time to wait: another member may have room now.
	return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooMany, "", fmt.Sprint(most)), "%d %s are open on this member; ask another one", most, what)
}

func (o *openStreams) leave() { o.open.Add(-1) }

// Watch answers a question whenever its answer has changed. A consumer that is
// slower than that gets the latest answer, marked with a gap.
func (s *Server) Watch(ctx context.Context, req *connect.Request[dmtv1.WatchRequest], stream *connect.ServerStream[dmtv1.WatchResponse]) error {
	w, err := s.newWatch(req.Msg)
	if err != nil {
		return s.connectError(err)
	}
	if err := s.watches.enter(maxWatches, "watches"); err != nil {
		return err
	}
	defer s.watches.leave()
	ctx, cancel := s.untilEnding(ctx)
	defer cancel()
	w.send = func(m *dmtv1.WatchResponse) error { return sendWithin(ctx, stream, m) }
	return s.endOf(ctx, w.run(ctx))
}

// untilEnding returns a context for what goes on until the caller leaves: it ends
// with the server too.
func (s *Server) untilEnding(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(s.ending, func() { cancel(raftfsm.ErrClosed) })
	return ctx, func() { stop(); cancel(nil) }
}

// endOf returns the error that a stream ends with. If its context was ended, that is the
// reason, such as a token that was revoked.
func (s *Server) endOf(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && cause != nil {
		err = cause
	}
	return s.connectError(err)
}

// watch is one question that is asked again and again.
type watch struct {
	server   *Server
	question *dmtv1.QueryRequest
	metric   window.Metric // empty when the question is about several
	every    time.Duration
	after    uint64 // nothing older is answered
	known    bool   // the consumer has the answer of after, and its window stands still

	send func(*dmtv1.WatchResponse) error

	answer *dmtv1.QueryResponse // the last one
	seen   uint64               // all that was counted up to here is in it
	asked  time.Time            // when that was
	sent   time.Time            // when the last message was
	gap    bool                 // before the next answer
}

func (s *Server) newWatch(m *dmtv1.WatchRequest) (*watch, error) {
	w := &watch{server: s, question: m.GetQuery(), after: m.GetAfterIndex()}
	if w.question == nil {
		return nil, &window.InputError{Field: "query", Reason: window.ReasonEmpty, Message: "what is to be watched?"}
	}
	q, err := api.QueryFromProto(w.question, s.node.Now())
	if err != nil {
		return nil, err
	}
	if w.every, err = api.WatchEvery(m.GetEvery()); err != nil {
		return nil, err
	}
	_, moving := q.Span.Relative()
	selector, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		return nil, err
	}
	if metric, one := selector.Metric(); one {
		w.metric = metric
	}
	w.known = w.after > 0 && !moving
	w.gap = w.after > 0
	return w, nil
}

// run asks until ctx ends.
func (w *watch) run(ctx context.Context) error {
	tick := time.NewTicker(min(w.every, aliveEvery))
	defer tick.Stop()
	for {
		if err := w.look(ctx); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// look asks if the answer may be another one, and sends it if it is.
func (w *watch) look(ctx context.Context) error {
	changed, err := w.server.node.Store().ChangedAt(w.metric)
	if err != nil {
		return err
	}
	since := time.Since(w.asked)
	if w.asked.IsZero() || since >= renewEvery || changed > w.seen && since >= w.every-w.every/10 {
		if err := w.ask(ctx, changed); err != nil {
			return err
		}
	}
	if time.Since(w.sent) >= aliveEvery {
		return w.deliver(&dmtv1.WatchResponse{})
	}
	return nil
}

// ask asks the question. Everything counted up to changed will be in the answer.
func (w *watch) ask(ctx context.Context, changed uint64) error {
	w.asked = time.Now()
	res, err := w.server.Query(ctx, connect.NewRequest(w.question))
	switch {
	case connect.CodeOf(err) == connect.CodeNotFound:
		w.seen = changed
		return nil // a metric may still come
	case err != nil:
		return err
	case res.Msg.GetAppliedIndex() < w.after:
		return nil // this member is behind the one that answered before
	}
	same := false
	if w.answer != nil {
		same = api.SameAnswer(w.answer, res.Msg)
	} else if w.known {
		// Asked anew: the question waited until this member had everything, and
		// what came meanwhile is in the answer.
		if changed, err = w.server.node.Store().ChangedAt(w.metric); err != nil {
			return err
		}
		same = changed <= w.after
	}
	w.answer, w.seen = res.Msg, changed
	if same {
		return nil
	}
	return w.deliver(&dmtv1.WatchResponse{Answer: res.Msg, Gap: w.gap})
}

// deliver sends a message. A consumer that lets it wait has a gap behind it.
func (w *watch) deliver(m *dmtv1.WatchResponse) error {
	began := time.Now()
	if err := w.send(m); err != nil {
		return err
	}
	w.sent = time.Now()
	if m.Answer != nil {
		w.gap = false
	}
	if w.sent.Sub(began) > w.every {
		w.gap = true
	}
	return nil
}

// streaming frees the methods that stream of the deadlines that every request
// has: they end when one side wants. Each message gets one of its own.
func streaming(next http.Handler) http.Handler {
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
		r.Body = question{r.Body, deadlines}
		next.ServeHTTP(w, r)
	})
}

// question is the body of a request for a stream. It has to arrive in time, and lifts the
// deadline when it has: net/http goes on reading, to see the client leave.
type question struct {
	io.ReadCloser
	deadlines *http.ResponseController
}

func (q question) Read(p []byte) (int, error) {
	n, err := q.ReadCloser.Read(p)
	if errors.Is(err, io.EOF) {
		if err := q.deadlines.SetReadDeadline(time.Time{}); err != nil {
			return n, err
		}
	}
	return n, err
}

// deadlinesKey is the context's key of the *http.ResponseController.
type deadlinesKey struct{}

// sendWithin sends one message of a stream, and fails when nobody takes it.
func sendWithin[M any](ctx context.Context, stream *connect.ServerStream[M], m *M) error {
	if err := callerOf(ctx).mayStill(); err != nil {
		return err
	}
	deadlines, ok := ctx.Value(deadlinesKey{}).(*http.ResponseController)
	if !ok {
		return stream.Send(m)
	}
	if err := deadlines.SetWriteDeadline(time.Now().Add(sendFor)); err != nil {
		return err
	}
	if err := stream.Send(m); err != nil {
		return connect.NewError(connect.CodeCanceled, err) // nobody is left to tell
	}
	return deadlines.SetWriteDeadline(time.Time{})
}
