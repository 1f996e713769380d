package webui

import (
	"context"
	"errors"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/plot"
)

const (
	// heatRows and heatSteps bound the heat map. More cells are too small to
	// distinguish, and enlarge every refresh.
	heatRows  = 16
	heatSteps = 100

	// maxGroupRows bounds the table of groups.
	maxGroupRows = 100
)

// heatmap queries the distribution over time.
func (ui *UI) heatmap(ctx context.Context, form url.Values) (h plot.Heatmap, err error) {
	now := ui.Reader.Now()
	q, err := api.QueryFromProto(queryOf(form), now)
	if err != nil {
		return h, err
	}
	if q.Span, err = q.Span.At(now); err != nil {
		return h, err
	}
	tiers, err := ui.Reader.Tiers()
	if err != nil {
		return h, err
	}
	q.Bins = heatRows
	res, err := ui.Reader.Query(ctx, q, now)
	if err != nil {
		return h, err
	}
	if len(res.Results) != 1 || res.Results[0].Histogram == nil {
		return h, errors.New("no histogram")
	}
	if q.Span.IsAll() {
		q.Span = res.Span
	}
	step := plot.Step(res.Span, tiers.Base(), heatSteps)
	q.Step, q.Edges, q.Bins = step.Duration(), res.Results[0].Histogram.Edges, 0
	if res, err = ui.Reader.Query(ctx, q, now); err != nil {
		return h, err
	}
	h, err = plot.HeatmapOf(res, step)
	return h.In(q.Zone), err
}

// labelsOf returns a group-by link for each label of the selected metrics. The link
// of the active label removes the grouping.
func (ui *UI) labelsOf(ctx context.Context, form url.Values) []pageLink {
	if !strings.Contains(form.Get("metric"), "{") {
		return nil
	}
	list, _, err := ui.findMetrics(ctx, form.Get("metric"), "")
	if err != nil || len(list) < 2 {
		return nil // the page's main query reports the error
	}
	names := make(map[string]bool)
	for _, m := range list {
		for _, l := range m.Metric.Labels() {
			names[l.Name] = true
		}
	}
	var links []pageLink
	for _, name := range slices.Sorted(maps.Keys(names)) {
		link := pageLink{name, metricLink(form, "by", name), form.Get("by") == name}
		if link.Chosen {
			link.Link = metricLink(form, "by", "")
		}
		links = append(links, link)
	}
	return links
}

// groupLine is a row of the table of groups.
type groupLine struct {
	pageLink
	Count, Nodes, Median, Lower, Upper string
}

// groupsView is the table of groups.
type groupsView struct {
	By    string
	Lines []groupLine
	Left  int
}

// groups evaluates q grouped by the labels in the parameter "by".
func (ui *UI) groups(ctx context.Context, form url.Values, q *dmtv1.QueryRequest) (*groupsView, error) {
	by := strings.FieldsFunc(form.Get("by"), func(r rune) bool { return r == ',' || r == ' ' })
	if len(by) == 0 {
		return nil, nil
	}
	q.GroupBy = by
	res, err := ui.query(ctx, q)
	q.GroupBy = nil
	if err != nil {
		return nil, err
	}
	v := &groupsView{By: strings.Join(by, ", "), Left: max(0, len(res.Results)-maxGroupRows)}
	for _, r := range res.Results[:len(res.Results)-v.Left] {
		var labels []string
		for _, l := range r.Labels {
			labels = append(labels, l.Name+"="+strconv.Quote(l.Value))
		}
		line := groupLine{pageLink: pageLink{Text: strings.Join(labels, ","), Link: groupLink(form, labels)}, Count: strconv.FormatUint(r.Count, 10), Nodes: strconv.Itoa(r.Nodes)}
		if e, ok := r.Quantile(0.5); ok {
			line.Median, line.Lower, line.Upper = e.Value.Within(e.Lower, e.Upper), e.Lower.Rounded(-1), e.Upper.Rounded(1)
		}
		v.Lines = append(v.Lines, line)
	}
	return v, nil
}

// groupLink returns the URL of one group, or "" if the page's selector cannot be
// extended by its labels.
func groupLink(form url.Values, labels []string) string {
	before, open := strings.CutSuffix(strings.TrimSpace(form.Get("metric")), "*}")
	selector := before + strings.Join(labels, ",") + ",*}"
	if _, err := api.SelectorFromProto(selector); err != nil || !open {
		return ""
	}
	return metricLink(form, "metric", selector, "by", "")
}
