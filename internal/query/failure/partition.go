package failure

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// A Part is a set of metrics of which all or none are failed requests.
type Part struct {
	Conditions []window.Condition
	HasFailed  bool
}

// Partition divides all metrics into parts, so that each metric meets the conditions of exactly one. It returns
// false if that takes more than limit parts.
func (r Rule) Partition(limit int) (parts []Part, ok bool) {
	unmatched := [][]window.Condition{nil} // the parts that no alternative has matched so far
	for _, alternative := range r.resolve() {
		var rest [][]window.Condition
		for _, conditions := range unmatched {
			// The first condition that a metric does not meet decides its part.
			for _, c := range alternative {
				rest = append(rest, append(slices.Clip(conditions), c.Negate()))
				conditions = append(slices.Clip(conditions), c)
			}
			parts = append(parts, Part{Conditions: conditions, HasFailed: true})
		}

		unmatched = rest
		if len(parts)+len(unmatched) > limit {
			return nil, false
		}
	}

	for _, conditions := range unmatched {
		parts = append(parts, Part{Conditions: conditions})
	}
	return parts, true
}
