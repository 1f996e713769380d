package storage

import (
	"cmp"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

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

	totalSets       []*totalSet // this name's sets of totals, including the sets no longer in use
	needsTotalsPlan bool        // the family is listed in catalogue.familiesAwaitingTotalsPlan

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
	if c.familiesByName == nil {
		c.familiesByName, c.escapedNames = make(map[string]*metricFamily), make(map[string][]string)
	}
	name := window.Metric(m.name).Name()
	f := c.familiesByName[name]
	if f == nil {
		f = &metricFamily{name: name}
		c.familiesByName[name] = f
	}
	m.family, m.indexInFamily = f, uint32(len(f.metrics))
	f.metrics = append(f.metrics, m)
	f.indexLabels()
	c.indexEscapedNames(m)
	c.addToTotals(m)
	c.requestTotalsPlan(f)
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

// metricsNamed returns the metrics of a name, sorted by number. Prefix the name with
// rows.ShadowMark to get the metrics that hold its quarantined values.
func (c *catalogue) metricsNamed(name string) []*metric {
	if f := c.familiesByName[name]; f != nil {
		return slices.Clip(f.metrics)
	}
	return nil
}

// metricsWithAnyResourceLabels returns the metric that text names, and all its variants with
// additional resource labels. The result is sorted by metric number. Pass rows.ShadowMark as prefix
// to get their shadow metrics instead.
func (c *catalogue) metricsWithAnyResourceLabels(prefix string, text window.Metric) []*metric {
	f := c.familiesByName[prefix+text.Name()]
	if f == nil {
		return nil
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
	sel := parseSelector(text)
	return slices.DeleteFunc(found, func(m *metric) bool { return !sel.Match(m.nameWithLabels()) })
}

// metricsAndShadows returns a metric, its variants with additional resource labels, and the shadow
// metrics of all of these.
func (c *catalogue) metricsAndShadows(text window.Metric) []*metric {
	return append(c.metricsWithAnyResourceLabels("", text), c.metricsWithAnyResourceLabels(rows.ShadowMark, text)...)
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

// extendValueSpan widens the valueSpan of the metric, and of the totals that include it, to enclose
// s.
func (m *metric) extendValueSpan(s window.Span) {
	if s.Empty() || m.valueSpan.From <= s.From && s.To <= m.valueSpan.To {
		return
	}
	m.valueSpan = enclosingSpan(m.valueSpan, s)
	for _, t := range m.containingTotals {
		t.extendValueSpan(s)
	}
}

// loadMetricTimeBounds sets each metric's valueSpan from the file, and returns the total number of
// series in the metrics' records. A metric whose record cannot be read gets an unbounded span, so
// that every query of the metric reports the error.
func (c *catalogue) loadMetricTimeBounds(tx *bbolt.Tx) (series int) {
	s, stateErr := readState(tx)
	for _, m := range c.metrics {
		row, err := readMetricRow(tx, m.number)
		if err != nil || stateErr != nil {
			m.extendValueSpan(allTime)
			continue
		}
		series += int(row.Nodes)
		if row.Count > 0 {
			m.extendValueSpan(window.Span{From: row.First, To: row.Last + 1})
		}
		for _, h := range row.LowResolutionSpans {
			m.extendValueSpan(h.Span)
		}
	}
	// Widen the bounds for rows that a pending quarantine or release will move. The stored counters
	// do not include those rows yet.
	for _, r := range s.pendingRemovals {
		if r.isQuarantineOrRelease && int(r.destinationMetric) < len(c.metrics) {
			span := window.Span{From: r.span.From, To: min(r.span.To, r.affectedRowsEnd)}
			c.metrics[r.destinationMetric].extendValueSpan(span)
			c.metrics[r.destinationMetric].nodeSetIncomplete = true
			c.extendNodeTimeBounds(r.nodeSet, span)
		}
	}
	return series
}

// metricsAffectedByRemoval returns the stored metrics that a delete or quarantine applies to,
// sorted by number. The text argument is the metric named in the request. Pass rows.ShadowMark as
// prefix to get their shadow metrics instead.
func (c *catalogue) metricsAffectedByRemoval(prefix, text string, format ClusterFormat) []*metric {
	if format >= ClusterFormat2 {
		return c.metricsWithAnyResourceLabels(prefix, window.Metric(text))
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
