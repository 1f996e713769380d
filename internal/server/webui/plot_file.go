package webui

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strings"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/internal/server/hint"
	"github.com/distributed-median-tracker/dmt/window"
)

// plotPage serves the first chart of the metric page as an SVG file.
func (ui *UI) plotPage(ctx context.Context, form url.Values) (*renderedPage, error) {
	zone, err := api.LoadZone(form.Get("tz"))
	if err != nil {
		return nil, err
	}
	stale, err := ui.Reader.CatchUp(ctx, form.Get("read"), zone)
	if err != nil {
		return nil, err
	}
	if notice := stale.Notice(); notice != "" { // the data may be outdated, and an image has no place for that notice, so fail
		return nil, connect.NewError(connect.CodeUnavailable, errors.New(notice+`; add "&read=stale" to the address to plot this data anyway`))
	}

	ui.splitNodeLists(ctx, form)
	marked, err := parseMarkedSpan(form, ui.Reader.Now(), zone)
	if err != nil {
		return nil, err
	}

	q := window.Query{Metric: window.Metric(form.Get("metric")), Nodes: queryFromForm(form).GetNodes(), Read: window.Stale}
	g, err := ui.queryGraphs(ctx, form, false)
	if err != nil {
		return nil, hint.CatalogueOf(ui.Reader).ExtendError(ctx, q, err)
	}

	m, err := ui.placeMark(ctx, form, marked, g)
	if err != nil {
		return nil, err
	}

	// An image has only its title for the nodes, and for a warning.
	g.series.Metric = selectionTitle(g.series.Metric, form)
	nodes, err := ui.Reader.CheckNodes(ctx, q, false)
	if err != nil {
		return nil, err
	}
	if len(nodes.Warnings) > 0 {
		g.series.Metric = "node read as a pattern: " + g.series.Metric
	}
	if g.cycleErr != nil {
		g.series.Metric = "steps not fitted to the senders: " + g.series.Metric
	}
	if g.isWidened {
		g.series.Metric = "widened to whole buckets: " + g.series.Metric
	}
	if g.expiredBefore != 0 {
		g.series.Metric = "expired before " + formatPageTime(g.expiredBefore, zone) + ": " + g.series.Metric
	}
	if isStaleRead(form) {
		g.series.Metric = "may be out of date: " + g.series.Metric
	}
	if missing := ui.Reader.Notices().MissingClusters; len(missing) > 0 {
		g.series.Metric = "partial, without " + strings.Join(missing, ", ") + ": " + g.series.Metric
	}

	lines, err := ui.queryChosenLines(ctx, form, g, m)
	if err != nil {
		return nil, err
	}

	o := plot.SVGOptions{Zone: zone, Marked: m.span, NoTail: form.Get("p99") == "off"}
	if lines != nil {
		return &renderedPage{http.StatusOK, "image/svg+xml", lines.SVG(o)}, nil
	}
	return &renderedPage{http.StatusOK, "image/svg+xml", g.series.SVG(o)}, nil
}
