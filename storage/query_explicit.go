package storage

import (
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// WindowsQuery is a query of arbitrary windows and predicates, as PromQL needs it.
type WindowsQuery struct {
	// Name, Labels and Node select series, as in a Filter.
	Name   string
	Labels []LabelCondition
	Node   func(id string) bool
	// Windows should ascend. They may overlap, repeat and cut buckets.
	Windows []window.Span
	// GroupKey, unless nil, merges the groups of Query.GroupBy for which it returns the same
	// key. The results have the labels of any one of these.
	GroupKey func([]window.Label) string
	// Query has the grouping and the estimates that each result needs, and may name nodes,
	// which is faster than Node. Its metric, span, step and range are ignored. If it asks for
	// no estimate, only the headers of sketches are read, and results have only labels, node,
	// span, count and nodes.
	Query window.Query
}

// StoredWindow is a requested window in terms of the buckets that are kept.
type StoredWindow struct {
	// Outer is the window widened to whole buckets, without the time that has expired. It is
	// the span of the window's results. It is the zero Span if nothing is left.
	Outer window.Span
	// Inner is the whole buckets within the window, or the zero Span if there are none.
	Inner window.Span
	// Expired is set if the window may have had values that are no longer kept.
	Expired bool
}

// WindowsPart is a part of the answer to a WindowsQuery. It has all results of its groups and
// nodes. Completeness is known only for a single window without grouping, and has only the
// numbers and names of nodes.
type WindowsPart struct {
	window.Answer
	// Windows corresponds to the windows of the query, and is the same in all parts.
	Windows []StoredWindow
}

// windowsSearch is the state of a search that only QueryWindows has.
type windowsSearch struct {
	WindowsQuery
	stored []StoredWindow
	onPart func(WindowsPart) error
}

// QueryWindows passes the answer to take in at least one part, with the errors of Query.
// take runs while the state is being read, so it must not block, nor keep the results.
func (db *DB) QueryWindows(ctx context.Context, q WindowsQuery, take func(WindowsPart) error) error {
	if len(q.Windows) == 0 {
		return take(WindowsPart{})
	}
	s := &search{query: q.Query, briefCompleteness: true, countOnly: q.Query.Estimates() == 0}
	s.explicit = &windowsSearch{WindowsQuery: q, onPart: take}
	s.query.Metric, s.query.Span, s.query.Step, s.query.Range = window.Metric(q.Name+"{*}"), q.Windows[0], 0, 0
	for _, w := range q.Windows {
		s.query.Span.From, s.query.Span.To = min(s.query.Span.From, w.From), max(s.query.Span.To, w.To)
	}
	cluster, ok := db.Cluster()
	if !ok {
		return unknownMetricError(q.Name, false)
	}
	base := cluster.Tiers.Base()
	var err error
	if s.query, err = s.query.Check(time.Time{}, base); err != nil {
		return err
	}
	if len(q.Query.Quantiles) == 0 && !s.countOnly {
		s.query.Quantiles = nil // Check has added the median
	}
	if slices.ContainsFunc(q.Windows, func(w window.Span) bool { return w != q.Windows[0] }) {
		s.query.Step, s.query.Range = base.Duration(), base.Duration() // only their presence matters
	}
	a, err := db.runSearch(ctx, s)
	if err != nil {
		return err
	}
	return take(WindowsPart{a, s.explicit.stored})
}

// resolveWindows maps the requested windows to buckets.
func (s *search) resolveWindows() {
	x, resolution, oldest := s.explicit, s.resolver(), s.visibleState.oldestKept(s.fleet)
	expired := s.query.Span.From < oldest && len(s.selectIn(window.Span{From: s.query.Span.From, To: oldest}, s.namedNodeSet)) > 0
	x.stored = make([]StoredWindow, len(x.Windows))
	for i, w := range x.Windows {
		stored := &x.stored[i]
		stored.Expired = expired && w.From < oldest
		if outer := resolution.alignOutward(w); !outer.Empty() {
			stored.Outer, stored.Inner = outer, resolution.alignInward(w, outer)
		}
	}
}

// outerWindows returns the spans of the results.
func (x *windowsSearch) outerWindows() []window.Span {
	list := make([]window.Span, 0, len(x.stored))
	for _, w := range x.stored {
		if !w.Outer.Empty() {
			list = append(list, w.Outer)
		}
	}
	return slices.Compact(list)
}

// groupKey calls GroupKey.
func (x *windowsSearch) groupKey(labels []window.Label) (key string) {
	_ = fileops.Unguarded(func() error { // which has no error of its own
		key = x.GroupKey(labels)
		return nil
	})
	return key
}

// sendWindows passes on the results so far.
func (s *search) sendWindows() error {
	if len(s.results) == 0 {
		return nil
	}
	part := WindowsPart{s.buildAnswer(), s.explicit.stored}
	err := fileops.Unguarded(func() error { return s.explicit.onPart(part) })
	s.results = s.results[:0]
	return err
}

// acceptsAllNodes reports whether the node predicate accepts every node that may have selected
// values in the span of the query. The rows of the fleet then give the same answer, so that the
// "All" of a dashboard variable costs no more than no condition.
func (s *search) acceptsAllNodes() bool {
	if s.explicit == nil || s.explicit.Node == nil {
		return true
	}
	// Beyond the retention of node rows, the fleet has values of unknown nodes.
	span := (&tierResolver{tiers: s.cluster.Tiers, cutoffs: s.visibleState.cutoffs.forRows(false), coarse: s.coarse}).alignOutward(s.query.Span)
	if span.Empty() || span.From > s.query.Span.From {
		return false
	}
	widest := int64(s.cluster.Tiers[len(s.cluster.Tiers)-1].Width)
	s.db.mu.RLock()
	// A quarantine moves a row with the start of its bucket, in any tier.
	nodes := s.catalogue.nodeExtents.selectNodes(s.nodes.len(), func(first, last int64) bool { return first-widest < span.To && last >= span.From })
	coarsened := len(s.selection.family.coarsened) > 0
	s.db.mu.RUnlock()
	var rejected rows.NodeSet
	for _, n := range nodes.AppendTo(nil) {
		if !s.isSelected(n) {
			rejected.Add(n)
		}
	}
	return !coarsened && (rejected.Count == 0 || len(s.selectIn(span, &rejected)) == 0)
}
