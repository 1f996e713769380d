package storage

import (
	"context"
	"iter"
	"math/bits"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/index"
	"github.com/distributed-median-tracker/dmt/window"
)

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

// meetsAllConditions reports whether a metric meets all conditions.
func meetsAllConditions(m window.Metric, conditions []LabelCondition) bool {
	labels := selectableLabels(m)
	return !slices.ContainsFunc(conditions, func(c LabelCondition) bool { return !c.Match(valueOrEmpty(labels, c.Label())) })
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

// indexLabels brings the label index up to date with f.metrics. DB.mu is held.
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

// accepts reports whether a label value meets the condition. The value must have been in the label
// index when the filter was built. DB.mu is held.
func (f *labelFilter) accepts(value string) bool {
	if f.index == nil || value == "" {
		return f.matchesAbsent
	}
	number, _ := f.index.Find(value)
	_, exception := slices.BinarySearch(f.exceptionValueIndexes, number)
	return exception != f.matchesAbsent
}

// buildLabelFilters evaluates a selector's label conditions against the label index of a family. It
// omits conditions that every metric meets, such as the "All" of a dashboard variable. The filters
// are valid for the metrics that the family had when the call began.
func buildLabelFilters(ctx context.Context, db *DB, f *metricFamily, conditions []LabelCondition) ([]labelFilter, error) {
	var filters []labelFilter
	for _, c := range conditions {
		filter := labelFilter{LabelCondition: c, matchesAbsent: c.Match("")}
		var values []string // label values to match after unlocking, because a regular expression may be slow
		var distinct int
		var onAll bool
		db.mu.RLock()
		if filter.index = f.labelIndexes[c.Label()]; filter.index != nil {
			distinct, onAll = len(filter.index.Values()), filter.index.MetricCount() == len(f.metrics)
			if value, ok := c.Equals(); !ok || value == "" {
				values = filter.index.Values()
			} else if n, ok := filter.index.Find(value); ok {
				filter.exceptionValueIndexes = []int{n}
			}
		}
		db.mu.RUnlock()
		for n, value := range values {
			if n%contextCheckInterval == 0 && ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if c.Match(value) != filter.matchesAbsent {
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

// matchingMetricIndexes iterates, in ascending order, over the indexes of the first n metrics of a
// name that pass all filters. The caller holds DB.mu; the iterator needs no lock.
func matchingMetricIndexes(filters []labelFilter, n int) iter.Seq[int] {
	passed, listed := slices.Repeat([]uint64{^uint64(0)}, (n+63)/64), make([]uint64, (n+63)/64)
	for _, f := range filters {
		clear(listed)
		for _, value := range f.exceptionValueIndexes {
			for _, p := range f.index.Positions(value) {
				if int(p) < n {
					listed[p/64] |= 1 << (p % 64)
				}
			}
		}
		for i, word := range listed {
			if f.matchesAbsent {
				word = ^word
			}
			passed[i] &= word
		}
	}
	return func(yield func(int) bool) {
		for i, word := range passed {
			for ; word != 0; word &= word - 1 {
				if p := i*64 + bits.TrailingZeros64(word); p >= n || !yield(p) {
					return
				}
			}
		}
	}
}
