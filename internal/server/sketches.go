package server

import (
	"context"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Sketches sends what this member has stored, after the gate that the read level asks
// for. Once something was sent, an error ends the answer: the caller sees that it has no
// end.
func (s *Server) Sketches(ctx context.Context, req *connect.Request[dmtv1.SketchesRequest], stream *connect.ServerStream[dmtv1.SketchesResponse]) error {
	now := s.node.Now()
	q, err := api.SketchesFromProto(req.Msg, now)
	if err != nil {
		return s.errs.connectError(err)
	}
	if err := s.answers.enter(maxAnswers, "answers"); err != nil {
		return err
	}
	defer s.answers.leave()
	send := func(m *dmtv1.SketchesResponse) error { return sendWithin(ctx, stream, m) }
	var cut error
	index, err := hold(ctx, s.forwarder, false, func(ctx context.Context) (uint64, error) {
		checked, err := checkQuery(s, q, now)
		if err != nil {
			return 0, err
		}
		begun := false
		index, err := s.node.Sketches(ctx, checked, func(rows []storage.Row) error {
			begun = true
			return send(&dmtv1.SketchesResponse{Sketches: sketchesToProto(rows)})
		})
		if begun {
			cut, err = err, nil // what was sent cannot be taken back: no other try
		}
		return index, err
	})
	if err == nil {
		err = cut
	}
	if err != nil {
		return s.endOf(ctx, err)
	}
	return send(&dmtv1.SketchesResponse{AppliedIndex: index})
}

func sketchesToProto(rows []storage.Row) []*dmtv1.BucketSketch {
	sketches := make([]*dmtv1.BucketSketch, len(rows))
	for i, r := range rows {
		sketches[i] = &dmtv1.BucketSketch{
			Metric: string(r.Metric), Node: r.Node, Start: r.Bucket.Start, WidthS: uint32(r.Bucket.Width), Sketch: r.Sketch,
		}
	}
	return sketches
}
