package window

import (
	"fmt"
	"slices"
)

// MaxOnlySeries limits Query.OnlySeries, so that the longest labels still fit into a request.
const MaxOnlySeries = 1000

// ResultSeries identifies the results of a query that differ only in their step.
type ResultSeries struct {
	Values []string // of the labels in Query.GroupBy, in that order
	Node   string   // ignored unless the query is by node
}

// Matches reports whether s has the values of labels, which are in the order of Query.GroupBy.
func (s ResultSeries) Matches(labels []Label) bool {
	return slices.EqualFunc(s.Values, labels, func(value string, l Label) bool { return value == l.Value })
}

func (q Query) checkOnlySeries() error {
	switch {
	case len(q.OnlySeries) > MaxOnlySeries:
		return limitExceededError("only_series", ReasonTooMany, len(q.OnlySeries), MaxOnlySeries, "series")
	case len(q.OnlySeries) > 0 && !q.HasSteps():
		return inputErrorf("only_series", ReasonConflict, "needs a step")
	}

	for i, s := range q.OnlySeries {
		if len(s.Values) != len(q.GroupBy) {
			return inputErrorf(fmt.Sprintf("only_series[%d]", i), ReasonConflict, "needs one value for each label in group_by")
		}
	}
	return nil
}
