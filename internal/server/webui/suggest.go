package webui

import (
	"context"
	"net/url"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
)

// suggestPage returns a link to the values that a user probably meant by a text that selects nothing. It
// reads the text as PromQL, in which a selector allows further labels. If that finds nothing, it offers
// all label sets of the name. It returns nil if the name has no values either.
//
// The link keeps the parameters in form.
func (ui *UI) suggestPage(ctx context.Context, form url.Values, text string) *pageLink {
	q, ok := translate.PromQL(text)
	if !ok {
		return nil
	}

	// A name may end like a series of a classic histogram without being one.
	if literal := q.Name + q.Suffix; q.Suffix != "" && ui.selectsValues(ctx, literal+"{*}") {
		q.Name, q.Suffix = literal, ""
	} else if !ui.selectsValues(ctx, q.Name+"{*}") {
		return nil
	}

	labels, err := ui.Reader.LabelNames(ctx, storage.Filter{Names: []string{q.Name}})
	if err != nil {
		return nil
	}
	q = q.ResolveNodes(labels)

	selector := q.Selector()
	if !ui.selectsValues(ctx, selector) {
		selector = q.Name + "{*}"
	}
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

// selectsValues reports whether a selector matches a metric that the caller may see. It is false after
// an error, because a page is useful without a suggestion.
func (ui *UI) selectsValues(ctx context.Context, selector string) bool {
	sel, err := api.SelectorFromProto(selector)
	if err != nil {
		return false
	}

	search := query.Search{Name: sel.Name()}
	if len(conditionsOf(sel)) > 0 {
		search.Selector = &sel
	}
	_, names, err := ui.Reader.SearchMetrics(ctx, search, 1)
	return err == nil && len(names) > 0
}
