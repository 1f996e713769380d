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

// A query over thousands of label sets would merge thousands of rows for each bucket. A
// total is a hidden metric that holds this merge: of all metrics of a name, or of those
// with one value of a label. Merging is exact, so totals change no result, only its cost.
//
// Totals are not part of the replicated state. Each member chooses and numbers its own,
// and hashes leave them out. Invariants:
//
//   - Apply appends each delta of a metric to its totals too. From there on a total is
//     flushed, rolled up and expired by the same code as a metric.
//   - The set of groupings changes only when a head is frozen, so a head has all deltas of
//     a total or none.
//   - Whatever else changes rows extends the unbuilt span of the name's groupings, in the
//     same transaction. Queries that overlap this span read the metrics.
//   - The builder (totals_build.go) recomputes the rows in that span, and shortens it.

// totalsPolicy says which totals a name gets. A grouping that exists is kept until it has
// fallen to half of a ratio, so that it is not built and dropped in turns.
type totalsPolicy struct {
	// setsPerValue is how many label sets a label needs for each of its values, and
	// setsPerNode how many the nodes need on average for totals by node. With fewer, a total
	// saves queries little, and takes nearly as many rows as its metrics. Totals by node cost
	// most: they decode every delta, where the others can use the leader's merge of a batch.
	setsPerValue, setsPerNode int

	// labels bounds the labels of a name that have totals. Each costs a merge per delta.
	labels int
}

var defaultTotalsPolicy = totalsPolicy{setsPerValue: 8, setsPerNode: 16, labels: 6}

// grouping divides the metrics of a family among totals. DB.mu guards it.
type grouping struct {
	number uint32
	family *metricFamily
	label  string // empty if there is one total for all
	byNode bool

	retired   bool
	firstHead uint64 // serial of the first head with its deltas

	totals  []*total // only appended to
	byValue map[string]*total
}

// total is the merge of the metrics that have one value of a grouping's label. DB.mu guards
// what follows value.
type total struct {
	metric
	grouping *grouping
	value    string

	members []*metric       // by number; only appended to, and nil while retired
	labels  []window.Label  // addressable, of the first member
	varying map[string]bool // the labels whose value is not the same for all members
	matches int             // scratch of activate
}

// byNumber returns a metric or a total, nil if there is none. DB.mu is held.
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

// totalOf returns the total of a label value, a new one where needed.
func (c *catalogue) totalOf(g *grouping, value string) *total {
	if t := g.byValue[value]; t != nil {
		return t
	}
	return c.newTotal(g, value)
}

// addToTotals makes a new metric a member of its totals.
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
		t.addMember(m)
		for _, l := range slices.Concat(labels, t.labels) {
			if !t.varying[l.Name] && valueOrEmpty(labels, l.Name) != valueOrEmpty(t.labels, l.Name) {
				t.varying[l.Name] = true
			}
		}
	}
}

// addMember adds a member. The caller updates t.varying.
func (t *total) addMember(m *metric) {
	if len(t.members) == 0 {
		t.labels, t.varying = addressableLabels(m.text()), make(map[string]bool)
	}
	t.members, m.totals = append(t.members, m), append(m.totals, t)
	t.extend(m.extent)
}

// activate gives the totals of a grouping their members, so that they receive deltas. DB.mu
// is held, so it works on the label index, and parses only one metric for each total.
func (c *catalogue) activate(g *grouping) {
	f := g.family
	g.retired = false
	totals := make([]*total, len(f.metrics)) // by position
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
		totals[p].addMember(m)
	}
	// A label varies in a total unless its members all have one value, or all have none.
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
				if t.matches < len(t.members) {
					t.varying[label] = true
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
		for _, m := range t.members {
			m.totals = slices.DeleteFunc(m.totals, func(o *total) bool { return o == t })
		}
		t.members, t.labels, t.varying = nil, nil, nil
	}
}

// requestTotalsPlan asks for the totals of a family to be planned again.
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
		g.firstHead = db.current.serial + 1
	}
	c.familiesToPlan = nil
	db.live.groupings, db.live.totals = uint32(len(c.groupings)), uint32(len(c.totals))
	return changed
}

// totalsPlanner applies a policy to one family.
type totalsPlanner struct {
	totalsPolicy
	names   *catalogue
	family  *metricFamily
	changed []*grouping

	// Label sets that were only reported have no rows to merge, so the ratios leave them out.
	hasValues []bool // by position
	labelSets int    // that are valued
}

func (p *totalsPlanner) countLabelSets() {
	p.hasValues = make([]bool, len(p.family.metrics))
	for i, m := range p.family.metrics {
		if p.hasValues[i] = !m.extent.Empty(); p.hasValues[i] {
			p.labelSets++
		}
	}
}

// countValues returns how many values a label has in the valued label sets. Absence counts as one.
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

// find returns a grouping of the family, nil if it never had it.
func (p *totalsPlanner) find(label string, byNode bool) *grouping {
	for _, g := range p.family.groupings {
		if g.label == label && g.byNode == byNode {
			return g
		}
	}
	return nil
}

// setActive activates or retires a grouping, unless it is so already.
func (p *totalsPlanner) setActive(label string, byNode, active bool) {
	g := p.find(label, byNode)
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

// planName gives the name one total, with node rows if these are much fewer than its metrics'.
func (p *totalsPlanner) planName() {
	series := p.family.series
	if g := p.find("", true); g != nil && !g.retired {
		series *= 2
	}
	byNode := series >= p.setsPerNode*p.family.nodeCount
	p.setActive("", true, byNode)
	p.setActive("", false, !byNode)
}

// planLabels chooses among the labels with few values. Those with more come first, because
// their totals also serve every label that they determine, as a job does its namespace.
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
		if len(active) < p.labels && !slices.ContainsFunc(active, func(g *grouping) bool { return g.determines(label) }) {
			p.setActive(label, false, true)
			active = append(active, p.find(label, false))
		}
	}
}

// determines reports whether a label has one value within each total.
func (g *grouping) determines(label string) bool {
	return label == g.label || !slices.ContainsFunc(g.totals, func(t *total) bool { return t.varying[label] })
}
