package evaluate

import (
	"iter"
	"slices"
)

// ConflictingUnits returns window.Answer.Units, given the units of each group as in window.Result.Units.
func ConflictingUnits(groups iter.Seq[[]string]) (conflicts []string) {
	for units := range groups {
		if stated := StatedUnits(units); len(stated) > 1 {
			conflicts = append(conflicts, stated...)
		}
	}
	slices.Sort(conflicts)
	return slices.Compact(conflicts)
}

// StatedUnits returns sorted units without the empty one.
func StatedUnits(units []string) []string {
	if len(units) > 0 && units[0] == "" {
		return units[1:]
	}
	return units
}

// SetUnits gives the results from an index on the units of their group, which they share.
func (e *Evaluator) SetUnits(from int, units []string) {
	for r := range e.Each(from) {
		r.Units = units
	}
}
