package failure

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// A Part is a set of metrics of which all or none are failed requests.
type Part struct {
	Conditions []string // as in a selector
	HasFailed  bool
}

// Partition divides all metrics into parts, so that each metric meets the conditions of exactly one. It returns
// false if that takes more than limit parts.
func (r Rule) Partition(limit int) (parts []Part, ok bool) {
	unmatched := [][]string{nil} // the parts that no alternative has matched so far
	for _, alternative := range r.resolve() {
		var rest [][]string
		for _, conditions := range unmatched {
			// The first condition that a metric does not meet decides its part.
			for _, c := range alternative {
				rest = append(rest, append(slices.Clip(conditions), negate(c)))
				conditions = append(slices.Clip(conditions), c.String())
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

var oppositeOperators = map[string]string{"=": "!=", "!=": "=", "=~": "!~", "!~": "=~"}

// negate returns the text of the condition that matches exactly the values that c does not.
func negate(c window.Condition) string {
	operator, value, _ := strings.Cut(strings.TrimPrefix(c.String(), c.Label()), `"`)
	return c.Label() + oppositeOperators[operator] + `"` + value
}
