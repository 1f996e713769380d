package storage

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// metricVisibility restricts which metrics a query or listing may return.
type metricVisibility struct {
	isVisible               func(window.Metric) bool // nil allows all metrics
	dependsOnlyOnMetricName bool                     // isVisible depends only on the metric name, not on labels
	hiddenNames             []string                 // hidden whatever isVisible says
}

type metricVisibilityContextKey struct{}

// VisibleNames returns a context that hides the metrics whose name match rejects. Queries, listings
// and errors behave as if those metrics did not exist.
func VisibleNames(ctx context.Context, match func(name string) bool) context.Context {
	return context.WithValue(ctx, metricVisibilityContextKey{}, metricVisibility{isVisible: func(m window.Metric) bool { return match(m.Name()) }, dependsOnlyOnMetricName: true})
}

func metricVisibilityOf(ctx context.Context) metricVisibility {
	if s, ok := ctx.Value(metricVisibilityContextKey{}).(metricVisibility); ok {
		return s
	}
	return seesAllMetrics
}

// includes reports whether the caller may see a metric. Quarantined values are visible if their
// original metric is.
func (s metricVisibility) includes(m *metric) bool {
	return s.isVisible == nil || s.isVisible(m.nameWithLabels())
}

// hidesName reports whether it is certain that the caller may see no metric of a name.
func (s metricVisibility) hidesName(name string) bool {
	return slices.Contains(s.hiddenNames, name) || s.dependsOnlyOnMetricName && s.isVisible != nil && !s.isVisible(window.Metric(name))
}

// restrict returns s without some names, and without the metrics that match rejects, unless it is nil.
func (s metricVisibility) restrict(hiddenNames []string, match func(window.Metric) bool) metricVisibility {
	s.hiddenNames = hiddenNames
	if match != nil {
		isVisible := s.isVisible
		s.isVisible = func(m window.Metric) bool { return (isVisible == nil || isVisible(m)) && match(m) }
		s.dependsOnlyOnMetricName = false
	}
	return s
}

// meetsAllConditions reports whether a metric meets all conditions.
func meetsAllConditions(m window.Metric, conditions []LabelCondition) bool {
	labels := selectableLabels(m)
	return !slices.ContainsFunc(conditions, func(c LabelCondition) bool { return !c.Match(valueOrEmpty(labels, c.Label())) })
}

// metricSelection is the selector for which a view was opened.
type metricSelection struct {
	selector window.Selector
	// label conditions besides those of the selector, which must be open if there are any
	extraLabelConditions    []LabelCondition
	quarantinedMetricPrefix string // rows.ShadowMark to select quarantined values, otherwise empty
	metricVisibility        metricVisibility

	// selected reads the metrics that match and are visible.
	selected *familyReader
	// candidates reads the visible metrics that decide between an empty result and an "unknown metric" error. For an
	// open selector, these are all metrics of the name. A read does not wait for the removal of those that it does not
	// select, because it has no values either way.
	candidates *familyReader
}

// describeCandidates returns a selector for the candidates.
func (c *metricSelection) describeCandidates() string {
	if isOpen(c.selector) {
		return c.selector.Name()
	}
	return c.selector.String()
}

// isEmpty reports whether the selection has no name, as that of readCatalogue. No removal affects it, so
// Apply need not visit the pending ones for each write. A nil selection has all metrics.
func (c *metricSelection) isEmpty() bool { return c != nil && c.selector.Name() == "" }

// matches reports whether a metric meets the selector and all extra label conditions.
func (c *metricSelection) matches(m *metric) bool {
	return c.selector.Match(m.nameWithLabels()) && (len(c.extraLabelConditions) == 0 || meetsAllConditions(m.nameWithLabels(), c.extraLabelConditions))
}

// dependsOn returns a function that reports whether the metric of a pending removal can affect the
// result for a selection. A nil selection has all metrics. The function locks the catalogue.
func (c *catalogue) dependsOn(s *metricSelection) func(number uint32) bool {
	return func(number uint32) bool {
		m := c.metricByNumber(number) // nil if the removal has ended, and the metric was then archived
		return s == nil || m != nil && m.family.name == s.quarantinedMetricPrefix+s.selector.Name() && s.matches(m)
	}
}

// mayAffect reports whether the command can change the result for a selection, which is nil for all metrics.
func (u *unfinishedRemoval) mayAffect(s *metricSelection) bool {
	if s == nil || s.selector.Name() != u.name() {
		return s == nil
	}

	read := s.selector.Open().Conditions()
	removed := parseSelector(window.Metric(u.Metric)).Open().Conditions()
	return !rejectsValueOf(read, removed) && !rejectsValueOf(removed, read) && !rejectsValueOf(s.extraLabelConditions, removed)
}

// rejectsValueOf reports whether one of the conditions rejects a value that one of the others requires.
func rejectsValueOf[C LabelCondition](conditions []C, others []window.Condition) bool {
	return slices.ContainsFunc(others, func(other window.Condition) bool {
		value, isFixed := other.Equals()
		return isFixed && slices.ContainsFunc(conditions, func(c C) bool { return c.Label() == other.Label() && !c.Match(value) })
	})
}

func (l unfinishedRemovalList) mayAffect(s *metricSelection) bool {
	return slices.ContainsFunc(l, func(u unfinishedRemoval) bool { return u.mayAffect(s) })
}

// openSelection sets the readers of the view's selection.
func (v *view) openSelection(ctx context.Context) (err error) {
	c := v.selection
	c.selected, err = v.readSelector(ctx, c.quarantinedMetricPrefix, c.selector, c.metricVisibility, c.extraLabelConditions...)
	if err != nil {
		return err
	}

	c.candidates = c.selected
	if isOpen(c.selector) {
		c.candidates = c.selected.withConditions()
	}
	return nil
}
