package webui

import (
	"context"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxGroupRows limits the rows of the table of groups.
const maxGroupRows = 100

// groupByLinks returns a group-by link for each label of the selected metrics. The link of the
// active label removes the grouping.
func (ui *UI) groupByLinks(ctx context.Context, form url.Values) []pageLink {
	sel, err := api.SelectorFromProto(form.Get("metric"))
	if err != nil {
		return nil // the page's main query reports the error
	}
	names, err := ui.groupableLabels(ctx, sel)
	if err != nil {
		return nil // the page is useful without the links
	}
	var links []pageLink
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		link := pageLink{name, metricLink(form, "by", name), form.Get("by") == name}
		if link.Chosen {
			link.Link = metricLink(form, "by", "")
		}
		links = append(links, link)
	}
	return links
}

// groupableLabels returns the labels in which the selected metrics may differ, without the resource
// prefix. The result may contain duplicates.
func (ui *UI) groupableLabels(ctx context.Context, sel window.Selector) (names []string, err error) {
	own, isSingleMetric := sel.Metric()
	if !isSingleMetric {
		stored, err := ui.Reader.LabelNames(ctx, storageFilter(sel.Name(), conditionsOf(sel), window.Span{}))
		for _, name := range stored {
			names = append(names, trimResourcePrefix(name, stored))
		}
		return names, err
	}
	if ui.IsGateway {
		names = []string{api.ClusterLabel}
	}
	variants, _, err := ui.Reader.Metrics(ctx, query.Stale, &sel)
	if err != nil || len(variants) < 2 {
		return names, err
	}
	// The selector fixes the values of these labels, so grouping by them would give a single group.
	fixed := own.Short().Labels()
	for _, m := range variants {
		for _, l := range m.Metric.Short().Labels() {
			if !slices.ContainsFunc(fixed, func(f window.Label) bool { return f.Name == l.Name }) {
				names = append(names, l.Name)
			}
		}
	}
	return names, nil
}

// groupRow is a row of the table of groups.
type groupRow struct {
	pageLink
	Count, Nodes, Median, Lower, Upper string
}

// groupsView is the template data for the table that has one row per value of the group-by labels.
type groupsView struct {
	By      string
	Lines   []groupRow
	Omitted int
	Widths  display.Widths
}

// queryGroups evaluates q grouped by the labels in the URL parameter "by". It returns nil if the
// parameter names no label.
func (ui *UI) queryGroups(ctx context.Context, form url.Values, q *dmtv1.QueryRequest) (*groupsView, error) {
	by := strings.FieldsFunc(form.Get("by"), func(r rune) bool { return r == ',' || r == ' ' })
	if len(by) == 0 {
		return nil, nil
	}
	q.GroupBy = by
	res, err := ui.runQuery(ctx, q)
	q.GroupBy = nil
	if err != nil {
		return nil, err
	}
	v := &groupsView{By: strings.Join(by, ", "), Omitted: max(0, len(res.Results)-maxGroupRows)}
	for _, r := range res.Results[:len(res.Results)-v.Omitted] {
		v.Widths.Add(r.Resolutions)
		line := groupRow{pageLink: pageLink{Text: display.Labels(r.Labels), Link: groupLink(form, r.Labels)}, Count: strconv.FormatUint(r.Count, 10), Nodes: formatNodeCount(r.Nodes, r.NodesUpperBound)}
		if e, ok := r.Quantile(0.5); ok {
			short := display.WithShortBounds(e)
			line.Median, line.Lower, line.Upper = display.Value(e), display.Lower(short), display.Upper(short)
		}
		v.Lines = append(v.Lines, line)
	}
	return v, nil
}

// groupLink returns the URL of the metric page for one group, or "" if the page's selector cannot
// be extended with the group's labels.
func groupLink(form url.Values, labels []window.Label) string {
	sel, err := api.SelectorFromProto(form.Get("metric"))
	if err != nil {
		return ""
	}
	var selector string
	if m, isSingleMetric := sel.Metric(); !isSingleMetric {
		selector = wildcardSelector(sel.Name(), conditionsOf(sel), labels...)
	} else {
		// The selector names a single metric, so the groups differ only in resource labels. An
		// empty value means that the group lacks the label. A selector can express that only with
		// the label's full name, including the prefix __res_.
		all := m.Labels()
		for _, l := range labels {
			if l.Value == "" && !l.IsResource() {
				l.Name = window.ResourcePrefix + l.Name
			}
			all = append(all, l)
		}
		selector = m.Name() + "{" + display.Labels(all) + "}"
	}
	if _, err := api.SelectorFromProto(selector); err != nil || selector == "" {
		return ""
	}
	return metricLink(form, "metric", selector, "by", "")
}
