package storage

import (
	"cmp"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// recount makes the counters of some metrics and their series agree with the rebuilt rows.
func (r *rebuilder) recount(includes func(metric uint32) bool) error {
	for _, m := range r.metrics {
		if !includes(m.number) {
			continue
		}
		if err := cmp.Or(r.ctx.Err(), r.recountMetric(m)); err != nil {
			return err
		}
	}
	return r.writeCounters()
}

func (r *rebuilder) recountMetric(m *metric) error {
	whole, byNode, err := r.countRows(m)
	if err != nil {
		return err
	}
	series := r.writer.Series(r.newState.nodeCount)
	for s, err := range series.Of(m.number) {
		if err != nil {
			return err
		}
		if r.areCountersPlausible(m, s.Counters, byNode[s.Node]) {
			byNode[s.Node] = rowCounters{Counters: s.Counters}
		}
	}
	series.Drop(m.number)
	var sum rows.Counters
	var renamed spanset.Set
	if r.storedEnds[m] == nil {
		renamed = spanset.Set{allTime}
	}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		c := byNode[node].Counters
		series.Put(rows.SeriesKey{Metric: m.number, Node: node}, c)
		sum.Add(c.Count, c.First, true)
		sum.Add(0, c.Last, true)
		if r.renamedNodes.Has(node) {
			renamed = spanset.Add(renamed, c.Span(r.tiers.Base()))
		}
	}
	r.addLosses(LossOfName, m, renamed)
	record := r.metricRows[m]
	record.Nodes = uint32(len(byNode))
	if record.Count != sum.Count || !r.areCountersPlausible(m, record.Counters, whole) {
		sum.Buckets = min(whole.Buckets, sum.Count)
		record.Counters = sum
	}
	return nil
}

// rowCounters are counters that were computed from the retained rows.
type rowCounters struct {
	rows.Counters
	firstBucket    window.Bucket
	estimatedCount uint64 // the part of Count whose node rows have expired
}

func (c *rowCounters) addBucket(b window.Bucket, isBaseTier bool) {
	if c.firstBucket.Width == 0 {
		c.First, c.firstBucket = b.Start, b
	}
	c.Last = b.Start
	if isBaseTier {
		c.Buckets++
	}
}

// areCountersPlausible reports whether stored counters fit the rows. If so they are preferable, because
// they also describe expired rows.
func (r *rebuilder) areCountersPlausible(m *metric, stored rows.Counters, found rowCounters) bool {
	hasExpiredValues := r.fileState.mayDropRow(m, len(r.tiers)-1, nodeRows, stored.First)
	if r.fileState.cutoffs.nodeRows[0] == window.MinTime && !hasExpiredValues { // nothing has expired
		return stored == found.Counters
	}
	coversRows := found.Count == 0 || stored.First < found.firstBucket.End() && stored.Last >= found.Last
	return coversRows && (stored.Count == found.Count || hasExpiredValues && stored.Count >= found.Count-found.estimatedCount)
}

// countRows computes a metric's counters. Times come from the finest fleet rows, and counts from the
// finest node rows. Where no node rows are left, the nodes of a fleet row get equal shares.
func (r *rebuilder) countRows(m *metric) (whole rowCounters, byNode map[uint32]rowCounters, err error) {
	byNode = make(map[uint32]rowCounters)
	fleetCutoffs, nodeCutoffs := r.fileState.rowDropCutoffs(fleetRows), r.fileState.rowDropCutoffs(nodeRows)
	finder := finestTierFinder{tiers: r.tiers, cutoffs: fleetCutoffs, lowResolutionSpans: r.metricRows[m].LowResolutionSpans}
	for _, s := range finder.tierSpans() {
		err = cmp.Or(err, r.eachFleetRow(m, s.tier, s.span, func(row rows.FleetRowAt, nodes []uint32) error {
			bucket, count := r.tiers[s.tier].Width.Bucket(row.Start), countValues(row.Sketch)
			whole.addBucket(bucket, s.tier == 0)
			whole.Count += count
			for i, node := range nodes {
				c := byNode[node]
				c.addBucket(bucket, s.tier == 0)
				if row.Start < nodeCutoffs[len(r.tiers)-1] {
					share := (count + uint64(i)) / uint64(len(nodes))
					c.Count, c.estimatedCount = c.Count+share, c.estimatedCount+share
				}
				byNode[node] = c
			}
			return nil
		}))
	}
	for tier := range r.tiers {
		err = cmp.Or(err, r.eachFleetRow(m, tier, spanWhereTierIsFinest(nodeCutoffs, tier), func(row rows.FleetRowAt, nodes []uint32) error {
			for _, node := range nodes {
				value, err := r.nodeRow(tier, m, node, row.Start)
				if err != nil {
					return err
				}
				c := byNode[node]
				c.Count += countValues(value)
				byNode[node] = c
			}
			return nil
		}))
	}
	return whole, byNode, err
}
