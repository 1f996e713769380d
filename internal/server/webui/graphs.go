package webui

import (
	"context"
	"errors"
	"net/url"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/query/widening"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/window"
)

// metricGraphs holds the two charts of the metric page, which have the same time steps.
type metricGraphs struct {
	series  plot.Series
	heatmap *plot.Heatmap // nil if no heat map was requested, or the result has no histogram
	steps   []window.Result
	// units is nil unless the values have different units. Only the time axis of the charts is then valid.
	units []string
	// expiredBefore is that of the result. It is also set with an error.
	expiredBefore int64
	// isWidened is set if the window, or a step that the user has chosen, has such a warning.
	isWidened bool
	// before this Unix time, the chart's days begin at midnight UTC, not at local midnight
	utcDaysUntil int64
	// cycle is that of the senders. It is zero if the user has chosen the step.
	cycle senderCycle
	// cycleErr tells why the cycle is unknown. The graph is useful without it.
	cycleErr error
}

// queryGraphs runs the queries for the median chart and, if withHeatmap is true, the heat map. By
// default it uses the smallest step that gives at most plot.MaxPoints points, fitted to the senders' cycle.
func (ui *UI) queryGraphs(ctx context.Context, form url.Values, withHeatmap bool) (g metricGraphs, err error) {
	now := ui.Reader.Now()
	q, err := ui.parseGraphQuery(ctx, form, now)
	if err != nil {
		return g, err
	}
	q.Quantiles = plot.Quantiles()
	var rows plot.Rows
	var windowEnd int64 // before widening
	if q.Step == 0 || withHeatmap {
		survey, err := ui.Reader.Query(ctx, plot.SurveyQuery(q), now)
		if err != nil {
			return g, err
		}
		g.expiredBefore = survey.ExpiredBefore
		g.isWidened = slices.ContainsFunc(survey.Warnings, widening.IsWarning)
		if len(survey.Results) == 0 {
			text := append([]string{"no data in this window"}, display.ExpiryWarnings(survey.Metric, survey.ExpiredBefore)...)
			return g, connect.NewError(connect.CodeNotFound, errors.New(strings.Join(text, "; ")))
		}
		tiers, err := ui.Reader.Tiers()
		if err != nil {
			return g, err
		}
		if q.Step == 0 {
			step := plot.Step(survey.Span, tiers.Base(), plot.MaxPoints)
			g.cycle, g.cycleErr = ui.findSenderCycle(ctx, q, survey.Span, step, tiers)
			windowEnd = survey.Span.To
			q = g.cycle.widenWindow(q)
			q.Step = g.cycle.fitStep(step).Duration()
		}
		if withHeatmap {
			rows, withHeatmap = plot.RowsOf(survey.Results[0])
		}
	}
	if withHeatmap {
		q = rows.Query(q)
	}
	res, err := ui.Reader.Query(ctx, q, now)
	if err != nil {
		return g, err
	}
	g.expiredBefore = max(g.expiredBefore, res.ExpiredBefore)
	if form.Get("step") != "" {
		g.isWidened = slices.ContainsFunc(res.Warnings, widening.IsWarning)
	}

	// The widened window can end in the future, which must not look like a gap.
	if n := len(res.Results); n > 0 && g.cycle.length != 0 {
		res.Span.To = min(res.Span.To, max(windowEnd, res.Results[n-1].Span.To))
	}

	if g.series, err = plot.SeriesOf(res, window.Width(q.Step/time.Second)); err != nil {
		return g, err
	}
	g.series.Unit = plot.CommonUnit(res.Metric.Name(), res.AllUnits())
	g.units = plot.MixedUnits(res.Metric.Name(), res.Units)
	g.steps = res.Results
	g.series.Zone = q.Zone
	g.utcDaysUntil = res.UTCUntil
	if withHeatmap && g.units == nil {
		if heat, err := rows.Heatmap(res, g.series); err == nil { // on an error, show the page without the heat map
			g.heatmap = &heat
		}
	}
	return g, nil
}

// parseGraphQuery returns the query that the parameters of a metric page describe. A window with only an end
// begins with the first value, as one of all time does.
func (ui *UI) parseGraphQuery(ctx context.Context, form url.Values, now time.Time) (window.Query, error) {
	q, err := api.QueryFromProto(queryFromForm(form), now)
	if err != nil {
		return q, err
	}
	if err := checkEqualSteps(q); err != nil {
		return q, err
	}
	if q.Span.From != window.MinTime || q.Span.IsAll() {
		return q, nil
	}

	if first := ui.firstValueTime(ctx, q.Metric); first < q.Span.To {
		q.Span.From = first
	}
	return q, nil
}

// checkEqualSteps returns an *InputError if a graph cannot show the time that q selects.
func checkEqualSteps(q window.Query) error {
	if !q.OmitsTime() && q.CalendarStep == 0 {
		return nil
	}
	return &window.InputError{
		Field: api.CalendarField(api.QueryToProto(q)), Reason: window.ReasonConflict,
		Message: `a graph has equal steps without gaps; use "dmt query" or the HTTP API for this window`,
	}
}

// listVariants returns the stored metrics of a selector that names a single metric. They differ in their resource
// labels. A storage filter cannot replace this list, because it would also select metrics with further labels. For
// any other selector, listVariants reads nothing.
func (ui *UI) listVariants(ctx context.Context, sel window.Selector) (variants []query.MetricInfo, isSingleMetric bool, err error) {
	if _, isSingleMetric = sel.Metric(); isSingleMetric {
		variants, _, err = ui.Reader.Metrics(ctx, query.Stale, &sel)
	}
	return variants, isSingleMetric, err
}
