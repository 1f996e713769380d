package query

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxSpikes limits the spikes of a series that are searched in shorter steps. Each costs as much as a name, and
	// with fewer, the bursts of a month could crowd out its outage.
	maxSpikes = 8

	// maxBlurredSteps is the longest rise that may only be the blur of shorter outages. A longer one would gain
	// little from the shorter steps.
	maxBlurredSteps = 8
)

func (r changeRow) isOutage() bool { return r.shift.IsSevere() }

// findOutages returns the outages that shorter steps show within the short rises and the first spikes of a series. The
// remainder of an outage has a row too if it lasts.
func (e examiner) findOutages(ctx context.Context, s stepSeries, coarse []changeRow, spikes []changes.Shift) (outages []changeRow, _ error) {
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
		if len(examined) == len(rises)+maxSpikes || slices.ContainsFunc(examined, isExamined) {
			continue
		}

		var found []changeRow
		var err error
		if closer := e.zoomTo(shift.After); closer.step < e.step {
			examined = append(examined, shift.After)
			found, err = closer.judgeAgain(ctx, s)
		} else if !shift.Before.Empty() && !isIncluded(coarse, shift) { // no shorter steps are kept
			found, err = e.confirmShifts(ctx, s, []changes.Shift{shift})
		}
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(found, changeRow.isOutage) {
			continue
		}

		for _, row := range found {
			if (row.isOutage() || row.shift.Kind == changes.LastingRise) && !isIncluded(outages, row.shift) {
				outages = append(outages, row)
			}
		}
	}
	return outages, nil
}

// mergeOutages returns the rows of a series in long steps together with its outages, so that none repeats another.
func (e examiner) mergeOutages(ctx context.Context, s stepSeries, coarse, outages []changeRow) ([]changeRow, error) {
	causes := lists.Map(slices.Concat(outages, s.groupRows), func(r changeRow) changes.Shift { return r.shift })

	var kept []changeRow
	for _, row := range coarse {
		// A row that is gone without the time of the outages is only their blur.
		base, changed := row.shift.SpansWithout(causes)
		if changed.Empty() {
			continue
		}
		if base != row.shift.Before || changed != row.shift.After {
			before, after, err := e.readPeriods(ctx, windowsQuery(s.selector, base, changed), nil)
			if err != nil {
				return nil, err
			}

			var remains bool
			if row.shift, remains = row.shift.RemainderIn(before, after); !remains {
				continue
			}
		}

		// Shorter steps see only a part of a long rise.
		outages = slices.DeleteFunc(outages, func(o changeRow) bool { return row.shift.Includes(o.shift) && !o.shift.StandsOutFrom(row.shift) })
		kept = append(kept, row)
	}
	return append(outages, kept...), nil
}

// zoomTo returns an examiner for some steps and their neighbours. Its steps are at least a minute, as in the default window,
// and at least the buckets that are kept of that time.
func (e examiner) zoomTo(focus window.Span) examiner {
	span := window.Span{From: focus.From - int64(e.step), To: focus.To + int64(e.step)}.Intersect(e.searched)
	width := e.tiers[e.tiers.Finest(focus.From, e.fleetCutoffs)].Width
	minutes := plot.Steps(span, window.Minute)

	e.focus = focus
	e.endsEarly = e.endsEarly || span.To < e.searched.To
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

	s.steps = table.series[0].steps
	rows, _, err := e.judge(ctx, s)
	return rows, err
}

// keepFocused returns the shifts that are of interest. In a part of a window, outages come first, so that a milder view
// of one does not take its row.
func (e examiner) keepFocused(shifts []changes.Shift) []changes.Shift {
	if e.focus.Empty() {
		return shifts
	}

	var outages, others []changes.Shift
	for _, s := range shifts {
		if s.Kind == changes.LastingFall || !s.After.Overlaps(e.focus) {
			continue
		}
		if e.endsEarly { // the longer steps would have shown a rise that lasts
			s.Kind = changes.EndedRise
		}

		outage, hasOutage := changes.Search{Span: e.searched}.OutageIn(s)
		if hasOutage {
			outages = append(outages, outage)
		}
		if !hasOutage || outage.Kind != s.Kind {
			others = append(others, s)
		}
	}

	slices.SortStableFunc(outages, changes.Compare)
	return append(outages, others...)
}
