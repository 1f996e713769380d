package storage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A query over thousands of label sets would merge thousands of rows for each bucket. A total is a
// hidden metric that stores this merge, for all metrics of a name or for those with one value of a
// label. A grouping is the set of totals for one name and one label, or no label. Merging is exact,
// so totals change only the cost of a query, not its result.
//
// Totals are not part of the replicated state. Each member chooses and numbers its own, and content
// hashes omit them. Invariants:
//
//   - Apply appends each delta of a metric to its totals too. From there on a total is
//     flushed, rolled up and expired by the same code as a metric.
//   - The set of groupings changes only when a head is frozen, so a head has all deltas of
//     a total or none.
//   - Any other change to rows extends the unbuilt span of the name's groupings, in the
//     same transaction. Queries that overlap this span read the metrics instead.
//   - The builder (totals_build.go) recomputes the rows in that span, and shortens it.

// totalsPolicy decides which totals a metric name gets. Existing totals are kept until the number
// of label sets per value, or per node, has fallen to half its threshold, so that they are not
// repeatedly built and dropped.
type totalsPolicy struct {
	// minLabelSetsPerValue is how many label sets a label needs for each of its values to get
	// totals. minLabelSetsPerNode is how many label sets the nodes need on average for a total to
	// get node rows. With fewer, a total saves queries little, and takes nearly as many rows as its
	// metrics. Totals with node rows cost most: they decode every delta, where the others can use
	// the leader's merge of a batch.
	minLabelSetsPerValue, minLabelSetsPerNode int

	// maxLabelsPerName bounds the labels of a name that have totals. Each costs a merge per delta.
	maxLabelsPerName int
}

var defaultTotalsPolicy = totalsPolicy{minLabelSetsPerValue: 8, minLabelSetsPerNode: 16, maxLabelsPerName: 6}

// totalGrouping is a set of totals that partitions the metrics of one name by the value of one label.
// DB.mu guards it.
type totalGrouping struct {
	number      uint32
	family      *metricFamily
	label       string // empty if a single total covers the whole name
	hasNodeRows bool

	isRetired         bool
	firstHeadSequence uint64 // head.sequenceNumber of the first head that contains deltas for these totals

	totals             []*total // append-only
	totalsByLabelValue map[string]*total
}

// total is the merge of the metrics of a name that have one value of a label, or of all its
// metrics. DB.mu guards the fields after labelValue.
type total struct {
	metric
	grouping   *totalGrouping
	labelValue string

	// included metrics, sorted by number; append-only, and nil while the grouping is retired
	sourceMetrics []*metric
	labels        []window.Label  // selectableLabels of the first included metric
	varyingLabels map[string]bool // labels whose value differs among the included metrics
	matchCount    int             // scratch counter for activateGrouping
}

// metricOrTotalByNumber returns the metric or total with a number, or nil. DB.mu is held.
func (c *catalogue) metricOrTotalByNumber(number uint32) *metric {
	switch {
	case int(number) < len(c.metrics):
		return c.metrics[number]
	case number >= rows.FirstTotal && int(number-rows.FirstTotal) < len(c.totals):
		return &c.totals[number-rows.FirstTotal].metric
	}
	return nil
}

// hasNodeRows is false for a total that has only fleet rows.
func (m *metric) hasNodeRows() bool { return m.asTotal == nil || m.asTotal.grouping.hasNodeRows }

// newTotalGrouping adds a group of totals for a family and label. It is inactive (retired) and has
// no totals yet.
func (c *catalogue) newTotalGrouping(f *metricFamily, label string, byNode bool) *totalGrouping {
	g := &totalGrouping{number: uint32(len(c.totalGroupings)), family: f, label: label, hasNodeRows: byNode, isRetired: true, totalsByLabelValue: make(map[string]*total)}
	c.totalGroupings, f.totalGroupings = append(c.totalGroupings, g), append(f.totalGroupings, g)
	return g
}

func (c *catalogue) newTotal(g *totalGrouping, value string) *total {
	t := &total{grouping: g, labelValue: value}
	t.name = "total of " + g.family.name
	if g.label != "" {
		t.name += fmt.Sprintf("{%s=%q}", g.label, value)
	}
	t.number, t.asTotal, t.nodeSetIncomplete = rows.FirstTotal+uint32(len(c.totals)), t, true
	c.totals, g.totals, g.totalsByLabelValue[value] = append(c.totals, t), append(g.totals, t), t
	return t
}

// ensureTotal returns the total for a label value, creating it if needed.
func (c *catalogue) ensureTotal(g *totalGrouping, value string) *total {
	if t := g.totalsByLabelValue[value]; t != nil {
		return t
	}
	return c.newTotal(g, value)
}

// addToTotals includes a new metric in the totals of its name.
func (c *catalogue) addToTotals(m *metric) {
	if len(m.family.totalGroupings) == 0 {
		return
	}
	labels := selectableLabels(m.nameWithLabels())
	for _, g := range m.family.totalGroupings {
		if g.isRetired {
			continue
		}
		t := c.ensureTotal(g, valueOrEmpty(labels, g.label))
		t.addSourceMetric(m)
		for _, l := range slices.Concat(labels, t.labels) {
			if !t.varyingLabels[l.Name] && valueOrEmpty(labels, l.Name) != valueOrEmpty(t.labels, l.Name) {
				t.varyingLabels[l.Name] = true
			}
		}
	}
}

// addSourceMetric includes a metric in the total. The caller updates t.varyingLabels.
func (t *total) addSourceMetric(m *metric) {
	if len(t.sourceMetrics) == 0 {
		t.labels, t.varyingLabels = selectableLabels(m.nameWithLabels()), make(map[string]bool)
	}
	t.sourceMetrics, m.containingTotals = append(t.sourceMetrics, m), append(m.containingTotals, t)
	t.extendValueSpan(m.valueSpan)
}

// activateGrouping assigns the family's metrics to the totals of g, so that the totals receive
// deltas from then on. DB.mu is held, so to be fast it uses the label index and parses only one
// metric per total.
func (c *catalogue) activateGrouping(g *totalGrouping) {
	f := g.family
	g.isRetired = false
	totals := make([]*total, len(f.metrics)) // total of each metric, by position in f.metrics
	if index := f.labelIndexes[g.label]; index != nil {
		for n, positions := range index.postings {
			t := c.ensureTotal(g, index.values[n])
			for _, p := range positions {
				totals[p] = t
			}
		}
	}
	for p, m := range f.metrics {
		if totals[p] == nil {
			totals[p] = c.ensureTotal(g, "")
		}
		totals[p].addSourceMetric(m)
	}
	// A label varies in a total unless all its metrics have the same value, or all lack the label.
	var found []*total
	for label, index := range f.labelIndexes {
		for _, positions := range index.postings {
			for _, p := range positions {
				if t := totals[p]; t.matchCount == 0 {
					found = append(found, t)
				}
				totals[p].matchCount++
			}
			for _, t := range found {
				if t.matchCount < len(t.sourceMetrics) {
					t.varyingLabels[label] = true
				}
				t.matchCount = 0
			}
			found = found[:0]
		}
	}
}

// retire detaches the totals of g from their metrics, so that they receive no more deltas.
func (g *totalGrouping) retire() {
	g.isRetired = true
	for _, t := range g.totals {
		for _, m := range t.sourceMetrics {
			m.containingTotals = slices.DeleteFunc(m.containingTotals, func(o *total) bool { return o == t })
		}
		t.sourceMetrics, t.labels, t.varyingLabels = nil, nil, nil
	}
}

// requestTotalsPlan queues a family so that the next flush decides again which totals it should
// have.
func (c *catalogue) requestTotalsPlan(f *metricFamily) {
	if !f.needsTotalsPlan && f.labelIndexes != nil && !strings.HasPrefix(f.name, rows.ShadowMark) {
		f.needsTotalsPlan, c.familiesAwaitingTotalsPlan = true, append(c.familiesAwaitingTotalsPlan, f)
	}
}

// hasTotalsToPlan reports whether planTotals has work. DB.mu is held.
func (db *DB) hasTotalsToPlan() bool {
	return db.cluster.Format >= ClusterFormat4 && len(db.catalogue.familiesAwaitingTotalsPlan) > 0
}

// planTotals applies the totalsPolicy to the families that have grown, and returns the groups of
// totals that it has activated or retired. If there are any, the caller must begin the next head
// before it releases DB.mu.
func (db *DB) planTotals() (changed []*totalGrouping) {
	if !db.hasTotalsToPlan() {
		return nil
	}
	c := db.catalogue
	for _, f := range c.familiesAwaitingTotalsPlan {
		p := totalsPlanner{totalsPolicy: db.totalsPolicy, catalogue: c, family: f}
		if p.countLabelSets(); p.labelSetCount >= minMetricsForLabelIndex || len(f.totalGroupings) > 0 {
			p.planWholeNameTotal()
			p.planLabelTotals()
		}
		changed, f.needsTotalsPlan = append(changed, p.changedGroupings...), false
	}
	for _, g := range changed {
		g.firstHeadSequence = db.currentHead.sequenceNumber + 1
	}
	c.familiesAwaitingTotalsPlan = nil
	db.appliedState.numTotalGroupings, db.appliedState.numTotals = uint32(len(c.totalGroupings)), uint32(len(c.totals))
	return changed
}

// totalsPlanner decides which totals one metric name should have.
type totalsPlanner struct {
	totalsPolicy
	catalogue        *catalogue
	family           *metricFamily
	changedGroupings []*totalGrouping

	// Label sets with only liveness reports have no rows to merge, so the planner does not count
	// them.
	metricHasValues []bool // indexed by position in family.metrics
	labelSetCount   int    // number of label sets that have values
}

func (p *totalsPlanner) countLabelSets() {
	p.metricHasValues = make([]bool, len(p.family.metrics))
	for i, m := range p.family.metrics {
		if p.metricHasValues[i] = !m.valueSpan.Empty(); p.metricHasValues[i] {
			p.labelSetCount++
		}
	}
}

// countLabelValues returns how many distinct values a label has among the label sets with data. An
// absent label counts as one value.
func (p *totalsPlanner) countLabelValues(index *labelIndex) (values int) {
	labelled := 0
	for _, positions := range index.postings {
		before := labelled
		for _, at := range positions {
			if p.metricHasValues[at] {
				labelled++
			}
		}
		if labelled > before {
			values++
		}
	}
	if labelled < p.labelSetCount {
		values++
	}
	return values
}

// findGrouping returns the family's group of totals for a label, or nil if it never existed.
func (p *totalsPlanner) findGrouping(label string, byNode bool) *totalGrouping {
	for _, g := range p.family.totalGroupings {
		if g.label == label && g.hasNodeRows == byNode {
			return g
		}
	}
	return nil
}

// setGroupingActive activates or retires the group of totals for a label, unless it already is in
// that state.
func (p *totalsPlanner) setGroupingActive(label string, byNode, active bool) {
	g := p.findGrouping(label, byNode)
	switch {
	case active == (g != nil && !g.isRetired):
		return
	case !active:
		g.retire()
	case g == nil:
		g = p.catalogue.newTotalGrouping(p.family, label, byNode)
		fallthrough
	default:
		p.catalogue.activateGrouping(g)
	}
	p.changedGroupings = append(p.changedGroupings, g)
}

// planWholeNameTotal gives the name one overall total. The total gets node rows if it needs far
// fewer of them than its metrics do.
func (p *totalsPlanner) planWholeNameTotal() {
	series := p.family.seriesCount
	if g := p.findGrouping("", true); g != nil && !g.isRetired {
		series *= 2
	}
	byNode := series >= p.minLabelSetsPerNode*p.family.nodeCount
	p.setGroupingActive("", true, byNode)
	p.setGroupingActive("", false, !byNode)
}

// planLabelTotals chooses the labels that get totals, among those with few values. Labels with more
// values come first, because their totals also serve every label that they determine, as a job
// determines its namespace.
func (p *totalsPlanner) planLabelTotals() {
	f := p.family
	values := make(map[string]int, len(f.labelIndexes))
	for label, index := range f.labelIndexes {
		values[label] = p.countLabelValues(index)
	}
	var active []*totalGrouping
	for _, g := range f.totalGroupings {
		switch {
		case g.isRetired || g.label == "":
		case values[g.label]*p.minLabelSetsPerValue > 2*p.labelSetCount:
			p.setGroupingActive(g.label, false, false)
		default:
			active = append(active, g)
		}
	}
	labels := slices.DeleteFunc(slices.Collect(maps.Keys(f.labelIndexes)), func(label string) bool {
		return strings.HasPrefix(label, window.ResourcePrefix) || values[label] < 2 || values[label]*p.minLabelSetsPerValue > p.labelSetCount
	})
	slices.SortFunc(labels, func(a, b string) int { return cmp.Or(cmp.Compare(values[b], values[a]), strings.Compare(a, b)) })
	for _, label := range labels {
		if len(active) < p.maxLabelsPerName && !slices.ContainsFunc(active, func(g *totalGrouping) bool { return g.determinesLabel(label) }) {
			p.setGroupingActive(label, false, true)
			active = append(active, p.findGrouping(label, false))
		}
	}
}

// determinesLabel reports whether a label has one value within each total.
func (g *totalGrouping) determinesLabel(label string) bool {
	return label == g.label || !slices.ContainsFunc(g.totals, func(t *total) bool { return t.varyingLabels[label] })
}
