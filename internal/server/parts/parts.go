// Package parts serves a cluster's part of the reads of a gateway, and has the encoding that both sides
// share. ../gateway/DESIGN.md explains the protocol.
package parts

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Service reads the local state for a gateway. It is safe for concurrent use.
type Service struct {
	Node    *raftfsm.Node
	Reader  *query.Reader
	Observe query.Observer
}

// Begin waits for the requested consistency, and describes the cluster and the caller's token.
func (s *Service) Begin(ctx context.Context, req *dmtv1.BeginRequest) (*dmtv1.BeginResponse, error) {
	notice, err := s.catchUp(ctx, req)
	if err != nil {
		return nil, err
	}
	store, caller := s.Node.Store(), auth.CallerOf(ctx)
	tiers, cutoffs, _, err := store.Retention(nil)
	if err != nil {
		return nil, err
	}
	cluster, _ := store.Cluster() // Retention has succeeded, so it exists
	res := &dmtv1.BeginResponse{
		ClusterId: cluster.ID, Precision: uint32(cluster.Precision), Tiers: tiers.String(), Retained: new(dmtv1.Grid), StaleNotice: notice,
		HasTokens: len(store.Tokens()) > 0, Limited: caller.Scoped, MetricPatterns: caller.MetricPatterns,
	}
	res.AppliedIndex, _ = store.Applied()
	for _, c := range cutoffs {
		res.Retained.NodeCutoffs = append(res.Retained.NodeCutoffs, c.Node)
		res.Retained.FleetCutoffs = append(res.Retained.FleetCutoffs, c.Fleet)
	}
	if res.Spellings, err = s.visibleSpellings(ctx); err != nil {
		return nil, err
	}
	return res, caller.Recheck()
}

func (s *Service) catchUp(ctx context.Context, req *dmtv1.BeginRequest) (notice string, err error) {
	if deadline, ok := ctx.Deadline(); ok { // respond with the cause before the gateway gives up
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)*3/4)
		defer cancel()
	}
	if req.GetMayBeStale() {
		zone, err := api.LoadZone(req.GetTz())
		if err != nil {
			zone = time.UTC // the gateway may know more zones, and the notice states its offset
		}
		return s.Reader.CatchUp(ctx, "", zone)
	}
	var f query.Freshness
	if f.Level, f.MaxStaleness, err = api.ReadFromProto(req.GetRead(), req.GetMaxStaleness()); err != nil {
		return "", err
	}
	if err = s.Reader.Await(ctx, f); errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: no majority confirmed the read in time", raftfsm.ErrNoLeader)
	}
	return "", err
}

func (s *Service) visibleSpellings(ctx context.Context) (map[string]*dmtv1.Texts, error) {
	store, visible := s.Node.Store(), make(map[string]*dmtv1.Texts)
	all := store.Spellings()
	isHidden := func(string) bool { return false }
	if len(all) > 0 && auth.CallerOf(ctx).Scoped {
		labels, err := store.LabelNames(ctx, storage.Filter{})
		if err != nil {
			return nil, err
		}
		names, err := store.Names(ctx, storage.Filter{})
		if err != nil {
			return nil, err
		}
		isHidden = func(name string) bool {
			_, isMetric := names[name]
			return !isMetric && !slices.Contains(labels, name) && !slices.Contains(labels, window.ResourcePrefix+name)
		}
	}
	for old, names := range all {
		if names = slices.DeleteFunc(names, isHidden); len(names) > 0 {
			visible[old] = &dmtv1.Texts{Texts: names}
		}
	}
	return visible, nil
}

// Read sends the response to a request in messages. It sends nothing before it has declared its memory.
func (s *Service) Read(ctx context.Context, req *dmtv1.ReadRequest, send func(*dmtv1.ReadResponse) error) error {
	ctx, err := s.prepare(ctx, req)
	if err != nil {
		return err
	}
	w := &responseWriter{send: send, head: new(dmtv1.ReadHead), end: new(dmtv1.ReadEnd)}
	w.head.AppliedIndex, _ = s.Node.Store().Applied()
	if req.GetQuery() != nil {
		err = s.readQuery(ctx, req, w)
	} else if req.GetKind() == dmtv1.ReadRequest_METRICS {
		err = s.listMetrics(ctx, req, w)
	} else {
		err = s.list(ctx, req, w)
	}
	if err != nil {
		return err
	}
	return w.finish()
}

// prepare checks that this member can continue the read that Begin has started, and applies its grid.
func (s *Service) prepare(ctx context.Context, req *dmtv1.ReadRequest) (context.Context, error) {
	cluster, ok := s.Node.Store().Cluster()
	if !ok {
		return nil, rpcerr.ErrNotLeader
	}
	if cluster.ID != req.GetClusterId() {
		return nil, api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonClusterID, "cluster_id", cluster.ID),
			"this member belongs to the cluster %s, and not to %.64s", cluster.ID, req.GetClusterId())
	}
	grid := GridFromProto(req.GetGrid())
	if err := grid.Check(cluster.Tiers); err != nil {
		return nil, err
	}
	if p := req.GetPrecision(); p < sketch.MinPrecision || p > sketch.MaxPrecision {
		return nil, &window.InputError{Field: "precision", Reason: window.ReasonRange, Message: "is not a precision of sketches"}
	}
	fresh := query.Stale
	if applied, _ := s.Node.Store().Applied(); applied < req.GetMinIndex() {
		fresh.Level = window.Linearizable
	}
	return federation.WithGrid(ctx, grid), s.Reader.Await(ctx, fresh)
}

// notesOn returns the problems of the senders of some metric names, and their exclusions.
func (s *Service) notesOn(ctx context.Context, withExclusions bool, names ...string) map[string]*dmtv1.NameNotes {
	notes := make(map[string]*dmtv1.NameNotes)
	for _, name := range names {
		if name == "" { // it would stand for all names
			continue
		}
		n := &dmtv1.NameNotes{Warnings: s.Reader.Warnings(ctx, name), Explanation: s.Reader.ExplainUnknown(ctx, name)}
		// After an error, the read itself fails too.
		if values, _ := s.Node.Store().LabelValues(ctx, storage.Filter{Names: []string{name}}, api.ClusterLabel); len(values) > 0 {
			n.Warnings = append(n.Warnings, name+" has a stored label "+api.ClusterLabel+", which a gateway replaces by the cluster's name: "+
				"query the cluster itself to use it, or rename it in the sender")
		}
		if withExclusions {
			for _, q := range s.Node.Store().Exclusions(name) {
				m := &dmtv1.QuarantineInfo{Metric: q.Metric, Nodes: q.Nodes, Release: q.Release}
				m.From, m.To = api.OpenSpanToProto(q.Span)
				n.Exclusions = append(n.Exclusions, m)
			}
		}
		if len(n.Warnings)+len(n.Explanation)+len(n.Exclusions) > 0 {
			notes[name] = n
		}
	}
	return notes
}

// readQuery serves the kinds of read that have a query.
func (s *Service) readQuery(ctx context.Context, req *dmtv1.ReadRequest, w *responseWriter) error {
	store, now := s.Node.Store(), s.Node.Now()
	cluster, _ := store.Cluster() // prepare has found it
	q, err := api.QueryFromProto(req.GetQuery(), now)
	if err == nil {
		q, err = q.Check(now, cluster.Tiers.Base())
	}
	if err != nil {
		return err
	}
	if req.GetKind() == dmtv1.ReadRequest_KNOWN_NODES {
		for i, pattern := range store.NodePatterns(ctx, window.AutoNodes, q.Nodes) {
			if pattern != q.Nodes[i] {
				w.add(&dmtv1.Row{Node: q.Nodes[i]})
			}
		}
		return nil
	}
	unmatched, err := store.UnmatchedNodes(ctx, q)
	if err != nil {
		return err
	}
	w.head.Unmatched, w.head.Notes = api.NodeMatchesToProto(unmatched), s.notesOn(ctx, false, q.Metric.Name())
	switch req.GetKind() {
	case dmtv1.ReadRequest_UNMATCHED:
	case dmtv1.ReadRequest_PARTIALS:
		err = s.readPartials(ctx, req, q, w)
	case dmtv1.ReadRequest_SKETCHES:
		w.end.AppliedIndex, err = store.Sketches(ctx, q, func(rows []storage.Row) error {
			for _, r := range rows {
				w.add(&dmtv1.Row{Text: string(r.Metric), Node: r.Node, From: r.Bucket.Start, To: r.Bucket.End(), Sketch: r.Sketch})
			}
			return w.flush()
		})
	case dmtv1.ReadRequest_NODES:
		var nodes []storage.NodeInfo
		nodes, w.end.AppliedIndex, err = store.Nodes(ctx, q.Metric)
		addRows(w, nodes, func(n storage.NodeInfo) *dmtv1.Row {
			return &dmtv1.Row{Node: n.Node, From: n.Span.From, To: n.Span.To, Count: n.Count, Buckets: n.Buckets}
		})
	default:
		err = unknownKindError(req)
	}
	if errors.Is(err, window.ErrUnknownMetric) {
		w.head.Unknown, err = unknownSubject(err), nil
	}
	return err
}

// unknownSubject returns the text of a window.ErrUnknownMetric without that of the sentinel.
func unknownSubject(err error) string {
	return strings.TrimSuffix(err.Error(), ": "+window.ErrUnknownMetric.Error())
}

func unknownKindError(req *dmtv1.ReadRequest) error {
	return api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonMemberTooOld, "kind", ""), "this member has no read of the kind %v", req.GetKind())
}

func (s *Service) readPartials(ctx context.Context, req *dmtv1.ReadRequest, q window.Query, w *responseWriter) error {
	f, _, err := filterFromProto(req.GetFilter())
	if err != nil {
		return err
	}
	began, m := time.Now(), req.GetPartials()
	if len(m.GetWindows()) > maxWindows {
		return &window.InputError{Field: "windows", Reason: window.ReasonTooMany, Message: fmt.Sprintf("at most %d are allowed", maxWindows)}
	}
	listed := storage.WindowsQuery{Name: q.Metric.Name(), Labels: f.Labels, Windows: lists.Map(m.GetWindows(), SpanFromProto), Query: q}
	o := federation.Options{
		Precision: int(req.GetPrecision()), CountsOnly: m.GetCountsOnly(), Numbers: m.GetNumbers(), InnerWindows: m.GetInnerWindows(),
		Gaps: m.GetGaps(), AllTime: SpanFromProto(m.GetAllTime()), Suspects: m.GetSuspects(), ByMetric: m.GetByMetric(),
	}
	merged := 0
	err = s.Node.Store().QueryPartials(ctx, listed, o, func(p federation.Part) error {
		if h := p.Head; h != nil {
			head := headToProto(h)
			head.Unmatched, head.Notes = w.head.Unmatched, w.head.Notes
			if h.Unknown != nil {
				head.Unknown = unknownSubject(h.Unknown)
			}
			w.head, merged = head, h.RowsMerged
		}
		if e := p.End; e != nil {
			w.end = &dmtv1.ReadEnd{RowsMerged: uint64(e.RowsMerged), Warnings: e.Warnings, Absence: absenceToProto(e.Absence)}
			merged += e.RowsMerged
		}
		addRows(w, p.Partials, partialToProto)
		for _, gap := range p.Gaps {
			w.addGap(partialToProto(gap))
		}
		return w.err
	})
	if err == nil {
		s.Observe(window.Stale, merged, time.Since(began))
	}
	return err
}

// maxWindows limits the listed windows of a read. It exceeds the steps that PromQL allows a subquery.
const maxWindows = 1 << 18

func (s *Service) listMetrics(ctx context.Context, req *dmtv1.ReadRequest, w *responseWriter) (err error) {
	m := req.GetSearch()
	search := query.Search{Name: m.GetName(), Words: m.GetWords()}
	if m.GetSelector() != "" {
		sel, err := api.SelectorFromProto(m.GetSelector())
		if err != nil {
			return err
		}
		search.Selector = &sel
	}
	var list []query.MetricInfo
	var counts map[string]int
	if search.Name == "" && len(search.Words) == 0 && req.GetLimit() == 0 {
		list, w.head.AppliedIndex, err = s.Reader.Metrics(ctx, query.Stale, search.Selector)
	} else {
		list, counts, err = s.Reader.SearchMetrics(ctx, search, int(req.GetLimit()))
	}
	addRows(w, list, func(m query.MetricInfo) *dmtv1.Row {
		return &dmtv1.Row{Text: string(m.Metric), From: m.Span.From, To: m.Span.To, Count: m.Count, Nodes: uint32(m.Nodes), Buckets: m.Buckets}
	})
	for name, n := range counts {
		w.add(&dmtv1.Row{Labels: []string{name}, Count: uint64(n)})
	}
	return err
}

// list serves the kinds of read that have only a filter.
func (s *Service) list(ctx context.Context, req *dmtv1.ReadRequest, w *responseWriter) error {
	f, conditions, err := filterFromProto(req.GetFilter())
	if err != nil {
		return err
	}
	store, limit := s.Node.Store(), int(req.GetLimit())
	addTexts := func(texts []string, err error) error {
		addRows(w, texts, func(text string) *dmtv1.Row { return &dmtv1.Row{Text: text} })
		return err
	}
	switch req.GetKind() {
	case dmtv1.ReadRequest_NAMES:
		w.head.Notes = s.notesOn(ctx, !auth.CallerOf(ctx).Scoped, f.Names...)
		units, err := store.Names(ctx, f)
		addRows(w, slices.Collect(maps.Keys(units)), func(name string) *dmtv1.Row { return &dmtv1.Row{Text: name, Units: units[name]} })
		return err
	case dmtv1.ReadRequest_LABEL_NAMES:
		return addTexts(store.LabelNames(ctx, f))
	case dmtv1.ReadRequest_LABEL_VALUES:
		return addTexts(store.LabelValues(ctx, f, strings.Join(req.GetLabels(), "")))
	case dmtv1.ReadRequest_NODE_IDS:
		return addTexts(store.NodeIDs(ctx, f))
	case dmtv1.ReadRequest_SOME_NODE_IDS:
		return addTexts(store.SomeNodeIDs(ctx, f, limit))
	case dmtv1.ReadRequest_FIRST_SERIES:
		series, err := store.FirstSeries(ctx, f, limit)
		addRows(w, series, func(s storage.Series) *dmtv1.Row { return &dmtv1.Row{Text: string(s.Metric), Node: s.Node} })
		return err
	case dmtv1.ReadRequest_FIRST_VALUE:
		first, err := store.FirstValue(ctx, f)
		w.add(&dmtv1.Row{From: first})
		return err
	case dmtv1.ReadRequest_BUCKET_EDGES:
		return store.BucketEdges(ctx, f, func(s storage.Series, edges []float64) {
			w.add(&dmtv1.Row{Text: string(s.Metric), Node: s.Node, Edges: edges})
		})
	case dmtv1.ReadRequest_LIVE_GROUPS:
		groups, err := store.LiveGroups(ctx, f, req.GetLabels()[:min(len(req.GetLabels()), window.MaxMatchers)], req.GetByNode())
		addRows(w, groups, func(g storage.LiveGroup) *dmtv1.Row {
			return &dmtv1.Row{Labels: labelValues(g.Labels), Node: g.Node, Live: lists.Map(g.Spans, SpanToProto)}
		})
		return err
	case dmtv1.ReadRequest_LIVE_UNTIL:
		until, err := store.LiveUntil(ctx, f, clampTime(req.GetTime()))
		addRows(w, slices.Collect(maps.Keys(until)), func(node string) *dmtv1.Row { return &dmtv1.Row{Node: node, To: until[node]} })
		return err
	case dmtv1.ReadRequest_LAGGING_SENDER:
		cluster, _ := store.Cluster() // prepare has found it
		q := promql.LagQuery{Name: strings.Join(f.Names, ""), Conditions: conditions, Span: f.Span, ByJob: len(req.GetLabels()) > 0}
		lag, err := promql.FindLag(ctx, store, cluster.Tiers, q)
		if lag.Node != "" {
			w.add(&dmtv1.Row{Node: lag.Node, To: lag.Until, Count: uint64(lag.IntervalSeconds)})
		}
		return err
	}
	return unknownKindError(req)
}
