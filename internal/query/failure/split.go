package failure

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// Split returns the conditions of each alternative, for reads that select only failed requests. A metric can meet those
// of several.
func (r Rule) Split() [][]window.Condition { return slices.Clone(r.resolve()) }

// FirstMatch returns the index in Split of the first alternative that the labels of a group meet, or -1. The labels
// are as for MatchGroup.
func (r Rule) FirstMatch(labels []window.Label) int {
	return slices.IndexFunc(r.resolve(), func(conditions []window.Condition) bool {
		return Rule{alternatives: [][]window.Condition{conditions}}.MatchGroup(labels)
	})
}
