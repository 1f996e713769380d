package slo

import (
	"context"
	"regexp"

	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/window"
)

// overflowLabels replace the labels of a value when its sender has too many label sets. The Go client sets the first to
// "true", and OpenTelemetry's SDKs the second.
var overflowLabels = []string{"overflow", "otel_metric_overflow"}

// FindOverflow returns the condition that marks values which have lost their labels, if any may belong in an answer
// to q. Otherwise it returns "". stored has the label names of the metric's name.
func FindOverflow(ctx context.Context, c Cluster, q window.Query, answer window.Answer, stored []string) (string, error) {
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil || answer.Span.Empty() {
		return "", err
	}

	// The answer to a query of all time covers only the values that have kept their labels.
	if !q.Span.IsAll() {
		q = over(q, answer.Span)
	}

	// Such values may have met any condition on a label that they now lack. Those that they keep, such as the job of
	// their resource, still rule them out.
	q.Metric = window.Metric(sel.Name() + "{*}")
	for _, condition := range translate.FromSelector(sel).Conditions {
		switch condition.Op {
		case "=":
			condition.Op, condition.Value = "=~", "|"+regexp.QuoteMeta(condition.Value)
		case "=~":
			condition.Value = "|" + condition.Value
		}

		// A negation such as route!="" can still require its label, and is then left out.
		if rule, err := failure.Parse([]string{condition.String()}); err == nil && rule.MatchGroup(nil) {
			q.Metric, _ = narrow(q.Metric, condition.String()) // without it, the search is only wider
		}
	}

	for _, label := range overflowLabels {
		if !failure.HasLabel(stored, label) {
			continue
		}

		marker := label + `="true"`
		found, err := hasValues(ctx, c, q, marker)
		if err != nil {
			return "", err
		}
		if found {
			return marker, nil
		}
	}
	return "", nil
}
