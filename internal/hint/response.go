package hint

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Lister is implemented by storage.DB and query.Source.
type Lister interface {
	Names(context.Context, storage.Filter) (map[string][]string, error)
	LabelNames(context.Context, storage.Filter) ([]string, error)
}

// CatalogueOf returns the catalogue of a member, a gateway or a backup.
func CatalogueOf(l Lister) Catalogue {
	return func(ctx context.Context, open window.Selector, span window.Span) ([]string, bool, error) {
		f := storage.Filter{Names: []string{open.Name()}, Span: span}
		f.Labels = lists.Map(open.Conditions(), func(c window.Condition) storage.LabelCondition { return c })

		names, err := l.Names(ctx, f)
		if err != nil || len(names) == 0 {
			return nil, false, err
		}

		labels, err := l.LabelNames(ctx, f)
		return labels, true, err
	}
}

// ExtendError adds a hint to the window.ErrUnknownMetric of q. It returns other errors unchanged.
func (c Catalogue) ExtendError(ctx context.Context, q window.Query, err error) error {
	if !errors.Is(err, window.ErrUnknownMetric) || q.Quarantined {
		return err
	}
	sel, parseErr := window.ParseSelector(string(q.Metric))
	if parseErr != nil {
		return err
	}

	// Storage itself offers name{*} for a name without labels.
	h, ok := c.ForUnknown(ctx, sel)
	if !ok || strings.Contains(err.Error(), `query "`+h.Query.Selector()) {
		return err
	}

	// Clients expect the sentinel's text at the end.
	subject := strings.TrimSuffix(err.Error(), ": "+window.ErrUnknownMetric.Error())
	return fmt.Errorf("%s; %v: %w", subject, h, window.ErrUnknownMetric)
}

// SelectorWarnings returns a warning if the selector of q has missed the data, or treats the node as a
// label. It lists nothing for most queries that have data.
func (c Catalogue) SelectorWarnings(ctx context.Context, q window.Query, now time.Time, hasData bool) []string {
	sel, span, ok := selectionOf(q, now)
	if !ok || !MayMiss(sel) || hasData && !MentionsNode(sel) {
		return nil
	}

	h, ok := c.ForSelector(ctx, sel, span)
	if !ok || hasData && h.Reason != nodeReason {
		return nil
	}
	return []string{h.String()}
}

// Warnings returns the SelectorWarnings of q, and one for each label in q.GroupBy that no selected metric
// has. results may be the first part of a streamed result.
func (c Catalogue) Warnings(ctx context.Context, q window.Query, now time.Time, results []window.Result) []string {
	warnings := c.SelectorWarnings(ctx, q, now, len(results) > 0)

	var unused []string
	for i, label := range q.GroupBy {
		hasValue := func(r window.Result) bool { return r.Labels[i].Value != "" }
		if len(results) > 0 && !slices.ContainsFunc(results, hasValue) {
			unused = append(unused, label)
		}
	}
	if len(unused) == 0 {
		return warnings
	}

	sel, span, ok := selectionOf(q, now)
	if !ok {
		return warnings
	}
	open := translate.FromSelector(sel)
	labels, found := c.list(ctx, open, span)
	if !found {
		return warnings
	}

	for _, label := range unused {
		text := fmt.Sprintf("no selected metric has the label %q to group by; ", label)
		switch exists := slices.Contains(labels, label) || slices.Contains(labels, window.ResourcePrefix+label); {
		case exists && excludesLabel(sel, label):
			warnings = append(warnings, text+Hint{exactReason, open}.String())
		case exists:
		case translate.IsNodeLabel(label):
			warnings = append(warnings, text+"for one result per node, use --by node (by=node in the API)")
		default:
			warnings = append(warnings, text+shell.Quote(open.Selector())+" has "+describeLabels(labels))
		}
	}
	return warnings
}

// NeedsListing reports whether Warnings would read its catalogue. If not, there are no warnings.
func NeedsListing(ctx context.Context, q window.Query, now time.Time, results []window.Result) bool {
	isRead := false
	empty := Catalogue(func(context.Context, window.Selector, window.Span) ([]string, bool, error) {
		isRead = true
		return nil, false, nil
	})

	empty.Warnings(ctx, q, now, results)
	return isRead
}

// selectionOf returns the selector and the absolute span of a valid query. It returns false for
// quarantined values, which no listing includes.
func selectionOf(q window.Query, now time.Time) (window.Selector, window.Span, bool) {
	valid, err := window.Query{Metric: q.Metric, Span: q.Span, Offset: q.Offset}.Check(now, 1)
	if err != nil || q.Quarantined {
		return window.Selector{}, window.Span{}, false
	}

	sel, err := window.ParseSelector(string(valid.Metric))
	return sel, valid.Span, err == nil
}
