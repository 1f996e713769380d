package query

import (
	"cmp"
	"context"

	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

// confirm describes a shift if the merged values confirm it.
func (e examiner) confirm(ctx context.Context, s stepSeries, shift changes.Shift) (_ changeRow, isConfirmed bool, _ error) {
	periods := windowsQuery(s.selector, shift.Before, shift.After)
	before, after, err := e.readPeriods(ctx, periods)
	isDeleted := before.Count == 0 || after.Count == 0
	if err != nil || isDeleted || !shift.IsConfirmed(before, after) {
		return changeRow{}, false, err
	}

	// Groups and the parts of a window are many, and often have few values. The threshold follows from the merged
	// values, so counting up to it takes a second read.
	if threshold, ok := shift.Threshold(before, after); ok && (s.peers > 1 || !e.focus.Empty()) {
		periods.Query.Counts = []window.Range{window.AtMost(threshold.Real())}
		before, after, err = e.readPeriods(ctx, periods)

		// Each group could have had such a change in each part of the window that is as long.
		trials := s.peers * int(max(1, e.searched.Seconds()/shift.After.Seconds()))
		if err != nil || !shift.ExceedsChance(before, after, trials) {
			return changeRow{}, false, err
		}
	}

	name := s.selector.Name()
	unit := cmp.Or(s.units...) // the stated one, if there is also the empty one
	parsed := plot.UnitOf(name, unit)

	row := changeRow{shift: shift.WithPeriods(before, after), group: s.group}
	row.rank = row.shift.Rank(changes.Unit{Duration: parsed.Duration(), IsKnown: parsed.IsKnown()})
	q := shift.QuantileToExplain(before, after)

	if before, err = e.separateBase(ctx, s.selector, before, after); err != nil {
		return changeRow{}, false, err
	}
	row.change = window.MetricChange{
		Name:      name,
		Metric:    window.Metric(match.Stored(s.selector)),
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
	earlier, _, err := e.readPeriods(ctx, windowsQuery(selector, span, after.Span))
	if earlier.Count == 0 {
		return before, err
	}
	return earlier, err
}
