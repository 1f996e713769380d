package storage

import (
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A query over thousands of label sets would merge thousands of rows for each bucket. A total is a
// hidden metric that stores this merge. Merging is exact, so totals change only the cost of a
// query, not its result.
//
// Totals are created in sets; see totalSet. A set has one total for all metrics of a name, one for
// each value of a label, or one for each combination of several labels.
//
// Totals are not replicated. Each member chooses and numbers its own totals, and content hashes
// omit them. The invariants are:
//
//   - Apply appends each delta of a metric to the metric's totals too. A total is then
//     flushed, rolled up and expired by the same code as a metric.
//   - Totals are switched on or off only just before a head is frozen. That head may lack some of
//     their deltas, and its flush marks them as unbuilt. Any other head has all deltas or none.
//   - A transaction that changes a metric's rows in any other way marks the totals as unbuilt
//     for that span of time. Queries of an unbuilt span read the metrics instead.
//   - The builder (write_totals_build.go) recomputes the unbuilt rows in the background.

// totalSetKey distinguishes the sets of totals of one name. The fields are those of rows.TotalSet.
type totalSetKey struct {
	label                      string
	acrossTargets, hasNodeRows bool
}

// labelNames returns the labels whose values the set keeps apart.
func (k totalSetKey) labelNames() []string { return strings.Fields(k.label) }

// hasLabelsOf reports whether the set has every label of another set.
func (k totalSetKey) hasLabelsOf(other totalSetKey) bool {
	names := k.labelNames()
	return !slices.ContainsFunc(other.labelNames(), func(name string) bool { return !slices.Contains(names, name) })
}

// isCoarse reports whether the set holds the coarse totals; see write_totals_plan_coarse.go.
func (k totalSetKey) isCoarse() bool { return !k.acrossTargets && strings.Contains(k.label, " ") }

// totalSet is a set of totals that partitions the metrics of one name by the values of some labels.
type totalSet struct {
	totalSetKey
	number uint32
	family *metricFamily

	// sequenceNumber of the first head that has all deltas of these totals
	firstHeadWithDeltas uint64

	totals             []*total // append-only
	totalsByLabelValue map[string]*total

	active *activeTotals // nil while the set is switched off
}

// activeTotals lets a query choose among the totals of a set without visiting each.
type activeTotals struct {
	totals        []*total        // those that include a metric; append-only
	labels        *labelIndex     // of their first metrics
	varyingLabels map[string]bool // labels that vary within any total
}

// total is a hidden metric that pre-aggregates the metrics of one name that agree in the labels of its set.
type total struct {
	metric
	totalSet   *totalSet
	labelValue string // see rows.TotalRow

	// These fields describe the included metrics, resident or archived. They are empty while the total is
	// switched off.
	firstMetric   window.Metric  // any one of them
	labels        []window.Label // of firstMetric, as returned by selectableLabels
	varyingLabels []string       // labels whose value differs among them
}

func (t *total) varies(label string) bool { return slices.Contains(t.varyingLabels, label) }

// summary describes the included metrics for the archive. The catalogue is locked.
func (t *total) summary() archive.TotalSummary {
	return archive.TotalSummary{First: t.firstMetric, Values: t.valueSpan, Varying: t.varyingLabels}
}

// metricOrTotalByNumber returns the resident metric or the total with a number, or nil.
func (c *catalogue) metricOrTotalByNumber(number uint32) *metric {
	if number >= rows.FirstTotal && int(number-rows.FirstTotal) < len(c.totals) {
		return &c.totals[number-rows.FirstTotal].metric
	}
	return c.metricsByNumber[number]
}

// hasNodeRows is false for a total that has only fleet rows.
func (m *metric) hasNodeRows() bool { return m.asTotal == nil || m.asTotal.totalSet.hasNodeRows }

// newTotalSet adds an empty set of totals, which is switched off.
func (c *catalogue) newTotalSet(f *metricFamily, key totalSetKey) *totalSet {
	g := &totalSet{totalSetKey: key, number: uint32(len(c.totalSets)), family: f}
	g.totalsByLabelValue = make(map[string]*total)
	c.totalSets, f.totalSets = append(c.totalSets, g), append(f.totalSets, g)
	return g
}

func (c *catalogue) newTotal(g *totalSet, value string) *total {
	t := &total{totalSet: g, labelValue: value}
	t.name = "total of " + g.family.name
	if g.label != "" {
		t.name += fmt.Sprintf("{%s=%q}", g.label, strings.ReplaceAll(value, "\x00", " "))
	}
	t.number, t.asTotal, t.nodeSetIncomplete = rows.FirstTotal+uint32(len(c.totals)), t, true
	c.totals, g.totals, g.totalsByLabelValue[value] = append(c.totals, t), append(g.totals, t), t
	return t
}

// joinLabelValues returns the values of the named labels, separated by NUL, which no value contains.
func joinLabelValues(labels []window.Label, names []string) string {
	return string(appendLabelValues(make([]byte, 0, 256), labels, names))
}

// appendLabelValues appends the result of joinLabelValues to b.
func appendLabelValues(b []byte, labels []window.Label, names []string) []byte {
	for i, name := range names {
		if i > 0 {
			b = append(b, 0)
		}
		b = append(b, valueOrEmpty(labels, name)...)
	}
	return b
}

func (g *totalSet) isSwitchedOff() bool { return g.active == nil }

// separatesLabelValues reports whether the totals in g keep the values of a label apart, so that no
// total mixes two of them. g is switched on.
func (g *totalSet) separatesLabelValues(label string) bool { return !g.active.varyingLabels[label] }

// includeInTotal adds metrics to the total of g that they belong to, creating it if needed. labels are the
// selectable labels of s.First.
func (c *catalogue) includeInTotal(g *totalSet, s archive.TotalSummary, labels []window.Label) *total {
	value := joinLabelValues(labels, g.labelNames())
	t := g.totalsByLabelValue[value]
	if t == nil {
		t = c.newTotal(g, value)
	}

	if t.firstMetric == "" {
		t.firstMetric = s.First
		t.labels = labels
		g.active.totals = append(g.active.totals, t)
		g.active.labels.add(s.First)
	}
	t.extendValueSpan(s.Values)

	known := len(t.varyingLabels)
	t.varyingLabels = appendDifferingLabels(t.varyingLabels, labels, t.labels)
	t.varyingLabels = lists.AppendMissing(t.varyingLabels, s.Varying...)
	for _, label := range t.varyingLabels[known:] {
		g.active.varyingLabels[label] = true
	}
	return t
}

// appendDifferingLabels appends the names of the labels whose value differs between a and b, unless the
// list has them.
func appendDifferingLabels(names []string, a, b []window.Label) []string {
	for _, l := range slices.Concat(a, b) {
		if !slices.Contains(names, l.Name) && valueOrEmpty(a, l.Name) != valueOrEmpty(b, l.Name) {
			names = append(names, l.Name)
		}
	}
	return names
}

// addToTotals includes a metric that has become resident in the totals of its name.
func (c *catalogue) addToTotals(m *metric) {
	for _, g := range m.family.totalSets {
		if !g.isSwitchedOff() {
			c.addToTotalOf(g, m)
		}
	}
}

func (c *catalogue) addToTotalOf(g *totalSet, m *metric) {
	s := archive.TotalSummary{First: m.nameWithLabels(), Values: m.valueSpan}
	m.containingTotals = append(m.containingTotals, c.includeInTotal(g, s, selectableLabels(s.First)))
}

// totalsDraft divides the metrics of a name among the totals of a set. It is built without locking the
// catalogue for long, so that switching the set on does not block Apply.
type totalsDraft struct {
	labelNames   []string
	totals       []draftTotal
	indexByValue map[string]int
	// totalOfResident holds an index in totals for each of the first resident metrics.
	totalOfResident []int
}

type draftTotal struct {
	archive.TotalSummary
	labels []window.Label // selectable labels of First
}

func newTotalsDraft(key totalSetKey) *totalsDraft {
	return &totalsDraft{labelNames: key.labelNames(), indexByValue: make(map[string]int)}
}

// merge adds the metrics of a summary to their total, and returns its index.
func (d *totalsDraft) merge(s archive.TotalSummary) int {
	labels := selectableLabels(s.First)
	value := joinLabelValues(labels, d.labelNames)
	at, ok := d.indexByValue[value]
	if !ok {
		d.indexByValue[value] = len(d.totals)
		d.totals = append(d.totals, draftTotal{s, labels})
		return len(d.totals) - 1
	}

	t := &d.totals[at]
	t.Values = spanset.Enclosing(t.Values, s.Values)
	t.Varying = lists.AppendMissing(appendDifferingLabels(t.Varying, labels, t.labels), s.Varying...)
	return at
}

// switchOnTotals assigns the family's metrics to the totals of g, so that the totals receive deltas
// from then on. The draft must have all archived metrics, and may lack the newest resident ones.
func (c *catalogue) switchOnTotals(g *totalSet, d *totalsDraft) {
	g.active = &activeTotals{labels: newLabelIndex(), varyingLabels: make(map[string]bool)}
	totals := lists.Map(d.totals, func(t draftTotal) *total { return c.includeInTotal(g, t.TotalSummary, t.labels) })

	for position, m := range g.family.list.metrics {
		if position >= len(d.totalOfResident) {
			c.addToTotalOf(g, m)
			continue
		}

		t := totals[d.totalOfResident[position]]
		m.containingTotals = append(m.containingTotals, t)
		t.extendValueSpan(m.valueSpan)
	}
}

// switchOff detaches the totals of g from their metrics, so that they receive no more deltas.
func (g *totalSet) switchOff() {
	for _, m := range g.family.list.metrics {
		m.containingTotals = slices.DeleteFunc(m.containingTotals, func(t *total) bool { return t.totalSet == g })
	}

	for _, t := range g.active.totals {
		t.firstMetric = ""
		t.labels = nil
		t.varyingLabels = nil
	}
	g.active = nil
}

// requestTotalsPlan makes the next flush reconsider which totals a metric name should have.
func (c *catalogue) requestTotalsPlan(f *metricFamily) {
	// A name may have many label sets in its history, and few resident ones.
	mayNeedTotals := f.list.labels != nil || c.archiveVersion > 0
	if !f.needsTotalsPlan && mayNeedTotals && !strings.HasPrefix(f.name, rows.ShadowMark) {
		f.needsTotalsPlan = true
		c.familiesAwaitingTotalsPlan = append(c.familiesAwaitingTotalsPlan, f)
	}
}

// metricsPerUnplannedSeries lets a large name gain one series for this many metrics before its totals are
// planned again. A plan examines the metrics of the last week, so a larger value delays more flushes.
const metricsPerUnplannedSeries = 256

// takeTotalsPlanRequests returns the families that await a plan, and clears their requests. DB.mu is held.
func (c *catalogue) takeTotalsPlanRequests() []*metricFamily {
	c.mu.Lock()
	defer c.mu.Unlock()

	families := c.familiesAwaitingTotalsPlan
	c.familiesAwaitingTotalsPlan = nil
	for _, f := range families {
		f.needsTotalsPlan = false
		f.unplannedSeries = 0
	}
	return families
}
