package query

import (
	"context"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/window"
)

// historyWindows is the length of the history, in windows. It is read only of series that may have changed. With
// fewer, more jobs would have too few runs in it to count as usual.
const historyWindows = 4

// examiner searches for changes in one window. It is safe for concurrent use if its source is.
type examiner struct {
	source   Source
	searched window.Span // starts at a multiple of step
	step     window.Width
	groupBy  []string
	budget   *timeBudget

	// If searched is a part of the query's window, only the rises that overlap focus are of interest.
	focus window.Span
	end   int64 // of the query's window, or the present if that is earlier

	tiers                     window.Tiers
	nodeCutoffs, fleetCutoffs []int64 // the retention cutoffs of each tier
}

// changeRow is a change of one series.
type changeRow struct {
	change window.MetricChange
	shift  changes.Shift
	rank   changes.Rank
	group  string // as in stepSeries

	// These are set for a whole name that keeps its row although some of its groups have one.
	isBeyondGroups bool
	likeness       changes.Likeness

	// isHidden is set if another row tells enough. This one then only keeps its end from being listed as a fall.
	isHidden bool
}

// isIncluded reports whether one of the rows already tells of a shift.
func isIncluded(rows []changeRow, shift changes.Shift) bool {
	return slices.ContainsFunc(rows, func(r changeRow) bool {
		isItsEnd := shift.Kind == changes.LastingFall && r.shift.Kind != changes.LastingFall
		return (!r.isHidden || isItsEnd) && r.shift.Includes(shift)
	})
}

// deservesRow reports whether a shift is the first of its kind among the rows of its series, or a further incident.
func deservesRow(rows []changeRow, shift changes.Shift) bool {
	if slices.ContainsFunc(rows, func(r changeRow) bool { return shift.Escalates(r.shift) }) {
		return true
	}

	// A mild rise that overlaps a listed one is another view of it, as in another statistic.
	hasEnded := shift.Kind == changes.EndedRise
	return hasEnded && shift.IsSevere() || !slices.ContainsFunc(rows, func(r changeRow) bool {
		return !r.isHidden && r.shift.Kind == shift.Kind && (!hasEnded || r.shift.After.Overlaps(shift.After))
	})
}

// judge returns the changes of a series from readRecent. isJudged is false if its steps are too few to
// rule out a change.
func (e examiner) judge(ctx context.Context, s stepSeries) (rows []changeRow, isJudged bool, err error) {
	search := changes.Search{Span: e.searched, Groups: s.peers}

	var spikes []changes.Shift
	if search.NeedsHistory(s.steps) {
		if err := e.addHistory(ctx, &s); err != nil {
			return nil, false, err
		}
		e.bridgePause(&s)

		shifts := e.keepFocused(search.Detect(s.steps))
		if rows, err = e.confirmShifts(ctx, s, e.isolateSurges(s, shifts)); err != nil {
			return nil, false, err
		}
		spikes = search.FindSpikes(s.steps)
	}

	// A new series has too few long steps for one to stand out, so all are examined in shorter ones.
	if !search.CanJudge(s.steps) && e.step >= changes.LongStep && e.hasValues(s) {
		lifetime := window.Span{From: s.steps[0].Span.From, To: s.steps[len(s.steps)-1].Span.To}
		spikes = append(spikes, changes.Shift{After: lifetime.Intersect(e.searched)})
	}

	surges, err := e.findSurges(ctx, s, rows, e.keepFocused(spikes))
	if err != nil {
		return nil, false, err
	}
	if rows, err = e.mergeSurges(ctx, s, rows, surges); err != nil {
		return nil, false, err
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

// confirmShifts returns the first shift of each kind that the merged values confirm, and those of further incidents. It
// leaves out those that are part of an earlier one.
func (e examiner) confirmShifts(ctx context.Context, s stepSeries, shifts []changes.Shift) (rows []changeRow, _ error) {
	for _, detected := range shifts {
		if isIncluded(rows, detected) {
			continue
		}

		shift := detected
		for _, row := range rows {
			if part := detected.Beyond(row.shift); part.Score < shift.Score {
				shift = part
			}
		}
		if !deservesRow(rows, shift) {
			rows = append(rows, changeRow{shift: shift, isHidden: true})
			continue
		}

		row, isConfirmed, err := e.confirm(ctx, s, shift)
		if err != nil {
			return nil, err
		}
		if !isConfirmed {
			continue
		}

		if row, err = e.compareWithGroups(ctx, s, row); err != nil {
			return nil, err
		}
		rows = append(rows, row)
	}
	return slices.DeleteFunc(rows, func(r changeRow) bool { return r.isHidden }), nil
}
