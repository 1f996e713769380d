package query

import (
	"context"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// An incident can show in a name and in several of its groups. This file chooses the level at which it is listed.

// compareWithGroups returns a row of a whole name with the likeness of its groups. The row is hidden if those of the
// groups account for it.
func (e examiner) compareWithGroups(ctx context.Context, whole stepSeries, row changeRow) (changeRow, error) {
	if !isIncluded(whole.groupRows, row.shift) {
		return row, nil
	}

	var shifts []changes.Shift
	changed := make(map[string]bool)
	exceedsGroups := true
	for _, group := range whole.groupRows {
		if group.shift.After.Overlaps(row.shift.After) || group.shift.Includes(row.shift) {
			shifts = append(shifts, group.shift)
			changed[group.group] = true
			exceedsGroups = exceedsGroups && row.shift.Exceeds(group.shift)
		}
	}

	row.isBeyondGroups = true
	if row.likeness = row.shift.LikenessOf(shifts, whole.judgedGroups); row.likeness != changes.Unlike {
		return row, nil
	}

	periods := windowsQuery(whole.selector, row.shift.Before, row.shift.After)
	before, after, err := e.readPeriodsWithout(ctx, periods, e.groupBy, func(l []window.Label) bool { return changed[display.Labels(l)] })
	switch {
	case row.shift.IsSharedByMost(before, after):
		// Each of the other groups has too few values to show a change that they clearly have together.
		row.likeness = changes.SameFactor
	case exceedsGroups && row.shift.IsSharedBy(before, after):
		// The change has another cause, such as a new and slow service.
	default:
		row.isHidden = true
	}
	return row, err
}

// mergeLevels returns the rows of a whole name, and those of its groups that they do not absorb. A row takes the best
// rank of those that it absorbs.
func mergeLevels(wholeRows, groupRows []changeRow) []changeRow {
	for i := range wholeRows {
		whole := &wholeRows[i]
		groupRows = slices.DeleteFunc(groupRows, func(group changeRow) bool {
			isAbsorbed := whole.shift.Absorbs(group.shift, whole.likeness)
			if isAbsorbed && group.rank.Compare(whole.rank) < 0 {
				whole.rank = group.rank
			}
			return isAbsorbed
		})
	}
	return append(wholeRows, groupRows...)
}
