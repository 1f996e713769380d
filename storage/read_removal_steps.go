package storage

import (
	"cmp"
	"context"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxLivenessRowsPerStep ends a step early if its metrics have many nodes. Apply needs about 2 µs for each
// liveness row that a delete changes.
const maxLivenessRowsPerStep = 1 << 16

// stepPlan lists the metrics that an unfinished command may still change. It stays valid, because nothing
// changes such a metric before the command has reached it.
type stepPlan struct {
	metrics rows.NodeSet
	// livenessRows is an upper bound for each metric in which a delete may change several liveness rows.
	livenessRows map[uint32]uint32
	storedFrom   int64 // see RemovalStep
}

// find fills the plan. It reads the index of the name, but the records only of metrics with several nodes.
func (p *stepPlan) find(ctx context.Context, v *view, u *unfinishedRemoval) error {
	run := newRemovalRun(u.removalCommand, nil)
	p.storedFrom = window.MaxTime
	p.livenessRows = make(map[uint32]uint32)

	nodes, err := v.matchAllNodes(run.nodes)
	if err != nil || nodes != nil && nodes.Count == 0 {
		return err
	}
	var hasLiveness *rows.NodeSet
	if run.deletesLiveness() && nodes != nil {
		if hasLiveness, err = v.findMetricsLiveOnNodes(ctx, nodes); err != nil {
			return err
		}
	}

	// A moved row is dated at the start of its bucket, which may be in any tier.
	tiers := v.cluster.Tiers
	span := run.alignedSpan.Outward(tiers[len(tiers)-1].Width)

	for _, prefix := range run.sourcePrefixes() {
		r, err := v.readSelector(ctx, prefix, run.selector, seesAllMetrics)
		if err == nil {
			err = r.eachIn(span, nodes, p.addWhere(v, u, func(uint32, window.Span, window.Span) bool { return true }))
		}
		if err == nil && run.kind == removalDelete && prefix == "" {
			err = r.each(anyTime, p.addWhere(v, u, func(number uint32, values, live window.Span) bool {
				if stored := spanset.Enclosing(values, live); !stored.Empty() {
					p.storedFrom = max(window.MinTime, min(p.storedFrom, stored.From))
				}
				return run.deletesLiveness() && !live.Empty() && (nodes == nil || hasLiveness.Has(number))
			}))
		}
		if err == nil && run.isWhole { // it also ends the low-resolution spans of a metric that has no values left
			isEmpty := func(e *archive.Entry) bool { return e.Values.Empty() }
			err = r.eachWithLowResolution(allTime, isEmpty, func(m *metric) error {
				if m.archived != nil && u.awaits(m.number) {
					p.metrics.Add(m.number)
				}
				return nil
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addWhere returns a visitor that adds the metrics which u awaits and mayChange accepts. It calls mayChange
// for each metric, with the bounds of its values and live spans.
func (p *stepPlan) addWhere(v *view, u *unfinishedRemoval, mayChange func(number uint32, values, live window.Span) bool) visitSets {
	return func(sets labelSets, positions *rows.NodeSet) error {
		v.catalogue.mu.RLock()
		defer v.catalogue.mu.RUnlock()

		for position := range positions.All {
			number := sets.numberAt(position)
			values, live := sets.boundsAt(position)
			if !mayChange(number, values, live) || !u.awaits(number) {
				continue
			}

			p.metrics.Add(number)
			if groups := sets.countNodeGroupsAt(position); groups > 1 && u.deletesLiveness() {
				p.livenessRows[number] = groups
			}
		}
		return nil
	}
}

// nextStep takes the metrics of one step out of the plan.
func (p *stepPlan) nextStep(command uint64, maxMetrics int) *RemovalStep {
	step := &RemovalStep{Command: command, StoredFrom: p.storedFrom}
	livenessRows := 0
	for n := p.metrics.Ceil(0); n >= 0; n = p.metrics.Ceil(n) {
		if len(step.Metrics) == maxMetrics || livenessRows >= maxLivenessRowsPerStep {
			break
		}

		step.Metrics = append(step.Metrics, uint32(n))
		livenessRows += int(p.livenessRows[uint32(n)])
		p.metrics.Remove(uint32(n))
	}

	step.Remaining = uint32(p.metrics.Count)
	return step
}

// findMetricsLiveOnNodes returns the metrics of any name that may have a live span of one of the nodes.
func (v *view) findMetricsLiveOnNodes(ctx context.Context, nodes *rows.NodeSet) (*rows.NodeSet, error) {
	metrics := new(rows.NodeSet)
	for _, h := range v.heads {
		for i := range h.liveness.events {
			if e := &h.liveness.events[i]; nodes.Has(e.key.Group*rows.GroupSize + uint32(e.nodeIndexInGroup)) {
				metrics.Add(e.key.Metric)
			}
		}
	}

	cursor, err := v.livenessCursor()
	if cursor == nil {
		return metrics, err
	}
	for group, wanted := range nodes.Words() {
		end := rows.LivenessKey{Group: group, Metric: math.MaxUint32}.Append(nil)
		key, value := cursor.Seek(rows.LivenessKey{Group: group}.Append(nil))
		for ; wanted != 0 && key != nil && string(key) <= string(end); key, value = cursor.Next() {
			present, err := nodeMaskOfLivenessRow(key, value)
			if err = cmp.Or(err, v.checkAborted(ctx)); err != nil {
				return nil, err
			}

			k, err := rows.ParseLivenessKey(key)
			if err != nil {
				return nil, newDamagedError(rows.TableLiveness, "key "+rows.KeyText(key), err)
			}
			if present&wanted != 0 {
				metrics.Add(k.Metric)
			}
		}
	}
	return metrics, nil
}
