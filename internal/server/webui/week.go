package webui

import (
	"context"
	"html/template"
	"net/url"

	"github.com/distributed-median-tracker/dmt/internal/render/plot"
)

const (
	// weekParam is the URL parameter that adds the picture of the week to a metric's page. It reads every hour of the
	// window, so it is not shown by default.
	weekParam = "week"

	// weekHeight is in pixels. More would give a phone tall, thin cells, and less a desktop flat ones.
	weekHeight = 272
)

// weekView is the template data for the picture of the week.
type weekView struct {
	IsShown bool
	Link    string // shows or hides it
	Picture template.HTML
	Problem string // shown instead of the picture
}

// fillWeek draws the week if it is shown. The page is useful without it, as when old buckets are too wide.
func (ui *UI) fillWeek(ctx context.Context, v *metricView, form url.Values) {
	if !v.Week.IsShown {
		return
	}

	var err error
	if v.Week.Picture, err = ui.drawWeek(ctx, v, form); err != nil {
		v.Week.Problem = messageOf(ui.Errors.Map(err))
	}
}

// drawWeek returns the page's quantile by weekday and hour, over its whole window.
func (ui *UI) drawWeek(ctx context.Context, v *metricView, form url.Values) (template.HTML, error) {
	q := queryFromForm(form)
	q.By = "weekday,hour"
	q.Quantiles = []float64{v.statistic.quantileOrMedian().q}
	res, err := ui.runQuery(ctx, q)
	if err != nil {
		return "", err
	}

	week, err := plot.WeekOf(res, q.Quantiles[0])
	if err != nil {
		return "", err
	}
	svg := week.SVG(plot.SVGOptions{Fluid: true, Height: weekHeight, Zone: v.zone, ID: "week"})
	return template.HTML(svg), nil // safe: package plot escapes all names
}
