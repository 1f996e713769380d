package gateway

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/senders"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// callEach begins a session in all clusters, and then calls a Tracker RPC in each.
func callEach[Q, R any](
	ctx context.Context,
	s *session,
	f query.Freshness,
	req *Q,
	method func(dmtv1connect.TrackerClient, context.Context, *Q) (*R, error),
	visit func(name string, res *R),
) error {
	if err := s.beginOnce(ctx, nil, f); err != nil {
		return err
	}

	responses := make([]*R, len(s.participants))
	errs := inParallel(s.participants, func(p *participant) error {
		timeout := timeoutWithin(ctx, s.gateway.cfg.Timeout)
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		silence := &silenceTimer{cancel: cancel}
		silence.start(timeout)
		defer silence.stop()

		res, err := hedge(ctx, p.cluster, timeout, nil, func(ctx context.Context, m *member) (*R, error) {
			return method(dmtv1connect.NewTrackerClient(timedTransport{m.transport, silence}, m.url.String(), responseLimit), ctx, req)
		})
		responses[slices.Index(s.participants, p)] = res
		return err
	})
	if err := joinFailures(errs...); err != nil {
		return err
	}

	for i, p := range s.participants {
		visit(p.name, responses[i])
	}
	return nil
}

// Quarantines lists the rules of all clusters.
func (g *Clusters) Quarantines(ctx context.Context, req *dmtv1.QuarantinesRequest) (*dmtv1.QuarantinesResponse, error) {
	level, maxStaleness, err := api.ReadFromProto(req.GetRead(), req.GetMaxStaleness())
	if err != nil {
		return nil, g.cfg.Errors.Map(err)
	}
	f := query.Freshness{Level: level, MaxStaleness: maxStaleness}

	s := g.newSession(ctx, query.Request{Partial: req.GetPartial()})

	all := new(dmtv1.QuarantinesResponse)
	err = callEach(ctx, s, f, req, dmtv1connect.TrackerClient.Quarantines, func(name string, res *dmtv1.QuarantinesResponse) {
		for _, q := range res.GetQuarantines() {
			q.Cluster = &name
			q.Metric = match.FromStored(q.GetMetric()) // a member of 0.11.0 lists that form
		}
		all.Quarantines = append(all.Quarantines, res.GetQuarantines()...)
		all.AppliedIndex += res.GetAppliedIndex()
	})
	if err != nil {
		return nil, g.cfg.Errors.Map(err)
	}

	all.MissingClusters = api.StringsToProto(s.notices.MissingClusters)
	return all, nil
}

// Senders lists the outcomes of points, summed over the clusters.
func (g *Clusters) Senders(ctx context.Context, req *dmtv1.SendersRequest) (*dmtv1.SendersResponse, error) {
	res, err := g.ListSenders(ctx, req)
	if err != nil {
		return nil, g.cfg.Errors.Map(err)
	}
	return res, nil
}

// ListSenders implements Senders. The ID of each member begins with the name of its cluster.
func (g *Clusters) ListSenders(ctx context.Context, req *dmtv1.SendersRequest) (*dmtv1.SendersResponse, error) {
	if err := senders.CheckSearch(req); err != nil {
		return nil, err
	}
	s := g.newSession(ctx, query.Request{Partial: req.GetPartial()})

	all := &dmtv1.SendersResponse{UnsearchableRows: new(uint32)}
	err := callEach(ctx, s, query.Stale, req, dmtv1connect.TrackerClient.Senders, func(name string, res *dmtv1.SendersResponse) {
		for _, m := range res.GetMembers() {
			m.Id = name + "/" + m.GetId()
		}
		all.Members = append(all.Members, res.GetMembers()...)
		all.Outcomes = append(all.Outcomes, res.GetOutcomes()...)
		*all.UnsearchableRows += res.GetUnsearchableRows()
	})

	all.Outcomes = senders.Merge(all.Outcomes)
	all.MissingClusters = api.StringsToProto(s.notices.MissingClusters)
	return all, err
}

const (
	// sharedWithin is how recently a series must have been live in two clusters. A shorter time misses slow
	// senders, and a longer one reports a sender for longer after it has moved.
	sharedWithin = 5 * time.Minute

	maxSharedSeries = 1000

	// The series of up to maxSharedNodes nodes are compared, and up to maxComparedSeries of each cluster.
	maxSharedNodes    = 5000
	maxComparedSeries = 100_000
)

// SharedSeries lists the series that were recently live in several clusters.
func (g *Clusters) SharedSeries(ctx context.Context, _ *dmtv1.SharedSeriesRequest) (*dmtv1.SharedSeriesResponse, error) {
	res, err := querymem.Run(ctx, func(ctx context.Context) (*dmtv1.SharedSeriesResponse, error) {
		return g.newSession(ctx, query.Request{}).findSharedSeries(ctx)
	})
	if err != nil {
		return nil, g.cfg.Errors.Map(err)
	}
	return res, nil
}

func (s *session) findSharedSeries(ctx context.Context) (*dmtv1.SharedSeriesResponse, error) {
	if err := s.beginOnce(ctx, nil, query.Freshness{}); err != nil {
		return nil, err
	}
	since := s.Now().Add(-sharedWithin).Unix()
	f := storage.Filter{Span: window.Span{From: since, To: window.MaxTime}}
	res := &dmtv1.SharedSeriesResponse{Since: api.TimeToProto(since)}

	// Only a shared node can have a shared series, and there are far fewer nodes to list.
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_NODE_IDS}
	clustersOfNode := make(map[string]int)
	err := s.list(ctx, f, req, func(_ *stream, r *dmtv1.Row) {
		clustersOfNode[r.GetText()]++
	})
	maps.DeleteFunc(clustersOfNode, func(_ string, n int) bool {
		return n < 2
	})
	if err != nil || len(clustersOfNode) == 0 {
		return res, err
	}

	nodes := slices.Sorted(maps.Keys(clustersOfNode))
	if len(nodes) > maxSharedNodes {
		nodes = nodes[:maxSharedNodes]
		res.Truncated = true
	}
	f.Labels = []storage.LabelCondition{match.In(match.Node, nodes...)}

	req = &dmtv1.ReadRequest{
		Kind:  dmtv1.ReadRequest_FIRST_SERIES,
		Limit: maxComparedSeries,
	}
	clustersOf := make(map[storage.Series][]string)
	listed := make(map[string]int) // the number of series, by cluster
	err = s.list(ctx, f, req, func(st *stream, r *dmtv1.Row) {
		series := seriesOf(r)
		clustersOf[series] = append(clustersOf[series], st.name)
		listed[st.name]++
	})
	for _, n := range listed {
		if n == maxComparedSeries {
			res.Truncated = true
		}
	}

	maps.DeleteFunc(clustersOf, func(_ storage.Series, names []string) bool {
		return len(names) < 2
	})
	shared := slices.SortedFunc(maps.Keys(clustersOf), compareSeries)
	if len(shared) > maxSharedSeries {
		shared = shared[:maxSharedSeries]
		res.Truncated = true
	}

	res.Series = lists.Map(shared, func(series storage.Series) *dmtv1.SharedSeries {
		return &dmtv1.SharedSeries{
			Metric:   string(series.Metric),
			Node:     series.Node,
			Clusters: clustersOf[series],
		}
	})
	return res, err
}
