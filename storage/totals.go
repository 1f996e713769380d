package storage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A query over thousands of label sets would merge thousands of rows for each bucket. A total is a
// hidden metric that stores this merge. Merging is exact, so totals change only the cost of a
// query, not its result.
//
// Totals are created in sets; see totalSet. A set has either one total for all metrics of a name,
// or one total for each value of a label.
//
// Totals are not replicated. Each member chooses and numbers its own totals, and content hashes
// omit them. The invariants are:
//
//   - Apply appends each delta of a metric to the metric's totals too. A total is then
//     flushed, rolled up and expired by the same code as a metric.
//   - Totals are switched on or off only when a head is frozen. So a head has either all
//     deltas of a total or none.
//   - A transaction that changes a metric's rows in any other way marks the totals as unbuilt
//     for that span of time. Queries of an unbuilt span read the metrics instead.
//   - The builder (totals_build.go) recomputes the unbuilt rows in the background.

// totalsPolicy holds the thresholds at which a metric name gets totals. The threshold for dropping
// a total is half the threshold for creating it, so that totals are not repeatedly built and
// dropped.
type totalsPolicy struct {
	// minLabelSetsPerValue is the average number of label sets per value that a label needs to get
	// totals. minLabelSetsPerNode is the average number per node that a name's total needs to get
	// node rows. With fewer label sets, a total saves queries little, and takes nearly as many rows
	// as its metrics.
	//
	// Totals with node rows cost most, because they must decode every delta. Other totals can use
	// the sketch that the leader has merged for a batch.
	minLabelSetsPerValue, minLabelSetsPerNode int

	// maxLabelsPerName limits how many labels of one metric name get totals. Each such label costs
	// an extra merge per delta.
	maxLabelsPerName int
}

var defaultTotalsPolicy = totalsPolicy{minLabelSetsPerValue: 8, minLabelSetsPerNode: 16, maxLabelsPerName: 6}

// totalSet is a set of totals that partitions the metrics of one name by the value of one label.
type totalSet struct {
	number      uint32
	family      *metricFamily
	label       string // label whose values each have a total; empty if one total covers all metrics of the name
	hasNodeRows bool

	isSwitchedOff bool
	// sequenceNumber of the first head to which Apply added deltas for these totals
	firstHeadWithDeltas uint64

	totals             []*total // append-only
	totalsByLabelValue map[string]*total
}

// total is a hidden metric that pre-aggregates the metrics of one name. It includes either all of
// them, or those with one value of a label.
type total struct {
	metric
	totalSet   *totalSet
	labelValue string

	// included metrics, sorted by number; append-only, and nil while the total is switched off
	sourceMetrics []*metric
	labels        []window.Label  // labels of the first included metric, as returned by selectableLabels
	varyingLabels map[string]bool // labels whose value differs among the included metrics
	// used only within switchOnTotals: the number of included metrics that have the current label
	// value
	scratchMetricCount int
}

// metricOrTotalByNumber returns the metric or total with a number, or nil.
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
func (m *metric) hasNodeRows() bool { return m.asTotal == nil || m.asTotal.totalSet.hasNodeRows }

// newTotalSet adds an empty set of totals for one metric name and label. The set starts switched
// off, with isSwitchedOff set.
func (c *catalogue) newTotalSet(f *metricFamily, label string, byNode bool) *totalSet {
	g := &totalSet{number: uint32(len(c.totalSets)), family: f, label: label, hasNodeRows: byNode, isSwitchedOff: true, totalsByLabelValue: make(map[string]*total)}
	c.totalSets, f.totalSets = append(c.totalSets, g), append(f.totalSets, g)
	return g
}

func (c *catalogue) newTotal(g *totalSet, value string) *total {
	t := &total{totalSet: g, labelValue: value}
	t.name = "total of " + g.family.name
	if g.label != "" {
		t.name += fmt.Sprintf("{%s=%q}", g.label, value)
	}
	t.number, t.asTotal, t.nodeSetIncomplete = rows.FirstTotal+uint32(len(c.totals)), t, true
	c.totals, g.totals, g.totalsByLabelValue[value] = append(c.totals, t), append(g.totals, t), t
	return t
}

// ensureTotal returns the total for a label value, creating it if needed.
func (c *catalogue) ensureTotal(g *totalSet, value string) *total {
	if t := g.totalsByLabelValue[value]; t != nil {
		return t
	}
	return c.newTotal(g, value)
}

// addToTotals includes a new metric in the totals of its name.
func (c *catalogue) addToTotals(m *metric) {
	if len(m.family.totalSets) == 0 {
		return
	}
	labels := selectableLabels(m.nameWithLabels())
	for _, g := range m.family.totalSets {
		if g.isSwitchedOff {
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

// switchOnTotals assigns the family's metrics to the totals of g, so that the totals receive deltas
// from then on. It blocks Apply, so to be fast it uses the label index and parses only one metric per
// total.
func (c *catalogue) switchOnTotals(g *totalSet) {
	f := g.family
	g.isSwitchedOff = false
	totals := make([]*total, len(f.metrics)) // total of each metric, by position in f.metrics
	for value, positions := range f.labelIndexes[g.label].All {
		t := c.ensureTotal(g, value)
		for _, p := range positions {
			totals[p] = t
		}
	}
	for p, m := range f.metrics {
		if totals[p] == nil {
			totals[p] = c.ensureTotal(g, "")
		}
		totals[p].addSourceMetric(m)
	}
	// Find the labels that vary within each total. A label varies if only some of the total's
	// metrics have a given value of it.
	var found []*total
	for label, postings := range f.labelIndexes {
		for _, positions := range postings.All {
			for _, p := range positions {
				if t := totals[p]; t.scratchMetricCount == 0 {
					found = append(found, t)
				}
				totals[p].scratchMetricCount++
			}
			for _, t := range found {
				if t.scratchMetricCount < len(t.sourceMetrics) {
					t.varyingLabels[label] = true
				}
				t.scratchMetricCount = 0
			}
			found = found[:0]
		}
	}
}

// switchOff detaches the totals of g from their metrics, so that they receive no more deltas.
func (g *totalSet) switchOff() {
	g.isSwitchedOff = true
	for _, t := range g.totals {
		for _, m := range t.sourceMetrics {
			m.containingTotals = slices.DeleteFunc(m.containingTotals, func(o *total) bool { return o == t })
		}
		t.sourceMetrics, t.labels, t.varyingLabels = nil, nil, nil
	}
}

// requestTotalsPlan makes the next flush reconsider which totals a metric name should have.
func (c *catalogue) requestTotalsPlan(f *metricFamily) {
	if !f.needsTotalsPlan && f.labelIndexes != nil && !strings.HasPrefix(f.name, rows.ShadowMark) {
		f.needsTotalsPlan, c.familiesAwaitingTotalsPlan = true, append(c.familiesAwaitingTotalsPlan, f)
	}
}

// totalsPlanner decides which totals one metric name should have.
type totalsPlanner struct {
	totalsPolicy
	catalogue        *catalogue
	family           *metricFamily
	changedTotalSets []*totalSet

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
func (p *totalsPlanner) countLabelValues(postings *index.Postings) (values int) {
	labelled := 0
	for _, positions := range postings.All {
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

// findTotalSet returns this metric name's set of totals for a label, or nil if the set never
// existed.
func (p *totalsPlanner) findTotalSet(label string, byNode bool) *totalSet {
	for _, g := range p.family.totalSets {
		if g.label == label && g.hasNodeRows == byNode {
			return g
		}
	}
	return nil
}

// switchTotals switches the totals for a label on or off, unless they already are in that state.
func (p *totalsPlanner) switchTotals(label string, byNode, active bool) {
	g := p.findTotalSet(label, byNode)
	switch {
	case active == (g != nil && !g.isSwitchedOff):
		return
	case !active:
		g.switchOff()
	case g == nil:
		g = p.catalogue.newTotalSet(p.family, label, byNode)
		fallthrough
	default:
		p.catalogue.switchOnTotals(g)
	}
	p.changedTotalSets = append(p.changedTotalSets, g)
}

// planWholeNameTotal gives the metric name one total that includes all its metrics. That total also
// gets node rows if each node has many of the metrics.
func (p *totalsPlanner) planWholeNameTotal() {
	series := p.family.seriesCount
	if g := p.findTotalSet("", true); g != nil && !g.isSwitchedOff {
		series *= 2
	}
	byNode := series >= p.minLabelSetsPerNode*p.family.nodeCount
	p.switchTotals("", true, byNode)
	p.switchTotals("", false, !byNode)
}

// planLabelTotals chooses which labels get totals. Only labels with few values qualify. Among those
// it prefers the labels with the most values, because their totals can also serve other labels. For
// example, totals by job can serve a query by namespace.
func (p *totalsPlanner) planLabelTotals() {
	f := p.family
	values := make(map[string]int, len(f.labelIndexes))
	for label, postings := range f.labelIndexes {
		values[label] = p.countLabelValues(postings)
	}
	var active []*totalSet
	for _, g := range f.totalSets {
		switch {
		case g.isSwitchedOff || g.label == "":
		case values[g.label]*p.minLabelSetsPerValue > 2*p.labelSetCount:
			p.switchTotals(g.label, false, false)
		default:
			active = append(active, g)
		}
	}
	labels := slices.DeleteFunc(slices.Collect(maps.Keys(f.labelIndexes)), func(label string) bool {
		return strings.HasPrefix(label, window.ResourcePrefix) || values[label] < 2 || values[label]*p.minLabelSetsPerValue > p.labelSetCount
	})
	slices.SortFunc(labels, func(a, b string) int { return cmp.Or(cmp.Compare(values[b], values[a]), strings.Compare(a, b)) })
	for _, label := range labels {
		if len(active) < p.maxLabelsPerName && !slices.ContainsFunc(active, func(g *totalSet) bool { return g.separatesLabelValues(label) }) {
			p.switchTotals(label, false, true)
			active = append(active, p.findTotalSet(label, false))
		}
	}
}

// separatesLabelValues reports whether the totals in g keep the values of a label apart, so that no
// total mixes two of them.
func (g *totalSet) separatesLabelValues(label string) bool {
	return label == g.label || !slices.ContainsFunc(g.totals, func(t *total) bool { return t.varyingLabels[label] })
}
