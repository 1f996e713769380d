package match

import (
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/window"
)

// HasFurtherLabels reports whether a selector is bare, and matches label sets with further labels. Only quarantined
// label sets matter for a release. count counts the matches of a selector.
func HasFurtherLabels(sel window.Selector, isRelease bool, count func(window.Selector) (window.LabelSetMatch, error)) (bool, error) {
	if !IsBare(sel) {
		return false, nil
	}
	single, err := ParseStored(sel.String())
	if err != nil {
		return false, err
	}

	var matched [2]int
	for i, reading := range []window.Selector{sel, single} {
		found, err := count(reading)
		if err != nil {
			return false, err
		}

		var examples []window.Metric
		if !isRelease {
			matched[i], examples = found.Visible.Matched, found.Visible.Examples
		}
		if found.Quarantined != nil {
			matched[i] += found.Quarantined.Matched
			examples = slices.Concat(examples, found.Quarantined.Examples)
		}

		// A count reads all label sets of the name, and the examples usually make the second one needless.
		isFurther := slices.ContainsFunc(examples, func(m window.Metric) bool { return !single.Match(m) })
		if i == 0 && (isFurther || len(examples) == matched[0]) {
			return isFurther, nil
		}
	}
	return matched[0] > matched[1], nil
}

// FurtherLabelsError rejects the bare selector of a delete, quarantine or release, and names both its readings.
func FurtherLabelsError(sel window.Selector) *window.InputError {
	return &window.InputError{Field: "metric", Reason: window.ReasonFurtherLabels, Message: fmt.Sprintf(
		"%s also matches label sets with further labels; write %s to include them, or %s to leave them out",
		sel, shell.Quote(Stored(sel)), shell.Quote(FromStored(sel.String())))}
}
