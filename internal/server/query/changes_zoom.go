package query

import (
	"context"
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxSpikes limits the spikes of a series that are searched in shorter steps. Each costs as much as a name, and
	// with fewer, the bursts of a month could crowd out its surge.
	maxSpikes = 8

	// maxBlurredSteps is the longest rise that may only be the blur of shorter surges. A longer one would gain
	// little from the shorter steps.
	maxBlurredSteps = 8
)

func (r changeRow) isSurge() bool { return r.shift.IsSevere() }

// findSurges returns the surges that shorter steps show within the short rises and the first spikes of a series. The
// remainder of a surge has a row too if it lasts.
func (e examiner) findSurges(ctx context.Context, s stepSeries, coarse []changeRow, spikes []changes.Shift) (surges []changeRow, _ error) {
	if e.step < changes.LongStep && len(spikes) == 0 {
		return nil, nil
	}

	var rises []changes.Shift
	for _, row := range coarse {
		if row.shift.Kind != changes.LastingFall && row.shift.After.Seconds() <= maxBlurredSteps*int64(e.step) {
			rises = append(rises, row.shift)
		}
	}

	var examined []window.Span
	for _, shift := range slices.Concat(rises, spikes) {
		isExamined := func(span window.Span) bool { return span.Intersect(shift.After) == shift.After }
		if len(examined) == len(rises)+maxSpikes || slices.ContainsFunc(examined, isExamined) || e.budget.isSpent() {
			continue
		}

		var found []changeRow
		var err error
		if closer := e.zoomTo(shift.After); closer.step < e.step {
			examined = append(examined, shift.After)
			found, err = closer.judgeAgain(ctx, s)
		} else if !shift.Before.Empty() && !isIncluded(coarse, shift) { // no shorter steps are kept
			found, err = e.confirmShifts(ctx, s, e.isolateSurges(s, []changes.Shift{shift}))
		}
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(found, changeRow.isSurge) {
			continue
		}

		for _, row := range found {
			if (row.isSurge() || row.shift.Kind == changes.LastingRise) && !isIncluded(surges, row.shift) {
				surges = append(surges, row)
			}
		}
	}
	return surges, nil
}

// mergeSurges returns the rows of a series in long steps together with its surges, so that none repeats another.
func (e examiner) mergeSurges(ctx context.Context, s stepSeries, coarse, surges []changeRow) ([]changeRow, error) {
	all := lists.Map(slices.Concat(surges, s.groupRows), func(r changeRow) changes.Shift { return r.shift })
	own := all[:len(surges)]

	var kept []changeRow
	for _, row := range coarse {
		causes := all
		if row.isBeyondGroups {
			causes = own
		}

		// A row that is gone without the time of the surges is only their blur.
		base, changed := row.shift.SpansWithout(causes)
		if changed.Empty() {
			continue
		}
		if base != row.shift.Before || changed != row.shift.After {
			before, after, err := e.readPeriods(ctx, windowsQuery(s.selector, base, changed))
			if err != nil {
				return nil, err
			}

			var remains bool
			if row.shift, remains = row.shift.RemainderIn(before, after); !remains {
				continue
			}
		}

		// Shorter steps see only a part of a long rise.
		surges = slices.DeleteFunc(surges, func(o changeRow) bool { return row.shift.Includes(o.shift) && !o.shift.StandsOutFrom(row.shift) })
		kept = append(kept, row)
	}
	return append(surges, kept...), nil
}

// zoomTo returns an examiner for some steps and their neighbours. Its steps are at least a minute, as in the default window,
// and at least the buckets that are kept of that time.
func (e examiner) zoomTo(focus window.Span) examiner {
	span := window.Span{From: focus.From - int64(e.step), To: focus.To + int64(e.step)}.Intersect(e.searched)
	if focus.From < e.end { // the future would look like a pause of the values
		span.To = min(span.To, e.end)
	}

	width := e.tiers[e.tiers.Finest(focus.From, e.fleetCutoffs)].Width
	minutes := plot.Steps(span, window.Minute)

	e.focus = focus
	e.step = plot.Step(span, width, min(minutes, maxChangeSteps))
	e.searched = window.Span{From: e.step.Floor(span.From), To: span.To}
	return e
}

// judgeAgain returns the changes of a series that an examiner with longer steps has read.
func (e examiner) judgeAgain(ctx context.Context, s stepSeries) ([]changeRow, error) {
	table, err := e.readRecent(ctx, s.selector, nil)
	if err != nil || len(table.series) == 0 {
		return nil, err
	}

	later := s.longerSteps[countEndedBy(s.longerSteps, s.steps[len(s.steps)-1].Span.To):]
	s.longerSteps = slices.Concat(s.steps, later)
	s.steps = table.series[0].steps
	rows, _, err := e.judge(ctx, s)
	return rows, err
}

func countEndedBy(steps []changes.Step, t int64) int {
	return sort.Search(len(steps), func(i int) bool { return steps[i].Span.To > t })
}

// bridgePause prepends some longer steps to a series whose history lies in a pause, such as a night without requests.
func (e examiner) bridgePause(s *stepSeries) {
	if n := countEndedBy(s.longerSteps, s.steps[0].Span.From); n > 0 && countEndedBy(s.steps, e.focus.From) < leadSteps {
		s.steps = slices.Concat(s.longerSteps[max(0, n-leadSteps):n], s.steps)
	}
}

// keepFocused removes the shifts that are of no interest in a part of the window.
func (e examiner) keepFocused(shifts []changes.Shift) []changes.Shift {
	return slices.DeleteFunc(shifts, func(s changes.Shift) bool {
		return !e.focus.Empty() && (s.Kind == changes.LastingFall || !s.After.Overlaps(e.focus))
	})
}

// isolateSurges replaces the rises in a part of the window by their surges. These come first, so that a milder view of
// one does not take its row. The other rises follow, with those that outlast their surge until the end of the window.
func (e examiner) isolateSurges(s stepSeries, rises []changes.Shift) []changes.Shift {
	if e.focus.Empty() {
		return rises
	}

	var surges, others []changes.Shift
	for _, rise := range rises {
		surge, hasSurge := changes.Search{Span: e.searched}.SurgeIn(rise)

		// The end of the part is not the present. A mild rise that goes on is left to the longer steps.
		if e.searched.To < e.end {
			rise.Kind = changes.EndedRise
			if surge.Kind == changes.LastingRise {
				surge = surge.ContinueIn(s.longerSteps, e.end)
			}
		}

		if hasSurge {
			surges = append(surges, surge)
		}
		if !hasSurge || rise.Kind == changes.LastingRise && surge.Kind == changes.EndedRise {
			others = append(others, rise)
		}
	}

	slices.SortStableFunc(surges, changes.Compare)
	return append(surges, others...)
}
