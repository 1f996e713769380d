package server

import (
	"context"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxAnswers bounds the answers that one member sends while it makes them. Each
// holds some 8 MiB, and the state of its moment, while its reader is slow.
const maxAnswers = 200

// QueryStream is Query, but sends the answer while it is made. Once something was
// sent, an error ends the answer: the caller sees that it has no end.
func (s *Server) QueryStream(ctx context.Context, req *connect.Request[dmtv1.QueryRequest], stream *connect.ServerStream[dmtv1.QueryStreamResponse]) error {
	began, now := time.Now(), s.node.Now()
	q, err := api.QueryFromProto(req.Msg, now)
	if err != nil {
		return s.errs.connectError(err)
	}
	if err := s.answers.enter(maxAnswers, "answers"); err != nil {
		return err
	}
	defer s.answers.leave()
	a := &sentAnswer{send: func(m *dmtv1.QueryStreamResponse) error { return sendWithin(ctx, stream, m) }}
	var cut error
	_, err = hold(ctx, s.forwarder, false, func(ctx context.Context) (struct{}, error) {
		checked, err := checkQuery(s, q, now)
		if err != nil {
			return struct{}{}, err
		}
		a.estimates = checked.Estimates()
		if err = s.node.QueryStream(ctx, checked, a.part); a.begun {
			cut, err = err, nil // what was sent cannot be taken back: no other try
		}
		return struct{}{}, err
	})
	if err == nil {
		err = cut
	}
	if err != nil {
		return s.endOf(ctx, err)
	}
	s.meters.query(q.Read, a.merged, time.Since(began))
	return a.send(api.EndToProto(a.results))
}

// sentAnswer is an answer on its way.
type sentAnswer struct {
	estimates int // numbers of each result
	send      func(*dmtv1.QueryStreamResponse) error

	begun           bool
	results, merged int
}

func (a *sentAnswer) part(part window.Answer) error {
	a.begun, a.merged = true, part.BucketsMerged
	a.results += len(part.Results)
	return api.PartToProto(part, a.estimates, a.send)
}
