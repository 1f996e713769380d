package storage

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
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
	return &catalogue{
		metricsByName: make(map[string]*metric), familiesByName: make(map[string]*metricFamily), escapedNames: make(map[string][]string),
		recentSeries: recentSeriesIndex{metricsByNode: make(index.NodeMetrics), lastActiveTimesByName: make(map[string]*index.TimeMultiset)},
	}
}

// ensureMetric returns the metric with the given name and labels, adding it if needed. It copies
// name.
func (c *catalogue) ensureMetric(name string) (m *metric, isNew bool) {
	if m, ok := c.metricsByName[name]; ok {
		return m, false
	}
	return c.addMetric(strings.Clone(name)), true
}

// addMetric adds a metric that the catalogue lacks. It retains name.
func (c *catalogue) addMetric(name string) *metric {
	m := &metric{name: name, number: uint32(len(c.metrics)), holdsQuarantinedValues: strings.HasPrefix(name, rows.ShadowMark)}
	c.metrics = append(c.metrics, m)
	c.metricsByName[m.name] = m
	c.addToFamily(m)
	return m
}

// dropIndexes frees memory in a catalogue whose metrics will only be looked up by number.
func (c *catalogue) dropIndexes() {
	for _, f := range c.familiesByName {
		*f = metricFamily{name: f.name}
	}
	c.metricsByName = nil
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
	f.seriesCount++
	if f.nodes.Add(node) {
		f.nodeCount++
	}
	if f.seriesCount-f.seriesCountAtPlan > len(f.metrics)/metricsPerUnplannedSeries {
		c.requestTotalsPlan(f)
	}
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

// maxAmbiguousLabels limits how many labels of a selector are looked up both as ordinary labels and
// as resource labels. Each such label doubles the number of lookups. Above the limit, all metrics
// of the name are matched one by one.
const maxAmbiguousLabels = 5

// metricFamily holds the metrics that share a name. The quarantined values of a name form a
// separate family. Its slices are append-only, so a copy taken under the lock can be read without
// it.
type metricFamily struct {
	name    string
	metrics []*metric // sorted by metric number

	// spanByMetricGroup encloses the valueSpan and liveSpan of every 64 consecutive metrics, so that a
	// reader skips the label sets of replaced pods without visiting them. Its elements change under the lock.
	spanByMetricGroup []window.Span
	recentlyWritten   rows.NodeSet // positions of the metrics that have a series in catalogue.recentSeries

	// metricsByNonResourceLabels holds the metrics that have resource labels. The key is the metric
	// with its resource labels removed.
	metricsByNonResourceLabels map[window.Metric][]*metric
	// resourceLabels holds the names of the family's resource labels, without the prefix.
	resourceLabels map[string]bool

	// labelIndexes holds one index per label name, as returned by selectableLabels. It is nil if
	// the family has fewer than minMetricsForLabelIndex metrics. Empty values are not listed,
	// because selectors treat them as an absent label.
	labelIndexes map[string]*index.Postings
	// These two maps speed up listings of label names and label values. Each maps a label name to
	// indexes into the metrics field. Both are nil if labelIndexes is nil.
	//
	// metricIndexesByLabelName lists the metrics that have the label, under the label's stored
	// name. metricIndexesByEmptyLabel lists the metrics whose value for the label is "", under each
	// name that selectableLabels returns.
	metricIndexesByLabelName, metricIndexesByEmptyLabel map[string][]uint32
	// lowResolutionMetrics lists the metrics in which a delete or quarantine has reduced, or is
	// about to reduce, the resolution of fleet rows.
	lowResolutionMetrics []*metric
	// gapSpans is the union of the gapSpans of the metrics.
	gapSpans []window.Span

	livenessNodeGroups index.RunSet // groups of 64 nodes in which a metric of the family may have a liveness row
	// number of metrics with an open series: one that was written recently and has not ended
	activeMetricCount int

	totalSets         []*totalSet // this name's sets of totals, including the sets no longer in use
	needsTotalsPlan   bool        // the family is listed in catalogue.familiesAwaitingTotalsPlan
	seriesCountAtPlan int         // seriesCount when the totals were last planned

	// These fields track the nodes and series that this metric name ever had. The number of series
	// per node decides whether the name's total gets node rows.
	nodes                  index.RunSet
	seriesCount, nodeCount int
}

// nameWithLabels returns the metric's name and labels, without the prefix that marks a metric of
// quarantined values.
func (m *metric) nameWithLabels() window.Metric {
	return window.Metric(strings.TrimPrefix(m.name, rows.ShadowMark))
}

func compareMetricNumbers(a, b *metric) int { return cmp.Compare(a.number, b.number) }

func compareMetricTexts(a, b *metric) int { return strings.Compare(a.name, b.name) }

// addToFamily registers a new metric under its name, in the label index, and in the totals that
// must include it.
func (c *catalogue) addToFamily(m *metric) {
	name := window.Metric(m.name).Name()
	f := c.familiesByName[name]
	if f == nil {
		f = &metricFamily{name: name}
		c.familiesByName[name] = f
	}
	m.family, m.indexInFamily = f, uint32(len(f.metrics))
	f.metrics = append(f.metrics, m)
	if m.indexInFamily%64 == 0 {
		f.spanByMetricGroup = append(f.spanByMetricGroup, window.Span{})
	}
	f.indexLabels()
	c.indexEscapedNames(m)
	c.addToTotals(m)
	m.unit = m.nameWithLabels().Unit()
	plain := m.nameWithLabels().WithoutResource()
	if plain == m.nameWithLabels() {
		return
	}
	if f.metricsByNonResourceLabels == nil {
		f.metricsByNonResourceLabels, f.resourceLabels = make(map[window.Metric][]*metric), make(map[string]bool)
	}
	f.metricsByNonResourceLabels[plain] = append(f.metricsByNonResourceLabels[plain], m)
	for _, l := range m.nameWithLabels().Labels() {
		if short, ok := strings.CutPrefix(l.Name, window.ResourcePrefix); ok {
			f.resourceLabels[short] = true
		}
	}
}

// selectMetrics returns the metrics that a selector matches. For the text of a metric, they include
// its variants with more resource labels. The result is sorted by metric number. Pass rows.ShadowMark as prefix
// to get their shadow metrics instead.
func (c *catalogue) selectMetrics(prefix string, text window.Metric) []*metric {
	f := c.familiesByName[prefix+text.Name()]
	if f == nil {
		return nil
	}
	sel := parseSelector(text)
	isUnselected := func(m *metric) bool { return !sel.Match(m.nameWithLabels()) }
	if isOpen(sel) {
		return slices.DeleteFunc(slices.Clone(f.metrics), isUnselected)
	}
	var found []*metric
	lookUp := func(plain window.Metric) {
		if m := c.metricsByName[prefix+string(plain)]; m != nil {
			found = append(found, m)
		}
		found = append(found, f.metricsByNonResourceLabels[plain]...)
	}
	plain := text.WithoutResource()
	var ambiguous []string
	if len(f.resourceLabels) > 0 {
		for _, l := range plain.Labels() {
			if f.resourceLabels[l.Name] {
				ambiguous = append(ambiguous, l.Name)
			}
		}
	}
	if len(ambiguous) > maxAmbiguousLabels {
		found = slices.Clone(f.metrics)
	} else {
		for subset := range 1 << len(ambiguous) {
			lookUp(withoutLabels(plain, ambiguous, subset))
		}
		slices.SortFunc(found, compareMetricNumbers)
	}
	if plain == text && len(ambiguous) == 0 {
		return found // the requested metric has no resource label to filter by
	}
	return slices.DeleteFunc(found, isUnselected)
}

// metricsAndShadows returns the metrics that a selector matches, and then the matching shadow metrics.
func (c *catalogue) metricsAndShadows(text window.Metric) []*metric {
	return append(c.selectMetrics("", text), c.selectMetrics(rows.ShadowMark, text)...)
}

// withoutLabels returns m without some of the named labels: bit i of subset removes names[i].
func withoutLabels(m window.Metric, names []string, subset int) window.Metric {
	if subset == 0 {
		return m
	}
	labels := slices.DeleteFunc(m.Labels(), func(l window.Label) bool {
		i := slices.Index(names, l.Name)
		return i >= 0 && subset&(1<<i) != 0
	})
	rest, _ := window.NewMetric(m.Name(), labels...) // removing labels cannot make a valid metric invalid
	return rest
}

// parseSelector parses a metric text as a selector. An invalid text gives a selector that matches
// nothing.
func parseSelector(text window.Metric) window.Selector {
	sel, _ := window.ParseSelector(string(text))
	return sel
}

// isOpen reports whether sel also matches metrics with ordinary labels that it does not mention.
func isOpen(sel window.Selector) bool {
	_, closed := sel.Metric()
	return !closed
}

// extendValueSpan widens the valueSpan of the metric, and of the totals that include it, to enclose
// s.
func (m *metric) extendValueSpan(s window.Span) {
	if s.Empty() || m.valueSpan.From <= s.From && s.To <= m.valueSpan.To {
		return
	}
	m.valueSpan = spanset.Enclosing(m.valueSpan, s)
	m.extendGroupSpan(s)
	for _, t := range m.containingTotals {
		t.extendValueSpan(s)
	}
}

func (m *metric) extendGroupSpan(s window.Span) {
	if m.family != nil {
		group := &m.family.spanByMetricGroup[m.indexInFamily/64]
		*group = spanset.Enclosing(*group, s)
	}
}

// extendLiveTimeBounds widens the time bounds of a metric and a node to cover a span in which their
// series was live.
func (c *catalogue) extendLiveTimeBounds(m *metric, node uint32, s rows.LiveSpan) {
	span := liveTimeOfSpan(s, c.recentSeries.baseWidth)
	m.liveSpan = spanset.Enclosing(m.liveSpan, span)
	m.extendGroupSpan(span)
	c.nodeTimeBounds.Widen(node, span.From, span.To-1)
}

// addGapSpans records that the metric may have gap rows for the given spans.
func (m *metric) addGapSpans(spans ...window.Span) {
	for _, s := range spans {
		m.gapSpans, m.family.gapSpans = spanset.Add(m.gapSpans, s), spanset.Add(m.family.gapSpans, s)
	}
}

// addLivenessNodeGroups adds to groups the numbers of all liveness rows that the metric may have.
// Row n covers the nodes 64n to 64n+63. The result includes nodes without values: those that sent
// only liveness reports, and those whose values were quarantined or deleted.
func (m *metric) addLivenessNodeGroups(groups *rows.NodeSet) {
	for first, last := range m.nodesWithValues.Runs {
		for group := first / rows.GroupSize; group <= last/rows.GroupSize; group++ {
			groups.Add(group)
		}
	}
	m.nodeGroupsWithOnlyLiveness.AddTo(groups)
	for _, g := range m.recentSeries.seriesByNodeGroup {
		groups.Add(g.number)
	}
}

// allTime spans every valid timestamp.
var allTime = window.Span{From: window.MinTime, To: window.MaxTime}

// metricsAffectedByRemoval returns the stored metrics that a delete or quarantine applies to,
// sorted by number. The text argument is the selector of the request. Pass rows.ShadowMark as
// prefix to get their shadow metrics instead.
func (c *catalogue) metricsAffectedByRemoval(prefix, text string, format ClusterFormat) []*metric {
	if format >= ClusterFormat2 || isOpen(parseSelector(window.Metric(text))) {
		return c.selectMetrics(prefix, window.Metric(text))
	}
	if m := c.metricsByName[prefix+text]; m != nil {
		return []*metric{m}
	}
	return nil
}

// encodeMatchingNodes returns the encoded set of the nodes that match the patterns. A nil set
// stands for all nodes. The boolean is false if no node matches.
func (c *catalogue) encodeMatchingNodes(patterns []string) (set []byte, some bool) {
	nodes, err := window.CompileNodes(patterns)
	if err != nil || nodes.All() { // checkEntry has already validated the patterns
		return nil, err == nil
	}
	var chosen []uint32
	for n := range c.nodes.Len() {
		if nodes.Match(c.nodes.ID(n)) {
			chosen = append(chosen, n)
		}
	}
	if len(chosen) == 0 {
		return nil, false
	}
	return rows.AppendNodeSet(nil, chosen), true
}

// minMetricsForLabelIndex is the number of metrics that a name needs to get a label index. With
// fewer metrics, matching each metric is as fast, and saves some KiB per name.
const minMetricsForLabelIndex = 8

// selectableLabels returns the labels of a metric under every name by which a selector
// can refer to them: a resource label also without its prefix, unless an ordinary label
// has that name.
func selectableLabels(m window.Metric) []window.Label { return withUnprefixedLabelNames(m.Labels()) }

// labelValue returns the value of a label, and whether it is present.
func labelValue(labels []window.Label, name string) (value string, ok bool) {
	for _, l := range labels {
		if l.Name == name {
			return l.Value, true
		}
	}
	return "", false
}

// valueOrEmpty returns the value of a label, or "" if it is absent.
func valueOrEmpty(labels []window.Label, name string) string {
	value, _ := labelValue(labels, name)
	return value
}

// withUnprefixedLabelNames appends a copy of each resource label without its prefix, unless an
// ordinary label has that name.
func withUnprefixedLabelNames(labels []window.Label) []window.Label {
	for _, l := range labels {
		short, ok := strings.CutPrefix(l.Name, window.ResourcePrefix)
		if ok && short != "" && !slices.ContainsFunc(labels, func(o window.Label) bool { return o.Name == short }) {
			labels = append(labels, window.Label{Name: short, Value: l.Value})
		}
	}
	return labels
}

// indexLabels brings the label index up to date with f.metrics.
func (f *metricFamily) indexLabels() {
	if len(f.metrics) < minMetricsForLabelIndex {
		return
	}
	next := len(f.metrics) - 1
	if f.labelIndexes == nil {
		f.labelIndexes, next = make(map[string]*index.Postings), 0
		f.metricIndexesByLabelName, f.metricIndexesByEmptyLabel = make(map[string][]uint32), make(map[string][]uint32)
	}
	for ; next < len(f.metrics); next++ {
		labels := f.metrics[next].nameWithLabels().Labels()
		for _, l := range labels {
			f.metricIndexesByLabelName[l.Name] = append(f.metricIndexesByLabelName[l.Name], uint32(next))
		}
		for _, l := range withUnprefixedLabelNames(labels) {
			if l.Value == "" {
				f.metricIndexesByEmptyLabel[l.Name] = append(f.metricIndexesByEmptyLabel[l.Name], uint32(next))
				continue
			}
			if f.labelIndexes[l.Name] == nil {
				f.labelIndexes[l.Name] = new(index.Postings)
			}
			f.labelIndexes[l.Name].Add(l.Value, uint32(next))
		}
	}
}

// escapedRune matches the form in which ingestion stores a character of a name that is not ASCII.
var escapedRune = regexp.MustCompile(`_u([a-f][0-9a-f]|[1-9a-f][0-9a-f]{2,4})_`)

// indexEscapedNames adds the name and the label names of a new metric to c.escapedNames.
func (c *catalogue) indexEscapedNames(m *metric) {
	if !escapedRune.MatchString(m.name) {
		return
	}
	add := func(name string) {
		if old := escapedRune.ReplaceAllString(name, "_"); old != name && !slices.Contains(c.escapedNames[old], name) {
			c.escapedNames[old] = append(c.escapedNames[old], strings.Clone(name))
		}
	}
	add(m.nameWithLabels().Name())
	for _, l := range selectableLabels(m.nameWithLabels()) {
		add(l.Name)
	}
}
