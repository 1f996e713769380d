package storage

import (
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// catalogue gives metrics and nodes numbers, in the order in which the log
// first names them. A number is never used again. The slices are only appended
// to, so that a prefix of them is the catalogue at an earlier index.
type catalogue struct {
	metrics         []*metric
	nodes           nodeIDs
	metricsByName   map[string]*metric
	families        map[string]*metricFamily // by name without labels
	nodeIndex       keyIndex[string]
	nodeExtents     nodeExtents
	nodesWithValues rows.NodeSet // that have had a value; Open forgets those whose values are deleted

	// Totals are this member's own: see totals.go.
	groupings      []*grouping
	totals         []*total
	familiesToPlan []*metricFamily // since their totals were planned

	active activeIndex

	// openedIndex is the index that the state had when it was adopted, changed that of
	// the last batch that counted values, or since.
	openedIndex, changedIndex uint64
}

// metric is a metric in the catalogue.
type metric struct {
	name     string
	number   uint32
	isShadow bool // holds what is quarantined of another one

	family   *metricFamily // nil for a total
	position uint32        // in family.metrics

	total  *total   // not nil if the metric is one
	totals []*total // of which it is a member; DB.mu guards it

	unit string // see window.Metric.Unit

	// extent contains the start of every base bucket with values, and the coarsened
	// spans. It only grows while the file is open, so members may differ in it. DB.mu
	// guards it.
	extent window.Span

	// liveExtent contains the live time of all its series. It only grows, like extent. DB.mu guards it.
	liveExtent window.Span

	// coarsened says that the metric is in family.coarsened. DB.mu guards it.
	coarsened bool

	// changedIndex is the index of the last entry since adopt that ChangedAt tells of.
	// DB.mu guards it.
	changedIndex uint64

	// seenNodes are the nodes that it ever had a value of. With mayHaveOtherNodes, a view may have
	// others too: rows were moved into the metric, or a delete has reset the set. DB.mu
	// guards both.
	seenNodes         runSet
	mayHaveOtherNodes bool

	// hasCorruptSeries says that seen lacks nodes whose counters could not be read. DB.mu guards it.
	hasCorruptSeries bool

	// otherGroups are the node groups in which it may have liveness of a node that neither seen
	// nor activity has: see addLivenessGroups. DB.mu guards it.
	otherGroups runSet

	// activity is its part of catalogue.active. DB.mu guards it.
	activity metricActivity

	// fleetMu guards the fleet sketches of all head buckets of the metric. No other lock is
	// taken while it is held.
	fleetMu sync.Mutex
}

func newCatalogue() *catalogue {
	return &catalogue{metricsByName: make(map[string]*metric), active: activeIndex{metricsOf: make(livenessIndex)}}
}

// ensureMetric returns the metric of a name, a new one where needed. The name is
// copied.
func (c *catalogue) ensureMetric(name string) (m *metric, isNew bool) {
	if m, ok := c.metricsByName[name]; ok {
		return m, false
	}
	m = &metric{name: strings.Clone(name), number: uint32(len(c.metrics)), isShadow: strings.HasPrefix(name, rows.ShadowMark)}
	c.metrics = append(c.metrics, m)
	c.metricsByName[m.name] = m
	c.addToFamily(m)
	return m, true
}

// ensureNode returns the number of a node, a new one where needed. The id is copied.
func (c *catalogue) ensureNode(id string) (n uint32, isNew bool) {
	if n, ok := c.nodeNumber(id); ok {
		return n, false
	}
	n = c.nodes.len()
	c.nodes.append(id)
	c.nodeIndex.add(id, n, c.nodes.id)
	return n, true
}

// nodeNumber returns the number of a node, and whether it has one. DB.mu is held.
func (c *catalogue) nodeNumber(id string) (n uint32, ok bool) {
	return c.nodeIndex.find(id, c.nodes.id)
}

// ChangedAt returns the index of the last entry that counted values of the metric's
// variants or deleted some, quarantined ones too, or, when that was before this state was
// opened or installed, the index that it had then. The empty metric stands for
// any. What only time does, such as expiry, moves it not.
func (db *DB) ChangedAt(metric window.Metric) (uint64, error) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if err := db.checkUsable(); err != nil {
		return 0, err
	}
	if metric == "" {
		return db.catalogue.changedIndex, nil
	}
	changed := db.catalogue.openedIndex
	for _, m := range db.catalogue.variantsAndShadows(metric) {
		changed = max(changed, m.changedIndex)
	}
	return changed, nil
}

// markChanged says that the entry at index changes what is known of a metric.
func (c *catalogue) markChanged(metric string, index uint64) {
	for _, m := range c.variantsAndShadows(window.Metric(metric)) {
		m.changedIndex, c.changedIndex = index, index
	}
}

// newNodeSet returns the set of some nodes. It is not nil.
func newNodeSet(nodes []uint32) *rows.NodeSet {
	s := new(rows.NodeSet)
	for _, n := range nodes {
		s.Add(n)
	}
	return s
}

// mayHaveAny is false only if no view has values of the metric for any of the nodes. DB.mu
// is held.
func (m *metric) mayHaveAny(nodes *rows.NodeSet) bool {
	return m.mayHaveOtherNodes || m.seenNodes.intersects(nodes)
}

// addSeries notes that a metric has values of a node.
func (c *catalogue) addSeries(m *metric, node uint32) {
	// The census finds a live series faster than seen does.
	if s := m.activity.find(node); s != nil && s.hasValues || !m.seenNodes.add(node) {
		return
	}
	c.nodesWithValues.Add(node)
	f := m.family
	if f.series++; f.nodes.add(node) {
		f.nodeCount++
	}
	c.requestTotalsPlan(f)
}

// dropSeries notes that a metric has no values any more. Its number stays taken.
func (c *catalogue) dropSeries(m *metric) {
	if !m.isShadow {
		var groups rows.NodeSet
		m.addLivenessGroups(&groups)
		for _, group := range groups.AppendTo(nil) { // an older view still has their rows
			m.otherGroups.add(group)
		}
		m.seenNodes, m.mayHaveOtherNodes, m.hasCorruptSeries = runSet{}, true, false
	}
}

func nameOf(m *metric) string { return window.Metric(m.name).Name() }

// KnowsProducer reports whether a producer is remembered.
func (db *DB) KnowsProducer(id ProducerID) bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.producers[id] != nil
}

// Knows reports whether a metric has values, whether a node has had any, and whether the
// metric ever had a value of the node, be it a quarantined one. Reports do not count.
func (db *DB) Knows(metricName, nodeID string) (metric, node, series bool) {
	db.mu.RLock()
	defer db.mu.RUnlock()
	n, node := db.catalogue.nodeNumber(nodeID)
	node = node && db.catalogue.nodesWithValues.Has(n)
	for _, name := range []string{metricName, rows.ShadowMark + metricName} {
		if m := db.catalogue.metricsByName[name]; m != nil && !m.seenNodes.empty() {
			metric, series = true, series || node && m.seenNodes.has(n)
		}
	}
	return metric, node, series
}
