package match

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/window"
)

// CheckRemoval rejects the bare selector of a delete, quarantine or release if it matches label sets with further labels.
// Only quarantined label sets matter for a release. count counts the matches of a selector.
func CheckRemoval(sel window.Selector, isRelease bool, count func(window.Selector) (window.LabelSetMatch, error)) error {
	if !IsBare(sel) {
		return nil
	}
	single, err := ParseStored(sel.String())
	if err != nil {
		return err
	}

	var matched [2]int
	for i, reading := range []window.Selector{sel, single} {
		found, err := count(reading)
		if err != nil {
			return err
		}
		if !isRelease {
			matched[i] = found.Visible.Matched
		}
		if found.Quarantined != nil {
			matched[i] += found.Quarantined.Matched
		}
	}

	if matched[0] <= matched[1] {
		return nil
	}
	return FurtherLabelsError(sel, "also matches")
}

// FurtherLabelsError names both readings of a bare selector. relation stands between it and "label sets".
func FurtherLabelsError(sel window.Selector, relation string) error {
	return &window.InputError{Field: "metric", Reason: window.ReasonFurtherLabels, Message: fmt.Sprintf(
		"%s %s label sets with further labels; write %s to include them, or %s to leave them out",
		sel, relation, shell.Quote(Stored(sel)), shell.Quote(FromStored(sel.String())))}
}
