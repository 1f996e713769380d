package storage

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// entryNeeds holds the archived metrics and nodes that a log entry concerns.
type entryNeeds struct {
	residents *residents // the needs are valid only with these

	metrics    map[uint32]*metric // loaded from the archive, by number
	nodeGroups map[uint32]*nodeGroup
	removalInput
}

// removalInput holds the facts from the file that the state machine needs for deletes, quarantines and
// releases.
type removalInput struct {
	// labelUses has an element for each selector that a ruleScopeResolver may need.
	labelUses map[string]labelUse
	// livenessRows lists, by metric, the series whose live spans a delete removes.
	livenessRows map[uint32][]nodesOfGroup
	// reachedByCommand lists the ascending metrics that unfinished commands reach with the entry.
	reachedByCommand map[uint64][]uint32

	// The last two fields are for a command that is applied at once. unchangedSpan encloses the values and
	// live spans of the metrics that a delete selects, but leaves archived.
	matchesAnyNode bool
	unchangedSpan  window.Span
}

// nodesOfGroup has a bit for some of the nodes of a group.
type nodesOfGroup struct {
	group uint32
	mask  uint64
}

// recall makes the metrics and nodes that the next entry needs resident. It changes no logical content.
func (sm *stateMachine) recall(needs *entryNeeds) {
	sm.removalInput = needs.removalInput
	if len(needs.metrics)+len(needs.nodeGroups) == 0 {
		return
	}

	c := sm.catalogue
	c.mu.Lock()
	defer c.mu.Unlock()

	for number, g := range needs.nodeGroups {
		c.addNodeGroup(number, g)
		sm.noteRecalledNodeGroup(number)
	}

	for _, number := range slices.Sorted(maps.Keys(needs.metrics)) {
		m := needs.metrics[number]
		record := m.archived
		m.archived = nil

		c.addResident(m)
		m.addGapSpans(record.Gaps)
		m.addLowResolutionSpans(record.Row.LowResolutionSpans)
		sm.noteRecalledMetric(m, record)
	}
}

// noteRecalledMetric makes the next flush take a resident metric out of the archive.
func (sm *stateMachine) noteRecalledMetric(m *metric, record *archive.Metric) {
	h := sm.currentHead
	h.recalledMetrics = append(h.recalledMetrics, m)
	h.sizeBytes += int64(len(m.name))
	h.needsFlush = true

	sm.useMetric(m)
	m.wasRecalled.Store(true)
	m.family.list.recalled = append(m.family.list.recalled, m.number)

	if key := layout.Key(window.Metric(m.name)); record.Layout.Value != nil && !h.changedMarks.Has(key) {
		sm.editMarks().Restore(key, record.Layout)
	}
}

// noteRecalledNodeGroup makes the next flush record that a group is resident.
func (sm *stateMachine) noteRecalledNodeGroup(number uint32) {
	h := sm.currentHead
	h.recalledNodeGroups = append(h.recalledNodeGroups, number)
	h.needsFlush = true
	sm.useNode(number * rows.GroupSize)
}
