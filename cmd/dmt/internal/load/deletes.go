package load

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// deleteIndex finds the newest delete that selects a row of a file. The zero value has no deletes.
type deleteIndex struct {
	file *loadFile

	// A group is in byNode if it lists its nodes. The others are in byMetric, under the index of each metric that they
	// select, and in ofAnyNode.
	byNode    map[string][]*deleteGroup
	byMetric  map[int][]*deleteGroup
	ofAnyNode []*deleteGroup

	bySeries map[seriesKey][]*deleteGroup // a cache

	// anyLabels returns the same deletes as if each selected its whole name. Only rows in empty buckets need them.
	anyLabels func() *deleteIndex
}

// seriesKey is a node of the file with a metric. The empty metric stands for all label sets of the node's name.
type seriesKey struct {
	metric string
	node   int
}

// deleteGroup holds the deletes with one selector and one list of nodes. A scheduled job may have made thousands.
type deleteGroup struct {
	selector window.Selector
	nodes    window.NodeMatcher
	covered  spanset.Set
	pieces   []deletedPiece // ascending and disjoint
}

type deletedPiece struct {
	window.Span
	serial int64
}

// fetchDeletes returns the deletes in a span that have a serial above after and up to last. It also returns the newest
// serial of the file's names.
func (l *loader) fetchDeletes(ctx context.Context, f *loadFile, span window.Span, after, last int64) (_ *deleteIndex, newest int64, _ error) {
	var found []*dmtv1.PastDelete
	for _, nodes := range f.nodesByName() {
		res, err := l.read(ctx, &dmtv1.ReadLoadsRequest{Name: f.nodes[nodes[0]].name, From: span.From, To: span.To, DeletesAfter: &after})
		if err != nil {
			return nil, 0, err
		}
		found = append(found, res.GetDeletes()...)
		newest = max(newest, res.GetSerial())
	}

	found = slices.DeleteFunc(found, func(d *dmtv1.PastDelete) bool { return d.GetSerial() > last })
	x, err := newDeleteIndex(f, found, false)
	if err != nil {
		return nil, 0, err
	}

	x.anyLabels = sync.OnceValue(func() *deleteIndex {
		wider, _ := newDeleteIndex(f, found, true) // x has decoded the same deletes
		return wider
	})
	return x, newest, nil
}

func newDeleteIndex(f *loadFile, deletes []*dmtv1.PastDelete, ignoresLabels bool) (*deleteIndex, error) {
	if len(deletes) == 0 {
		return new(deleteIndex), nil
	}

	filter := storage.DeleteFilter{Texts: make(erasure.Dictionary)}
	var metrics erasure.Index[int]
	for i, m := range f.metrics {
		metric := window.Metric(cmp.Or(m, f.metric))
		filter.Texts.AddMetric(metric)
		metrics.Add(i, erasure.LabelValues(metric)...)
	}
	for _, key := range f.nodes {
		filter.Texts.Add(key.node)
	}

	// The newest delete comes first, so that each of the others adds only the time that it is the newest in.
	slices.SortFunc(deletes, func(a, b *dmtv1.PastDelete) int { return cmp.Compare(b.GetSerial(), a.GetSerial()) })
	for _, d := range deletes {
		deletion, err := storage.ParseHiddenDeletion(d.GetDeletion())
		if err != nil {
			return nil, fmt.Errorf("decode a past delete: %w", err)
		}
		if ignoresLabels {
			deletion.Metric = window.Metric(deletion.Metric).Name() + "{*}"
		}
		filter.AddNumbered(deletion, d.GetSerial())
	}

	x := &deleteIndex{file: f, byNode: make(map[string][]*deleteGroup), byMetric: make(map[int][]*deleteGroup), bySeries: make(map[seriesKey][]*deleteGroup)}
	groups := make(map[string]*deleteGroup)
	for _, d := range filter.Reveal() {
		key := d.Metric + "\n" + strings.Join(d.Nodes, "\n")
		g := groups[key]
		if g == nil {
			g = new(deleteGroup)
			groups[key] = g
			if err := x.addGroup(g, &d, metrics.Candidates(d.Needs)); err != nil {
				return nil, fmt.Errorf("decode a past delete: %w", err)
			}
		}

		for _, span := range spanset.Subtract(spanset.Set{d.Span}, g.covered) {
			g.pieces = append(g.pieces, deletedPiece{span, d.Serial})
		}
		g.covered = spanset.Add(g.covered, d.Span)
	}

	for _, g := range groups {
		slices.SortFunc(g.pieces, func(a, b deletedPiece) int { return cmp.Compare(a.From, b.From) })
	}
	return x, nil
}

func (x *deleteIndex) addGroup(g *deleteGroup, d *storage.RevealedDelete, metrics []int) (err error) {
	if g.selector, err = match.ParseStored(d.Metric); err != nil {
		return err
	}
	if g.nodes, err = window.CompileNodes(d.Nodes); err != nil {
		return err
	}

	ids, isListed := g.nodes.Exact()
	for _, id := range ids {
		x.byNode[id] = append(x.byNode[id], g)
	}
	if !isListed {
		x.ofAnyNode = append(x.ofAnyNode, g)
		for _, i := range metrics {
			x.byMetric[i] = append(x.byMetric[i], g)
		}
	}
	return nil
}

func (x *deleteIndex) isEmpty() bool { return len(x.byNode)+len(x.ofAnyNode) == 0 }

// newest returns the serial of the newest delete that selects a row, or 0.
func (x *deleteIndex) newest(r *row) int64 {
	if x.isEmpty() {
		return 0
	}
	return x.search(seriesKey{x.file.metricOf(r), r.node}, r.unix, x.byMetric[r.metric])
}

// newestWith is newest for the row with another metric; see seriesKey.
func (x *deleteIndex) newestWith(metric string, r *row) int64 {
	if x.isEmpty() {
		return 0
	}
	return x.search(seriesKey{metric, r.node}, r.unix, x.ofAnyNode)
}

// newestOfAnyLabels is newest for the deletes of the row's node and time, whatever labels they select.
func (x *deleteIndex) newestOfAnyLabels(r *row) int64 {
	if x.anyLabels == nil {
		return 0
	}
	return x.anyLabels().newestWith("", r)
}

func (x *deleteIndex) search(series seriesKey, t int64, unlisted []*deleteGroup) (serial int64) {
	groups, ok := x.bySeries[series]
	if !ok {
		key := x.file.nodes[series.node]
		for _, g := range slices.Concat(x.byNode[key.node], unlisted) {
			_, isClosed := g.selector.Metric()
			isWholeName := g.selector.Name() == key.name && !isClosed && len(g.selector.Conditions()) == 0
			if g.nodes.Match(key.node) && (isWholeName || series.metric != "" && g.selector.Match(window.Metric(series.metric))) {
				groups = append(groups, g)
			}
		}
		x.bySeries[series] = groups
	}

	for _, g := range groups {
		i, _ := slices.BinarySearchFunc(g.pieces, t+1, func(p deletedPiece, end int64) int { return cmp.Compare(p.To, end) })
		if i < len(g.pieces) && g.pieces[i].From <= t {
			serial = max(serial, g.pieces[i].serial)
		}
	}
	return serial
}

// nodesByName returns the indexes of the nodes of each name, beginning with the first row's.
func (n *rowNames) nodesByName() (groups [][]int) {
	var names []string
	indexes := make(map[string]int)
	for i, key := range n.nodes {
		at := intern(&names, indexes, key.name, key.name)
		if at == len(groups) {
			groups = append(groups, nil)
		}
		groups[at] = append(groups[at], i)
	}
	return groups
}
