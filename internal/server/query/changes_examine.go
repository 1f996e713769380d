package query

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// historyWindows is the length of the history, in windows. It is read only of series that may have changed. With
	// fewer, one earlier incident would count as usual.
	historyWindows = 4

	// maxSpikes limits the long steps of a series that are searched in shorter ones. Each costs as much as a name, and
	// with fewer, the bursts of a month could crowd out its outage.
	maxSpikes = 8
)

// examiner searches for changes in one window. It is safe for concurrent use if its source is.
type examiner struct {
	source   Source
	searched window.Span // starts at a multiple of step
	step     window.Width
	groupBy  []string

	// If the window surrounds the spike of a longer one, only outages within that spike are of interest. endsEarly is
	// set if the longer window goes on after searched.
	spike     window.Span
	endsEarly bool

	tiers                     window.Tiers
	nodeCutoffs, fleetCutoffs []int64 // the retention cutoffs of each tier
}

// changeRow is a confirmed change.
type changeRow struct {
	change window.MetricChange
	shift  changes.Shift
	rank   changes.Rank
}

// isIncluded reports whether one of the rows already tells of a shift.
func isIncluded(rows []changeRow, shift changes.Shift) bool {
	return slices.ContainsFunc(rows, func(r changeRow) bool { return r.shift.Includes(shift) })
}

// judge returns the changes of a series from readRecent, which is one of a number of groups. isJudged is false if its
// steps are too few to rule out a change.
func (e examiner) judge(ctx context.Context, s stepSeries, groups int) (rows []changeRow, isJudged bool, err error) {
	search := changes.Search{Span: e.searched, Groups: groups}

	if search.NeedsHistory(s.steps) {
		if err := e.addHistory(ctx, &s); err != nil {
			return nil, false, err
		}

		shifts, spikes := search.Detect(s.steps), search.FindSpikes(s.steps)
		if !e.spike.Empty() {
			shifts = slices.DeleteFunc(shifts, func(s changes.Shift) bool { return !s.IsSevere() || !s.After.Overlaps(e.spike) })
			spikes = slices.DeleteFunc(spikes, func(s changes.Shift) bool { return !s.After.Overlaps(e.spike) })
		}

		if rows, err = e.confirmShifts(ctx, s, shifts); err != nil {
			return nil, false, err
		}
		outages, err := e.findOutages(ctx, s, spikes, groups)
		if err != nil {
			return nil, false, err
		}
		for _, outage := range outages {
			if !isIncluded(rows, outage.shift) {
				rows = append(rows, outage)
			}
		}
	}

	return rows, len(rows) > 0 || search.CanJudge(s.steps) && !search.RisesTooEarly(s.steps), nil
}

// addHistory prepends the earlier steps to a series from readRecent.
func (e examiner) addHistory(ctx context.Context, s *stepSeries) error {
	length := max(e.searched.Seconds(), changes.MinLength*int64(e.step))
	history := window.Span{From: e.step.Floor(e.searched.From - historyWindows*length), To: e.lead()}
	history.To = min(history.To, s.steps[0].Span.From) // the step may be widened to a bucket of a coarser tier

	earlier, err := e.readSteps(ctx, s.selector, nil, history)
	if mixed, ok := errors.AsType[mixedUnitsError](err); ok {
		_, err = mergeUnits(s.selector.Name(), s.units, mixed.units)
	}
	if err != nil || len(earlier.series) == 0 {
		return err
	}

	s.steps = append(earlier.series[0].steps, s.steps...)
	s.units, err = mergeUnits(s.selector.Name(), s.units, earlier.series[0].units)
	return err
}

// confirmShifts returns the first shift of each kind that the merged values confirm, and further outages that have
// ended. It leaves out those that are part of an earlier one.
func (e examiner) confirmShifts(ctx context.Context, s stepSeries, shifts []changes.Shift) (rows []changeRow, _ error) {
	var unlisted []changeRow // further bursts, whose ends are no falls either
	for _, shift := range shifts {
		if isIncluded(rows, shift) || shift.Kind == changes.LastingFall && isIncluded(unlisted, shift) {
			continue
		}

		hasKind := slices.ContainsFunc(rows, func(r changeRow) bool { return r.shift.Kind == shift.Kind })
		isEndedOutage := shift.Kind == changes.EndedRise && shift.IsSevere()
		if hasKind && !isEndedOutage {
			unlisted = append(unlisted, changeRow{shift: shift})
			continue
		}

		row, isConfirmed, err := e.confirm(ctx, s, shift)
		if err != nil {
			return nil, err
		}
		if isConfirmed {
			rows = append(rows, row)
		}
	}
	return rows, nil
}

// findOutages returns the severe rises within the first spikes of a series. Several spikes may give the same one.
func (e examiner) findOutages(ctx context.Context, s stepSeries, spikes []changes.Shift, groups int) (rows []changeRow, _ error) {
	var examined []window.Span
	for _, spike := range spikes {
		if len(examined) == maxSpikes || slices.ContainsFunc(examined, spike.After.Overlaps) {
			continue
		}

		var found []changeRow
		var err error
		if closer := e.zoomTo(spike.After); closer.step < e.step {
			examined = append(examined, spike.After)
			found, err = closer.judgeAgain(ctx, s, groups)
		} else if spike.IsSevere() && !spike.Before.Empty() { // no shorter steps are kept
			found, err = e.confirmShifts(ctx, s, []changes.Shift{spike})
		}
		if err != nil {
			return nil, err
		}

		rows = append(rows, found...)
	}
	return rows, nil
}

// zoomTo returns an examiner for a spike and its neighbours. Its steps are at least a minute, as in the default window,
// and at least the buckets that are kept of that time.
func (e examiner) zoomTo(spike window.Span) examiner {
	span := window.Span{From: spike.From - int64(e.step), To: spike.To + int64(e.step)}.Intersect(e.searched)
	width := e.tiers[e.tiers.Finest(spike.From, e.fleetCutoffs)].Width
	minutes := plot.Steps(span, window.Minute)

	e.spike = spike
	e.endsEarly = e.endsEarly || span.To < e.searched.To
	e.step = plot.Step(span, width, min(minutes, maxChangeSteps))
	e.searched = window.Span{From: e.step.Floor(span.From), To: span.To}
	return e
}

// judgeAgain returns the changes of a series that an examiner with longer steps has read.
func (e examiner) judgeAgain(ctx context.Context, s stepSeries, groups int) ([]changeRow, error) {
	table, err := e.readRecent(ctx, s.selector, nil)
	if err != nil || len(table.series) == 0 {
		return nil, err
	}

	s.steps = table.series[0].steps
	rows, _, err := e.judge(ctx, s, groups)
	return rows, err
}

// confirm describes a shift if the merged values confirm it.
func (e examiner) confirm(ctx context.Context, s stepSeries, shift changes.Shift) (_ changeRow, isConfirmed bool, _ error) {
	before, after, err := e.readPeriods(ctx, s.selector, shift.Before, shift.After)
	isDeleted := before.Count == 0 || after.Count == 0
	if err != nil || isDeleted || !shift.IsConfirmed(before, after) {
		return changeRow{}, false, err
	}

	// The longer steps around a part of the window have shown that the values returned.
	if shift.Kind == changes.LastingRise && e.endsEarly {
		shift.Kind = changes.EndedRise
	}

	name := s.selector.Name()
	unit := cmp.Or(s.units...) // the stated one, if there is also the empty one
	row := changeRow{shift: shift, rank: shift.Rank(before, after, plot.UnitOf(name, unit).Duration())}
	q := shift.QuantileToExplain(before, after)

	if before, err = e.separateBase(ctx, s.selector, before, after); err != nil {
		return changeRow{}, false, err
	}
	row.change = window.MetricChange{
		Name:      name,
		Metric:    window.Metric(s.selector.String()),
		Unit:      unit,
		Change:    shift.Kind.Change(),
		Statistic: shift.Statistic,
		Factor:    shift.Factor,
		Before:    before.Summary(),
		After:     after.Summary(),
		HasEnded:  shift.Kind == changes.EndedRise,
		Q:         q,
	}
	return row, true, nil
}

// separateBase moves the period before a change out of the bucket of node rows in which the change began. Old node rows
// are wider than the steps, so an explanation would otherwise have that bucket in both windows. The period stays if
// there are no earlier values.
func (e examiner) separateBase(ctx context.Context, selector window.Selector, before, after changes.Period) (changes.Period, error) {
	width := e.tiers[e.tiers.Finest(before.Span.To-1, e.nodeCutoffs)].Width
	end := width.Floor(after.Span.From)
	if end >= before.Span.To {
		return before, nil
	}

	span := window.Span{From: width.Floor(min(before.Span.From, end-1)), To: end}
	earlier, _, err := e.readPeriods(ctx, selector, span, after.Span)
	if earlier.Count == 0 {
		return before, err
	}
	return earlier, err
}
