package webui

import (
	"cmp"
	"context"
	"errors"
	"html/template"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// figuresParam is the URL parameter that chooses the time for the figures of the first page: "quick"
	// for quickFiguresTime, or "all" for allFiguresTime.
	figuresParam = "figures"

	// quickFiguresTime delays the first page and each keystroke of a search. With less, fewer rows have
	// figures at once. The script then requests the page again with allFiguresTime.
	quickFiguresTime = 150 * time.Millisecond

	// allFiguresTime applies to refreshes, and to sorting by a figure. More time ranks more names, and
	// lets each open tab use more of the member.
	allFiguresTime = 4 * time.Second

	// figuresWindow is the time that the figures describe, in at most sparklineSteps steps.
	figuresWindow  = time.Hour
	sparklineSteps = 61
)

// figures describe the recent values of one row of the first page.
type figures struct {
	problem     string // shown instead of the figures; empty if there are any
	median, p99 sketch.Estimate
	rate        float64 // values per second
	unit        plot.Unit
	trend       plot.Sparkline // of the median
}

// figuresView is the template data for figures.
type figuresView struct {
	Problem, Median, P99, Rate string
	Trend                      template.HTML
}

func (f *figures) view() *figuresView {
	if f == nil {
		return nil
	}
	return &figuresView{
		Problem: f.problem,
		Median:  f.unit.Format(display.Brief(f.median)),
		P99:     f.unit.Format(display.Brief(f.p99)),
		Rate:    formatRate(f.rate),
		Trend:   template.HTML(f.trend.SVG()), // safe: it has only numbers
	}
}

func formatRate(perSecond float64) string {
	return plot.PerSecond.Format(display.ThreeDigits(perSecond))
}

// figureReader computes the figures of rows for one request.
type figureReader struct {
	ui   *UI
	now  time.Time
	span window.Span
	step window.Width
}

// addFigures computes the figures of rows in order, until the time is up. It returns the number of rows
// that are left without.
func (ui *UI) addFigures(ctx context.Context, rows []metricSummary, limit time.Duration) (missing int, err error) {
	if len(rows) == 0 {
		return 0, nil
	}

	// A gateway would take an exceeded deadline for the failure of a cluster, so cancel instead.
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	timer := time.AfterFunc(limit, cancel)
	defer timer.Stop()

	reader, err := ui.newFigureReader()
	if err == nil {
		err = reader.readAll(limited, rows)
	}
	if ctx.Err() != nil || connect.CodeOf(err) == connect.CodeUnauthenticated {
		return 0, cmp.Or(err, ctx.Err())
	}

	if err != nil && limited.Err() == nil {
		failed := &figures{problem: messageOf(ui.Errors.Map(err))}
		for i := range rows {
			rows[i].figures = failed
		}
	}

	for _, row := range rows {
		if row.figures == nil {
			missing++
		}
	}
	return missing, nil
}

func (ui *UI) newFigureReader() (*figureReader, error) {
	tiers, err := ui.Reader.Tiers()
	if err != nil {
		return nil, err
	}

	r := &figureReader{ui: ui, now: ui.Reader.Now()}
	r.span, err = window.Last(figuresWindow).At(r.now)
	if err != nil {
		return nil, err
	}
	r.step = plot.Step(r.span, tiers.Base(), sparklineSteps)
	return r, nil
}

// readAll sets the figures of rows. It fails only when ctx ends, or if the caller has lost access.
func (r *figureReader) readAll(ctx context.Context, rows []metricSummary) error {
	return query.ReadEach(ctx, r.ui.Reader, len(rows), func(ctx context.Context, i int) (err error) {
		rows[i].figures, err = r.readOrExplain(ctx, rows[i])
		return err
	})
}

// readOrExplain is like read, but puts an error that concerns only this row into its figures. It returns
// no figures if ctx has ended.
func (r *figureReader) readOrExplain(ctx context.Context, row metricSummary) (*figures, error) {
	f, err := r.read(ctx, row)
	switch {
	case err == nil:
		return f, nil
	case ctx.Err() != nil:
		return nil, nil
	case errors.Is(err, window.ErrUnknownMetric):
		return &figures{problem: idleText}, nil
	}

	err = r.ui.Errors.Map(err)
	if connect.CodeOf(err) == connect.CodeUnauthenticated {
		return nil, err
	}
	return &figures{problem: messageOf(err)}, nil
}

const idleText = "no values in the last hour"

func (r *figureReader) read(ctx context.Context, row metricSummary) (*figures, error) {
	q := window.Query{Metric: window.Metric(row.selector()), Span: r.span, Quantiles: []float64{0.5, 0.99}, Read: window.Stale}
	whole, err := r.ui.Reader.Query(ctx, q, r.now)
	switch {
	case err != nil:
		return nil, err
	case len(whole.Results) == 0:
		return &figures{problem: idleText}, nil
	case plot.MixedUnits(q.Metric.Name(), whole.AllUnits()) != nil:
		return &figures{problem: "mixed units"}, nil
	}

	q.Step, q.Quantiles = r.step.Duration(), []float64{0.5}
	steps, err := r.ui.Reader.Query(ctx, q, r.now)
	if err != nil {
		return nil, err
	}

	f := &figures{trend: plot.Sparkline{Span: steps.Span, Points: plot.QuantilePoints(steps, 0.5)}}
	f.unit = plot.CommonUnit(q.Metric.Name(), whole.AllUnits())
	f.median, _ = whole.Results[0].Quantile(0.5)
	f.p99, _ = whole.Results[0].Quantile(0.99)

	// The rate of a new metric counts only the time since its first value.
	active := whole.Span
	if row.Count > 0 && active.Contains(row.Span.From) {
		active.From = row.Span.From
	}
	f.rate = float64(whole.Count()) / float64(active.Seconds())
	return f, nil
}

// figureColumns sort the largest figure first.
var figureColumns = []columnSpec[metricSummary]{
	{"median", "Median", true, compareQuantiles(func(f *figures) sketch.Estimate { return f.median })},
	{"p99", "p99", true, compareQuantiles(func(f *figures) sketch.Estimate { return f.p99 })},
	{"rate", "Rate", true, compareFigures(func(a, b *figures) int { return cmp.Compare(b.rate, a.rate) })},
}

// compareQuantiles orders by a quantile.
func compareQuantiles(quantile func(*figures) sketch.Estimate) func(a, b metricSummary) int {
	return compareFigures(func(a, b *figures) int {
		return plot.RankEstimate(quantile(b), b.unit).Compare(plot.RankEstimate(quantile(a), a.unit))
	})
}

func compareFigures(compare func(a, b *figures) int) func(a, b metricSummary) int {
	return func(a, b metricSummary) int {
		if !a.hasFigures() || !b.hasFigures() {
			return display.FalseFirst(b.hasFigures(), a.hasFigures())
		}
		return compare(a.figures, b.figures)
	}
}

// isFigureColumn reports whether a value of the URL parameter "sort" needs the figures of all rows.
func isFigureColumn(order string) bool {
	return slices.ContainsFunc(figureColumns, func(c columnSpec[metricSummary]) bool {
		return order == c.sortKey || order == "-"+c.sortKey
	})
}
