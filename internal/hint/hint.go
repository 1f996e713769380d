// Package hint finds the query that a user probably meant by one that selects nothing.
//
// It reads only listings, in the context of the request. A hint therefore reveals nothing outside the
// scope of the caller's token. The command line uses the package too, with listings from the Go client.
package hint

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/window"
)

// Catalogue returns the stored label names of the metrics that an open selector matches in an absolute
// span. found is false if it matches none.
type Catalogue func(ctx context.Context, open window.Selector, span window.Span) (labels []string, found bool, err error)

// Hint is a query to try instead, with the reason why the user's query fails.
type Hint struct {
	Reason string
	Query  translate.Query
}

// String returns the hint as a part of an error or a warning.
func (h Hint) String() string { return h.Reason + "; query " + h.Query.String() }

const (
	exactReason = "a selector without * does not match metrics with further labels"
	nodeReason  = "the node is not a label, and is selected with --node"
)

// unitBySuffix maps the suffixes that Prometheus adds to the names of OpenTelemetry to their units.
var unitBySuffix = map[string]string{
	"seconds": "s", "milliseconds": "ms", "microseconds": "us", "nanoseconds": "ns", "bytes": "By",
}

// ForSelector returns a query that selects metrics which sel misses in the span. Hints are optional, so a
// failed listing only results in false.
func (c Catalogue) ForSelector(ctx context.Context, sel window.Selector, span window.Span) (Hint, bool) {
	for _, h := range readingsOf(sel) {
		labels, found := c.list(ctx, h.Query.ResolveNodes(nil), span)
		if !found {
			continue
		}

		h.Query = h.Query.ResolveNodes(labels)
		if hasNodeCondition(h.Query) { // the listing has ignored it, but it is on a label
			labels, found = c.list(ctx, h.Query, span)
		}

		switch {
		case !found:
			continue
		case h.Reason != "":
		case countNodeConditions(h.Query) < countNodeConditions(translate.FromSelector(sel)):
			h.Reason = nodeReason
		case slices.ContainsFunc(labels, func(label string) bool { return excludesLabel(sel, label) }):
			h.Reason = exactReason
		default:
			return Hint{}, false
		}
		return h, true
	}
	return Hint{}, false
}

// ForUnknown is ForSelector for all time. If the conditions of sel have never matched a metric, it leaves out
// those that prevent a match, and lists them in Query.Omitted.
func (c Catalogue) ForUnknown(ctx context.Context, sel window.Selector) (Hint, bool) {
	if h, ok := c.ForSelector(ctx, sel, window.All()); ok {
		return h, true
	}

	if _, isExact := sel.Metric(); !isExact {
		if _, found := c.list(ctx, translate.FromSelector(sel), window.All()); found {
			return Hint{}, false
		}
	}

	for _, h := range readingsOf(sel) {
		all := h.Query
		all.Conditions = slices.DeleteFunc(slices.Clone(all.Conditions), isLabelCondition)
		if len(all.Conditions) == len(h.Query.Conditions) {
			continue
		}

		labels, found := c.list(ctx, all, window.All())
		if !found {
			continue
		}

		h.Query = c.OmitUnmetConditions(ctx, h.Query.ResolveNodes(labels))
		h.Reason = fmt.Sprintf("%s exists, and has %s", h.Query.Name, describeLabels(labels))
		return h, len(h.Query.Omitted) > 0 && ctx.Err() == nil
	}
	return Hint{}, false
}

// OmitUnmetConditions keeps each condition of q that some metric meets together with those kept before it.
// It always keeps the conditions on clusters.
func (c Catalogue) OmitUnmetConditions(ctx context.Context, q translate.Query) translate.Query {
	given := q.Conditions
	q.Conditions = slices.DeleteFunc(slices.Clone(given), isLabelCondition)

	for _, condition := range given {
		if !isLabelCondition(condition) {
			continue
		}

		narrower := q
		narrower.Conditions = append(slices.Clone(q.Conditions), condition)
		if _, found := c.list(ctx, narrower, window.All()); found {
			q = narrower
		} else {
			q.Omitted = append(q.Omitted, condition)
		}
	}
	return q
}

func isLabelCondition(c translate.Condition) bool { return c.Label != api.ClusterLabel }

// readingsOf returns the queries that sel may stand for in PromQL, with the literal one first.
func readingsOf(sel window.Selector) []Hint {
	readings := []Hint{{Query: translate.FromSelector(sel)}}

	if q, ok := translate.PromQL(sel.String()); ok && q.Suffix != "" {
		reason := fmt.Sprintf("%s is a series of the histogram %s", sel.Name(), q.Name)
		if q.Suffix == "_count" {
			reason += ", whose every result has the count"
		}
		readings = append(readings, Hint{reason, q})
	} else if ok && len(q.Quantiles) > 0 {
		readings = append(readings, Hint{"a quantile is a part of the query, and not a label", q})
	}

	q := readings[len(readings)-1].Query
	if at := strings.LastIndexByte(q.Name, '_'); at > 0 && unitBySuffix[q.Name[at+1:]] != "" {
		unit := translate.Condition{Label: "unit", Op: "=", Value: unitBySuffix[q.Name[at+1:]]}
		q.Name = q.Name[:at]
		q.Conditions = append(slices.Clone(q.Conditions), unit)
		readings = append(readings, Hint{sel.Name() + " is Prometheus' name for a series of " + q.Name, q})
	}
	return readings
}

func (c Catalogue) list(ctx context.Context, q translate.Query, span window.Span) (labels []string, found bool) {
	open, err := window.ParseSelector(q.Selector())
	if err != nil {
		return nil, false
	}

	labels, found, err = c(ctx, open, span)
	return labels, found && err == nil
}

// MayMiss reports whether a selector of an existing name can differ from its meaning in PromQL.
func MayMiss(sel window.Selector) bool {
	_, isExact := sel.Metric()
	return isExact || MentionsNode(sel)
}

// MentionsNode reports whether sel has a condition on "instance" or "node".
func MentionsNode(sel window.Selector) bool { return hasNodeCondition(translate.FromSelector(sel)) }

func hasNodeCondition(q translate.Query) bool { return countNodeConditions(q) > 0 }

func countNodeConditions(q translate.Query) (n int) {
	for _, c := range q.Conditions {
		if translate.IsNodeLabel(c.Label) {
			n++
		}
	}
	return n
}

// excludesLabel reports whether sel rejects every metric that has the stored label, because it is exact
// and does not mention it.
func excludesLabel(sel window.Selector, label string) bool {
	metric, isExact := sel.Metric()
	if !isExact || label == api.ClusterLabel || strings.HasPrefix(label, window.ResourcePrefix) {
		return false
	}
	return !slices.ContainsFunc(metric.Labels(), func(l window.Label) bool { return l.Name == label })
}

// maxListedLabels limits the label names in a hint, to keep it readable.
const maxListedLabels = 20

func describeLabels(stored []string) string {
	var labels []string
	for _, label := range stored {
		labels = append(labels, strings.TrimPrefix(label, window.ResourcePrefix))
	}
	slices.Sort(labels)
	labels = slices.Compact(labels)

	switch rest := len(labels) - maxListedLabels; {
	case len(labels) == 0:
		return "no labels"
	case len(labels) == 1:
		return "the label " + labels[0]
	case rest > 0:
		return fmt.Sprintf("the labels %s and %d more", strings.Join(labels[:maxListedLabels], ", "), rest)
	}
	return "the labels " + strings.Join(labels, ", ")
}
