package storage

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// metricList holds the resident metrics of one name, and their indexes. Its slices are append-only, so a
// copy taken under catalogue.mu can be read without it. Archiving replaces the list.
type metricList struct {
	family  *metricFamily
	metrics []*metric // in the order in which they became resident
	// recalled holds the numbers of the metrics that may also be in the archive.
	recalled []uint32
	// lowResolution lists the metrics in which a delete or quarantine has reduced, or is about to reduce,
	// the resolution of fleet rows.
	lowResolution []*metric

	// spanByMetricGroup encloses the values and live spans of every 64 consecutive metrics, so that a
	// reader skips the label sets of replaced pods without visiting them. Its elements change under the lock.
	spanByMetricGroup []window.Span
	recentlyWritten   rows.NodeSet // positions of the metrics that have a series in catalogue.recentSeries
	// gapSpans is the union of the gapSpans of the metrics. It changes under the lock.
	gapSpans []window.Span

	// metricsByNonResourceLabels holds the metrics that have resource labels. The key is the metric
	// with its resource labels removed.
	metricsByNonResourceLabels map[window.Metric][]*metric
	// resourceLabels holds the names of the resource labels, without the prefix.
	resourceLabels map[string]bool

	labels *labelIndex // nil until the list has minMetricsForLabelIndex metrics
}

// minMetricsForLabelIndex is the number of metrics that a name needs to get a label index. With
// fewer metrics, matching each metric is as fast, and saves some KiB per name.
const minMetricsForLabelIndex = 8

func (l *metricList) add(m *metric) {
	l.append(m)
	l.indexResourceLabels(m)

	if l.labels == nil && len(l.metrics) >= minMetricsForLabelIndex {
		l.labels = newLabelIndex()
	}
	for l.labels != nil && l.labels.count < len(l.metrics) {
		l.labels.add(l.metrics[l.labels.count].nameWithLabels())
	}
}

// append adds a metric without indexing its labels.
func (l *metricList) append(m *metric) {
	m.positionInList = uint32(len(l.metrics))
	l.metrics = append(l.metrics, m)
	if m.positionInList%64 == 0 {
		l.spanByMetricGroup = append(l.spanByMetricGroup, window.Span{})
	}

	group := &l.spanByMetricGroup[m.positionInList/64]
	*group = spanset.Enclosing(*group, spanset.Enclosing(m.valueSpan, m.liveness.Live))
	if len(m.recentSeries.seriesByNodeGroup) > 0 {
		l.recentlyWritten.Add(m.positionInList)
	}
}

func (l *metricList) indexResourceLabels(m *metric) {
	plain := m.nameWithLabels().WithoutResource()
	if plain == m.nameWithLabels() {
		return
	}

	if l.metricsByNonResourceLabels == nil {
		l.metricsByNonResourceLabels = make(map[window.Metric][]*metric)
		l.resourceLabels = make(map[string]bool)
	}
	l.metricsByNonResourceLabels[plain] = append(l.metricsByNonResourceLabels[plain], m)

	for _, label := range m.nameWithLabels().Labels() {
		if short, ok := strings.CutPrefix(label.Name, window.ResourcePrefix); ok {
			l.resourceLabels[short] = true
		}
	}
}

// without returns a new list that lacks some metrics, and moves the others into it. It parses no labels,
// because it blocks Apply.
func (l *metricList) without(isRemoved func(*metric) bool) *metricList {
	next := &metricList{family: l.family, resourceLabels: maps.Clone(l.resourceLabels)}
	next.lowResolution = slices.DeleteFunc(slices.Clone(l.lowResolution), isRemoved)
	var kept []uint32
	for position, m := range l.metrics {
		if !isRemoved(m) {
			next.append(m)
			next.gapSpans = spanset.AddAll(next.gapSpans, m.gapSpans)
			kept = append(kept, uint32(position))
		}
	}

	if l.metricsByNonResourceLabels != nil {
		next.metricsByNonResourceLabels = make(map[window.Metric][]*metric)
	}
	for plain, metrics := range l.metricsByNonResourceLabels {
		if metrics = slices.DeleteFunc(slices.Clone(metrics), isRemoved); len(metrics) > 0 {
			next.metricsByNonResourceLabels[plain] = metrics
		}
	}

	if len(kept) >= minMetricsForLabelIndex {
		next.labels = l.labels.restrict(kept)
	}
	return next
}

// labelIndex finds the positions of the label sets in a list by their labels. All its lists of positions
// are ascending and append-only.
type labelIndex struct {
	count int // number of label sets

	// byLabel holds one index per label name, as returned by selectableLabels. Empty values are not
	// listed, because selectors treat them as an absent label.
	byLabel map[string]*index.Postings

	// These two maps speed up listings of label names and label values. byStoredName lists the label
	// sets that have a label. byEmptyValue lists those whose value for a label is "", under each name
	// that selectableLabels returns.
	byStoredName, byEmptyValue map[string][]uint32
}

func newLabelIndex() *labelIndex {
	return &labelIndex{
		byLabel: make(map[string]*index.Postings), byStoredName: make(map[string][]uint32), byEmptyValue: make(map[string][]uint32),
	}
}

func (x *labelIndex) add(m window.Metric) {
	position := uint32(x.count)
	labels := m.Labels()
	x.count++

	for _, l := range labels {
		x.byStoredName[l.Name] = append(x.byStoredName[l.Name], position)
	}

	for _, l := range withUnprefixedLabelNames(labels) {
		if l.Value == "" {
			x.byEmptyValue[l.Name] = append(x.byEmptyValue[l.Name], position)
			continue
		}

		if x.byLabel[l.Name] == nil {
			x.byLabel[l.Name] = new(index.Postings)
		}
		x.byLabel[l.Name].Add(l.Value, position)
	}
}

// restrict returns the index of the label sets at the given ascending positions.
func (x *labelIndex) restrict(positions []uint32) *labelIndex {
	subset := index.NewSubset(positions)
	restricted := newLabelIndex()
	restricted.count = len(positions)

	for label, postings := range x.byLabel {
		if postings = postings.Restrict(subset); postings != nil {
			restricted.byLabel[label] = postings
		}
	}

	restrictLists := func(to, from map[string][]uint32) {
		for label, list := range from {
			if lists := subset.Restrict([][]uint32{list}); lists != nil {
				to[label] = lists[0]
			}
		}
	}
	restrictLists(restricted.byStoredName, x.byStoredName)
	restrictLists(restricted.byEmptyValue, x.byEmptyValue)
	return restricted
}

// labelFilter is a condition of a selector, evaluated for each value of its label.
type labelFilter struct {
	LabelCondition
	index *index.Postings // nil if no metric has the label
	// matchesAbsent is true if a metric without the label meets the condition.
	matchesAbsent bool

	// exceptionValueIndexes lists the label values that give the opposite result to matchesAbsent.
	// Its elements are ascending indexes into index.Values().
	exceptionValueIndexes []int
}

// LabelCondition is a condition on one label. window.Condition implements it, and
// documents the methods.
type LabelCondition interface {
	Label() string
	Equals() (value string, ok bool)
	Match(value string) bool
}

// bitmap returns a bit for each metric of the index, which is set if the metric meets the condition. Only
// the words from first on are valid. The catalogue is locked.
func (f *labelFilter) bitmap(first, words int) []uint64 {
	bitmap := make([]uint64, words)
	for _, value := range f.exceptionValueIndexes {
		for _, p := range slices.Backward(f.index.Positions(value)) {
			if word := int(p / 64); word < first {
				break
			} else if word < words {
				bitmap[word] |= 1 << (p % 64)
			}
		}
	}
	if f.matchesAbsent {
		for i := range bitmap {
			bitmap[i] = ^bitmap[i]
		}
	}
	return bitmap
}

// buildLabelFilters evaluates a selector's label conditions against a label index. It
// omits conditions that every metric meets, such as the "All" of a dashboard variable. The filters
// are valid for the metrics that the index had when the call began.
func (c *catalogue) buildLabelFilters(ctx context.Context, x *labelIndex, conditions []LabelCondition) ([]labelFilter, error) {
	var filters []labelFilter
	for _, condition := range conditions {
		filter := labelFilter{LabelCondition: condition, matchesAbsent: condition.Match("")}
		var values []string // label values to match after unlocking, because a regular expression may be slow
		var distinct int
		var onAll bool
		c.mu.RLock()
		if filter.index = x.byLabel[condition.Label()]; filter.index != nil {
			distinct = len(filter.index.Values())
			onAll = filter.index.MetricCount() == x.count
			if value, ok := condition.Equals(); !ok || value == "" {
				values = filter.index.Values()
			} else if n, ok := filter.index.Find(value); ok {
				filter.exceptionValueIndexes = []int{n}
			}
		}
		c.mu.RUnlock()
		for n, value := range values {
			if n%contextCheckInterval == 0 && ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if condition.Match(value) != filter.matchesAbsent {
				filter.exceptionValueIndexes = append(filter.exceptionValueIndexes, n)
			}
		}
		metByAll := len(filter.exceptionValueIndexes) == 0
		if !filter.matchesAbsent {
			metByAll = onAll && len(filter.exceptionValueIndexes) == distinct
		}
		if !metByAll {
			filters = append(filters, filter)
		}
	}
	return filters, nil
}
