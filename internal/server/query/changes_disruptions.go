package query

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// disruptionLookback is the age up to which a disruption is listed although it began before the window. With less, a
	// dead service would look healthy sooner. With more, a retired one would be listed for longer.
	disruptionLookback = 6 * int64(window.Hour)

	// minTrafficHistory is the least history before a possible disruption. With less, an hourly pause would not show as
	// regular in a short window.
	minTrafficHistory = historyWindows * int64(window.Hour)

	// disruptionBudgetWarning accompanies a result that may lack disruptions.
	disruptionBudgetWarning = "for lack of time, some names were not searched for stopped or failing services: " +
		"select fewer names, or run dmt changes with --timeout 1m"
)

// disruptionFinder searches for the services that have stopped or are failing. It is safe for concurrent use if its
// source is.
type disruptionFinder struct {
	requestCounter
	groupBy []string
	budget  *timeBudget

	// A disruption must overlap searched, which ends at the present or earlier, and begin at earliest or later.
	// Only addOldFailure looks further back.
	searched window.Span
	earliest int64
	end      int64 // that of searched, at the end of a bucket

	scales []scale // the shortest steps first
}

// scale is one resolution at which the end of the window is searched.
type scale struct {
	step    window.Width
	windows []window.Span // those that are read of every name; the first may be longer than a step
	history int64         // the seconds that are read before a possible disruption

	isFinest bool // only this scale looks for old failures and lost nodes
}

// disruptionRow is a disruption of one group of one name.
type disruptionRow struct {
	window.Disruption
	whole window.Selector // of all groups of the name
	step  int64

	group      string // as in stepSeries; empty for a whole name
	hasService bool   // some label of the group has a value

	missingNodes string // a warning that names them, if only they make the row a stop
}

// newcomer is a group whose requests began within the time that was read.
type newcomer struct {
	whole  window.Selector
	labels []window.Label // select the group within whole
	group  string
	first  window.Span // the first span with requests
	later  window.Requests
}

// nameDisruptions is the result of the search for disruptions in one selector.
type nameDisruptions struct {
	rows      []disruptionRow
	newcomers []newcomer
	warning   string
}

// lookback returns the span in which a disruption must have begun.
func (e examiner) lookback() window.Span {
	return window.Span{From: max(window.MinTime, min(e.searched.From, e.end-disruptionLookback)), To: e.searched.To}
}

// findDisruptions returns the disruptions of some selectors, the most urgent first. Each has a row for each name or group
// that shows it, of which the first describes it.
func (e examiner) findDisruptions(
	ctx context.Context, selectors []window.Selector, rule failure.Rule, now int64,
) (incidents [][]disruptionRow, warnings []string, _ error) {
	f := disruptionFinder{groupBy: e.groupBy, budget: e.budget.firstHalf(), end: e.end}
	f.searched = window.Span{From: e.searched.From, To: min(e.searched.To, now)}
	f.earliest = e.lookback().From
	if f.searched.From >= f.searched.To || len(selectors) == 0 {
		return nil, nil, nil
	}
	f.scales = e.planScales()

	var err error
	filter := storage.Filter{Names: slices.Compact(lists.Map(selectors, window.Selector.Name)), Span: e.lookback()}
	if f.requestCounter, err = newRequestCounter(ctx, e.source, rule, filter); err != nil {
		return nil, nil, err
	}
	warnings = f.unusedRuleWarnings()

	results := make([]nameDisruptions, len(selectors))
	err = ReadEach(ctx, e.source, len(selectors), func(ctx context.Context, i int) error {
		return f.examineOrSkip(ctx, selectors[i], &results[i])
	})
	if err != nil {
		return nil, nil, err
	}

	var rows []disruptionRow
	var newcomers []newcomer
	for _, r := range results {
		rows = append(rows, r.rows...)
		newcomers = append(newcomers, r.newcomers...)
		if r.warning != "" {
			warnings = append(warnings, r.warning)
		}
	}
	if f.budget.hasSkipped.Load() {
		warnings = append(warnings, disruptionBudgetWarning)
	}

	if rows, err = f.dropReplaced(ctx, rows, newcomers); err != nil {
		return nil, nil, err
	}
	incidents, err = f.joinRows(ctx, rows, selectors)
	return incidents, warnings, err
}

// planScales returns the resolutions of the search. The end of a long window is also searched in shorter steps, because a
// disruption that has just begun is a small part of a long one.
func (e examiner) planScales() []scale {
	stepFor := func(span window.Span, limit int) window.Width {
		return plot.Step(span, e.tiers[e.tiers.Finest(span.From, e.fleetCutoffs)].Width, limit)
	}

	// Senders commonly report once a minute, so shorter steps would often be empty.
	recent := window.Span{From: min(e.searched.From, e.end-leadSteps*int64(window.Minute)), To: e.end}
	if e.step >= changes.LongStep {
		recent.From = e.end - int64(window.Hour)
	}
	recent.From = (10 * window.Minute).Floor(recent.From)
	step := stepFor(recent, plot.Steps(recent, window.Minute))
	recent.From = step.Floor(recent.From)

	// Of the hours before, a few counts suffice to tell whether a disruption may have begun there.
	hours := plot.Step(window.Span{From: 0, To: int64(window.Hour)}, step, 1)
	earlier := window.Span{From: hours.Floor(e.end-disruptionLookback) - int64(hours), To: recent.From}
	scales := []scale{{step, slices.Concat(splitSpan(earlier, hours), splitSpan(recent, step)), minTrafficHistory, true}}

	for span := (window.Span{From: e.searched.From, To: e.end}); e.step >= changes.LongStep && span.From < recent.From; {
		step := stepFor(span, maxChangeSteps)
		read := window.Span{From: step.Floor(span.From) - leadSteps*int64(step), To: e.end}
		scales = slices.Insert(scales, 1, scale{step, splitSpan(read, step), historyWindows * span.Seconds(), false})

		// A stop needs a whole step after the one in which it began.
		rest := 3 * int64(step)
		if rest <= disruptionLookback || rest >= span.Seconds() {
			break
		}
		span.From = e.end - rest
	}
	return scales
}

// unusedRuleWarnings names the labels of a given rule that no metric has, since they may be mistyped.
func (f disruptionFinder) unusedRuleWarnings() (warnings []string) {
	if f.rule.IsDefault() {
		return nil
	}

	for _, label := range f.rule.Labels() {
		// Only failed requests have an error type.
		if label != failure.ErrorTypeLabel && !failure.HasLabel(f.labels, label) {
			warnings = append(warnings, fmt.Sprintf("no examined metric has the label %q, so it marks no request as failed", label))
		}
	}
	return warnings
}

// examineOrSkip searches a selector at each scale. It turns an error that concerns no other metric into a warning.
func (f disruptionFinder) examineOrSkip(ctx context.Context, selector window.Selector, result *nameDisruptions) error {
	for i, s := range f.scales {
		if f.budget.isSpent() {
			return nil
		}

		err := f.examine(ctx, selector, s, result)
		if isAboutOneMetric(err) {
			extent := "not"
			if i > 0 || len(result.rows) > 0 {
				extent = "only partly"
			}
			result.warning = fmt.Sprintf("%s was %s searched for stopped or failing services: %v", selector.Name(), extent, err)
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// examine adds the disruptions of the groups of a selector at one scale to a result.
func (f disruptionFinder) examine(ctx context.Context, selector window.Selector, s scale, result *nameDisruptions) error {
	groups, err := f.readWithFailures(ctx, selector, f.groupBy, s.windows)
	if err != nil {
		return err
	}

	search := changes.Search{Span: f.searched, Groups: len(groups)}
	labels := shortenLabels(lists.Map(groups, func(g groupCounts) []window.Label { return g.labels }))
	for i, group := range groups {
		row := disruptionRow{whole: selector, step: int64(s.step), group: display.Labels(group.labels)}
		row.hasService = slices.ContainsFunc(group.labels, func(l window.Label) bool { return l.Value != "" })

		if first := group.counts[0].Span; first.From > s.windows[0].From {
			result.newcomers = append(result.newcomers, newcomer{selector, labels[i], row.group, first, sumRequests(group.counts[1:])})
		}
		if err := f.judge(ctx, search, s, row, labels[i], group.counts, result); err != nil {
			return err
		}
		if err := f.addOldFailure(ctx, search, s, row, labels[i], group.counts, result); err != nil {
			return err
		}
	}

	// Services that are each too sparse to judge can still fall silent together.
	if len(groups) < 2 {
		return nil
	}
	var all []window.Requests
	for _, group := range groups {
		for _, c := range group.counts {
			all = append(all, window.Requests{Span: c.Span, Count: c.Count})
		}
	}
	return f.judge(ctx, changes.Search{Span: f.searched}, s, disruptionRow{whole: selector, step: int64(s.step)}, nil, all, result)
}

// judge adds the disruptions of a group or a whole name to a result, unless that has them already. The row identifies the
// group, labels select it, and counts are those of the windows of the scale.
func (f disruptionFinder) judge(
	ctx context.Context, search changes.Search, s scale,
	row disruptionRow, labels []window.Label, counts []window.Requests, result *nameDisruptions,
) error {
	first := window.MaxTime
	for _, c := range counts {
		first = min(first, c.Span.From)
	}
	coarse := search.NewTraffic(counts, s.step.Floor(first), s.step)
	suspects := slices.DeleteFunc(coarse.Suspect(), func(span window.Span) bool { return !span.Overlaps(f.searched) })

	// Without a service label, only the nodes tell the senders apart.
	mayLoseNodes := s.isFinest && row.group != "" && !row.hasService
	if mayLoseNodes {
		for _, d := range coarse.FindHalvings() {
			suspects = append(suspects, d.After.Span)
		}
	}
	if len(suspects) == 0 || f.budget.isSpent() {
		return nil
	}

	selector, err := narrowSelector(row.whole, labels...)
	if err != nil {
		return err
	}
	since := slices.MinFunc(suspects, func(a, b window.Span) int { return cmp.Compare(a.From, b.From) }).From

	history, err := f.readTraffic(ctx, search, s, selector, since)
	if err != nil {
		return err
	}

	for _, d := range slices.Concat(history.FindStops(), history.FindFailures()) {
		row.Disruption = newDisruption(selector, d)
		if !f.isInScope(d) || !row.addsTo(result.rows) {
			continue
		}
		if err := f.addUnlessDaily(ctx, history, d, row, result); err != nil {
			return err
		}
	}
	if mayLoseNodes {
		if err := f.addLostNodes(ctx, history, row, result); err != nil {
			return err
		}
	}
	return history.dayErr
}

// isInScope reports whether a disruption is recent enough, and reaches into the window.
func (f disruptionFinder) isInScope(d changes.Disruption) bool {
	return d.After.Span.From >= f.earliest && d.After.Span.Overlaps(f.searched)
}

// groupTraffic is the history of a group or a whole name, in single steps.
type groupTraffic struct {
	*changes.Traffic
	selector window.Selector
	born     int64 // the time of its first request

	// dayErr is the error of Traffic.ReadDay. The disruptions that do not need the day are still listed.
	dayErr error
}

// readTraffic reads the history that is needed to judge the disruptions since some time.
func (f disruptionFinder) readTraffic(
	ctx context.Context, search changes.Search, s scale, selector window.Selector, since int64,
) (*groupTraffic, error) {
	// The time before the first value is no pause. That between two runs of a job is one.
	born, err := f.findFirstRequest(ctx, selector)
	if err != nil {
		return nil, err
	}
	startOf := func(history int64) int64 { return s.step.Floor(max(since-history, min(born, f.end))) }
	readFrom := func(from int64) ([]window.Requests, error) {
		return f.readHistory(ctx, selector, splitSpan(window.Span{From: from, To: f.end}, s.step))
	}

	start := startOf(s.history)
	counts, err := readFrom(start)
	if err != nil {
		return nil, err
	}
	t := &groupTraffic{Traffic: search.NewTraffic(counts, start, s.step), selector: selector, born: born}

	if from := startOf(int64(window.Day)); from < start {
		t.ReadDay = sync.OnceValue(func() (day []window.Requests) {
			day, t.dayErr = readFrom(from)
			return day
		})
	}
	return t, nil
}

// addUnlessDaily completes the row of a disruption and adds it to a result, unless earlier days explain it.
func (f disruptionFinder) addUnlessDaily(
	ctx context.Context, history *groupTraffic, d changes.Disruption, row disruptionRow, result *nameDisruptions,
) (err error) {
	if d.Kind == window.DisruptionStopped {
		isDaily, err := history.IsDaily(d, func(span window.Span) ([]window.Requests, error) {
			if span.To <= history.born {
				return nil, nil
			}
			return f.readTotal(ctx, history.selector, splitSpan(span, window.Width(row.step))...)
		})
		if err != nil || isDaily {
			return err
		}
		row.Before.Failed, row.After.Failed = 0, 0
	} else if row.FailedLabels, err = f.findFailedLabels(ctx, history.selector, d.After.Span); err != nil {
		return err
	}

	if row.group == "" {
		row.Kind = window.DisruptionSilent
	}
	result.rows = append(result.rows, row)
	return nil
}

func newDisruption(selector window.Selector, d changes.Disruption) window.Disruption {
	return window.Disruption{
		Kind: d.Kind, Name: selector.Name(), Metric: window.Metric(match.Stored(selector)), Before: d.Before, After: d.After, HasEnded: d.HasEnded,
	}
}

// sumRequests adds up some ascending counts.
func sumRequests(counts []window.Requests) (sum window.Requests) {
	if len(counts) > 0 {
		sum.Span = window.Span{From: counts[0].Span.From, To: counts[len(counts)-1].Span.To}
	}
	for _, c := range counts {
		sum.Count += c.Count
		sum.Failed += c.Failed
	}
	return sum
}
