package promql

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file runs the queries of a read:
//
//  1. All windows are queried. The store widens those that cut buckets.
//  2. If the measure needs it, the whole buckets within widened windows are queried too. The
//     truth lies between these inner and the outer results.
//  3. Groups that were live in a window without values get the value of an idle series.

// maxEstimatesAtOnce bounds the windows of one query, times the estimates of each. It is below
// the limit of the store.
const maxEstimatesAtOnce = 400_000

// measure turns results into values of type V, by way of readings of type R. A result is many
// times larger than its reading, so none is kept. The zero R stands for no values.
type measure[R, V any] struct {
	query      window.Query
	reading    func(*window.Result) R
	needsInner bool
	// value gets the same reading twice if the window is not widened, or without needsInner.
	value func(outer, inner R, w coverage) V
	size  int // the points that a value counts for; 0 means 1
}

// coverage is a requested window and the buckets that stand for it.
type coverage struct {
	asked window.Span
	storage.StoredWindow
}

func (c coverage) widened() bool { return c.Inner != c.Outer }

// sample is the value for the instant with an index.
type sample[T any] struct {
	instant int
	value   T
}

// group is the samples of one label set, which ascend.
type group[T any] struct {
	labels  labels.Labels
	samples []sample[T]
}

// groups are keyed by the bytes of their labels.
type groups[T any] map[string]*group[T]

func (all groups[T]) of(l labels.Labels) *group[T] {
	key := string(l.Bytes(nil))
	if all[key] == nil {
		all[key] = &group[T]{labels: l}
	}
	return all[key]
}

// evaluateRead returns the groups of r that have any sample, sorted by their labels.
func evaluateRead[R, V any](v *evaluation, r *read, m measure[R, V]) ([]group[V], error) {
	asked := v.windowsOf(r)
	if len(asked) == 0 {
		return nil, nil
	}
	c := v.columnsOf(r)
	m.query.GroupBy, m.query.ByNode = c.groupBy, len(c.node) > 0
	outer := fetcher[R, V]{evaluation: v, measure: m, columns: c, groups: make(groups[R])}
	if err := outer.fetch(r, asked); err != nil {
		return nil, err
	}
	windows := make([]coverage, len(asked))
	for i := range windows {
		windows[i] = coverage{asked[i], outer.stored[i]}
	}
	inner, err := outer.fetchInner(r, windows)
	if err != nil {
		return nil, err
	}
	if err := outer.addIdle(r, windows); err != nil {
		return nil, err
	}
	var list []group[V]
	for _, key := range slices.Collect(maps.Keys(outer.groups)) {
		if g := outer.groups[key]; len(g.samples) > 0 {
			list = append(list, m.combine(g, inner[key], windows))
		}
		delete(outer.groups, key)
	}
	slices.SortFunc(list, func(a, b group[V]) int { return labels.Compare(a.labels, b.labels) })
	if len(list) > 0 {
		if err := v.noteCoverage(r, windows); err != nil {
			return nil, err
		}
	}
	return list, v.noteMissingNodes(r, asked, outer.completeness)
}

// combine computes the values of a group. inner is nil if it has no inner results.
func (m measure[R, V]) combine(outer, inner *group[R], windows []coverage) group[V] {
	var rest []sample[R]
	if inner != nil {
		rest = inner.samples
	}
	g := group[V]{outer.labels, make([]sample[V], len(outer.samples))}
	for i, s := range outer.samples {
		within, w := s.value, windows[s.instant]
		if m.needsInner && w.widened() {
			for len(rest) > 0 && rest[0].instant < s.instant {
				rest = rest[1:]
			}
			if within = *new(R); len(rest) > 0 && rest[0].instant == s.instant {
				within = rest[0].value
			}
		}
		g.samples[i] = sample[V]{s.instant, m.value(s.value, within, w)}
	}
	return g
}

// fetcher collects the readings of some windows.
type fetcher[R, V any] struct {
	*evaluation
	measure      measure[R, V]
	columns      columns
	groups       groups[R]
	stored       []storage.StoredWindow // by window
	completeness *window.Completeness
}

func (f *fetcher[R, V]) fetch(r *read, windows []window.Span) error {
	q := r.query(f.measure.query)
	q.GroupKey = f.columns.groupKey()
	f.stored = make([]storage.StoredWindow, len(windows))
	first := 0
	for q.Windows = range slices.Chunk(windows, maxEstimatesAtOnce/max(1, q.Query.Estimates())) {
		err := f.Source.QueryWindows(f.ctx, q, func(part storage.WindowsPart) error {
			copy(f.stored[first:], part.Windows)
			f.completeness = part.Completeness
			f.noteAnswer(r, q.Query, &part.Answer)
			return f.add(part, first)
		})
		if err := ignoreUnknown(err); err != nil {
			return err
		}
		first += len(q.Windows)
	}
	return nil
}

// add assigns results to the windows, whose indexes begin at first. Several windows may have
// been widened to the same result.
func (f *fetcher[R, V]) add(part storage.WindowsPart, first int) error {
	var g *group[R]
	var next int
	for i := range part.Results {
		result := &part.Results[i]
		if i == 0 || result.Node != part.Results[i-1].Node || !slices.Equal(result.Labels, part.Results[i-1].Labels) {
			g, next = f.groups.of(f.columns.labelsOf(result.Labels, result.Node)), 0
			if len(g.samples) > 0 && g.samples[len(g.samples)-1].instant >= first {
				return errNodesCollide
			}
		}
		for next < len(part.Windows) && part.Windows[next].Outer != result.Span {
			next++
		}
		if next == len(part.Windows) {
			return fmt.Errorf("the store returned a result for %v, which is no requested window", result.Span)
		}
		reading, before := f.measure.reading(result), len(g.samples)
		for ; next < len(part.Windows) && part.Windows[next].Outer == result.Span; next++ {
			g.samples = append(g.samples, sample[R]{first + next, reading})
		}
		if err := f.hold((len(g.samples) - before) * max(1, f.measure.size)); err != nil {
			return err
		}
	}
	return nil
}

// fetchInner returns the readings of the inner windows of those that are widened.
func (f *fetcher[R, V]) fetchInner(r *read, windows []coverage) (groups[R], error) {
	var spans []window.Span
	var instants []int
	for i, w := range windows {
		if w.widened() && !w.Inner.Empty() {
			spans, instants = append(spans, w.Inner), append(instants, i)
		}
	}
	if !f.measure.needsInner || len(spans) == 0 || len(f.groups) == 0 {
		return nil, nil
	}
	// These readings are dropped with this read, and are no more than the outer ones.
	held := f.points
	f.points = 0
	defer func() { f.points = held }()
	inner := fetcher[R, V]{evaluation: f.evaluation, measure: f.measure, columns: f.columns, groups: make(groups[R])}
	if err := inner.fetch(r, spans); err != nil {
		return nil, err
	}
	for _, g := range inner.groups {
		// Buckets may have expired between the two queries.
		g.samples = slices.DeleteFunc(g.samples, func(s sample[R]) bool { return inner.stored[s.instant].Inner != inner.stored[s.instant].Outer })
		for i := range g.samples {
			g.samples[i].instant = instants[g.samples[i].instant]
		}
	}
	return inner.groups, nil
}

// addIdle adds a zero reading wherever a group was live in a window without values.
func (f *fetcher[R, V]) addIdle(r *read, windows []coverage) error {
	q := f.measure.query
	span := window.Span{From: windows[0].asked.From, To: windows[len(windows)-1].asked.To}
	if r.nonEmpty || len(q.GroupBy) == 0 && !q.ByNode && len(f.groups.of(f.columns.labelsOf(nil, "")).samples) == len(windows) {
		return nil
	}
	filter := r.filter(span)
	if since := f.Now.Unix() - pendingGap; r.window == 0 && span.To > since {
		filter.PendingSince, filter.Span.From = since, min(span.From, since)
	}
	live, err := f.Source.LiveGroups(f.ctx, filter, q.GroupBy, q.ByNode)
	if err != nil {
		return err
	}
	for _, l := range live {
		g := f.groups.of(f.columns.labelsOf(l.Labels, l.Node))
		present, spans := len(g.samples), l.Spans
		for i, next := 0, 0; i < len(windows) && len(spans) > 0 && present < len(windows); i++ {
			for len(spans) > 0 && spans[0].To <= windows[i].asked.From {
				spans = spans[1:]
			}
			if next < present && g.samples[next].instant == i {
				next++
			} else if len(spans) > 0 && spans[0].From < windows[i].asked.To {
				g.samples = append(g.samples, sample[R]{instant: i})
			}
		}
		if err := f.hold((len(g.samples) - present) * max(1, f.measure.size)); err != nil {
			return err
		}
		if len(g.samples) > present {
			slices.SortFunc(g.samples, func(a, b sample[R]) int { return cmp.Compare(a.instant, b.instant) })
		}
	}
	return nil
}

// noteAnswer notes mixed units and wide intervals.
func (v *evaluation) noteAnswer(r *read, q window.Query, a *window.Answer) {
	if len(a.Units) > 0 {
		v.Warn("%s mixes the units %s: select one with unit=%q, or group by unit", r.name, strings.Join(a.Units, ", "), a.Units[0])
	}
	if len(q.Quantiles) > 0 {
		v.widths.AddResults(a.Results)
	} else if len(q.Counts) > 0 {
		v.widths.AddCounts(a.Results)
	}
}
