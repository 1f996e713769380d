package query

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// examination is the result of the search in one name and its groups, or in one unit of a name that has several.
type examination struct {
	name       string
	usedLabels map[string]bool // those of the division that some values have
	covered    window.Span     // see findCoveredSpan

	hasValues      bool // in the searched window
	hasExpired     bool // values of the searched window have expired
	isJudged       bool
	unjudgedGroups int
	warnings       []string
	rows           []changeRow
}

// examineAll returns the examinations of some selectors, in their order. It stops at the first error that is not about
// one metric.
func (e examiner) examineAll(ctx context.Context, selectors []window.Selector) ([]examination, error) {
	bySelector := make([][]examination, len(selectors))
	err := ReadEach(ctx, e.source, len(selectors), func(ctx context.Context, i int) (err error) {
		bySelector[i], err = e.examineByUnit(ctx, selectors[i], window.UnitLabel, window.PrometheusUnitLabel)
		return err
	})
	return slices.Concat(bySelector...), err
}

// examineByUnit examines a selector, and divides it by one label after the other while its units are mixed. Together,
// a shift of traffic between the units would look like a change.
func (e examiner) examineByUnit(ctx context.Context, selector window.Selector, labels ...string) (all []examination, _ error) {
	whole, err := e.examineOrSkip(ctx, selector)
	mixed, isMixed := errors.AsType[mixedUnitsError](err)
	if !isMixed || len(labels) == 0 {
		return []examination{whole}, err
	}

	for _, unit := range lists.SortedSet(append(mixed.units, "")) {
		part, err := narrowSelector(selector, window.Label{Name: labels[0], Value: unit})
		if err != nil {
			return nil, err
		}
		found, err := e.examineByUnit(ctx, part, labels[1:]...)
		if err != nil {
			return nil, err
		}
		all = append(all, found...)
	}
	return all, nil
}

func narrowSelector(selector window.Selector, labels ...window.Label) (window.Selector, error) {
	return window.NewSelector(selector.Name(), append(selector.Conditions(), window.Equalities(labels...)...)...)
}

// examineOrSkip examines a selector. It turns an error that concerns no other metric into a warning.
func (e examiner) examineOrSkip(ctx context.Context, selector window.Selector) (examination, error) {
	x := examination{name: selector.Name()}
	err := e.examine(ctx, selector, &x)
	if !isAboutOneMetric(err) {
		return x, err
	}

	// A histogram that is scraped but has never been used is normal.
	unknown, _ := errors.AsType[storage.UnknownMetricError](err)
	if !errors.Is(err, window.ErrUnknownMetric) || unknown.AllQuarantined {
		x.warnings = append(x.warnings, fmt.Sprintf("%s was not examined: %v", x.name, err))
	}
	return x, nil
}

// examine searches the values of a selector as a whole and in groups, and sets the results of x.
func (e examiner) examine(ctx context.Context, selector window.Selector, x *examination) error {
	if e.budget.isSpent() {
		e.groupBy = nil
	}

	groups, err := e.readRecent(ctx, selector, e.groupBy)
	if _, isInput := errors.AsType[*window.InputError](err); isInput {
		undivided := fmt.Sprintf("%s was examined only as a whole: %v", x.name, err)
		if groups, err = e.readRecent(ctx, selector, nil); err == nil {
			x.warnings = append(x.warnings, undivided)
		}
	}
	if err != nil {
		return err
	}
	x.hasExpired = groups.hasExpired
	x.usedLabels = groups.usedLabels()

	// A single group is the whole, which saves most names a second read.
	whole := groups
	if len(groups.series) > 1 {
		if whole, err = e.readRecent(ctx, selector, nil); err != nil {
			return err
		}
	}
	if len(whole.series) == 0 {
		return nil
	}

	all := whole.series[0]
	x.hasValues = e.hasValues(all)
	x.covered = e.findCoveredSpan(all)

	if len(groups.series) > 1 {
		if err := e.judgeGroups(ctx, groups.series, &all, x); err != nil {
			return err
		}
	}

	rows, isJudged, err := e.judge(ctx, all)
	if err != nil {
		return err
	}
	x.rows = mergeLevels(rows, all.groupRows)
	x.isJudged = isJudged || all.judgedGroups > 0
	return nil
}

// judgeGroups adds the results of the groups of a name to its whole series, and counts the unjudged ones in x.
func (e examiner) judgeGroups(ctx context.Context, groups []stepSeries, whole *stepSeries, x *examination) (err error) {
	labels := shortenLabels(lists.Map(groups, func(s stepSeries) []window.Label { return s.labels }))
	for i, group := range groups {
		if !e.hasValues(group) {
			continue
		}
		if e.budget.isSpent() {
			x.unjudgedGroups++
			continue
		}

		if group.selector, err = narrowSelector(whole.selector, labels[i]...); err != nil {
			return err
		}
		group.units = whole.units // an error about the units of its history must list those of all groups
		group.peers = len(groups)

		rows, isJudged, err := e.judge(ctx, group)
		if err != nil {
			return err
		}
		whole.groupRows = append(whole.groupRows, rows...)
		if isJudged {
			whole.judgedGroups++
		} else {
			x.unjudgedGroups++
		}
	}
	return nil
}

// hasValues reports whether a series has values in the searched window, and not only before it.
func (e examiner) hasValues(s stepSeries) bool {
	return s.steps[len(s.steps)-1].Span.To > e.searched.From
}

// shortenLabels returns only those labels of some groups that tell them apart: of those that any group has, the first ones
// that no other group shares. So a service is named by its job, unless that has several.
func shortenLabels(groups [][]window.Label) [][]window.Label {
	used := make(map[string]bool)
	for _, labels := range groups {
		for _, l := range labels {
			used[l.Name] = used[l.Name] || l.Value != ""
		}
	}

	groups = slices.Clone(groups)
	groupsByPrefix := make(map[string]int)
	for i := range groups {
		labels := slices.DeleteFunc(slices.Clone(groups[i]), func(l window.Label) bool { return !used[l.Name] })
		for n := range labels {
			groupsByPrefix[display.Labels(labels[:n+1])]++
		}
		groups[i] = labels
	}

	for i, labels := range groups {
		n := min(1, len(labels))
		for groupsByPrefix[display.Labels(labels[:n])] > 1 {
			n++
		}
		groups[i] = labels[:n]
	}
	return groups
}
