package server

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Query answers from this member's own state, after the gate that the read
// level asks for.
func (s *Server) Query(ctx context.Context, req *connect.Request[dmtv1.QueryRequest]) (*connect.Response[dmtv1.QueryResponse], error) {
	began, now := time.Now(), s.node.Now()
	q, err := api.QueryFromProto(req.Msg, now)
	if err != nil {
		return nil, s.errs.connectError(err)
	}
	return read(ctx, s, func(ctx context.Context) (*dmtv1.QueryResponse, error) {
		checked, err := checkQuery(s, q, now)
		if err != nil {
			return nil, err
		}
		answer, err := s.node.Query(ctx, checked)
		if err != nil {
			return nil, err
		}
		s.meters.query(checked.Read, answer.BucketsMerged, time.Since(began))
		return api.AnswerToProto(answer), nil
	})
}

// checkQuery checks a question against what this member has stored. See window.Query.Check.
func checkQuery[Q any](s *Server, q interface {
	Check(now time.Time, base window.Width) (Q, error)
}, now time.Time) (Q, error) {
	lim, err := s.ingester.bounds()
	if err != nil {
		var none Q
		return none, err
	}
	return q.Check(now, lim.tiers.Base())
}

// Metrics lists what is measured.
func (s *Server) Metrics(ctx context.Context, req *connect.Request[dmtv1.MetricsRequest]) (*connect.Response[dmtv1.MetricsResponse], error) {
	level, staleness, err := api.ReadFromProto(req.Msg.GetRead(), req.Msg.GetMaxStaleness())
	if err != nil {
		return nil, s.errs.connectError(err)
	}
	list := s.node.Metrics
	if text := req.Msg.GetSelector(); text != "" {
		sel, err := api.SelectorFromProto(text)
		if err != nil {
			return nil, s.errs.connectError(err)
		}
		list = func(ctx context.Context, level window.Read) ([]storage.MetricInfo, uint64, error) {
			return s.node.MetricsOf(ctx, level, sel)
		}
	}
	return read(ctx, s, func(ctx context.Context) (*dmtv1.MetricsResponse, error) {
		if err := s.node.CheckAge(staleness); err != nil {
			return nil, err
		}
		infos, index, err := list(ctx, level)
		if err != nil {
			return nil, err
		}
		res := &dmtv1.MetricsResponse{AppliedIndex: index, Metrics: make([]*dmtv1.MetricInfo, len(infos))}
		for i, m := range infos {
			res.Metrics[i] = &dmtv1.MetricInfo{
				Metric: string(m.Metric), Count: m.Count, Nodes: int32(m.Nodes), Buckets: m.Buckets,
			}
			res.Metrics[i].First, res.Metrics[i].Last = api.SpanToProto(m.Span)
		}
		return res, nil
	})
}

// catchUpFor is how long a person waits for a leader. Most elections are over by then.
const catchUpFor = 3 * time.Second

// catchUp makes this member as fresh as read asks, for a page or a panel, whose questions
// can then be stale. If read is empty and no leader helps, what this member has is better
// than nothing: notice says how old that is.
func (s *Server) catchUp(ctx context.Context, read string, zone *time.Location) (notice string, err error) {
	level, err := window.ParseRead(read)
	if err != nil {
		return "", err
	}
	until := time.Now().Add(catchUpFor)
	if view := s.forwarder.Leader(); view.address == "" {
		until = view.since.Add(catchUpFor)
	}
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	behind := s.node.CatchUp(ctx, level)
	if err := callerOf(ctx).mayStill(); err != nil || behind == nil || read != "" {
		return "", cmp.Or(err, behind)
	}
	at := func(t time.Time) string { return t.In(zone).Format("2006-01-02 15:04:05 -0700") }
	why := "this member is behind its leader"
	if view := s.forwarder.Leader(); view.address == "" {
		why = "no leader since " + at(view.since)
	}
	return fmt.Sprintf("may be out of date: %s; %s has all values up to %s", why, s.node.ID(), at(time.UnixMilli(s.node.ClockMs()))), nil
}

// read runs a question here and holds it through an election. Questions are
// never forwarded: a follower asks the leader for an index only.
func read[Res any](ctx context.Context, s *Server, ask func(context.Context) (*Res, error)) (*connect.Response[Res], error) {
	res, err := hold(ctx, s.forwarder, false, func(ctx context.Context) (*connect.Response[Res], error) {
		res, err := ask(ctx)
		if err != nil {
			return nil, err
		}
		if err := callerOf(ctx).mayStill(); err != nil {
			return nil, err
		}
		return connect.NewResponse(res), nil
	})
	return res, s.errs.connectError(err)
}
