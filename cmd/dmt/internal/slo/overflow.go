package slo

import (
	"context"
	"fmt"
	"regexp"

	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/window"
)

// FindOverflow returns the values that have lost their labels and may belong in an answer to q, with one result for
// each marker and step. stored has the label names of the metric's name.
func FindOverflow(ctx context.Context, c Cluster, q window.Query, answer window.Answer, stored []string) (lost []window.Result, _ error) {
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil || answer.Span.Empty() {
		return nil, err
	}
	q.GroupBy, q.ByNode = nil, false

	// The answer to a query of all time covers only the values that have kept their labels.
	if !q.Span.IsAll() {
		q.Span, q.Period, q.Align = answer.Span, "", window.Outward
	}

	// Such values may have met any condition on a label that they now lack. Those that they keep, such as the job of
	// their resource, still rule them out.
	q.Metric = window.Metric(sel.Name())
	for _, condition := range sel.Open().Conditions() {
		switch condition.Operator() {
		case window.OpEqual:
			condition = window.NewCondition(condition.Label(), window.OpMatch, "|"+regexp.QuoteMeta(condition.Value()))
		case window.OpMatch:
			condition = window.NewCondition(condition.Label(), window.OpMatch, "|"+condition.Value())
		}

		// A negation such as route!="" can still require its label, and is then left out.
		if condition.Match("") {
			q.Metric, _ = narrow(q.Metric, condition) // without it, the search is only wider
		}
	}

	for _, label := range translate.OverflowLabels {
		if !failure.HasLabel(stored, label) {
			continue
		}

		marked := q
		narrowed, ok := narrow(q.Metric, window.NewCondition(label, window.OpEqual, "true"))
		if !ok {
			return nil, fmt.Errorf("the selector has no room for a condition on %s", label)
		}
		marked.Metric = narrowed

		found, err := query(ctx, c, marked)
		if err != nil {
			return nil, err
		}
		lost = append(lost, found.Results...)
	}
	return lost, nil
}
