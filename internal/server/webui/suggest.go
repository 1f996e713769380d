package webui

import (
	"context"
	"net/url"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/hint"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
)

// suggestPage returns a link to the values that a user probably meant by a text that selects nothing. It
// reads the text as PromQL, in which a selector allows further labels. It leaves out the conditions
// that prevent a match. It returns nil if the name has no values either.
//
// The link keeps the parameters in form.
func (ui *UI) suggestPage(ctx context.Context, form url.Values, text string) *pageLink {
	q, ok := translate.PromQL(text)
	if !ok {
		return nil
	}

	// A name may end like a series of a classic histogram without being one.
	if literal := q.Name + q.Suffix; q.Suffix != "" && ui.hasValues(ctx, literal) {
		q.Name, q.Suffix = literal, ""
	} else if !ui.hasValues(ctx, q.Name) {
		return nil
	}

	labels, err := ui.Reader.LabelNames(ctx, storage.Filter{Names: []string{q.Name}})
	if err != nil {
		return nil
	}
	q = hint.CatalogueOf(ui.Reader).OmitUnmetConditions(ctx, q.ResolveNodes(labels))

	selector := q.Selector()
	return &pageLink{Text: selector, Link: metricLink(withTranslation(form, q), "metric", selector)}
}

// withTranslation returns a copy of form with the statistic, the groups and the nodes of q.
func withTranslation(form url.Values, q translate.Query) url.Values {
	form = withParams(form)

	if len(q.Quantiles) > 0 {
		form.Set(graphParam, statistic{q: q.Quantiles[0]}.String())
	} else if q.Suffix == "_count" {
		form.Set(graphParam, rateStatistic.String())
	}

	if q.ByNode {
		q.GroupBy = append(q.GroupBy, nodeLabel)
	}
	if len(q.GroupBy) > 0 {
		form.Set("by", strings.Join(q.GroupBy, ","))
	}
	if len(q.Nodes) > 0 {
		form["node"] = q.Nodes
	}
	return form
}

// hasValues reports whether a name has a metric that the caller may see. It is false after an error,
// because a page is useful without a suggestion.
func (ui *UI) hasValues(ctx context.Context, name string) bool {
	_, names, err := ui.Reader.SearchMetrics(ctx, query.Search{Name: name}, 1)
	return err == nil && len(names) > 0
}
