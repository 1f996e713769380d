package server

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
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
)

// Watch answers a question whenever its answer has changed. A consumer that is
// slower than that gets the latest answer, marked with a gap.
func (s *Server) Watch(ctx context.Context, req *connect.Request[dmtv1.WatchRequest], stream *connect.ServerStream[dmtv1.WatchResponse]) error {
	w, err := s.newWatch(req.Msg)
	if err != nil {
		return s.errs.Map(err)
	}
	if err := s.watches.acquire(maxWatches, "watches"); err != nil {
		return err
	}
	defer s.watches.release()
	ctx, cancel := s.untilShutdown(ctx)
	defer cancel()
	w.send = func(m *dmtv1.WatchResponse) error { return sendWithin(ctx, stream, m) }
	return s.streamError(ctx, w.run(ctx))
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
