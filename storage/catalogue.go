package storage

import (
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// catalogue numbers metrics and nodes in order of their first appearance in the log. Numbers are
// never reused. The slices are append-only, so a prefix of them is the catalogue at an earlier
// index.
//
// Only the state machine changes the catalogue, and it holds both DB.mu and mu to do so. Either lock
// therefore suffices for reading. The exception is the list of low-resolution metrics, which a flush
// extends under mu alone. The methods in catalogue_read.go and catalogue_select.go take mu. All others
// expect the catalogue to be locked, or not yet shared.
type catalogue struct {
	mu              sync.RWMutex // guards the fields below, and the metrics, families and totals that they point to
	metrics         []*metric
	nodes           index.NodeIDs
	metricsByName   map[string]*metric
	familiesByName  map[string]*metricFamily // keyed by metric name without labels
	escapedNames    map[string][]string      // see DB.EscapedNames
	nodeNumbersByID index.Keys[string]
	nodeTimeBounds  index.TimeBounds
	// nodesWithValues holds the nodes that ever had a value. A restart removes the nodes whose
	// values were all deleted.
	nodesWithValues rows.NodeSet

	// Totals are not replicated: each member builds its own. See totals.go.
	totalSets                  []*totalSet
	totals                     []*total
	familiesAwaitingTotalsPlan []*metricFamily // families that have grown since their totals were last planned

	recentSeries recentSeriesIndex

	// appliedIndexAtOpen is the applied index when the file was opened or installed.
	// lastChangeLogIndex is the index of the last entry that changed any values. It starts at
	// appliedIndexAtOpen.
	appliedIndexAtOpen, lastChangeLogIndex uint64
}

// metric is the catalogue's in-memory record of one name and label set. catalogue.mu guards
// containingTotals, and the fields from valueSpan to recentSeries.
type metric struct {
	name                   string
	number                 uint32
	holdsQuarantinedValues bool // this hidden metric holds the quarantined values of another metric

	family        *metricFamily // family of all metrics with this name; nil if this metric is a total
	indexInFamily uint32

	asTotal          *total   // non-nil if this metric is a total
	containingTotals []*total // totals that include this metric

	unit string // unit of the values; see window.Metric.Unit

	// valueSpan bounds the time in which the metric has values. It contains the start of every base
	// bucket with values. It also contains every span whose time resolution a delete has reduced.
	//
	// valueSpan never shrinks while the file is open, so it may differ between members.
	valueSpan window.Span

	// liveSpan covers the time in which any series of the metric was live. It only grows.
	liveSpan window.Span

	// gapSpans covers the spans of the metric's gap rows, in ascending order. It only grows.
	gapSpans []window.Span

	// hasLowResolutionSpans is true if a delete or quarantine has reduced the time resolution of
	// some of the metric's fleet rows. The metric is then listed in family.lowResolutionMetrics.
	hasLowResolutionSpans bool

	// lastChangeLogIndex is the index of the last entry that changed the metric's values since the
	// file was opened; see ChangedAt.
	lastChangeLogIndex uint64

	// nodesWithValues holds the nodes that ever had a value of the metric. If nodeSetIncomplete is
	// set, the set may be incomplete, because rows were moved into the metric or a delete reset it.
	nodesWithValues   index.RunSet
	nodeSetIncomplete bool

	// hasCorruptSeries is true if nodesWithValues lacks nodes whose counters could not be read.
	hasCorruptSeries bool

	// nodeGroupsWithOnlyLiveness lets readers find the liveness rows of inactive nodes that have no
	// values. Neither nodesWithValues nor recentSeries lists those nodes. 64 nodes share a row, so
	// the set holds node number / 64.
	nodeGroupsWithOnlyLiveness index.RunSet

	// recentSeries holds the metric's recently written series, as part of catalogue.recentSeries.
	recentSeries metricRecentSeries

	// mergeCacheMu guards the cached merges in all head buckets of the metric. No other lock is
	// taken while it is held.
	mergeCacheMu sync.Mutex
}

func newCatalogue() *catalogue {
	return &catalogue{metricsByName: make(map[string]*metric), recentSeries: recentSeriesIndex{metricsByNode: make(index.NodeMetrics)}}
}

// ensureMetric returns the metric with the given name and labels, adding it if needed. It copies
// name.
func (c *catalogue) ensureMetric(name string) (m *metric, isNew bool) {
	if m, ok := c.metricsByName[name]; ok {
		return m, false
	}
	m = &metric{name: strings.Clone(name), number: uint32(len(c.metrics)), holdsQuarantinedValues: strings.HasPrefix(name, rows.ShadowMark)}
	c.metrics = append(c.metrics, m)
	c.metricsByName[m.name] = m
	c.addToFamily(m)
	return m, true
}

// ensureNode returns the number of a node, adding the node if needed. It copies id.
func (c *catalogue) ensureNode(id string) (n uint32, isNew bool) {
	if n, ok := c.nodeNumber(id); ok {
		return n, false
	}
	n = c.nodes.Len()
	c.nodes.Append(id)
	c.nodeNumbersByID.Add(id, n, c.nodes.ID)
	return n, true
}

// nodeNumber returns the number of a node, and whether it has one.
func (c *catalogue) nodeNumber(id string) (n uint32, ok bool) {
	return c.nodeNumbersByID.Find(id, c.nodes.ID)
}

// ChangedAt returns the index of the last log entry that ingested, deleted or quarantined values of
// the metric, with any resource labels. The result is at least the applied index at which the state
// file was opened or installed. An empty metric means any metric. Expiry does not count as a
// change.
func (db *DB) ChangedAt(metric window.Metric) (uint64, error) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if err := db.stoppedError(); err != nil {
		return 0, err
	}
	if metric == "" {
		return db.catalogue.lastChangeLogIndex, nil
	}
	changed := db.catalogue.appliedIndexAtOpen
	for _, m := range db.catalogue.metricsAndShadows(metric) {
		changed = max(changed, m.lastChangeLogIndex)
	}
	return changed, nil
}

// recordMetricChange records that the entry at index changed the values of a metric.
func (c *catalogue) recordMetricChange(metric string, index uint64) {
	for _, m := range c.metricsAndShadows(window.Metric(metric)) {
		m.lastChangeLogIndex, c.lastChangeLogIndex = index, index
	}
}

// newNodeSet returns a non-nil set of the given nodes.
func newNodeSet(nodes []uint32) *rows.NodeSet {
	s := new(rows.NodeSet)
	for _, n := range nodes {
		s.Add(n)
	}
	return s
}

// mayHaveAnyNode returns false only if the metric certainly has no values for any of the nodes, in
// any snapshot.
func (m *metric) mayHaveAnyNode(nodes *rows.NodeSet) bool {
	return m.nodeSetIncomplete || m.nodesWithValues.Intersects(nodes)
}

// addSeries records that a metric has values from a node.
func (c *catalogue) addSeries(m *metric, node uint32) {
	// Check the recently written series first, because that lookup is faster than nodesWithValues.
	if s := m.recentSeries.find(node); s != nil && s.hasValues || !m.nodesWithValues.Add(node) {
		return
	}
	c.nodesWithValues.Add(node)
	f := m.family
	if f.seriesCount++; f.nodes.Add(node) {
		f.nodeCount++
	}
	c.requestTotalsPlan(f)
}

// dropSeries records that all values of a metric were deleted. The metric keeps its number.
func (c *catalogue) dropSeries(m *metric) {
	if !m.holdsQuarantinedValues {
		var groups rows.NodeSet
		m.addLivenessNodeGroups(&groups)
		// Remember where the metric has liveness rows, because queries on an older snapshot may
		// still read them.
		for _, group := range groups.AppendTo(nil) {
			m.nodeGroupsWithOnlyLiveness.Add(group)
		}
		m.nodesWithValues, m.nodeSetIncomplete, m.hasCorruptSeries = index.RunSet{}, true, false
	}
}

func metricName(m *metric) string { return window.Metric(m.name).Name() }

// Knows reports whether the metric has values, whether the node has ever had values, and whether
// the series has ever had values. Quarantined values count; liveness reports do not.
func (db *DB) Knows(metricName, nodeID string) (metric, node, series bool) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	n, node := db.catalogue.nodeNumber(nodeID)
	node = node && db.catalogue.nodesWithValues.Has(n)
	for _, name := range []string{metricName, rows.ShadowMark + metricName} {
		if m := db.catalogue.metricsByName[name]; m != nil && !m.nodesWithValues.Empty() {
			metric, series = true, series || node && m.nodesWithValues.Has(n)
		}
	}
	return metric, node, series
}
