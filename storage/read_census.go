package storage

import (
	"cmp"

	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Census holds the counts that the cardinality limits apply to.
//
// A series is live if it had an unexpired value or liveness report in the last hour and has not
// ended. A series that never had a value is not counted.
//
// A metric or node is live while it has a live series. If it also has silent series, it may stay
// counted for up to an hour after its last live series ends.
type Census struct {
	Producers int // number of client producers; may include some that expired in the last hour
	Metrics   int // live metrics
	Nodes     int // live nodes
	Series    int // live series
}

func (sm *stateMachine) census() Census { return sm.censusAt(sm.censusReferenceTime()) }

// censusReferenceTime returns the time for which Census reports its counts. That is the timestamp
// of recently backfilled data, or else window.MaxTime.
func (sm *stateMachine) censusReferenceTime() int64 {
	if b := sm.catalogue.recentSeries.lastBackfilledSeries; b.minute != 0 && isRecentlyWritten(b.minute, sm.appliedState.clockMs/60_000) {
		return b.dataTime
	}
	return window.MaxTime
}

func (sm *stateMachine) censusAt(t int64) Census {
	a, from := &sm.catalogue.recentSeries, sm.oldestTimeCountedAsLive(t)
	return Census{
		Producers: sm.producers.ClientCount(),
		Metrics:   a.metricLastActiveTimes.CountSince(from), Nodes: a.nodeLastActiveTimes.CountSince(from), Series: a.seriesLastActiveTimes.CountSince(from),
	}
}

func (sm *stateMachine) oldestTimeCountedAsLive(t int64) int64 {
	return max(AliveFrom(min(t, sm.appliedState.clockMs/1000)), sm.appliedState.oldestRetainedTime(nodeRows))
}

// knownSeries says whether a metric, a node and their series have had values.
type knownSeries struct{ metric, node, series bool }

// knowsResident is Knows for any of some metrics, as far as memory can tell.
func (r *residents) knowsResident(metricNames []string, nodeID string) (known knownSeries) {
	n, isResident := r.nodeNumber(nodeID)
	known.node = isResident && r.groupOf(n).bounds.WithValues&(1<<(n%rows.GroupSize)) != 0

	for _, name := range metricNames {
		if m := r.metricsByName[name]; m != nil && m.hasSeries() {
			known.metric = true
			known.series = known.series || known.node && m.nodesWithValues.Has(n)
		}
	}
	return known
}

// tracksResident is DB.Tracks as far as memory can tell.
func (sm *stateMachine) tracksResident(metricName, nodeID string) (tracked knownSeries) {
	m := sm.catalogue.metricsByName[metricName]
	n, named := sm.catalogue.nodeNumber(nodeID)
	tracked.metric = m != nil && m.recentSeries.openSeriesCount > 0
	tracked.node = named && sm.catalogue.recentSeries.openSeriesCounts.hasNode(n)

	if m != nil && named {
		s := m.recentSeries.find(n)
		tracked.series = s != nil && s.hasNotEnded() || m.nodesWithValues.Has(n)
	}
	return tracked
}

// addKnowledge adds the facts from the archive to known.
func (v *view) addKnowledge(known *knownSeries, metricNames []string, nodeID string) error {
	nodes, err := v.lookUpNodes(nodeID)
	if len(nodes) > 0 && !known.node && v.archive != nil {
		var bounds archive.NodeBounds
		bounds, err = v.archive.NodeBounds(nodes[0] / rows.GroupSize)
		known.node = bounds.WithValues&(1<<(nodes[0]%rows.GroupSize)) != 0
	}

	for _, name := range metricNames {
		err = cmp.Or(err, v.addKnowledgeOfMetric(known, name, nodes))
	}
	return err
}

func (v *view) addKnowledgeOfMetric(known *knownSeries, name string, nodes []uint32) error {
	m, err := v.findMetric(name)
	if m == nil {
		return err
	}
	known.metric = known.metric || m.archived != nil && m.hasSeries()

	wanted := newNodeSet(nodes)
	var listed rows.NodeSet
	unlisted := v.catalogue.addListedNodes(&listed, nil, []*metric{m}, wanted)
	known.series = known.series || listed.Count > 0
	if len(unlisted) == 0 {
		return nil
	}
	return v.lookUpSeries(m, nodes, func(uint32, rows.Counters) { known.series = true })
}
