package query

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Freshness states how up to date the result of a list call must be.
type Freshness struct {
	Level        window.Read
	MaxStaleness time.Duration // maximum time since the last contact with the leader; 0 means no limit
}

// Stale reads this member's state without contacting the leader. Use it after CatchUp, for example.
var Stale = Freshness{Level: window.Stale}

// runListRead runs a listing function on state that is as up to date as f requires. It returns the
// function's result, and the log index of the state.
func runListRead[T any](ctx context.Context, r *Reader, f Freshness, list func(context.Context, window.Read) (T, uint64, error)) (T, uint64, error) {
	var index uint64
	res, err := runRead(ctx, r, func(ctx context.Context) (res T, err error) {
		if err := r.raftNode.CheckAge(f.MaxStaleness); err != nil {
			return res, err
		}
		res, index, err = list(ctx, f.Level)
		return res, err
	})
	return res, index, err
}

// Metrics lists the metrics that sel selects, or all metrics if sel is nil. It also returns the log
// index of the state that it has read.
func (r *Reader) Metrics(ctx context.Context, f Freshness, sel *window.Selector) ([]MetricInfo, uint64, error) {
	return r.SelectMetrics(ctx, f, Search{Selector: sel})
}

// SelectMetrics is Metrics for a search without a name and words.
func (r *Reader) SelectMetrics(ctx context.Context, f Freshness, s Search) ([]MetricInfo, uint64, error) {
	list, index, err := runListRead(ctx, r, f, func(ctx context.Context, level window.Read) ([]storage.MetricInfo, uint64, error) {
		if err := r.raftNode.CatchUp(ctx, level); err != nil {
			return nil, 0, err
		}
		return r.raftNode.Store().Metrics(ctx, s.Selector, storage.Filter{Awaits: s.Awaits, Grid: s.Grid})
	})
	return lists.Map(list, ofOneCluster), index, err
}

func ofOneCluster(m storage.MetricInfo) MetricInfo { return MetricInfo{MetricInfo: m} }

// Search selects the metrics that meet each of its fields that is set.
type Search struct {
	Name     string
	Selector *window.Selector
	Words    []string // in lower case; the metric with its labels contains each, ignoring case

	Awaits storage.AwaitFunc // as in storage.Filter; it is asked only for names that may match
	Grid   federation.Grid   // as in storage.Filter
}

// SelectsWholeName reports whether the search selects the label sets of a name by that name alone, and so all of them.
func (s *Search) SelectsWholeName(name string) bool {
	return s.Selector == nil && s.matchesLabels(window.Metric(name))
}

func (s *Search) matchesLabels(m window.Metric) bool {
	if ok := s.Selector == nil || s.Selector.Match(m); !ok || len(s.Words) == 0 {
		return ok
	}
	text := strings.ToLower(strings.ReplaceAll(string(m), window.ResourcePrefix, "")) // faster than Metric.Short
	return !slices.ContainsFunc(s.Words, func(w string) bool { return !strings.Contains(text, w) })
}

// SearchMetrics returns the metrics that a search selects, and the number of matches for
// each metric name. A positive limit truncates the list, but not the counts. It reads local state
// without contacting the leader.
func (r *Reader) SearchMetrics(ctx context.Context, s Search, limit int) (list []MetricInfo, names map[string]int, err error) {
	f := storage.Filter{Awaits: s.Awaits, Grid: s.Grid}
	if s.Name != "" {
		f.Names = []string{s.Name}
	} else if s.Selector != nil {
		f.Names = []string{s.Selector.Name()}
	}

	var match func(window.Metric) bool
	if s.Selector != nil || len(s.Words) > 0 {
		match = s.matchesLabels
	}

	found, err := runRead(ctx, r, func(ctx context.Context) (found []storage.MetricInfo, err error) {
		if limit <= 0 { // as Metrics does, reject a complete list of data that may be wrong
			if err := r.raftNode.CatchUp(ctx, window.Stale); err != nil {
				return nil, err
			}
		}
		found, names, err = r.raftNode.Store().SearchMetrics(ctx, limit, f, match)
		return found, err
	})
	return lists.Map(found, ofOneCluster), names, err
}

// Nodes lists the nodes that have values of metric.
func (r *Reader) Nodes(ctx context.Context, f Freshness, metric window.Metric) ([]storage.NodeInfo, uint64, error) {
	return runListRead(ctx, r, f, func(ctx context.Context, level window.Read) ([]storage.NodeInfo, uint64, error) {
		nodes, index, err := r.raftNode.Nodes(ctx, level, metric)
		return nodes, index, r.quoteOutcomes(ctx, metric, err)
	})
}

// FirstValue returns a lower bound on the time of the oldest value that matches f. It reads local state without
// contacting the leader.
func (r *Reader) FirstValue(ctx context.Context, f storage.Filter) (int64, error) {
	return readLocal(ctx, r, r.raftNode.Store().FirstValue, f)
}

// Names returns the metric names that match f, each with its units. It reads local state without
// contacting the leader.
func (r *Reader) Names(ctx context.Context, f storage.Filter) (map[string][]string, error) {
	return readLocal(ctx, r, r.raftNode.Store().Names, f)
}

// LabelNames returns the label names of the metrics that match f. It reads local state without
// contacting the leader.
func (r *Reader) LabelNames(ctx context.Context, f storage.Filter) ([]string, error) {
	return readLocal(ctx, r, r.raftNode.Store().LabelNames, f)
}

// LabelValues returns the values that a label has in the metrics that match f. It reads local state
// without contacting the leader.
func (r *Reader) LabelValues(ctx context.Context, f storage.Filter, label string) ([]string, error) {
	return runRead(ctx, r, func(ctx context.Context) ([]string, error) { return r.raftNode.Store().LabelValues(ctx, f, label) })
}

// NodeIDs returns the nodes of the series that match f. It reads local state without contacting the
// leader.
func (r *Reader) NodeIDs(ctx context.Context, f storage.Filter) ([]string, error) {
	return readLocal(ctx, r, r.raftNode.Store().NodeIDs, f)
}

// FirstSeries returns the series that match f, sorted by metric and node. The list is truncated at
// the limit. It reads local state without contacting the leader.
func (r *Reader) FirstSeries(ctx context.Context, f storage.Filter, limit int) ([]storage.Series, error) {
	return runRead(ctx, r, func(ctx context.Context) ([]storage.Series, error) {
		return r.raftNode.Store().FirstSeries(ctx, f, limit)
	})
}

// LiveGroups returns the time spans in which groups of series were live. It groups the series that
// match f by the labels in groupBy, and also by node if byNode is true. It reads local state
// without contacting the leader.
func (r *Reader) LiveGroups(ctx context.Context, f storage.Filter, groupBy []string, byNode bool) ([]storage.LiveGroup, error) {
	return runRead(ctx, r, func(ctx context.Context) ([]storage.LiveGroup, error) {
		return r.raftNode.Store().LiveGroups(ctx, f, groupBy, byNode)
	})
}

// BucketEdges passes the senders' bucket edges of the series that match f to fn. It reads local state
// without contacting the leader.
func (r *Reader) BucketEdges(ctx context.Context, f storage.Filter, fn func(storage.Series, []float64)) error {
	return cmp.Or(r.raftNode.Store().BucketEdges(ctx, f, fn), auth.CallerOf(ctx).Recheck())
}

// Quarantines lists the current and recent quarantine rules in the caller's scope.
func (r *Reader) Quarantines(ctx context.Context, f Freshness) (rules []storage.Ruling, index uint64, err error) {
	all, index, err := runListRead(ctx, r, f, r.raftNode.Quarantines)
	for _, rule := range all {
		if auth.CallerOf(ctx).CanSee(window.Metric(rule.Metric)) {
			rules = append(rules, rule)
		}
	}
	return rules, index, err
}

// MatchNodes previews which nodes a delete or quarantine would select. It returns the matches of
// each given node name or pattern. It ignores the limits of the caller's token, so it is only for
// admins. The read is linearizable.
func (r *Reader) MatchNodes(ctx context.Context, sel window.Selector, syntax window.NodeSyntax, texts []string) ([]window.NodeMatch, error) {
	return runRead(ctx, r, func(ctx context.Context) ([]window.NodeMatch, error) {
		return r.raftNode.MatchNodes(ctx, sel, syntax, texts)
	})
}

// MatchLabelSets previews which label sets a delete or quarantine would select.
func (r *Reader) MatchLabelSets(ctx context.Context, f Freshness, sel window.Selector) (window.LabelSetMatch, error) {
	if err := r.Await(ctx, f); err != nil {
		return window.LabelSetMatch{}, err
	}
	return readLocal(ctx, r, r.raftNode.Store().MatchLabelSets, sel)
}

// Producers returns the deduplication state of each producer in ids that the cluster has a record
// of. The read is linearizable.
func (r *Reader) Producers(ctx context.Context, ids []storage.ProducerID) (map[storage.ProducerID]storage.ProducerState, uint64, error) {
	list := func(ctx context.Context, level window.Read) (map[storage.ProducerID]storage.ProducerState, uint64, error) {
		return r.raftNode.Settled(ctx, level, ids)
	}
	return runListRead(ctx, r, Freshness{Level: window.Linearizable}, list)
}
