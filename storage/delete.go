package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// applyDelete is Apply of a KindDelete: it says what the span is, and cuts the head, so
// that the flush finds what came before the delete and what came behind it.
//
// What is quarantined of the metric goes too: who deletes a node wants it gone. With
// the whole metric its rulings end.
func (db *DB) applyDelete(d *Deletion, index uint64) *Removal {
	result := db.alignDeletion(d, d.Whole())
	if result.Refused || db.cluster.ID == "" {
		return result
	}
	if d.Whole() && db.live.quarantineRules.countActive() > 0 {
		db.setQuarantineRules(db.live.quarantineRules.withoutMetric(d.Metric, db.newScopeResolver(), index, db.live.clockMs))
	}
	db.queueRemovals(db.affectedMetrics(rows.ShadowMark, d.Metric), d, index, result.Aligned, &result.quarantined)
	metrics := db.affectedMetrics("", d.Metric)
	for _, m := range metrics {
		db.deleteLiveness(m, d)
	}
	db.queueRemovals(metrics, d, index, result.Aligned, &result.counted)
	if d.Whole() {
		for _, m := range metrics {
			db.catalogue.dropSeries(m)
		}
	}
	return result
}

// affectedMetrics returns, by number, the metrics that a delete or a quarantine of a metric text
// applies to. With mark rows.ShadowMark it returns their shadows. DB.mu is held.
func (db *DB) affectedMetrics(mark, text string) []*metric {
	if db.cluster.Format >= ClusterFormat2 {
		return db.catalogue.variants(mark, window.Metric(text))
	}
	if m := db.catalogue.metricsByName[mark+text]; m != nil {
		return []*metric{m}
	}
	return nil
}

// alignDeletion says which span a delete takes, or that it takes none.
func (db *DB) alignDeletion(d *Deletion, whole bool) *Removal {
	result := &Removal{db: db}
	if db.cluster.ID == "" {
		return result
	}
	result.Aligned = db.deletableSpan(d.Metric, d.Span)
	switch {
	case whole:
		result.Aligned = allTime
	case result.Aligned.Empty(),
		d.Span.From != window.MinTime && result.Aligned.From != d.Span.From,
		d.Span.To != window.MaxTime && result.Aligned.To != d.Span.To:
		result.Refused = true
	}
	return result
}

// queueRemovals cuts the head with one removal for each metric, and returns the removals. They
// delete, unless the caller makes them moves.
func (db *DB) queueRemovals(metrics []*metric, d *Deletion, index uint64, span window.Span, results *removalResults) []*removal {
	if len(metrics) == 0 {
		return nil
	}
	set, some := db.nodeSetOf(d.Nodes)
	if !some {
		return nil
	}
	kept, whole := db.live.cutoffs, d.Whole()
	list := make([]*removal, len(metrics))
	for i, m := range metrics {
		list[i] = &removal{index: index, metric: m.number, span: span, nodeSet: set, cutoffs: kept, nodesFrom: kept.node, wholeMetric: whole, result: results.add()}
		m.changedIndex, db.catalogue.changedIndex = index, index
		db.current.splitAtRemoval(list[i])
	}
	db.current.needsFlush = true
	if db.flushEvery > 0 {
		db.requestFlush()
	}
	return list
}

// nodeSetOf returns the encoded set of the nodes that patterns match, which is empty for
// all nodes, and whether they match any. DB.mu is held.
func (db *DB) nodeSetOf(patterns []string) (set []byte, some bool) {
	nodes, err := window.CompileNodes(patterns)
	if err != nil || nodes.All() { // checkEntry has refused the error
		return nil, err == nil
	}
	var chosen []uint32
	for n := range db.catalogue.nodes.len() {
		if nodes.Match(db.catalogue.nodes.id(n)) {
			chosen = append(chosen, n)
		}
	}
	if len(chosen) == 0 {
		return nil, false
	}
	return rows.AppendNodeSet(nil, chosen), true
}

// deletableSpan returns the smallest span around s that can be deleted of a metric. What
// reaches to the end of all time goes on doing so. DB.mu is held.
func (db *DB) deletableSpan(metric string, s window.Span) window.Span {
	kept := db.live.cutoffs.node
	if len(kept) == 0 {
		return s
	}
	resolution := tierResolver{tiers: db.cluster.Tiers, cutoffs: kept, coarse: db.live.coarse.forName(window.Metric(metric).Name())}
	from, to := s.From, s.To
	if s = resolution.alignOutward(s); s.Empty() {
		return s
	}
	if from == window.MinTime {
		s.From = kept[len(kept)-1]
	}
	if to == window.MaxTime {
		s.To = to
	}
	return s
}

// Deletable returns the smallest span around s that a KindDelete of some nodes can
// take now: whole buckets of the finest tier that keeps single nodes at each end.
// It is empty when none has any of it.
func (db *DB) Deletable(s window.Span) (window.Span, error) { return db.DeletableOf("", s) }

// DeletableOf is Deletable for a metric, of which less may be known of the time of some
// values: see Coarse.
func (db *DB) DeletableOf(metric string, s window.Span) (window.Span, error) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if err := db.checkUsable(); err != nil {
		return window.Span{}, err
	}
	if db.cluster.ID == "" {
		return window.Span{}, ErrNotInitialised
	}
	return db.deletableSpan(metric, s), nil
}

// Removing returns how many deletes are not carried out in the file yet.
func (db *DB) Removing() int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	n := len(db.stored.removals) + len(db.current.segments)
	if db.flushing != nil {
		n += len(db.flushing.segments)
	}
	return n
}

// errRemovalPending says that a delete is under way which a reader has to wait for.
var errRemovalPending = errors.New("a delete is under way")

// hasPendingRemoval reports whether one of some metrics is under way; nil is any. DB.mu is
// held.
func (db *DB) hasPendingRemoval(concerns func(metric uint32) bool) bool {
	for _, h := range []*head{db.flushing, db.current} {
		if h == nil {
			continue
		}
		for _, c := range h.segments {
			if c.removal.affects(concerns) {
				return true
			}
		}
	}
	return anyRemovalAffects(db.stored.removals, concerns)
}

// waitForDeletes helps until no delete or quarantine of some metrics is under way;
// nil is any. ctx ends the help.
func (db *DB) waitForDeletes(ctx context.Context, concerns func(uint32) bool) error {
	for {
		db.mu.RLock()
		busy, err := db.hasPendingRemoval(concerns), db.checkUsable()
		db.mu.RUnlock()
		if err != nil || !busy {
			return err
		}
		if err := db.Flush(ctx); err != nil {
			return fmt.Errorf("wait for a delete: %w", err)
		}
	}
}

// Settled waits until no delete or quarantine of a metric's variants is under way in
// the file, and helps.
func (db *DB) Settled(ctx context.Context, name window.Metric) error {
	var numbers []uint32
	db.mu.RLock()
	for _, m := range db.catalogue.variantsAndShadows(name) {
		numbers = append(numbers, m.number)
	}
	db.mu.RUnlock()
	return db.waitForDeletes(ctx, func(n uint32) bool { return slices.Contains(numbers, n) })
}

// Older reports whether a node that a delete chooses ever had a value before t.
func (db *DB) Older(ctx context.Context, d *Deletion, t int64) (bool, error) {
	nodes, err := window.CompileNodes(d.Nodes)
	if err != nil {
		return false, err
	}
	infos, _, err := db.listNodes(ctx, window.Metric(d.Metric), true)
	if errors.Is(err, window.ErrUnknownMetric) {
		return false, nil
	}
	return slices.ContainsFunc(infos, func(n NodeInfo) bool { return n.Span.From < t && nodes.Match(n.Node) }), err
}
