package webui

import (
	"context"
	"net/url"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/internal/server/hint"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
)

// suggestPage returns a link to the hint for a text that selects nothing, or nil if there is none. The link
// keeps the parameters in form.
func (ui *UI) suggestPage(ctx context.Context, form url.Values, text string) *pageLink {
	// After an invalid search, nothing has been read yet. A page is useful without a suggestion.
	if err := ui.Reader.Await(ctx, query.Stale); err != nil {
		return nil
	}

	h, ok := hint.CatalogueOf(ui.Reader).ForText(ctx, strings.TrimSpace(text))
	if !ok {
		return nil
	}

	selector := h.Query.Selector()
	return &pageLink{Text: selector, Link: metricLink(withTranslation(form, h.Query), "metric", selector)}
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
