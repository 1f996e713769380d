package storage

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// eachLiveness calls fn in key order for the liveness rows of the view that belong to one of
// the node groups, which ascend, and to a wanted metric. The row is valid until fn returns.
// Unless nodes is nil, only their series are right, and rows without them may be left out.
func (v *view) eachLiveness(ctx context.Context, groups []uint32, nodes *rows.NodeSet, want func(*metric) bool, fn func(rows.LivenessKey, *rows.LivenessRow)) error {
	logs := []livenessLog{v.heads[0].liveness, v.heads[1].liveness}
	wanted := newNodeSet(groups)
	runs := livenessRuns(logs, func(e *livenessEvent) bool {
		if nodes != nil && !e.delete && nodes.Word(e.key.Group)&(1<<e.slot) == 0 {
			return false
		}
		return wanted.Has(e.key.Group) && want(v.metrics[e.key.Metric])
	})
	fold := &livenessFold{base: v.cluster.Tiers.Base()}
	horizon := v.shown.livenessStamp().horizon
	emit := func(k rows.LivenessKey) {
		for ; len(runs) > 0 && runs[0].key == k; runs = runs[1:] {
			fold.apply(runs[0].in(logs))
		}
		if fold.expire(horizon); fold.Present != 0 {
			fn(k, &fold.LivenessRow)
		}
	}
	emitUnstored := func(before rows.LivenessKey) {
		for len(runs) > 0 && compareLivenessKeys(runs[0].key, before) < 0 {
			fold.Present = 0
			emit(runs[0].key)
		}
	}
	for _, group := range groups {
		if err := v.alive(ctx); err != nil {
			return err
		}
		err := v.eachStoredLiveness(group, nodes, func(k rows.LivenessKey, key, value []byte) error {
			if nodes != nil {
				if present, err := storedSeries(key, value); err != nil || present&nodes.Word(group) == 0 {
					return err
				}
			}
			if !want(v.metrics[k.Metric]) {
				return nil
			}
			emitUnstored(k)
			if err := fold.load(key, value); err != nil {
				return err
			}
			emit(k)
			return nil
		})
		if err != nil {
			return err
		}
		emitUnstored(rows.LivenessKey{Group: group + 1})
	}
	return nil
}

// storedSeries returns the slots that a stored liveness row has.
func storedSeries(key, value []byte) (present uint64, err error) {
	payload, err := rows.Unseal(rows.TableLiveness, key, value)
	if err == nil {
		present, err = rows.PresentIn(payload)
	}
	if err != nil {
		return 0, damagedLiveness(key, err)
	}
	return present, nil
}

// eachStoredLiveness calls fn in key order for the rows of a node group in the file. Unless
// nodes is nil, it may leave out rows that have none of them.
func (v *view) eachStoredLiveness(group uint32, nodes *rows.NodeSet, fn func(k rows.LivenessKey, key, value []byte) error) error {
	if v.file.livenessRows == 0 {
		return nil
	}
	table := v.tx.Bucket([]byte(rows.TableLiveness))
	if table == nil {
		return damagedAt(rows.TableLiveness, "all", rows.ErrNoTable)
	}
	cursor := table.Cursor()
	if nodes != nil {
		var metrics rows.NodeSet
		v.db.mu.RLock()
		indexed := v.names.active.metricsOf.addMetrics(&metrics, group, nodes.Word(group))
		v.db.mu.RUnlock()
		if indexed {
			return seekLiveness(cursor, group, metrics.AppendTo(nil), fn)
		}
	}
	for key, value := cursor.Seek(rows.LivenessKey{Group: group}.Append(nil)); key != nil; key, value = cursor.Next() {
		k, err := rows.ParseLivenessKey(key)
		switch {
		case err != nil:
			return damagedLiveness(key, err)
		case k.Metric >= v.file.metrics:
			return damagedLiveness(key, fmt.Errorf("metric %d of %d", k.Metric, v.file.metrics))
		case k.Group != group:
			return nil
		}
		if err := fn(k, key, value); err != nil {
			return err
		}
	}
	return nil
}

// seekLiveness calls fn for the rows that a node group has of some metrics, which ascend.
func seekLiveness(cursor *bbolt.Cursor, group uint32, metrics []uint32, fn func(k rows.LivenessKey, key, value []byte) error) error {
	var wanted, key, value []byte
	for _, metric := range metrics {
		k := rows.LivenessKey{Group: group, Metric: metric}
		if wanted = k.Append(wanted[:0]); key != nil { // the metrics of a node are often neighbours
			key, value = cursor.Next()
		}
		if !bytes.Equal(key, wanted) {
			key, value = cursor.Seek(wanted)
		}
		var err error
		if bytes.Equal(key, wanted) {
			err = fn(k, key, value)
		} else {
			err = checkNeighbours(cursor, key, value)
			key = nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkNeighbours checks the rows on both sides of a key that a seek has not found. The row may
// be in the head, or have expired. But if a damaged key hides it, that key is one of these.
func checkNeighbours(cursor *bbolt.Cursor, key, value []byte) error {
	previous := cursor.Last
	if key != nil {
		if _, err := storedSeries(key, value); err != nil {
			return err
		}
		previous = cursor.Prev
	}
	if key, value = previous(); key == nil {
		return nil
	}
	_, err := storedSeries(key, value)
	return err
}

// hashLiveness adds all liveness to a content hash. Below ClusterFormat2 it adds nothing.
func (v *view) hashLiveness(ctx context.Context, d digest) error {
	if v.cluster.Format < ClusterFormat2 {
		return nil
	}
	d.number(uint64(v.live.livenessSince))
	groups := make([]uint32, v.live.nodes/rows.GroupSize+1)
	for i := range groups {
		groups[i] = uint32(i)
	}
	var b []byte
	return fileops.Guard(func() error {
		return v.eachLiveness(ctx, groups, nil, func(*metric) bool { return true }, func(k rows.LivenessKey, row *rows.LivenessRow) {
			b = row.Append(k.Append(b[:0]))
			d.bytes(b)
		})
	})
}

// LiveSeries says when a series was live.
type LiveSeries struct {
	Metric window.Metric
	Node   string
	// Spans ascend and do not touch. They are clipped to the requested span and to the
	// retention of single nodes.
	Spans []window.Span
}

// Liveness returns the series of q.Metric, q.Nodes and q.Exclude that were live in q.Span,
// sorted by metric and node, and the applied index of the result. It ignores the other
// fields of q. A name without values gives window.ErrUnknownMetric.
//
// A series is live in the buckets of its values, reports and ends, for 30 s after a report,
// and in gaps of up to 150 s between any of these. Before ClusterFormat2 was enabled, it is
// live from its first to its last value.
func (db *DB) Liveness(ctx context.Context, q window.Query) ([]LiveSeries, uint64, error) {
	nodes, err := q.NodeMatcher()
	if err != nil {
		return nil, 0, err
	}
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		return nil, 0, err
	}
	span := q.Span
	if span.IsAll() {
		span = everything
	}
	v, err := db.viewOfSelector(ctx, sel, false)
	if err != nil {
		return nil, 0, err
	}
	defer v.close()
	span.From = max(span.From, v.shown.livenessStamp().horizon)
	r := livenessReader{view: v, ctx: ctx, matcher: nodes, span: span, found: make(map[rows.SeriesKey][]window.Span)}
	if err := fileops.Guard(r.read); err != nil {
		return nil, 0, err
	}
	return r.result(), v.index, nil
}

// livenessReader collects the result of DB.Liveness.
type livenessReader struct {
	*view
	ctx     context.Context
	matcher window.NodeMatcher
	span    window.Span
	found   map[rows.SeriesKey][]window.Span // in any order, possibly overlapping
}

func (r *livenessReader) add(k rows.SeriesKey, span window.Span) {
	span = window.Span{From: max(span.From, r.span.From), To: min(span.To, r.span.To)}
	if span.From < span.To && r.matcher.Match(r.nodes.id(k.Node)) {
		r.found[k] = append(r.found[k], span)
	}
}

func (r *livenessReader) read() error {
	selected, groups := make(map[*metric]bool), new(rows.NodeSet)
	metrics := r.matching() // a series may be live long after its last value, so not by span
	for _, m := range metrics {
		selected[m] = true
	}
	r.db.mu.RLock()
	for m := range selected {
		m.addLivenessGroups(groups)
	}
	r.db.mu.RUnlock()
	base := r.cluster.Tiers.Base()
	want := func(m *metric) bool { return selected[m] }
	err := r.eachLiveness(r.ctx, groups.AppendTo(nil), nil, want, func(k rows.LivenessKey, row *rows.LivenessRow) {
		for slot := range rows.Slots(row.Present) {
			for _, s := range row.Series[slot].Spans {
				r.add(rows.SeriesKey{Metric: k.Metric, Node: k.Group*rows.GroupSize + uint32(slot)}, liveTime(s, base))
			}
		}
	})
	until := r.shown.livenessSince
	if until == 0 && r.cluster.Format < ClusterFormat2 {
		until = window.MaxTime
	}
	if err != nil || until == 0 || until <= r.span.From {
		return err
	}
	for _, m := range metrics {
		if err := cmp.Or(r.alive(r.ctx), r.readExtents(m, until)); err != nil {
			return err
		}
	}
	return nil
}

// readExtents adds the time from the first to the last value of each series of m, up to until.
func (r *livenessReader) readExtents(m *metric, until int64) error {
	extents, err := seriesCountersOf(r.tx, m, r.file.nodes)
	if err != nil {
		return err
	}
	for _, cell := range r.cells(m.number) {
		for _, d := range cell.deltas {
			c := extents[d.node]
			c.Add(d.count, cell.start, true)
			extents[d.node] = c
		}
	}
	for node, c := range extents {
		span := c.Span(r.cluster.Tiers.Base())
		span.To = min(span.To, until)
		r.add(rows.SeriesKey{Metric: m.number, Node: node}, span)
	}
	return nil
}

// seriesCountersOf returns the stored counters of the series of m by node.
func seriesCountersOf(tx *bbolt.Tx, m *metric, nodes uint32) (map[uint32]rows.Counters, error) {
	all := make(map[uint32]rows.Counters)
	for s, err := range (&rows.Reader{Tx: tx}).Series(nodes).Of(m.number) {
		if err != nil {
			return nil, damagedAt(rows.TableSeries, fmt.Sprintf("metric %q, node %d", m.name, s.Node), err)
		}
		all[s.Node] = s.Counters
	}
	return all, nil
}

func (r *livenessReader) result() []LiveSeries {
	list := make([]LiveSeries, 0, len(r.found))
	for k, spans := range r.found {
		slices.SortFunc(spans, func(a, b window.Span) int { return cmp.Compare(a.From, b.From) })
		merged := spans[:1]
		for _, s := range spans[1:] {
			if last := &merged[len(merged)-1]; s.From <= last.To {
				last.To = max(last.To, s.To)
			} else {
				merged = append(merged, s)
			}
		}
		list = append(list, LiveSeries{Metric: window.Metric(r.metrics[k.Metric].name), Node: r.nodes.id(k.Node), Spans: merged})
	}
	slices.SortFunc(list, func(a, b LiveSeries) int {
		return cmp.Or(cmp.Compare(a.Metric, b.Metric), strings.Compare(a.Node, b.Node))
	})
	return list
}
