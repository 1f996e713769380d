package storage

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/window"
)

// queryLimits bound the cost of one query. Tests make them small.
type queryLimits struct {
	// labelSets bounds the memory: each metric that is read holds its counters and a
	// cursor, about 1 KiB.
	labelSets int

	// rows bounds the work, at a microsecond or two for each row.
	rows int

	// liveGroups bounds the result of LiveGroups, at about 150 bytes for each group.
	liveGroups int
}

var defaultQueryLimits = queryLimits{labelSets: 1 << 18, rows: 1 << 27, liveGroups: 1 << 19}

func tooManyLabelSets(sel window.Selector, selected, limit int) error {
	return &window.InputError{
		Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("%s selects %d label sets that have to be read one by one, and a query has memory for %d: "+
			"narrow the selector, or filter and group by a single label", sel, selected, limit),
	}
}

func tooManyRows(limit int) error {
	return &window.InputError{
		Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("the query reads more than %d rows: narrow the selector, or ask for a shorter span, fewer nodes or a longer step", limit),
	}
}

// maxEstimates bounds an answer: results times the numbers asked of each.
const maxEstimates = 1 << 19

func limitExceeded(field string, limit int, unit string) error {
	return &window.InputError{
		Field: field, Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("the answer has more than %d %s: ask for a shorter span, fewer nodes or a longer step", limit, unit),
	}
}
