package evaluate

import (
	"iter"
	"slices"
)

// MergedUnits returns window.Answer.Units, given the units of each group as in window.Result.Units.
func MergedUnits(groups iter.Seq[[]string]) (merged []string) {
	for units := range groups {
		if len(units) > 1 {
			merged = append(merged, units...)
		}
	}
	slices.Sort(merged)
	return slices.Compact(merged)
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
