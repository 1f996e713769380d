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

// totalsPolicy decides which totals a metric name gets. Existing totals are kept until a ratio has
// fallen to half its threshold, so that they are not repeatedly built and dropped.
type totalsPolicy struct {
	// setsPerValue is how many label sets a label needs for each of its values, and
	// setsPerNode how many the nodes need on average for totals by node. With fewer, a total
	// saves queries little, and takes nearly as many rows as its metrics. Totals by node cost
	// most: they decode every delta, where the others can use the leader's merge of a batch.
	setsPerValue, setsPerNode int

	// maxLabels bounds the labels of a name that have totals. Each costs a merge per delta.
	maxLabels int
}

var defaultTotalsPolicy = totalsPolicy{setsPerValue: 8, setsPerNode: 16, maxLabels: 6}

// grouping is a set of totals that partitions the metrics of one name by the value of one label.
// DB.mu guards it.
type grouping struct {
	number uint32
	family *metricFamily
	label  string // empty if a single total covers the whole name
	byNode bool

	retired   bool
	firstHead uint64 // serial of the first head that contains deltas for these totals

	totals  []*total // append-only
	byValue map[string]*total
}

// total is the merge of the metrics that have one value of a grouping's label. DB.mu guards the
// fields after value.
type total struct {
	metric
	grouping *grouping
	value    string

	sourceMetrics []*metric       // included metrics, sorted by number; append-only, and nil while retired
	labels        []window.Label  // addressableLabels of the first included metric
	varyingLabels map[string]bool // labels whose value differs among the included metrics
	matches       int             // scratch counter for activate
}

// byNumber returns the metric or total with a number, or nil. DB.mu is held.
func (c *catalogue) byNumber(number uint32) *metric {
	switch {
	case int(number) < len(c.metrics):
		return c.metrics[number]
	case number >= rows.FirstTotal && int(number-rows.FirstTotal) < len(c.totals):
		return &c.totals[number-rows.FirstTotal].metric
	}
	return nil
}

// hasNodeRows is false for a total that has only fleet rows.
func (m *metric) hasNodeRows() bool { return m.total == nil || m.total.grouping.byNode }

// newGrouping returns a retired grouping without totals.
func (c *catalogue) newGrouping(f *metricFamily, label string, byNode bool) *grouping {
	g := &grouping{number: uint32(len(c.groupings)), family: f, label: label, byNode: byNode, retired: true, byValue: make(map[string]*total)}
	c.groupings, f.groupings = append(c.groupings, g), append(f.groupings, g)
	return g
}

func (c *catalogue) newTotal(g *grouping, value string) *total {
	t := &total{grouping: g, value: value}
	t.name = "total of " + g.family.name
	if g.label != "" {
		t.name += fmt.Sprintf("{%s=%q}", g.label, value)
	}
	t.number, t.total, t.mayHaveOtherNodes = rows.FirstTotal+uint32(len(c.totals)), t, true
	c.totals, g.totals, g.byValue[value] = append(c.totals, t), append(g.totals, t), t
	return t
}

// totalOf returns the total for a label value, creating it if needed.
func (c *catalogue) totalOf(g *grouping, value string) *total {
	if t := g.byValue[value]; t != nil {
		return t
	}
	return c.newTotal(g, value)
}

// addToTotals includes a new metric in the totals of its name.
func (c *catalogue) addToTotals(m *metric) {
	if len(m.family.groupings) == 0 {
		return
	}
	labels := addressableLabels(m.text())
	for _, g := range m.family.groupings {
		if g.retired {
			continue
		}
		t := c.totalOf(g, valueOrEmpty(labels, g.label))
		t.addSource(m)
		for _, l := range slices.Concat(labels, t.labels) {
			if !t.varyingLabels[l.Name] && valueOrEmpty(labels, l.Name) != valueOrEmpty(t.labels, l.Name) {
				t.varyingLabels[l.Name] = true
			}
		}
	}
}

// addSource includes a metric in the total. The caller updates t.varyingLabels.
func (t *total) addSource(m *metric) {
	if len(t.sourceMetrics) == 0 {
		t.labels, t.varyingLabels = addressableLabels(m.text()), make(map[string]bool)
	}
	t.sourceMetrics, m.totals = append(t.sourceMetrics, m), append(m.totals, t)
	t.extend(m.extent)
}

// activate assigns the family's metrics to the totals of a grouping, so that these receive deltas.
// Because DB.mu is held, it uses the label index and parses only one metric per total.
func (c *catalogue) activate(g *grouping) {
	f := g.family
	g.retired = false
	totals := make([]*total, len(f.metrics)) // total of each metric, by position in f.metrics
	if index := f.labels[g.label]; index != nil {
		for n, positions := range index.postings {
			t := c.totalOf(g, index.values[n])
			for _, p := range positions {
				totals[p] = t
			}
		}
	}
	for p, m := range f.metrics {
		if totals[p] == nil {
			totals[p] = c.totalOf(g, "")
		}
		totals[p].addSource(m)
	}
	// A label varies in a total unless all its metrics have the same value, or all lack the label.
	var found []*total
	for label, index := range f.labels {
		for _, positions := range index.postings {
			for _, p := range positions {
				if t := totals[p]; t.matches == 0 {
					found = append(found, t)
				}
				totals[p].matches++
			}
			for _, t := range found {
				if t.matches < len(t.sourceMetrics) {
					t.varyingLabels[label] = true
				}
				t.matches = 0
			}
			found = found[:0]
		}
	}
}

// retire undoes activate.
func (g *grouping) retire() {
	g.retired = true
	for _, t := range g.totals {
		for _, m := range t.sourceMetrics {
			m.totals = slices.DeleteFunc(m.totals, func(o *total) bool { return o == t })
		}
		t.sourceMetrics, t.labels, t.varyingLabels = nil, nil, nil
	}
}

// requestTotalsPlan queues a family so that its totals are planned again.
func (c *catalogue) requestTotalsPlan(f *metricFamily) {
	if !f.needsTotalsPlan && f.labels != nil && !strings.HasPrefix(f.name, rows.ShadowMark) {
		f.needsTotalsPlan, c.familiesToPlan = true, append(c.familiesToPlan, f)
	}
}

// hasTotalsToPlan reports whether planTotals has work. DB.mu is held.
func (db *DB) hasTotalsToPlan() bool {
	return db.cluster.Format >= ClusterFormat4 && len(db.catalogue.familiesToPlan) > 0
}

// planTotals applies the policy to the families that have grown, and returns the groupings
// that it has activated or retired. If there are any, the caller has to begin the next head
// before it releases DB.mu.
func (db *DB) planTotals() (changed []*grouping) {
	if !db.hasTotalsToPlan() {
		return nil
	}
	c := db.catalogue
	for _, f := range c.familiesToPlan {
		p := totalsPlanner{totalsPolicy: db.totalsPolicy, names: c, family: f}
		if p.countLabelSets(); p.labelSets >= minIndexed || len(f.groupings) > 0 {
			p.planName()
			p.planLabels()
		}
		changed, f.needsTotalsPlan = append(changed, p.changed...), false
	}
	for _, g := range changed {
		g.firstHead = db.currentHead.serial + 1
	}
	c.familiesToPlan = nil
	db.liveState.groupings, db.liveState.totals = uint32(len(c.groupings)), uint32(len(c.totals))
	return changed
}

// totalsPlanner applies a policy to one family.
type totalsPlanner struct {
	totalsPolicy
	names   *catalogue
	family  *metricFamily
	changed []*grouping

	// Label sets that were only reported have no rows to merge, so the ratios leave them out.
	hasValues []bool // indexed by position in family.metrics
	labelSets int    // number of label sets that have values
}

func (p *totalsPlanner) countLabelSets() {
	p.hasValues = make([]bool, len(p.family.metrics))
	for i, m := range p.family.metrics {
		if p.hasValues[i] = !m.extent.Empty(); p.hasValues[i] {
			p.labelSets++
		}
	}
}

// countValues returns how many distinct values a label has among the label sets with data. An
// absent label counts as one value.
func (p *totalsPlanner) countValues(index *labelIndex) (values int) {
	labelled := 0
	for _, positions := range index.postings {
		before := labelled
		for _, at := range positions {
			if p.hasValues[at] {
				labelled++
			}
		}
		if labelled > before {
			values++
		}
	}
	if labelled < p.labelSets {
		values++
	}
	return values
}

// findGrouping returns the family's grouping for a label, or nil if it never existed.
func (p *totalsPlanner) findGrouping(label string, byNode bool) *grouping {
	for _, g := range p.family.groupings {
		if g.label == label && g.byNode == byNode {
			return g
		}
	}
	return nil
}

// setActive activates or retires a grouping, unless it already is in that state.
func (p *totalsPlanner) setActive(label string, byNode, active bool) {
	g := p.findGrouping(label, byNode)
	switch {
	case active == (g != nil && !g.retired):
		return
	case !active:
		g.retire()
	case g == nil:
		g = p.names.newGrouping(p.family, label, byNode)
		fallthrough
	default:
		p.names.activate(g)
	}
	p.changed = append(p.changed, g)
}

// planName gives the name one overall total. The total gets node rows if it needs far fewer of them
// than its metrics do.
func (p *totalsPlanner) planName() {
	series := p.family.series
	if g := p.findGrouping("", true); g != nil && !g.retired {
		series *= 2
	}
	byNode := series >= p.setsPerNode*p.family.nodeCount
	p.setActive("", true, byNode)
	p.setActive("", false, !byNode)
}

// planLabels chooses the labels that get totals, among those with few values. Labels with more
// values come first, because their totals also serve every label that they determine, as a job
// determines its namespace.
func (p *totalsPlanner) planLabels() {
	f := p.family
	values := make(map[string]int, len(f.labels))
	for label, index := range f.labels {
		values[label] = p.countValues(index)
	}
	var active []*grouping
	for _, g := range f.groupings {
		switch {
		case g.retired || g.label == "":
		case values[g.label]*p.setsPerValue > 2*p.labelSets:
			p.setActive(g.label, false, false)
		default:
			active = append(active, g)
		}
	}
	labels := slices.DeleteFunc(slices.Collect(maps.Keys(f.labels)), func(label string) bool {
		return strings.HasPrefix(label, window.ResourcePrefix) || values[label] < 2 || values[label]*p.setsPerValue > p.labelSets
	})
	slices.SortFunc(labels, func(a, b string) int { return cmp.Or(cmp.Compare(values[b], values[a]), strings.Compare(a, b)) })
	for _, label := range labels {
		if len(active) < p.maxLabels && !slices.ContainsFunc(active, func(g *grouping) bool { return g.determines(label) }) {
			p.setActive(label, false, true)
			active = append(active, p.findGrouping(label, false))
		}
	}
}

// determines reports whether a label has one value within each total.
func (g *grouping) determines(label string) bool {
	return label == g.label || !slices.ContainsFunc(g.totals, func(t *total) bool { return t.varyingLabels[label] })
}
