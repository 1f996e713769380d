package storage

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/accpool"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Walk calls fn for every row of the logical content, with head and file merged, and returns the
// index of the snapshot. Fleet rows come first, by metric and time, and then node rows, by time,
// metric and node. Metrics and nodes are ordered by their first appearance in the log. Each time is
// covered once, in the finest tier that retains it. Walk stops at the first error from fn.
func (db *DB) Walk(ctx context.Context, fn func(Row) error) (index uint64, err error) {
	v, err := db.openView(ctx, nil)
	if err != nil {
		return 0, err
	}
	defer v.close()
	return v.index, v.walk(ctx, fn)
}

func (v *view) walk(ctx context.Context, fn func(Row) error) error {
	acc := accpool.Get(v.cluster.Precision)
	defer accpool.Put(acc)
	w := &rowWalker{queryExecution: queryExecution{view: v, ctx: ctx, readsFleetRows: true}, acc: acc}
	w.onRow = func(r Row) error { return fileops.Unguarded(func() error { return fn(r) }) }
	return fileops.Guard(func() error {
		for _, m := range v.metrics {
			if err := w.setCurrentMetric(m); err != nil {
				return err
			}
			if err := w.eachTier(w.walkFleetRows); err != nil {
				return err
			}
		}
		w.readsFleetRows = false
		return w.eachTier(w.walkNodeRows)
	})
}

// rowWalker holds the state of one call of Walk.
type rowWalker struct {
	queryExecution
	acc       *sketch.Accumulator
	onRow     func(Row) error
	encodeBuf []byte
}

// eachTier calls fn once for each span of time that has a different finest retained tier, oldest
// first. fn receives that tier, and finds the span in w.span and its buckets in w.cover.
func (w *rowWalker) eachTier(fn func(tier int) error) error {
	for _, r := range w.newFinestTierFinder().tierSpans() {
		w.span = r.span
		rolledUp := w.fileState.rolledUpUntil[:min(r.tier+1, len(w.fileState.rolledUpUntil))]
		w.cover = w.cluster.Tiers.CoverKept(w.span, rolledUp, r.effectiveCutoffs(w.fileState.rowDropCutoffs(w.readsFleetRows)))
		if err := fn(r.tier); err != nil {
			return err
		}
	}
	return nil
}

// walkFleetRows emits the current metric's fleet rows in the buckets of one tier.
func (w *rowWalker) walkFleetRows(tier int) error {
	width := w.cluster.Tiers[tier].Width
	var at window.Bucket
	w.acc.Reset(w.cluster.Precision)
	w.nodeSet.Reset()
	err := w.eachBucketOfCurrentMetric(func(src bucketRows) error {
		if err := w.checkAborted(w.ctx); err != nil {
			return err
		}
		if b := width.Bucket(src.Start); b != at {
			if err := w.emitFleetRow(at); err != nil {
				return err
			}
			at = b
		}
		if src.fleetRow.Sketch != nil {
			err := w.acc.MergeCompact(src.fleetRow.Sketch)
			if err == nil {
				err = w.nodeSet.Union(src.fleetRow.Set, w.nodes.Len())
			}
			if err != nil {
				return w.rowError(w.metric, rows.FleetTable(src.Width), window.AllNodes, src.Bucket, err)
			}
		}
		return w.mergeHeadBuckets(src.headBuckets, &w.nodeSet)
	})
	if err != nil {
		return err
	}
	return w.emitFleetRow(at)
}

// newRow builds a Row for the metric. For a hidden metric of quarantined values, the Row has the
// original metric's name, and Quarantined is set.
func (m *metric) newRow(node string, b window.Bucket, sketch []byte) Row {
	name := window.Metric(strings.TrimPrefix(m.name, rows.ShadowMark))
	return Row{Metric: name, Quarantined: m.holdsQuarantinedValues, Node: node, Bucket: b, Sketch: sketch}
}

// mergeHeadBuckets merges the head's deltas of one bucket.
func (w *rowWalker) mergeHeadBuckets(headBuckets []bucketView, nodes *rows.NodeSet) error {
	for _, c := range headBuckets {
		for _, d := range c.deltas {
			if err := w.acc.MergeCompact(d.sketch); err != nil {
				return w.rowError(w.metric, "head", w.nodes.ID(d.nodeNumber), w.cluster.Tiers.Base().Bucket(c.start), err)
			}
			nodes.Add(d.nodeNumber)
		}
	}
	return nil
}

// emitFleetRow emits the accumulated fleet row, unless it is empty.
func (w *rowWalker) emitFleetRow(b window.Bucket) error {
	if w.acc.Count() == 0 {
		return nil
	}
	var err error
	if w.encodeBuf, err = w.acc.AppendBinary(w.encodeBuf[:0]); err != nil {
		return err
	}
	row := w.metric.newRow(window.AllNodes, b, w.encodeBuf)
	for _, n := range w.nodeSet.AppendTo(nil) {
		row.Nodes = append(row.Nodes, w.nodes.ID(n))
	}
	w.acc.Reset(w.cluster.Precision)
	w.nodeSet.Reset()
	return w.onRow(row)
}

// nodeRowOrDelta is a stored node row or a delta in the head.
type nodeRowOrDelta struct {
	metric, node uint32
	bucket       window.Bucket
	sketch       []byte
}

// walkNodeRows emits the node rows of all metrics in the buckets of one tier, one bucket at a time.
func (w *rowWalker) walkNodeRows(tier int) error {
	width := w.cluster.Tiers[tier].Width
	head := w.headDeltasByTime()
	for len(head) > 0 && head[0].bucket.Start < w.span.From { // the head's deltas are sorted by time
		head = head[1:]
	}
	var pieces []nodeRowOrDelta
	var at window.Bucket
	add := func(p nodeRowOrDelta) error {
		if b := width.Bucket(p.bucket.Start); b != at {
			if err := w.emitNodeRows(at, pieces); err != nil {
				return err
			}
			pieces, at = pieces[:0], b
		}
		pieces = append(pieces, p)
		return nil
	}
	until := func(t int64) error {
		for ; len(head) > 0 && head[0].bucket.Start < t; head = head[1:] {
			if err := add(head[0]); err != nil {
				return err
			}
		}
		return nil
	}
	for _, run := range w.cover {
		err := w.scanNodeRows(run, func(p nodeRowOrDelta) error {
			if err := until(p.bucket.Start); err != nil {
				return err
			}
			return add(p)
		})
		if err != nil {
			return err
		}
	}
	if err := until(w.span.To); err != nil {
		return err
	}
	return w.emitNodeRows(at, pieces)
}

// headDeltasByTime returns all deltas in the heads, sorted by time.
func (w *rowWalker) headDeltasByTime() []nodeRowOrDelta {
	base := w.cluster.Tiers.Base()
	var pieces []nodeRowOrDelta
	for _, m := range w.metrics {
		for _, c := range w.view.headBuckets(m.number) {
			for _, d := range c.deltas {
				pieces = append(pieces, nodeRowOrDelta{m.number, d.nodeNumber, base.Bucket(c.start), d.sketch})
			}
		}
	}
	slices.SortStableFunc(pieces, func(a, b nodeRowOrDelta) int { return cmp.Compare(a.bucket.Start, b.bucket.Start) })
	return pieces
}

// scanNodeRows calls fn for each node row in consecutive buckets of one tier.
func (w *rowWalker) scanNodeRows(run window.Run, fn func(nodeRowOrDelta) error) error {
	table := rows.NodeTable(run.Width)
	if len(w.fileState.rolledUpUntil) == 0 { // the file is not initialised, and has no tables of rows
		return nil
	}
	for r, err := range w.view.rowReader.Nodes(run.Width).Records(rows.Key{Start: run.Span.From}, run.Span.To) {
		switch {
		case err != nil:
			return newDamagedError(table, "key "+rows.KeyText(r.Append(nil)), err)
		case r.Metric >= rows.FirstTotal && w.fileState.hasMetricRecord(r.Metric):
			continue
		case int(r.Metric) >= len(w.metrics) || r.Node >= w.nodes.Len():
			return newDamagedError(table, "key with an unknown metric or node number", rows.ErrNodeSet)
		}
		if err := fn(nodeRowOrDelta{r.Metric, r.Node, window.Bucket{Start: r.Start, Width: run.Width}, r.Value}); err != nil {
			return err
		}
	}
	return nil
}

// emitNodeRows merges the stored rows and head deltas of one bucket by metric and node, and emits
// the merged rows.
func (w *rowWalker) emitNodeRows(b window.Bucket, pieces []nodeRowOrDelta) error {
	byRow := func(x, y nodeRowOrDelta) int {
		return cmp.Or(cmp.Compare(x.metric, y.metric), cmp.Compare(x.node, y.node))
	}
	if !slices.IsSortedFunc(pieces, byRow) {
		slices.SortStableFunc(pieces, byRow)
	}
	for len(pieces) > 0 {
		if err := w.checkAborted(w.ctx); err != nil {
			return err
		}
		row := pieces[0]
		w.metric = w.metrics[row.metric]
		if len(pieces) == 1 || byRow(pieces[1], row) != 0 {
			if err := w.emitNodeRow(row, b); err != nil {
				return err
			}
			pieces = pieces[1:]
			continue
		}
		w.acc.Reset(w.cluster.Precision)
		for len(pieces) > 0 && byRow(pieces[0], row) == 0 {
			p := pieces[0]
			if err := w.acc.MergeCompact(p.sketch); err != nil {
				return w.rowError(w.metric, rows.NodeTable(p.bucket.Width), w.nodes.ID(p.node), p.bucket, err)
			}
			pieces = pieces[1:]
		}
		var err error
		if w.encodeBuf, err = w.acc.AppendBinary(w.encodeBuf[:0]); err != nil {
			return err
		}
		err = w.onRow(w.metric.newRow(w.nodes.ID(row.node), b, w.encodeBuf))
		if err != nil {
			return err
		}
	}
	return nil
}

// emitNodeRow emits a row that consists of a single stored row or delta, and so needs no merge.
func (w *rowWalker) emitNodeRow(p nodeRowOrDelta, b window.Bucket) error {
	h, err := sketch.ReadCompactHeader(p.sketch)
	if err == nil && h.Precision != w.cluster.Precision {
		err = sketch.ErrPrecision
	}
	if err == nil {
		w.encodeBuf, err = sketch.AppendExpanded(w.encodeBuf[:0], p.sketch)
	}
	if err != nil {
		return w.rowError(w.metric, rows.NodeTable(p.bucket.Width), w.nodes.ID(p.node), p.bucket, err)
	}
	return w.onRow(w.metric.newRow(w.nodes.ID(p.node), b, w.encodeBuf))
}
