package gateway

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/server/parts"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The methods in this file implement query.Source and coverage.Store. Each unites the lists of the clusters.

// collect runs a read, and visits all its rows. It returns the closed read. awaits is as in storage.Filter.
func (s *session) collect(
	ctx context.Context,
	clusters []*participant,
	req *dmtv1.ReadRequest,
	awaits storage.AwaitFunc,
	visit func(*stream, *dmtv1.Row),
) (*fanOut, error) {
	f, err := s.readNeededNames(ctx, clusters, req, awaits)
	if err != nil {
		return nil, err
	}
	defer f.close()

	return f, f.eachRow(math.MaxInt, visit)
}

// readNeededNames is read for a listing that may omit names; see storage.AwaitFunc. Only this process can tell
// which names it needs. So the members first omit all that they would wait for, and the read is repeated if one
// of those is needed.
func (s *session) readNeededNames(ctx context.Context, clusters []*participant, req *dmtv1.ReadRequest, awaits storage.AwaitFunc) (*fanOut, error) {
	if awaits == nil {
		return s.read(ctx, clusters, req)
	}

	req.AwaitedNames = new(dmtv1.Texts)
	for {
		f, err := s.read(ctx, clusters, req)
		if err != nil {
			return nil, err
		}

		var needed []string
		for _, r := range f.omittedNames() {
			if awaits(storage.NameInRemoval{Name: r.GetText(), Units: r.GetUnits()}) {
				needed = append(needed, r.GetText())
			}
		}
		if len(needed) == 0 {
			return f, nil
		}

		f.close()
		req.AwaitedNames.Texts = append(req.AwaitedNames.Texts, needed...)
	}
}

func (f *fanOut) omittedNames() (rows []*dmtv1.Row) {
	for _, st := range f.streams {
		rows = append(rows, st.head.GetOmitted()...)
	}
	return rows
}

// list is collect for the clusters and series of a filter.
func (s *session) list(
	ctx context.Context,
	f storage.Filter,
	req *dmtv1.ReadRequest,
	visit func(*stream, *dmtv1.Row),
) (err error) {
	clusters, conditions := s.selected(f.Labels)
	f.Labels = conditions
	req.Filter, err = parts.FilterToProto(f)
	if err != nil {
		return err
	}

	_, err = s.collect(ctx, clusters, req, f.Awaits, visit)
	return err
}

func (s *session) listTexts(ctx context.Context, f storage.Filter, req *dmtv1.ReadRequest) ([]string, error) {
	var texts []string
	err := s.list(ctx, f, req, func(_ *stream, r *dmtv1.Row) {
		texts = append(texts, r.GetText())
	})
	return lists.SortedSet(texts), err
}

// namesResult holds the units by metric name.
type namesResult map[string][]string

// Names reuses the results for filters without conditions, which PromQL requests for every selector.
func (s *session) Names(ctx context.Context, f storage.Filter) (map[string][]string, error) {
	key := strings.Join(f.Names, ",")
	isPlain := len(f.Names) > 0 && len(f.Labels) == 0 && f.Span == window.Span{}

	s.mu.Lock()
	cached, isKnown := s.names[key]
	s.mu.Unlock()
	if isPlain && isKnown {
		return maps.Clone(cached), nil
	}

	clusters, conditions := s.selected(f.Labels)
	f.Labels = conditions
	filter, err := parts.FilterToProto(f)
	if err != nil {
		return nil, err
	}

	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_NAMES, Filter: filter, NewestDelete: true}
	names := make(namesResult)
	read, err := s.collect(ctx, clusters, req, f.Awaits, func(_ *stream, r *dmtv1.Row) {
		name := r.GetText()
		names[name] = lists.SortedSet(append(names[name], r.GetUnits()...))
	})
	if err != nil || !isPlain {
		return names, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, name := range f.Names {
		s.notes[name] = read.notesOn(name)
	}
	if len(read.omittedNames()) == 0 { // the next caller may need them
		s.names[key] = names
	}
	return maps.Clone(names), nil
}

func (s *session) ExpiredNames(ctx context.Context, span window.Span, awaits storage.AwaitFunc) (names []string, _ error) {
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_NAMES, Expired: true}
	err := s.list(ctx, storage.Filter{Span: span, Awaits: awaits}, req, func(_ *stream, r *dmtv1.Row) {
		if r.GetExpired() {
			names = append(names, r.GetText())
		}
	})
	return lists.SortedSet(names), err
}

// notesOn unites the notes of all clusters on a metric name.
func (f *fanOut) notesOn(name string) *dmtv1.NameNotes {
	all := new(dmtv1.NameNotes)
	for _, st := range f.streams {
		n := st.head.GetNotes()[name]
		for _, w := range n.GetWarnings() {
			all.Warnings = append(all.Warnings, "cluster "+st.name+": "+w)
		}
		all.Exclusions = append(all.Exclusions, n.GetExclusions()...)
		if keptFromOfNotes(n) > keptFromOfNotes(all) {
			all.KeptFrom = n.KeptFrom
		}
		if all.Explanation == "" && n.GetExplanation() != "" {
			all.Explanation = "in cluster " + st.name + ", " + n.GetExplanation()
		}
	}
	return all
}

func (s *session) knownNotes(name string) *dmtv1.NameNotes {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.notes[name]
}

// fetchNotes returns nil after an error, which the read of the metric itself then reports.
func (s *session) fetchNotes(ctx context.Context, name string) *dmtv1.NameNotes {
	if s.knownNotes(name) == nil {
		_, _ = s.Names(ctx, storage.Filter{Names: []string{name}}) // see above
	}
	return s.knownNotes(name)
}

func (s *session) Warnings(ctx context.Context, name string) []string {
	return s.fetchNotes(ctx, name).GetWarnings()
}

func (s *session) ExplainUnknown(ctx context.Context, name string) string {
	return s.fetchNotes(ctx, name).GetExplanation()
}

// KeptFromOf returns the latest cutoff of any cluster. Like Exclusions, it needs a call of Names.
func (s *session) KeptFromOf(name string) int64 { return keptFromOfNotes(s.knownNotes(name)) }

func keptFromOfNotes(n *dmtv1.NameNotes) int64 {
	if n == nil || n.KeptFrom == nil {
		return window.MinTime
	}
	return *n.KeptFrom
}

// Exclusions needs a call of Names with the name, which PromQL makes to resolve a selector.
func (s *session) Exclusions(_ context.Context, name string) ([]storage.Ruling, error) {
	return parts.ExclusionsFromProto(s.knownNotes(name).GetExclusions()...)
}

func (s *session) EachDelete(ctx context.Context, name string, span window.Span, visit func(storage.Deletion)) error {
	var decodeErr error
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_NAMES, Deletes: true}
	err := s.list(ctx, storage.Filter{Names: []string{name}, Span: span}, req, func(_ *stream, r *dmtv1.Row) {
		if r.GetDelete() == nil || decodeErr != nil {
			return
		}

		var list []storage.Ruling
		if list, decodeErr = parts.ExclusionsFromProto(r.GetDelete()); decodeErr == nil {
			visit(list[0].Deletion)
		}
	})
	return cmp.Or(err, decodeErr)
}

func (s *session) LabelNames(ctx context.Context, f storage.Filter) ([]string, error) {
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_LABEL_NAMES}
	names, err := s.listTexts(ctx, f, req)
	names = slices.DeleteFunc(names, func(name string) bool {
		return name == api.ClusterLabel
	})
	if err != nil || s.request.HidesClusterLabel {
		return names, err
	}

	// Metrics without labels have the cluster label too, so it depends on whether any metric matches.
	if len(names) == 0 {
		found, err := s.Names(ctx, f)
		if err != nil || len(found) == 0 {
			return nil, err
		}
	}
	return lists.SortedSet(append(names, api.ClusterLabel)), nil
}

func (s *session) LabelValues(ctx context.Context, f storage.Filter, label string) ([]string, error) {
	if label != api.ClusterLabel {
		return s.listTexts(ctx, f, &dmtv1.ReadRequest{
			Kind:   dmtv1.ReadRequest_LABEL_VALUES,
			Labels: []string{label},
		})
	}

	// The values are the clusters in which any metric matches.
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_NAMES}
	var values []string
	err := s.list(ctx, f, req, func(st *stream, _ *dmtv1.Row) {
		values = append(values, st.name)
	})
	return lists.SortedSet(values), err
}

func (s *session) NodeIDs(ctx context.Context, f storage.Filter) ([]string, error) {
	return s.listTexts(ctx, f, &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_NODE_IDS})
}

func (s *session) SomeNodeIDs(ctx context.Context, f storage.Filter, limit int) ([]string, error) {
	ids, err := s.listTexts(ctx, f, &dmtv1.ReadRequest{
		Kind:  dmtv1.ReadRequest_SOME_NODE_IDS,
		Limit: uint32(limit),
	})
	return ids[:min(len(ids), limit)], err
}

func seriesOf(r *dmtv1.Row) storage.Series {
	return storage.Series{
		Metric: window.Metric(r.GetText()),
		Node:   r.GetNode(),
	}
}

func compareSeries(a, b storage.Series) int {
	return cmp.Or(
		cmp.Compare(a.Metric, b.Metric),
		cmp.Compare(a.Node, b.Node),
	)
}

// FirstSeries adds api.ClusterLabel to each metric if f has a condition on it.
func (s *session) FirstSeries(ctx context.Context, f storage.Filter, limit int) ([]storage.Series, error) {
	showsCluster := slices.ContainsFunc(f.Labels, func(l storage.LabelCondition) bool {
		return l.Label() == api.ClusterLabel
	})
	req := &dmtv1.ReadRequest{
		Kind:  dmtv1.ReadRequest_FIRST_SERIES,
		Limit: uint32(limit),
	}

	var series []storage.Series
	err := s.list(ctx, f, req, func(st *stream, r *dmtv1.Row) {
		one := seriesOf(r)
		if showsCluster {
			one.Metric = withClusterLabel(one.Metric, st.name)
		}
		series = append(series, one)
	})

	slices.SortFunc(series, compareSeries)
	series = slices.Compact(series)
	return series[:min(len(series), limit)], err
}

func (s *session) FirstValue(ctx context.Context, f storage.Filter) (int64, error) {
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_FIRST_VALUE}
	first := window.MaxTime
	err := s.list(ctx, f, req, func(_ *stream, r *dmtv1.Row) {
		first = min(first, r.GetFrom())
	})
	return first, err
}

// BucketEdges adds api.ClusterLabel to each metric, unless the request hides it.
func (s *session) BucketEdges(ctx context.Context, f storage.Filter, fn func(storage.Series, []float64)) error {
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_BUCKET_EDGES}
	edges := make(map[storage.Series][]float64)
	err := s.list(ctx, f, req, func(st *stream, r *dmtv1.Row) {
		series := seriesOf(r)
		if !s.request.HidesClusterLabel {
			series.Metric = withClusterLabel(series.Metric, st.name)
		}
		edges[series] = layout.Union(r.GetEdges(), edges[series])
	})
	if err != nil {
		return err
	}

	for _, series := range slices.SortedFunc(maps.Keys(edges), compareSeries) {
		fn(series, edges[series])
	}
	return nil
}

// LiveGroups ignores f.LiveNeed, so a caller can start it before the need is known. That saves a round trip.
func (s *session) LiveGroups(
	ctx context.Context,
	f storage.Filter,
	groupBy []string,
	byNode bool,
) ([]storage.LiveGroup, error) {
	req := &dmtv1.ReadRequest{
		Kind:   dmtv1.ReadRequest_LIVE_GROUPS,
		Labels: withoutClusterLabel(groupBy),
		ByNode: byNode,
	}

	var groups []storage.LiveGroup
	indexes := make(map[[2]string]int) // into groups, by group key and node
	err := s.list(ctx, f, req, func(st *stream, r *dmtv1.Row) {
		labels := st.labelsOf(r, groupBy)
		key := [2]string{evaluate.GroupKey(labels), r.GetNode()}
		i, ok := indexes[key]
		if !ok {
			i = len(groups)
			indexes[key] = i
			groups = append(groups, storage.LiveGroup{Labels: labels, Node: r.GetNode()})
		}

		live := lists.Map(r.GetLive(), parts.SpanFromProto)
		groups[i].Spans = spanset.AddAll(groups[i].Spans, live)
	})
	return groups, err
}

// LiveUntil reuses its results, because PromQL compares a selector with the upstream a second time before it
// forwards any step.
func (s *session) LiveUntil(ctx context.Context, f storage.Filter, since int64) (map[string]int64, error) {
	filter, err := parts.FilterToProto(f)
	if err != nil {
		return nil, err
	}
	key := fmt.Sprint(filter, since)

	s.mu.Lock()
	cached, isKnown := s.liveUntil[key]
	s.mu.Unlock()
	if isKnown {
		return maps.Clone(cached), nil
	}

	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_LIVE_UNTIL, Time: since}
	until := make(map[string]int64)
	err = s.list(ctx, f, req, func(_ *stream, r *dmtv1.Row) {
		node := r.GetNode()
		latest := cmp.Or(until[node], window.MinTime)
		until[node] = max(latest, r.GetTo())
	})
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	s.liveUntil[key] = until
	return maps.Clone(until), nil
}

func (s *session) Arrivals(ctx context.Context, f storage.Filter) (federation.Arrivals, error) {
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_LIVE_UNTIL, Arrivals: true, InfersCycles: true}
	summary := federation.Arrivals{Until: window.MaxTime}
	err := s.list(ctx, f, req, func(_ *stream, r *dmtv1.Row) {
		summary.Merge(parts.ArrivalsFromProto(r.GetArrivals()))
	})
	return summary, err
}

// FindLag implements promql.Remote. A sender is not behind if it has continued in another cluster.
func (s *session) FindLag(ctx context.Context, q promql.LagQuery) (promql.Lag, error) {
	f := storage.Filter{Names: []string{q.Name}, Span: q.Span}
	for _, c := range q.Conditions {
		f.Labels = append(f.Labels, c)
	}
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_LAGGING_SENDER}
	if q.ByJob {
		req.Labels = []string{"job"}
	}

	var lags []promql.Lag
	err := s.list(ctx, f, req, func(_ *stream, r *dmtv1.Row) {
		lags = append(lags, promql.Lag{
			Node:            r.GetNode(),
			IntervalSeconds: int64(r.GetCount()),
			Until:           r.GetTo(),
		})
	})
	if err != nil || len(lags) == 0 {
		return promql.Lag{}, err
	}

	// Each cluster has judged on its own, so ask all of them how far these senders have reported.
	nodes := lists.Map(lags, func(l promql.Lag) string { return l.Node })
	lagging := storage.Filter{
		Names:  f.Names,
		Labels: append(coverage.OnTarget(f.Labels), match.In(match.Node, nodes...)),
	}
	until, err := s.LiveUntil(ctx, lagging, window.MaxTime)
	if err != nil {
		return promql.Lag{}, err
	}
	lags = slices.DeleteFunc(lags, func(l promql.Lag) bool {
		return until[l.Node] > l.Until
	})
	if len(lags) == 0 {
		return promql.Lag{}, nil
	}

	furthestBehind := slices.MinFunc(lags, func(a, b promql.Lag) int {
		return cmp.Or(
			cmp.Compare(a.Until, b.Until),
			cmp.Compare(a.Node, b.Node),
		)
	})
	return furthestBehind, nil
}

func (s *session) Metrics(
	ctx context.Context,
	f query.Freshness,
	sel *window.Selector,
) ([]query.MetricInfo, uint64, error) {
	list, _, index, err := s.listMetrics(ctx, f, query.Search{Selector: sel}, 0)
	return list, index, err
}

// SearchMetrics counts too few matches of a name if a cluster has more than the limit, and the clusters have
// different ones.
func (s *session) SearchMetrics(
	ctx context.Context,
	search query.Search,
	limit int,
) ([]query.MetricInfo, map[string]int, error) {
	list, most, _, err := s.listMetrics(ctx, query.Stale, search, limit)

	counts := make(map[string]int)
	for _, m := range list {
		counts[m.Metric.Name()]++
	}
	for name, n := range most {
		counts[name] = max(counts[name], n)
	}

	if limit > 0 && len(list) > limit {
		list = list[:limit]
	}
	return list, counts, err
}

// listMetrics also returns the most matches of each name in any one cluster, and the applied index.
func (s *session) listMetrics(
	ctx context.Context,
	f query.Freshness,
	search query.Search,
	limit int,
) (list []query.MetricInfo, most map[string]int, index uint64, _ error) {
	req := &dmtv1.ReadRequest{
		Kind:   dmtv1.ReadRequest_METRICS,
		Limit:  uint32(limit),
		Search: &dmtv1.MetricSearch{Name: search.Name, Words: search.Words},
	}
	var onCluster []storage.LabelCondition
	if search.Selector != nil {
		var rest window.Metric
		rest, onCluster = splitSelector(*search.Selector)
		req.Search.Selector = match.ToStored(rest)
	}

	if err := s.beginOnce(ctx, onCluster, f); err != nil {
		return nil, nil, 0, err
	}
	clusters, _ := s.selected(onCluster)

	infos := make(map[string]query.MetricInfo)
	most = make(map[string]int)
	read, err := s.collect(ctx, clusters, req, search.Awaits, func(_ *stream, r *dmtv1.Row) {
		// A row with a label holds the number of matches of that name.
		if name := strings.Join(r.GetLabels(), ""); name != "" {
			most[name] = max(most[name], int(r.GetCount()))
			return
		}

		metric := r.GetText()
		m, isShared := infos[metric]
		m.Metric = window.Metric(metric)
		m.Nodes += int(r.GetNodes())
		m.NodesUpperBound = isShared // a node may have values in several clusters
		s.addCounters(&m.Span, &m.Count, &m.Buckets, r)
		infos[metric] = m
	})
	if err != nil {
		return nil, nil, 0, err
	}

	list = slices.SortedFunc(maps.Values(infos), func(a, b query.MetricInfo) int {
		return cmp.Compare(a.Metric, b.Metric)
	})
	return list, most, read.appliedIndex(), nil
}

// addCounters adds the counters of a row. The clusters may have counted the same buckets.
func (s *session) addCounters(span *window.Span, count, buckets *uint64, r *dmtv1.Row) {
	*span = spanset.Enclosing(*span, spanOf(r))
	*count += r.GetCount()

	maxBuckets := uint64(span.Seconds() / int64(s.tiers.Base()))
	*buckets = min(*buckets+r.GetBuckets(), maxBuckets)
}

func spanOf(r *dmtv1.Row) window.Span {
	return window.Span{From: r.GetFrom(), To: r.GetTo()}
}

func (s *session) Nodes(
	ctx context.Context,
	f query.Freshness,
	metric window.Metric,
) ([]storage.NodeInfo, uint64, error) {
	q := window.Query{
		Metric:       metric,
		Read:         f.Level,
		MaxStaleness: f.MaxStaleness,
	}
	t, err := s.resolve(ctx, q, s.Now())
	if err != nil {
		return nil, 0, err
	}

	req := t.request(dmtv1.ReadRequest_NODES)
	infos := make(map[string]storage.NodeInfo)
	read, err := s.collect(ctx, t.clusters, req, nil, func(_ *stream, r *dmtv1.Row) {
		n := infos[r.GetNode()]
		n.Node = r.GetNode()
		s.addCounters(&n.Span, &n.Count, &n.Buckets, r)
		infos[n.Node] = n
	})
	if err != nil {
		return nil, 0, err
	}
	if err := s.unknownMetricError(read, t.sent.Metric); err != nil {
		return nil, 0, err
	}

	list := slices.SortedFunc(maps.Values(infos), func(a, b storage.NodeInfo) int {
		return cmp.Compare(a.Node, b.Node)
	})
	return list, read.appliedIndex(), nil
}
