package storage

import "github.com/distributed-median-tracker/dmt/window"

// A series that has never had a value is not in the Census, so that it cannot take the place
// of one with values. Reports that would add such a series are judged by wider counts: those
// of the tracked series. A series is tracked while it is in the activeIndex and has not ended,
// with or without values. Like the census, these counts are not replicated.

// Tracked counts the series that were written in about the last hour of log clock and have
// not ended, with or without values, and their metrics and nodes.
type Tracked struct{ Metrics, Nodes, Series int }

// Tracked returns the counts that reports of new series compete with.
func (db *DB) Tracked() Tracked {
	db.mu.RLock()
	defer db.mu.RUnlock()
	t := &db.catalogue.active.tracked
	return Tracked{Metrics: t.metrics, Nodes: len(t.byNode), Series: t.series}
}

// TrackedLabelled returns how many of the metrics that Tracked counts have the name of a metric.
func (db *DB) TrackedLabelled(metric window.Metric) int {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if f := db.catalogue.families[metric.Name()]; f != nil {
		return f.trackedMetrics
	}
	return 0
}

// Tracks reports whether Tracked counts a metric, a node and their series. All three are true
// for a series that ever had values, because the limits always accept it.
func (db *DB) Tracks(metricName, nodeID string) (metric, node, series bool) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	m := db.catalogue.metricsByName[metricName]
	n, named := db.catalogue.nodeNumber(nodeID)
	if m != nil && named {
		if s := m.activity.find(n); s != nil && s.isTracked() || m.seenNodes.has(n) {
			return true, true, true
		}
	}
	return m != nil && m.activity.tracked > 0, named && db.catalogue.active.tracked.hasNode(n), false
}

// trackedCounts counts the tracked series. DB.mu guards it.
type trackedCounts struct {
	series, metrics int
	byNode          map[uint32]int32 // series; no entry is 0
}

func (t *trackedCounts) hasNode(node uint32) bool { return t.byNode[node] > 0 }

func (t *trackedCounts) add(m *metric, node uint32) {
	if t.byNode == nil {
		t.byNode = make(map[uint32]int32)
	}
	t.series++
	t.byNode[node]++
	if m.activity.tracked++; m.activity.tracked == 1 {
		t.metrics++
		m.family.trackedMetrics++
	}
}

func (t *trackedCounts) remove(m *metric, node uint32) {
	t.series--
	if t.byNode[node]--; t.byNode[node] == 0 {
		delete(t.byNode, node)
	}
	if m.activity.tracked--; m.activity.tracked == 0 {
		t.metrics--
		m.family.trackedMetrics--
	}
}
