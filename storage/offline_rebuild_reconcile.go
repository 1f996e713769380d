package storage

import (
	"bytes"
	"cmp"
	"hash/maphash"
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// reconciler makes the rows that a rebuilder has copied agree with each other. A value is stored in a
// node row and a fleet row of several tiers. Going from the finest tier to the coarsest, the reconciler
// rewrites each bucket whose copies differ from the copy with the most values.
type reconciler struct {
	*rebuilder
	includes      func(metric uint32) bool
	comparesTiers bool

	holes           []metricHoles // of the current tier, by metric number
	lost, coarsened map[*metric]spanset.Set
}

func (r *reconciler) run() error {
	r.lost, r.coarsened = make(map[*metric]spanset.Set), make(map[*metric]spanset.Set)
	for tier := range r.tiers {
		r.holes = make([]metricHoles, len(r.metrics))
		for _, m := range r.metrics {
			if r.includes(m.number) {
				r.holes[m.number] = r.holesOf(tier, m)
				r.updateLossesFromHoles(tier, m)
			}
		}
		buckets, err := r.findMismatches(tier)
		if err != nil {
			return err
		}
		for _, k := range buckets {
			if err := cmp.Or(r.reconcileBucket(tier, r.metrics[k.Metric], k.Start), r.commitIfDue(0)); err != nil {
				return err
			}
		}
		if err := r.commit(); err != nil {
			return err
		}
	}
	for _, m := range r.metrics {
		r.addLosses(LossOfValues, m, r.lost[m])
		r.addLosses(LossOfResolution, m, spanset.Subtract(r.coarsened[m], r.lost[m]))
	}
	return nil
}

func (r *rebuilder) addLosses(kind LossKind, m *metric, spans spanset.Set) {
	for _, span := range spans {
		r.losses = append(r.losses, Loss{kind, unshadowedName(m), span})
	}
}

func unshadowedName(m *metric) window.Metric {
	return window.Metric(strings.TrimPrefix(m.name, rows.ShadowMark))
}

// storedSpan returns the time for which a tier must have all its fleet rows, or node rows.
func (r *rebuilder) storedSpan(tier int, kind rowKind) window.Span {
	span := window.Span{From: r.fileState.rowDropCutoff(tier, kind), To: window.MaxTime}
	if tier > 0 {
		span.To = r.fileState.rolledUpUntil[tier]
	}
	return span
}

// hasFinerRows reports whether a metric's fleet rows at a time must agree with the next finer tier.
func (r *reconciler) hasFinerRows(tier int, m *metric, at int64) bool {
	return r.comparesTiers && tier > 0 && r.storedSpan(tier-1, fleetRows).Contains(at) && r.storedSpan(tier, fleetRows).Contains(at) &&
		finestTierAfterDeletes(r.metricRows[m].LowResolutionSpans, at) < tier
}

// metricHoles is the time in which a metric's fleet rows and its node rows may be incomplete.
type metricHoles struct{ fleet, nodes spanset.Set }

func (r *reconciler) holesOf(tier int, m *metric) metricHoles {
	w := r.tiers[tier].Width
	fleet := r.holesByTable[rows.FleetTable(w)].SpansOf(m.number, rows.ChunkBuckets*w)
	fleet = spanset.AddAll(fleet, r.holesByTable[rows.RecentTable(w)].SpansOf(m.number, w))
	expired := window.Span{From: window.MinTime, To: r.storedSpan(tier, nodeRows).From}
	return metricHoles{fleet, spanset.Add(r.holesByTable[rows.NodeTable(w)].SpansOf(m.number, w), expired)}
}

// updateLossesFromHoles accounts for buckets that may have vanished without a trace, because their fleet
// rows are in holes, and their node rows are too or were omitted. At all other times, the tier either makes
// up for the losses of finer tiers, or reconcileBucket notices that it cannot.
func (r *reconciler) updateLossesFromHoles(tier int, m *metric) {
	stored := spanset.Add(nil, r.storedSpan(tier, fleetRows))
	unknown := spanset.Intersect(stored, r.holes[m.number].fleet)
	if !r.cluster.Format.omitsSoleNodeRows() {
		unknown = spanset.Intersect(unknown, r.holes[m.number].nodes)
	}
	if r.comparesTiers && tier > 0 {
		r.lost[m] = spanset.Subtract(r.lost[m], spanset.Subtract(stored, unknown))
		finer := spanset.Add(nil, r.storedSpan(tier-1, fleetRows))
		for _, low := range r.metricRows[m].LowResolutionSpans {
			if low.Tier >= tier {
				finer = spanset.Subtract(finer, spanset.Set{low.Span})
			}
		}
		unknown = spanset.Subtract(unknown, finer)
	}
	for _, span := range unknown {
		if ends := r.storedEnds[m]; ends != nil {
			span = ends[tier].Clip(span)
		}
		if !span.Empty() {
			r.lost[m] = spanset.Add(r.lost[m], span.Outward(r.tiers[tier].Width).Intersect(allTime))
		}
	}
}

// findMismatches returns a tier's buckets whose value counts differ between the fleet row and the node
// rows or the finer tier. A first pass finds their times and metrics, so that other rows need no memory.
func (r *reconciler) findMismatches(tier int) ([]rows.Key, error) {
	byStart, byMetric, byBucket := make(map[int64]uint64), make(map[uint32]uint64), make(map[rows.Key]uint64)
	firstErr := r.weighRows(tier, func(k rows.Key, weight uint64) {
		byStart[k.Start] += weight
		byMetric[k.Metric] += weight
	})
	err := r.weighRows(tier, func(k rows.Key, weight uint64) {
		if byStart[k.Start] != 0 && byMetric[k.Metric] != 0 && r.includes(k.Metric) {
			byBucket[k] += weight
		}
	})
	maps.DeleteFunc(byBucket, func(_ rows.Key, sum uint64) bool { return sum == 0 })
	return slices.SortedFunc(maps.Keys(byBucket), func(a, b rows.Key) int {
		return cmp.Or(cmp.Compare(a.Start, b.Start), cmp.Compare(a.Metric, b.Metric))
	}), cmp.Or(firstErr, err)
}

// weighRows passes on each row's count times a random factor, like totalCheck. The weights of a bucket
// sum to 0 if its copies agree.
func (r *reconciler) weighRows(tier int, visit func(bucket rows.Key, weight uint64)) (err error) {
	nodesSeed, finerSeed := maphash.MakeSeed(), maphash.MakeSeed()
	add := func(seed maphash.Seed, metric uint32, at int64, count uint64) {
		k := rows.Key{Start: r.tiers[tier].Width.Floor(at), Metric: metric}
		visit(k, count*(maphash.Comparable(seed, k)|1))
	}
	withNodes := r.storedSpan(tier, nodeRows)
	for record, err := range r.nodeRows(tier).Records(rows.Key{Start: withNodes.From}, withNodes.To) {
		if err != nil {
			return err
		}
		add(nodesSeed, record.Metric, record.Start, -countValues(record.Value))
	}
	for t := max(0, tier-1); t <= tier && err == nil; t++ {
		err = r.fleetTable(t).Check(func(metric uint32, row rows.FleetRowAt) error {
			count := countValues(row.Sketch)
			if t < tier {
				count = -count
			} else if withNodes.Contains(row.Start) {
				isOmitted, err := r.isNodeRowOmitted(tier, metric, row)
				if err != nil {
					return err
				}
				if !isOmitted {
					add(nodesSeed, metric, row.Start, count)
				}
			}
			if r.hasFinerRows(tier, r.metrics[metric], row.Start) {
				add(finerSeed, metric, row.Start, count)
			}
			return r.ctx.Err()
		}, func(table string, key []byte, err error) error { return newDamagedError(table, rows.KeyText(key), err) })
	}
	return err
}

// isNodeRowOmitted reports whether a fleet row is the only copy of an unexpired node row.
func (r *reconciler) isNodeRowOmitted(tier int, metric uint32, row rows.FleetRowAt) (bool, error) {
	if _, ok := row.SoleNode(); !ok || !r.cluster.Format.omitsSoleNodeRows() || !r.storedSpan(tier, nodeRows).Contains(row.Start) {
		return false, nil
	}
	first, err := r.nodeRows(tier).First(rows.Key{Start: row.Start, Metric: metric}, row.Start+1)
	return first.Value == nil || first.Metric != metric, err
}

// countValues returns the number of values in compact sketches.
func countValues(sketches ...[]byte) (sum uint64) {
	for _, s := range sketches {
		count, _ := sketch.CompactCount(s) // a malformed sketch fails the merge or the final verification
		sum += count
	}
	return sum
}

// bucketContent holds a metric's sketches for one bucket, from the bucket's own tier or a finer one.
type bucketContent struct {
	fleet             [][]byte
	fleetNodes        []uint32 // nodes that the fleet rows list
	byNode            map[uint32][][]byte
	hasStoredNodeRows bool
}

func (b *bucketContent) nodeSketches() [][]byte {
	return slices.Concat(slices.Collect(maps.Values(b.byNode))...)
}

func (r *reconciler) readRows(tier int, m *metric, span window.Span) (bucketContent, error) {
	b := bucketContent{byNode: make(map[uint32][][]byte)}
	nodesErr := r.eachNodeRow(tier, m, span, func(row rows.Record) {
		b.byNode[row.Node], b.hasStoredNodeRows = append(b.byNode[row.Node], bytes.Clone(row.Value)), true
	})
	err := r.eachFleetRow(m, tier, span, func(row rows.FleetRowAt, nodes []uint32) error {
		b.fleet, b.fleetNodes = append(b.fleet, bytes.Clone(row.Sketch)), append(b.fleetNodes, nodes...)
		isOmitted, err := r.isNodeRowOmitted(tier, m.number, row)
		if isOmitted {
			b.byNode[nodes[0]] = append(b.byNode[nodes[0]], b.fleet[len(b.fleet)-1])
		}
		return err
	})
	return b, cmp.Or(nodesErr, err)
}

// eachNodeRow calls fn for a metric's unexpired node rows in a span, whether or not a fleet row lists them.
func (r *reconciler) eachNodeRow(tier int, m *metric, span window.Span, fn func(rows.Record)) error {
	span = span.Intersect(r.storedSpan(tier, nodeRows))
	for start := span.From; start < span.To; start += int64(r.tiers[tier].Width) {
		for row, err := range r.nodeRows(tier).Records(rows.Key{Start: start, Metric: m.number}, start+1) {
			if err != nil {
				return err
			}
			if row.Metric != m.number {
				break
			}
			fn(row)
		}
	}
	return nil
}

func (r *reconciler) reconcileBucket(tier int, m *metric, start int64) error {
	span := window.Span{From: start, To: start + int64(r.tiers[tier].Width)}
	var finer bucketContent
	b, err := r.readRows(tier, m, span)
	if err == nil && r.hasFinerRows(tier, m, start) {
		finer, err = r.readRows(tier-1, m, span)
	}
	if err != nil {
		return err
	}
	holes := r.holes[m.number]
	want, finerCount := countValues(b.fleet...), countValues(finer.fleet...)
	switch inFleetHole, inNodeHole := spanset.Overlaps(holes.fleet, span), spanset.Overlaps(holes.nodes, span); {
	case inFleetHole && !inNodeHole && (b.hasStoredNodeRows || !r.cluster.Format.omitsSoleNodeRows()):
		if r.comparesTiers { // the node rows are complete
			r.lost[m] = spanset.Subtract(r.lost[m], spanset.Set{span})
		}
		want = countValues(b.nodeSketches()...)
	case inFleetHole && r.hasFinerRows(tier, m, start):
		want = max(want, finerCount)
	case inNodeHole && len(b.fleetNodes) == 1:
		b.byNode = map[uint32][][]byte{b.fleetNodes[0]: b.fleet}
	}
	if r.storedSpan(tier, nodeRows).Contains(start) {
		for node, sketches := range finer.byNode {
			if countValues(sketches...) > countValues(b.byNode[node]...) {
				b.byNode[node] = sketches
			}
		}
		b.fleet, b.fleetNodes = b.nodeSketches(), slices.Collect(maps.Keys(b.byNode))
	} else if finerCount > countValues(b.fleet...) {
		b = finer
	}
	count := countValues(b.fleet...)
	if count != want || count < finerCount {
		r.lost[m] = spanset.Add(r.lost[m], span)
	}
	if count == finerCount || !r.hasFinerRows(tier, m, start) {
		return r.replaceRows(tier, m, span, b)
	}
	// The finer tiers cannot be completed, so they receive the whole bucket as coarse values.
	if count > 0 {
		coarse := Coarse{Name: unshadowedName(m).Name(), Width: r.tiers[tier].Width, Span: span}
		r.newState.coarseSpans = r.newState.coarseSpans.withSpans([]Coarse{coarse}, r.tiers, r.newState.cutoffs)
		r.coarsened[m] = spanset.Add(r.coarsened[m], span)
	}
	for t := finestTierAfterDeletes(r.metricRows[m].LowResolutionSpans, start); t <= tier && err == nil; t++ {
		err = r.replaceRows(t, m, span, b)
	}
	return err
}

// replaceRows deletes a metric's rows in a span of a tier, and stores b in the span's first bucket.
func (r *reconciler) replaceRows(tier int, m *metric, span window.Span, b bucketContent) error {
	err := cmp.Or(
		r.eachNodeRow(tier, m, span, func(row rows.Record) { r.nodeRows(tier).Delete(row.Key) }),
		r.eachFleetRow(m, tier, span, func(row rows.FleetRowAt, _ []uint32) error { return r.deleteFleetRow(tier, m, row.Start) }),
	)
	if err != nil || len(b.fleet) == 0 || !r.storedSpan(tier, fleetRows).Contains(span.From) {
		return err
	}
	if r.storedSpan(tier, nodeRows).Contains(span.From) {
		for _, node := range slices.Sorted(maps.Keys(b.byNode)) {
			if err := r.mergeForRollup(&r.mergedSketch, b.byNode[node]); err != nil {
				return err
			}
			r.nodeRows(tier).Put(rows.Key{Start: span.From, Metric: m.number, Node: node}, r.mergedSketch)
			r.uncommittedBytes += len(r.mergedSketch)
		}
	}
	if err := r.mergeForRollup(&r.fleetSketch, b.fleet); err != nil {
		return err
	}
	r.nodeSet = *newNodeSet(b.fleetNodes)
	r.uncommittedBytes += len(r.fleetSketch)
	return r.putFleetRow(tier, m, span.From)
}
