package storage

import (
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// applyDelete applies a KindDelete entry. It aligns the span and splits the head, so that the flush
// can separate the values applied before the delete from later ones.
//
// Matching quarantined values are deleted too. Deleting a whole metric ends its quarantine rules.
func (sm *stateMachine) applyDelete(d *Deletion, index uint64) *Removal {
	result := sm.alignDeleteSpan(d, d.Whole())
	if result.Refused || sm.cluster.ID == "" {
		return result
	}
	if d.Whole() && sm.appliedState.quarantineRules.countActive() > 0 {
		sm.setQuarantineRules(sm.appliedState.quarantineRules.withoutMetric(d.Metric, sm.newScopeResolver(), index, sm.appliedState.clockMs))
	}
	shadows := sm.catalogue.metricsAffectedByRemoval(rows.ShadowMark, d.Metric, sm.cluster.Format)
	sm.queueRemovals(shadows, d, index, result.Aligned, &result.quarantinedResults)
	metrics := sm.catalogue.metricsAffectedByRemoval("", d.Metric, sm.cluster.Format)
	for _, m := range metrics {
		sm.deleteLiveness(m, d)
	}
	sm.queueRemovals(metrics, d, index, result.Aligned, &result.results)
	if _, anyNode := sm.catalogue.encodeMatchingNodes(d.Nodes); anyNode {
		sm.recordDelete(*d, metrics)
	}
	if d.Whole() {
		for _, m := range metrics {
			m.dropSeries()
		}
	}
	return result
}

// alignDeleteSpan widens the span of a delete to whole buckets, and returns a Removal that holds
// the result. It marks the Removal as Refused if the requested span splits a bucket or has expired.
func (sm *stateMachine) alignDeleteSpan(d *Deletion, whole bool) *Removal {
	result := new(Removal)
	if sm.cluster.ID == "" {
		return result
	}
	result.Aligned = sm.deletableSpan(d.Metric, d.Span)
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

// deletableSpan returns the smallest deletable span of a metric that contains s. An open end stays
// open.
func (sm *stateMachine) deletableSpan(metric string, s window.Span) window.Span {
	cutoffs := sm.appliedState.cutoffsOfName(metric).nodeRows
	resolution := finestTierFinder{tiers: sm.cluster.Tiers, cutoffs: cutoffs, coarseSpans: sm.appliedState.coarseSpans.forName(window.Metric(metric).Name())}
	from, to := s.From, s.To
	if s = resolution.alignOutward(s); s.Empty() {
		return s
	}
	if from == window.MinTime {
		s.From = cutoffs[len(cutoffs)-1]
	}
	if to == window.MaxTime {
		s.To = to
	}
	return s
}

// queueRemovals adds a pending delete to the head for each metric, and returns these deletes. The
// caller may then turn them into quarantines or releases.
func (sm *stateMachine) queueRemovals(metrics []*metric, d *Deletion, index uint64, span window.Span, results *removalResults) []*removal {
	if len(metrics) == 0 {
		return nil
	}
	set, some := sm.catalogue.encodeMatchingNodes(d.Nodes)
	if !some {
		return nil
	}
	cutoffs, whole := sm.appliedState.cutoffsOfName(d.Metric), d.Whole()
	list := make([]*removal, len(metrics))
	for i, m := range metrics {
		list[i] = &removal{
			logIndex: index, metric: m.number, span: span, nodeSet: set, cutoffs: cutoffs,
			tierCutoffs: sm.appliedState.cutoffs, removesWholeMetric: whole, result: results.add(),
		}
		m.lastChangeLogIndex, sm.catalogue.lastChangeLogIndex = index, index
		m.mayBeEmptied = true
		sm.useMetric(m)
		sm.currentHead.splitAtRemoval(list[i])
	}
	sm.currentHead.needsFlush = true
	return list
}

// deleteLiveness removes the live spans of the series that d deletes from m. It acts only if d
// covers all time.
func (sm *stateMachine) deleteLiveness(m *metric, d *Deletion) {
	nodes, err := window.CompileNodes(d.Nodes)
	if err != nil || !d.Span.IsAll() {
		return
	}

	// Apply has recalled every group that has a matching node.
	selectedIn := func(group uint32) uint64 {
		if nodes.All() {
			return math.MaxUint64
		}
		if g := sm.catalogue.nodeGroups[group]; g != nil {
			return matchNodeGroup(g.ids, nodes)
		}
		return 0
	}

	for _, g := range slices.Backward(m.recentSeries.seriesByNodeGroup) { // removing a group moves the later ones
		sm.catalogue.recentSeries.removeSeries(m, g.number, selectedIn(g.number))
	}

	for _, group := range sm.deleteInput.livenessRows[m.number] {
		if mask := selectedIn(group); mask != 0 {
			sm.useMetric(m)
			sm.appendLivenessEvent(livenessEvent{
				key: rows.LivenessKey{Group: group, Metric: m.number}, bucketStartOrNodeMask: int64(mask), deletesSeries: true,
			})
		}
	}
}

// recordDelete adds a delete to the history. It leaves out the time before the deleted metrics began, and
// the future.
func (sm *stateMachine) recordDelete(d Deletion, metrics []*metric) {
	s := &sm.appliedState
	stored := sm.deleteInput.unchangedSpan
	for _, m := range metrics {
		stored = spanset.Enclosing(stored, spanset.Enclosing(m.valueSpan, m.liveness.Live))
	}
	d.Span = d.Span.Intersect(window.Span{From: stored.From, To: sm.cluster.Tiers.Base().Bucket(s.clockMs / 1000).End()})
	if sm.cluster.Format >= ClusterFormat7 && !stored.Empty() && !d.Span.Empty() {
		// Decoding copies the strings, which may point into a log entry.
		s.pastDeletes = s.pastDeletes.withDelete(readDeletion(&binread.Reader{Rest: d.append(nil)}))
	}
}

// A quarantine hides values from queries without losing them. Each affected metric gets a shadow: a
// hidden metric with its own tiers and counters, which listings and selectors skip. A quarantine
// moves the stored values from the metric to its shadow, and matching values that arrive later go
// there directly. A release moves them back. The metric therefore gives the same results, byte for
// byte, as if it had never received the quarantined values, and the shadow as if it had received
// only those.
//
// For an arriving value, the last active rule that matches it decides.

// applyQuarantine applies a log entry that starts or releases a quarantine. The next flush moves
// the affected values to or from the shadow metric. The head keeps values that arrive after this
// entry separate, so that the flush does not move them too.
func (sm *stateMachine) applyQuarantine(q *Quarantine, index uint64) *Removal {
	result := sm.alignDeleteSpan(&q.Deletion, false)
	if result.Refused || sm.cluster.ID == "" {
		return result
	}
	next, known, err := sm.appliedState.quarantineRules.withRule(q, sm.newScopeResolver(), index, sm.appliedState.clockMs)
	if err != nil {
		result.Refused, result.Full = true, true
		return result
	}
	result.Known = known
	if !known {
		sm.setQuarantineRules(next)
	}
	from, into := "", rows.ShadowMark
	if q.Release {
		from, into = into, from
	}
	metrics := sm.catalogue.metricsAffectedByRemoval(from, q.Metric, sm.cluster.Format)
	for _, r := range sm.queueRemovals(metrics, &q.Deletion, index, result.Aligned, &result.results) {
		source := sm.catalogue.metricsByNumber[r.metric]
		target := sm.addMetric(into + string(source.nameWithLabels()))
		r.isQuarantineOrRelease, r.removesWholeMetric, r.destinationMetric, target.lastChangeLogIndex = true, false, target.number, index
		target.nodeSetIncomplete = true
		target.addGapSpans(source.gapSpans...)
		if !source.valueSpan.Empty() { // a moved row keeps the start of its bucket, which may be in any tier
			target.extendValueSpan(source.valueSpan.Outward(sm.cluster.Tiers[len(sm.cluster.Tiers)-1].Width).Intersect(r.span))
		}
	}
	return result
}

// setQuarantineRules replaces the quarantine rules and recompiles them.
func (sm *stateMachine) setQuarantineRules(l quarantineRuleList) {
	sm.appliedState.quarantineRules, sm.quarantineRuleIndex = l, l.compile(sm.cluster.Format)
	sm.currentHead.needsFlush = true
}

// newScopeResolver returns a helper that compares quarantine rules by the metrics that they select.
// It returns nil before ClusterFormat2.
func (sm *stateMachine) newScopeResolver() *ruleScopeResolver {
	if sm.cluster.Format < ClusterFormat2 {
		return nil
	}
	return &ruleScopeResolver{catalogue: sm.catalogue, scopesByText: make(map[string]*ruleScope)}
}
