package storage

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// totalsPolicy holds the thresholds at which a metric name gets totals. They count label sets that are
// live together, because only those share rows. Lower thresholds speed up more queries, but each set costs
// disk space and a merge per delta.
type totalsPolicy struct {
	wholeName, byLabel, acrossTargets totalsThreshold
	// minSavedPerTarget replaces byLabel.minSaved where most label sets have one node, as with a pod label. Their rows
	// are small and most buckets have none, so a total saves less.
	minSavedPerTarget int

	// coarse compares the coarse totals with the rows that their queries would read instead. coarseSize compares
	// them with the label sets, and so bounds their share of the disk.
	coarse, coarseSize totalsThreshold
	// besideCoarse compares a set by label with the coarse totals that keep that label.
	besideCoarse totalsThreshold

	// With manyLabelSets in its history, a name gets its single total even if few are live together.
	manyLabelSets int
	// minLabelSetsPerNode is the average that the single total needs to get node rows, and twice the average
	// to keep them. Node rows cost most, because they cannot use the leader's merge of a batch.
	minLabelSetsPerNode int
	// maxLabelsPerName limits how many labels of one name get a set of their own.
	maxLabelsPerName int
	// A label set counts as live for lingerSeconds after its last value or liveness report.
	lingerSeconds int64
	// Totals stay in memory. A set may have maxTotalsPerLiveTotal for each one that is live, and spareTotals
	// more. Beyond that, it must do without the label whose values change most.
	maxTotalsPerLiveTotal, spareTotals int
}

var defaultTotalsPolicy = totalsPolicy{
	wholeName:     totalsThreshold{createRatio: 8, dropRatio: 3},
	byLabel:       totalsThreshold{createRatio: 8, dropRatio: 4, minSaved: 32},
	acrossTargets: totalsThreshold{createRatio: 2.5, dropRatio: 1.75, minSaved: 128},
	coarse:        totalsThreshold{createRatio: 2.5, dropRatio: 1.75, minSaved: 64},
	coarseSize:    totalsThreshold{createRatio: 12, dropRatio: 8},
	besideCoarse:  totalsThreshold{createRatio: 3, dropRatio: 2},

	minSavedPerTarget: 256, manyLabelSets: 128, minLabelSetsPerNode: 16, maxLabelsPerName: 6, lingerSeconds: 300,
	maxTotalsPerLiveTotal: 8, spareTotals: 1024,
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

// planTotals runs a totalsPlanner for each family, and returns the sets that were switched on or off.
func (f *flusher) planTotals(
	tx *bbolt.Tx, cluster Cluster, families []*metricFamily, policy totalsPolicy, modify func(func() *totalSet),
) (changed []*totalSet, _ error) {
	v := newFileView(&rows.Reader{Tx: tx}, f.catalogue, cluster, f.state)
	for _, family := range families {
		p := &totalsPlanner{
			totalsPolicy: policy, family: family, catalogue: v.catalogue, records: &f.totalSets, modify: modify,
		}
		err := p.plan(v)
		changed = append(changed, p.changedTotalSets...)

		if isDamage(err) { // the totals stay as they are
			f.reportCorruption(err)
		} else if err != nil {
			return changed, err
		}
	}
	return changed, nil
}

// totalsPlanner decides which totals one metric name should have. Only it changes the family's list of sets,
// and whether they are switched on, so it reads both without a lock.
type totalsPlanner struct {
	totalsPolicy
	catalogue *catalogue
	records   *totalSetRecords
	family    *metricFamily
	metrics   *familyReader
	modify    func(change func() *totalSet)

	changedTotalSets []*totalSet
	err              error // the first failed read; no set is switched on after it

	// The plan rests on a sample: the label sets that are live at one moment. The lists hold positions in it.
	sample       index.Partition       // has one class
	listsByLabel map[string][][]uint32 // one list for each value
	listsByNode  map[uint32][]uint32   // each label set is listed under its newest node
	// The numbers of series and nodes in the sample. The latter is a lower bound.
	seriesCount, nodeCount int
	hasManyLabelSets       bool // in its history
}

func (p *totalsPlanner) plan(v *view) (err error) {
	if p.metrics, err = v.readFamily(context.Background(), p.family.name, seesAllMetrics); err != nil {
		return err
	}
	if p.metrics.resident.labels == nil && p.metrics.archived == nil {
		return nil
	}
	if err := p.takeSample(); err != nil || p.sample.Count == 0 {
		return err
	}

	p.planWholeNameTotal()
	p.dropOversizedSets()
	for known := -1; known < len(p.family.changingLabels) && p.err == nil; { // a rejected set adds a label
		known = len(p.family.changingLabels)
		for _, label := range p.family.changingLabels {
			delete(p.listsByLabel, label)
		}

		if v.cluster.Format >= ClusterFormat7 {
			p.planTotalsAcrossTargets()
		}
		if v.cluster.Format >= ClusterFormat9 {
			p.planCoarseTotals()
		}
		p.planLabelTotals()
	}
	return p.err
}

// eachActiveSpan calls fn with the time in which each metric with values was active.
// A label set with only liveness reports has no rows to merge. The catalogue is locked during the calls.
func (p *totalsPlanner) eachActiveSpan(sets labelSets, positions *rows.NodeSet, fn func(position uint32, active window.Span)) {
	p.catalogue.mu.RLock()
	defer p.catalogue.mu.RUnlock()

	for position := range positions.All {
		if values, live := sets.boundsAt(position); !values.Empty() {
			fn(position, spanset.Enclosing(values, live))
		}
	}
}

// countLabelSets returns the time in which the name was active, and sets p.hasManyLabelSets.
func (p *totalsPlanner) countLabelSets() (all window.Span, _ error) {
	count := 0
	visit := func(sets labelSets, positions *rows.NodeSet) error {
		p.eachActiveSpan(sets, positions, func(_ uint32, active window.Span) {
			all = spanset.Enclosing(all, active)
			count++
		})
		return nil
	}

	isNeeded := func(archive.Extent) bool { return count < p.manyLabelSets }
	err := cmp.Or(p.metrics.visitResident(anyTime, visit), p.metrics.eachChunk(anyTime, isNeeded, visit))
	if p.hasManyLabelSets = count >= p.manyLabelSets; p.hasManyLabelSets && p.metrics.archived != nil {
		all = spanset.Enclosing(all, p.metrics.archived.Span)
	}
	return all, err
}

func (p *totalsPlanner) takeSample() error {
	all, err := p.countLabelSets()
	if err != nil {
		return err
	}

	moments := newMomentCounter(all, p.lingerSeconds)
	err = p.metrics.each(overlapping(moments.span()), func(sets labelSets, positions *rows.NodeSet) error {
		p.eachActiveSpan(sets, positions, func(_ uint32, active window.Span) { moments.add(active) })
		return nil
	})
	if err != nil {
		return err
	}

	moment := moments.chooseTypical()
	sample := totalsSample{listsByValue: make(map[string]map[string][]uint32)}
	p.listsByNode = make(map[uint32][]uint32)
	err = p.metrics.each(overlapping(moment), func(sets labelSets, selected *rows.NodeSet) error {
		var positions []uint32
		p.eachActiveSpan(sets, selected, func(position uint32, active window.Span) {
			if active.Overlaps(moment) {
				p.addNodes(sets, position, uint32(sample.size+len(positions)), &sample.nodes)
				positions = append(positions, position)
			}
		})
		return sample.add(sets, positions)
	})

	p.sample = index.NewPartition(sample.size)
	p.nodeCount = max(p.nodeCount, sample.nodes.Count)
	p.listsByLabel = make(map[string][][]uint32)
	for label, lists := range sample.listsByValue {
		p.listsByLabel[label] = slices.Collect(maps.Values(lists))
	}
	return err
}

// addNodes counts the nodes of a metric that has a position in the sample. The catalogue is locked.
func (p *totalsPlanner) addNodes(sets labelSets, position, inSample uint32, nodes *rows.NodeSet) {
	count, newest := sets.nodesAt(position)
	if count == 0 {
		return
	}

	p.listsByNode[newest] = append(p.listsByNode[newest], inSample)
	p.seriesCount += count
	p.nodeCount = max(p.nodeCount, count)

	nodes.Add(newest)
	if resident, ok := sets.(*residentSets); ok && count > 1 {
		resident.metrics[position].nodesWithValues.AddTo(nodes)
	}
}

// totalsSample collects the labels of the sample.
type totalsSample struct {
	size         int
	listsByValue map[string]map[string][]uint32 // by label and value
	nodes        rows.NodeSet
}

func (s *totalsSample) add(sets labelSets, positions []uint32) error {
	if len(positions) == 0 {
		return nil
	}
	labels, err := selectableLabelNames(sets)
	if err != nil {
		return err
	}

	for _, label := range labels {
		if strings.HasPrefix(label, window.ResourcePrefix) {
			continue // it is listed without the prefix too
		}
		postings, err := restrictedPostings(sets, label, positions)
		if err != nil {
			return err
		}

		for _, p := range postings {
			if s.listsByValue[label] == nil {
				s.listsByValue[label] = make(map[string][]uint32)
			}
			list := s.listsByValue[label][p.key]
			for _, at := range p.positions {
				list = append(list, uint32(s.size)+at)
			}
			s.listsByValue[label][p.key] = list
		}
	}

	s.size += len(positions)
	return nil
}

// momentCounter counts the spans that overlap each of some moments in the last week of a name's activity.
type momentCounter struct {
	moments [32]window.Span // the newest first
	counts  [32]int
}

func newMomentCounter(all window.Span, seconds int64) *momentCounter {
	const week = 7 * 24 * 3600
	c := new(momentCounter)
	for i := range c.moments {
		end := all.To - min(all.Seconds(), week)*int64(i)/int64(len(c.moments))
		c.moments[i] = window.Span{From: end - seconds, To: end}
	}
	return c
}

func (c *momentCounter) span() window.Span {
	return spanset.Enclosing(c.moments[0], c.moments[len(c.moments)-1])
}

func (c *momentCounter) add(s window.Span) {
	for i, moment := range c.moments {
		if s.Overlaps(moment) {
			c.counts[i]++
		}
	}
}

// chooseTypical returns a recent moment that overlaps a typical number of the spans. Typical is the upper
// quartile, which neither a roll-out nor a quiet weekend changes.
func (c *momentCounter) chooseTypical() window.Span {
	counts := c.counts[:]
	typical := slices.Sorted(slices.Values(counts))[len(counts)*3/4]
	if counts[0] > 2*typical { // the fleet has grown: a roll-out at most doubles it
		return c.moments[0]
	}
	return c.moments[slices.IndexFunc(counts, func(n int) bool { return max(n-typical, typical-n) <= typical/8 })]
}

// maxTotals returns how many totals a set may have.
func (p *totalsPlanner) maxTotals(key totalSetKey) int {
	return p.maxTotalsPerLiveTotal*p.countRows(key) + p.spareTotals
}

// dropOversizedSets switches off the sets that have collected too many totals.
func (p *totalsPlanner) dropOversizedSets() {
	for _, g := range p.family.totalSets {
		if !g.isSwitchedOff() && p.rejectIfOversized(g) {
			p.switchTotals(g.totalSetKey, false)
		}
	}
}

// rejectIfOversized reports whether a set has too many totals. If so, it excludes one of its labels.
func (p *totalsPlanner) rejectIfOversized(g *totalSet) bool {
	totals := p.catalogue.totalsOf(g)
	if len(totals) <= p.maxTotals(g.totalSetKey) {
		return false
	}

	p.excludeMostChangingLabel(g.totalSetKey, lists.Map(totals, func(t *total) string { return t.labelValue }))
	return true
}

// excludeMostChangingLabel finds the label of a set that has the most values among its totals for each
// value in the sample. No set is planned with it any more.
func (p *totalsPlanner) excludeMostChangingLabel(key totalSetKey, labelValues []string) {
	names := key.labelNames()
	distinct := lists.Map(names, func(string) map[string]bool { return make(map[string]bool) })
	for _, joined := range labelValues {
		for i, value := range strings.Split(joined, "\x00") {
			distinct[i][value] = true
		}
	}

	worst, worstRatio := "", 0.0
	for i, name := range names {
		if ratio := float64(len(distinct[i])) / float64(p.countValues(name)); ratio > worstRatio && !slices.Contains(p.family.changingLabels, name) {
			worst, worstRatio = name, ratio
		}
	}
	if worst != "" {
		p.family.changingLabels = append(p.family.changingLabels, worst)
	}
}

// draftTotals divides all metrics of the name among the totals of a set. g is that set, if it exists. It
// returns nil if there would be too many totals.
func (p *totalsPlanner) draftTotals(key totalSetKey, g *totalSet) *totalsDraft {
	if g != nil && p.rejectIfOversized(g) {
		return nil
	}

	d := newTotalsDraft(key)
	limit := p.maxTotals(key)
	isOversized, err := wasFound(p.metrics.each(anyTime, func(sets labelSets, positions *rows.NodeSet) error {
		if err := d.add(p.catalogue, sets, positions); err != nil || len(d.totals) <= limit {
			return err
		}
		return errFound
	}))
	if isOversized {
		p.excludeMostChangingLabel(key, slices.Collect(maps.Keys(d.indexByValue)))
	}

	if p.err = cmp.Or(p.err, err); p.err != nil || isOversized {
		return nil
	}
	return d
}

// split divides the classes of the sample by the values of some labels.
func (p *totalsPlanner) split(partition index.Partition, labels ...string) index.Partition {
	for _, label := range labels {
		partition = partition.Split(p.listsByLabel[label])
	}
	return partition
}

// splitByNode divides the sample by the newest node of each label set.
func (p *totalsPlanner) splitByNode() index.Partition {
	return p.sample.Split(slices.Collect(maps.Values(p.listsByNode)))
}

// countRows returns how many totals of a set include a label set of the sample.
func (p *totalsPlanner) countRows(key totalSetKey) int {
	return p.split(p.sample, key.labelNames()...).Count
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
		if !g.isSwitchedOff() && matches(g) {
			return g
		}
	}
	return nil
}

// switchTotals switches a set of totals on or off, unless it already is in that state. It returns false if
// the set cannot be switched on.
func (p *totalsPlanner) switchTotals(key totalSetKey, active bool) bool {
	var g *totalSet
	if i := slices.IndexFunc(p.family.totalSets, func(g *totalSet) bool { return g.totalSetKey == key }); i >= 0 {
		g = p.family.totalSets[i]
	}
	if active == (g != nil && !g.isSwitchedOff()) {
		return true
	}

	var draft *totalsDraft
	if active {
		if draft = p.draftTotals(key, g); draft == nil {
			return false
		}
	}

	p.modify(func() *totalSet {
		if g == nil {
			g = p.catalogue.newTotalSet(p.family, key)
		}

		if active {
			p.catalogue.switchOnTotals(g, draft)
		} else {
			g.switchOff()
		}
		return g
	})
	p.changedTotalSets = append(p.changedTotalSets, g)
	return true
}

// separates is g.separatesLabelValues, with the lock.
func (p *totalsPlanner) separates(g *totalSet, label string) bool {
	p.catalogue.mu.RLock()
	defer p.catalogue.mu.RUnlock()
	return g.separatesLabelValues(label)
}

func (p *totalsPlanner) separatesAll(g *totalSet, labels []string) bool {
	return !slices.ContainsFunc(labels, func(label string) bool { return !p.separates(g, label) })
}

// planWholeNameTotal gives the metric name one total that includes all its metrics. That total also
// gets node rows if each node has many of the metrics.
func (p *totalsPlanner) planWholeNameTotal() {
	series := p.seriesCount
	current := p.findActiveSet(func(g *totalSet) bool { return g.label == "" })
	if current != nil && current.hasNodeRows {
		series *= 2
	}
	wanted := p.hasManyLabelSets || p.wholeName.isMet(len(p.sample.Classes), 1, current != nil)
	byNode := series >= p.minLabelSetsPerNode*p.nodeCount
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
	withinNode, ofTarget := p.classifyLabels()
	ofTarget = slices.DeleteFunc(ofTarget, func(label string) bool { return slices.Contains(kept, label) })
	kept = lists.AppendMissing(kept, withinNode...)
	totals := p.split(p.sample, kept...)
	if !savesEnough(totals, false) {
		return
	}
	for _, label := range p.rankTargetLabels(ofTarget, totals) {
		if finer := p.split(totals, label); float64(len(p.sample.Classes)) >= p.acrossTargets.createRatio*float64(finer.Count) {
			totals = finer
			kept = append(kept, label)
		}
	}
	slices.Sort(kept)
	key := totalSetKey{label: strings.Join(kept, " "), acrossTargets: true}
	if totals.Count == 1 || !savesEnough(totals, false) || len(key.label) > window.MaxMetricBytes {
		return
	}
	if current != nil && p.separatesAll(current, kept) {
		return
	}
	if p.switchTotals(key, true) && current != nil {
		p.switchTotals(current.totalSetKey, false)
	}
}

// classifyLabels divides the labels of the sample into those that vary within a node, and those that describe the
// target. Both lists are sorted.
func (p *totalsPlanner) classifyLabels() (withinNode, ofTarget []string) {
	nodes := p.splitByNode()
	for _, label := range slices.Sorted(maps.Keys(p.listsByLabel)) {
		if 2*p.split(nodes, label).Count < 3*nodes.Count { // a new pod may have the address of an old one
			ofTarget = append(ofTarget, label)
		} else {
			withinNode = append(withinNode, label)
		}
	}
	return withinNode, ofTarget
}

// rankTargetLabels sorts labels that are constant per node, so that those of the service come first.
// The order matters where two labels identify a pod together, as its job and its host do. The job
// determines more of the other labels, and its pods have the same label sets.
func (p *totalsPlanner) rankTargetLabels(labels []string, totals index.Partition) []string {
	determined := make(map[string]int)
	totalsPerValue := make(map[string]float64)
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
		count := p.countRows(g.totalSetKey)
		for _, label := range g.labelNames() {
			rowsWithout[label] = count
		}
	}
	nodesPerLabelSet := float64(p.seriesCount) / float64(len(p.sample.Classes))
	savesEnough := func(label string, exists bool) bool {
		threshold := p.byLabel
		if p.nodeCount > 1 && (nodesPerLabelSet < 1.25 || nodesPerLabelSet < 1.5 && !exists) {
			threshold.minSaved = p.minSavedPerTarget
		}
		without := cmp.Or(rowsWithout[label], len(p.sample.Classes))
		return threshold.isMet(without, p.countValues(label), exists) && !p.isServedByCoarseTotals(label, exists)
	}
	room := p.maxLabelsPerName
	for _, g := range p.family.totalSets {
		switch {
		case g.isSwitchedOff() || g.acrossTargets || g.isCoarse() || g.label == "":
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
			return !g.acrossTargets && !g.isCoarse() && p.separates(g, label) && rowsWithout[g.label] == rowsWithout[label]
		}
		isWanted := room > 0 && p.countValues(label) > 1 && savesEnough(label, false) && p.findActiveSet(serves) == nil
		if isWanted && p.switchTotals(totalSetKey{label: label}, true) {
			room--
		}
	}
}
