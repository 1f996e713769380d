package storage

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A query over thousands of label sets would merge thousands of rows for each bucket. A total is a
// hidden metric that stores this merge. Merging is exact, so totals change only the cost of a
// query, not its result.
//
// Totals are created in sets; see totalSet. A set has one total for all metrics of a name, one for
// each value of a label, or one for each combination of the labels that do not identify the target.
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

// totalSetKey distinguishes the sets of totals of one name. The fields are those of rows.TotalSet.
type totalSetKey struct {
	label                      string
	acrossTargets, hasNodeRows bool
}

// labelNames returns the labels whose values the set keeps apart.
func (k totalSetKey) labelNames() []string { return strings.Fields(k.label) }

// totalSet is a set of totals that partitions the metrics of one name by the values of some labels.
type totalSet struct {
	totalSetKey
	number uint32
	family *metricFamily

	isSwitchedOff bool
	// sequenceNumber of the first head to which Apply added deltas for these totals
	firstHeadWithDeltas uint64

	totals             []*total // append-only
	totalsByLabelValue map[string]*total

	// These fields let a query choose totals without visiting each. They are empty while the set is switched off.
	firstSources  []firstSource   // ascending by position
	varyingLabels map[string]bool // labels that vary within any total
}

// firstSource pairs a total with the first metric that it includes.
type firstSource struct {
	total         *total
	indexInFamily uint32
}

// total is a hidden metric that pre-aggregates the metrics of one name that agree in the labels of its set.
type total struct {
	metric
	totalSet   *totalSet
	labelValue string // see rows.TotalRow

	// included metrics, sorted by number; append-only, and nil while the total is switched off
	sourceMetrics []*metric
	labels        []window.Label // labels of the first included metric, as returned by selectableLabels
	varyingLabels []string       // labels whose value differs among the included metrics
}

func (t *total) varies(label string) bool { return slices.Contains(t.varyingLabels, label) }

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

// newTotalSet adds an empty set of totals, which is switched off.
func (c *catalogue) newTotalSet(f *metricFamily, key totalSetKey) *totalSet {
	g := &totalSet{totalSetKey: key, number: uint32(len(c.totalSets)), family: f, isSwitchedOff: true}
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
	return strings.Join(lists.Map(names, func(name string) string { return valueOrEmpty(labels, name) }), "\x00")
}

// ensureTotal returns the total for a metric with the given labels, creating it if needed.
func (c *catalogue) ensureTotal(g *totalSet, labels []window.Label) *total {
	value := joinLabelValues(labels, g.labelNames())
	t := g.totalsByLabelValue[value]
	if t == nil {
		t = c.newTotal(g, value)
	}
	if len(t.sourceMetrics) == 0 {
		t.labels = labels
	}
	return t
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
		t := c.ensureTotal(g, labels)
		t.addSourceMetric(m)
		for _, l := range slices.Concat(labels, t.labels) {
			if !t.varies(l.Name) && valueOrEmpty(labels, l.Name) != valueOrEmpty(t.labels, l.Name) {
				t.varyingLabels, g.varyingLabels[l.Name] = append(t.varyingLabels, l.Name), true
			}
		}
	}
}

// addSourceMetric includes a metric in the total. The caller updates t.varyingLabels.
func (t *total) addSourceMetric(m *metric) {
	g := t.totalSet
	if len(t.sourceMetrics) == 0 {
		g.firstSources = append(g.firstSources, firstSource{t, m.indexInFamily})
	}
	t.sourceMetrics, m.containingTotals = append(t.sourceMetrics, m), append(m.containingTotals, t)
	t.extendValueSpan(m.valueSpan)
}

// switchOnTotals assigns the family's metrics to the totals of g, so that the totals receive deltas
// from then on. It blocks Apply, so to be fast it uses the label index and parses only one metric per
// total.
func (c *catalogue) switchOnTotals(g *totalSet) {
	f := g.family
	g.isSwitchedOff, g.varyingLabels = false, make(map[string]bool)
	partition := index.NewPartition(len(f.metrics))
	for _, label := range g.labelNames() {
		partition = partition.Split(f.labelIndexes[label].Lists())
	}
	// The counters are apart from the totals, so that they fit the processor's cache.
	counters := make([]struct{ metrics, withValue, lastVaryingLabel int32 }, partition.Count)
	for _, class := range partition.Classes {
		counters[class].metrics++
	}
	totals := make([]*total, partition.Count)
	for p, class := range partition.Classes {
		if totals[class] == nil {
			totals[class] = c.ensureTotal(g, selectableLabels(f.metrics[p].nameWithLabels()))
			totals[class].sourceMetrics = make([]*metric, 0, counters[class].metrics)
		}
		totals[class].addSourceMetric(f.metrics[p])
	}
	// A label varies within a total if only some of the total's metrics have a given value of it.
	labelNumber := int32(0)
	for label, postings := range f.labelIndexes {
		labelNumber++
		for _, positions := range postings.Lists() {
			for _, p := range positions {
				counters[partition.Classes[p]].withValue++
			}
			for _, p := range positions {
				n := &counters[partition.Classes[p]]
				if n.lastVaryingLabel != labelNumber && 0 < n.withValue && n.withValue < n.metrics {
					t := totals[partition.Classes[p]]
					t.varyingLabels, g.varyingLabels[label], n.lastVaryingLabel = append(t.varyingLabels, label), true, labelNumber
				}
				n.withValue = 0
			}
		}
	}
}

// switchOff detaches the totals of g from their metrics, so that they receive no more deltas.
func (g *totalSet) switchOff() {
	g.isSwitchedOff, g.firstSources, g.varyingLabels = true, nil, nil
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

// metricsPerUnplannedSeries lets a large name gain one series for this many metrics before its totals are
// planned again. A plan examines every metric, so a larger value blocks Apply more often.
const metricsPerUnplannedSeries = 256

// totalsPolicy holds the thresholds at which a metric name gets totals. They count label sets that are
// live together, because only those share rows. Lower thresholds speed up more queries, but each set costs
// disk space and a merge per delta.
type totalsPolicy struct {
	wholeName, byLabel, acrossTargets totalsThreshold
	// minSavedPerTarget replaces byLabel.minSaved where most label sets have one node, as with a pod label. Their rows
	// are small and most buckets have none, so a total saves less.
	minSavedPerTarget int

	// With manyLabelSets in its history, a name gets its single total even if few are live together.
	manyLabelSets int
	// minLabelSetsPerNode is the average that the single total needs to get node rows, and twice the average
	// to keep them. Node rows cost most, because they cannot use the leader's merge of a batch.
	minLabelSetsPerNode int
	// maxLabelsPerName limits how many labels of one name get a set of their own.
	maxLabelsPerName int
	// A label set counts as live for lingerSeconds after its last value or liveness report.
	lingerSeconds int64
}

var defaultTotalsPolicy = totalsPolicy{
	wholeName:     totalsThreshold{createRatio: 8, dropRatio: 3},
	byLabel:       totalsThreshold{createRatio: 8, dropRatio: 4, minSaved: 32},
	acrossTargets: totalsThreshold{createRatio: 2.5, dropRatio: 1.75, minSaved: 128},

	minSavedPerTarget: 256, manyLabelSets: 128, minLabelSetsPerNode: 16, maxLabelsPerName: 6, lingerSeconds: 300,
}

// totalsThreshold says how many rows per bucket a set of totals must save. An existing set needs to save
// less, so that totals are not repeatedly built and dropped.
type totalsThreshold struct {
	createRatio, dropRatio float64 // rows without the set, divided by rows with it
	minSaved               int     // their difference; half of it keeps a set
}

func (t totalsThreshold) isMet(without, with int, exists bool) bool {
	if exists {
		return float64(without) > t.dropRatio*float64(with) && without-with >= t.minSaved/2
	}
	return float64(without) >= t.createRatio*float64(with) && without-with >= t.minSaved
}

// totalsPlanner decides which totals one metric name should have.
type totalsPlanner struct {
	totalsPolicy
	catalogue        *catalogue
	family           *metricFamily
	changedTotalSets []*totalSet

	// The plan rests on a sample: the label sets that are live at one moment. The lists hold positions in it.
	sample        index.Partition       // has one class
	listsByLabel  map[string][][]uint32 // one list for each value
	listsByNode   map[uint32][]uint32   // each label set is listed under its newest node
	labelSetsEver int
}

func (p *totalsPlanner) plan(format ClusterFormat) {
	p.family.seriesCountAtPlan = p.family.seriesCount
	p.takeSample()
	if p.sample.Count == 0 {
		return
	}
	p.planWholeNameTotal()
	if format >= ClusterFormat7 {
		p.planTotalsAcrossTargets()
	}
	p.planLabelTotals()
}

func (p *totalsPlanner) takeSample() {
	f := p.family
	spans := make([]window.Span, len(f.metrics))
	for i, m := range f.metrics {
		if !m.valueSpan.Empty() { // a label set with only liveness reports has no rows to merge
			spans[i] = spanset.Enclosing(m.valueSpan, m.liveSpan)
			p.labelSetsEver++
		}
	}
	moment := chooseTypicalMoment(spans, p.lingerSeconds)
	p.listsByLabel, p.listsByNode = make(map[string][][]uint32), make(map[uint32][]uint32)
	var positions []uint32
	for i, s := range spans {
		if s.Overlaps(moment) {
			for _, newest := range f.metrics[i].nodesWithValues.Runs {
				p.listsByNode[newest] = append(p.listsByNode[newest], uint32(len(positions)))
				break
			}
			positions = append(positions, uint32(i))
		}
	}
	p.sample = index.NewPartition(len(positions))
	subset := index.NewSubset(positions)
	for label, postings := range f.labelIndexes {
		if strings.HasPrefix(label, window.ResourcePrefix) {
			continue // it is indexed without the prefix too
		}
		if live := subset.Restrict(postings.Lists()); live != nil {
			p.listsByLabel[label] = live
		}
	}
}

// chooseTypicalMoment returns a recent span of the given length that overlaps a typical number of the
// spans. Typical is the upper quartile of their last week, which neither a roll-out nor a quiet weekend changes.
func chooseTypicalMoment(spans []window.Span, seconds int64) window.Span {
	const moments, week = 32, 7 * 24 * 3600
	var all window.Span
	for _, s := range spans {
		all = spanset.Enclosing(all, s)
	}
	moment := func(i int) window.Span { // the newest is 0
		end := all.To - min(all.Seconds(), week)*int64(i)/moments
		return window.Span{From: end - seconds, To: end}
	}
	counts := make([]int, moments)
	for i := range counts {
		at := moment(i)
		for _, s := range spans {
			if s.Overlaps(at) {
				counts[i]++
			}
		}
	}
	typical := slices.Sorted(slices.Values(counts))[moments*3/4]
	if counts[0] > 2*typical { // the fleet has grown: a roll-out at most doubles it
		return moment(0)
	}
	return moment(slices.IndexFunc(counts, func(n int) bool { return max(n-typical, typical-n) <= typical/8 }))
}

// split divides the classes of the sample by the values of some labels.
func (p *totalsPlanner) split(partition index.Partition, labels ...string) index.Partition {
	for _, label := range labels {
		partition = partition.Split(p.listsByLabel[label])
	}
	return partition
}

// countValues returns how many values a label has in the sample. Its absence counts as one value.
func (p *totalsPlanner) countValues(label string) int {
	absent := len(p.sample.Classes)
	for _, list := range p.listsByLabel[label] {
		absent -= len(list)
	}
	return len(p.listsByLabel[label]) + min(absent, 1)
}

// findActiveSet returns the first matching set that is switched on, or nil.
func (p *totalsPlanner) findActiveSet(matches func(*totalSet) bool) *totalSet {
	for _, g := range p.family.totalSets {
		if !g.isSwitchedOff && matches(g) {
			return g
		}
	}
	return nil
}

// switchTotals switches a set of totals on or off, unless it already is in that state.
func (p *totalsPlanner) switchTotals(key totalSetKey, active bool) {
	var g *totalSet
	if i := slices.IndexFunc(p.family.totalSets, func(g *totalSet) bool { return g.totalSetKey == key }); i >= 0 {
		g = p.family.totalSets[i]
	}
	switch {
	case active == (g != nil && !g.isSwitchedOff):
		return
	case !active:
		g.switchOff()
	case g == nil:
		g = p.catalogue.newTotalSet(p.family, key)
		fallthrough
	default:
		p.catalogue.switchOnTotals(g)
	}
	p.changedTotalSets = append(p.changedTotalSets, g)
}

// planWholeNameTotal gives the metric name one total that includes all its metrics. That total also
// gets node rows if each node has many of the metrics.
func (p *totalsPlanner) planWholeNameTotal() {
	series, current := p.family.seriesCount, p.findActiveSet(func(g *totalSet) bool { return g.label == "" })
	if current != nil && current.hasNodeRows {
		series *= 2
	}
	wanted := p.labelSetsEver >= p.manyLabelSets || p.wholeName.isMet(len(p.sample.Classes), 1, current != nil)
	byNode := series >= p.minLabelSetsPerNode*p.family.nodeCount
	p.switchTotals(totalSetKey{hasNodeRows: true}, wanted && byNode)
	p.switchTotals(totalSetKey{}, wanted && !byNode)
}

// planTotalsAcrossTargets plans the set that merges the replicas of each service. It keeps every label
// that varies within a node, and as many of the others as leave enough label sets per total.
func (p *totalsPlanner) planTotalsAcrossTargets() {
	savesEnough := func(totals index.Partition, exists bool) bool {
		return p.acrossTargets.isMet(len(p.sample.Classes), totals.Count, exists)
	}
	// A set only gains labels while it saves enough, so that two similar choices cannot alternate.
	var kept []string
	current := p.findActiveSet(func(g *totalSet) bool { return g.acrossTargets })
	if current != nil {
		if kept = current.labelNames(); !savesEnough(p.split(p.sample, kept...), true) {
			p.switchTotals(current.totalSetKey, false)
			current, kept = nil, nil
		}
	}
	if len(p.listsByLabel) > window.MaxLabels { // the ranking takes quadratic time
		return
	}
	var ofTarget []string
	nodes := p.sample.Split(slices.Collect(maps.Values(p.listsByNode)))
	for label := range p.listsByLabel {
		switch {
		case slices.Contains(kept, label):
		case 2*p.split(nodes, label).Count < 3*nodes.Count: // a new pod may have the address of an old one
			ofTarget = append(ofTarget, label)
		default:
			kept = append(kept, label)
		}
	}
	totals := p.split(p.sample, kept...)
	if !savesEnough(totals, false) {
		return
	}
	for _, label := range p.rankTargetLabels(ofTarget, totals) {
		if finer := p.split(totals, label); float64(len(p.sample.Classes)) >= p.acrossTargets.createRatio*float64(finer.Count) {
			totals, kept = finer, append(kept, label)
		}
	}
	slices.Sort(kept)
	key := totalSetKey{label: strings.Join(kept, " "), acrossTargets: true}
	if totals.Count == 1 || !savesEnough(totals, false) || len(key.label) > window.MaxMetricBytes {
		return
	}
	if current != nil {
		if !slices.ContainsFunc(kept, func(label string) bool { return !current.separatesLabelValues(label) }) {
			return
		}
		p.switchTotals(current.totalSetKey, false)
	}
	p.switchTotals(key, true)
}

// rankTargetLabels sorts labels that are constant per node, so that those of the service come first.
// The order matters where two labels identify a pod together, as its job and its host do. The job
// determines more of the other labels, and its pods have the same label sets.
func (p *totalsPlanner) rankTargetLabels(labels []string, totals index.Partition) []string {
	determined, totalsPerValue := make(map[string]int), make(map[string]float64)
	// Comparing all pairs of labels is slow, and needs only one label set of each target.
	firsts := p.split(p.sample, labels...).FirstPositions()
	targets := index.NewSubset(firsts)
	targetLists := lists.Map(labels, func(label string) [][]uint32 { return targets.Restrict(p.listsByLabel[label]) })
	for i, label := range labels {
		values := index.NewPartition(len(firsts)).Split(targetLists[i])
		totalsPerValue[label] = float64(p.split(totals, label).Count) / float64(values.Count)
		for _, other := range targetLists {
			if len(other) <= values.Count && values.Split(other).Count == values.Count {
				determined[label]++
			}
		}
	}
	slices.SortFunc(labels, func(a, b string) int {
		return cmp.Or(cmp.Compare(determined[b], determined[a]), cmp.Compare(totalsPerValue[a], totalsPerValue[b]), strings.Compare(a, b))
	})
	return labels
}

// planLabelTotals chooses which labels get totals. Only labels with few values qualify. Among those
// it prefers the labels with the most values, because their totals can also serve other labels. For
// example, totals by job can serve a query by namespace.
func (p *totalsPlanner) planLabelTotals() {
	rowsWithout := make(map[string]int) // for the labels that the totals across targets serve
	if g := p.findActiveSet(func(g *totalSet) bool { return g.acrossTargets }); g != nil {
		count := p.split(p.sample, g.labelNames()...).Count
		for _, label := range g.labelNames() {
			rowsWithout[label] = count
		}
	}
	nodesPerLabelSet := float64(p.family.seriesCount) / float64(p.labelSetsEver)
	savesEnough := func(label string, exists bool) bool {
		threshold := p.byLabel
		if p.family.nodeCount > 1 && (nodesPerLabelSet < 1.25 || nodesPerLabelSet < 1.5 && !exists) {
			threshold.minSaved = p.minSavedPerTarget
		}
		return threshold.isMet(cmp.Or(rowsWithout[label], len(p.sample.Classes)), p.countValues(label), exists)
	}
	room := p.maxLabelsPerName
	for _, g := range p.family.totalSets {
		switch {
		case g.isSwitchedOff || g.acrossTargets || g.label == "":
		case savesEnough(g.label, true):
			room--
		default:
			p.switchTotals(g.totalSetKey, false)
		}
	}
	byValues := func(a, b string) int {
		return cmp.Or(cmp.Compare(p.countValues(b), p.countValues(a)), strings.Compare(a, b))
	}
	for _, label := range slices.SortedFunc(maps.Keys(p.listsByLabel), byValues) {
		serves := func(g *totalSet) bool { // totals by pod are too many to serve the job
			return !g.acrossTargets && g.separatesLabelValues(label) && rowsWithout[g.label] == rowsWithout[label]
		}
		if room > 0 && p.countValues(label) > 1 && savesEnough(label, false) && p.findActiveSet(serves) == nil {
			p.switchTotals(totalSetKey{label: label}, true)
			room--
		}
	}
}

// separatesLabelValues reports whether the totals in g keep the values of a label apart, so that no
// total mixes two of them.
func (g *totalSet) separatesLabelValues(label string) bool { return !g.varyingLabels[label] }
