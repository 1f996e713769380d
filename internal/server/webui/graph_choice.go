package webui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"html/template"
	"net/url"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// graphParam is the URL parameter that chooses the statistic of the first chart.
	graphParam = "graph"

	// maxLineSteps limits the steps of a chart of lines. Shorter steps have fewer values, so that high
	// quantiles and rates become noisy. Longer ones hide short spikes.
	maxLineSteps = 75

	// minRateStepSeconds is the default interval of OpenTelemetry exports and of Prometheus scrapes. With
	// shorter steps, a steady rate alternates between zero and a multiple of itself. They are used only in a
	// window that would have fewer than minRateSteps steps, which hardly form a line.
	minRateStepSeconds = 60
	minRateSteps       = 5
)

// statistic is a quantile, or the rate of values.
type statistic struct {
	q      float64
	isRate bool
}

var (
	medianStatistic = statistic{q: 0.5}
	p99Statistic    = statistic{q: 0.99}
	rateStatistic   = statistic{isRate: true}

	// presetStatistics are offered as links.
	presetStatistics = []statistic{medianStatistic, {q: 0.9}, {q: 0.95}, p99Statistic, {q: 0.999}, rateStatistic}
)

// String returns "median", "rate", or a name such as "p99.9".
func (s statistic) String() string {
	if s.isRate {
		return "rate"
	}
	return display.QuantileName(s.q)
}

func (s statistic) quantileOrMedian() statistic {
	if s.isRate {
		return medianStatistic
	}
	return s
}

// maxSteps returns the largest number of steps for a chart of s.
func (s statistic) maxSteps(span window.Span) int {
	if !s.isRate {
		return maxLineSteps
	}
	return min(max(plot.Steps(span, minRateStepSeconds), minRateSteps), maxLineSteps)
}

// parseStatistic parses the URL parameter graphParam. The default is the median. For groups it is p99,
// which also reveals a group that is slow only in its tail.
func parseStatistic(form url.Values) (statistic, error) {
	text := strings.ToLower(strings.TrimSpace(form.Get(graphParam)))
	switch {
	case text == "" && len(groupLabels(form)) > 0:
		return p99Statistic, nil
	case text == "":
		return medianStatistic, nil
	case text == "rate":
		return rateStatistic, nil
	}

	q, ok := display.ParseQuantileName(text)
	if !ok {
		message := `must be a quantile such as p95 or 0.999, "median" or "rate"`
		return statistic{}, &window.InputError{Field: graphParam, Reason: window.ReasonRange, Message: message}
	}
	return statistic{q: q}, nil
}

// statisticLinks returns the links that choose the statistic of the first chart.
func statisticLinks(form url.Values, chosen statistic) (links []pageLink) {
	offered := presetStatistics
	if !slices.Contains(offered, chosen) {
		offered = append(slices.Clip(offered), chosen)
	}

	for _, s := range offered {
		link := metricLink(form, graphParam, s.String(), groupSortParam, "", "sort", "")
		links = append(links, pageLink{s.String(), link, s == chosen})
	}
	return links
}

// lineSource is the selection of values that one line shows.
type lineSource struct {
	name string
	form url.Values // the parameters of the selection's own metric page
}

// linesView is the template data that describes a chart of lines.
type linesView struct {
	Caption string
	Legend  []legendItem // nil without groups
}

// legendItem names a line, and links to the page of its values.
type legendItem struct {
	pageLink
	Symbol template.HTML
}

func newLinesView(chart *plot.Lines, s statistic, groups *groupsView, m mark) *linesView {
	subject := "The " + s.String()
	if s.isRate {
		subject = "Values per second"
	}

	v := new(linesView)
	if groups != nil && len(groups.worst) > 0 {
		for i, source := range groups.worst {
			symbol := template.HTML(plot.LineSymbol(chart.Lines[i].Style)) // safe: it has no names
			v.Legend = append(v.Legend, legendItem{pageLink{Text: source.name, Link: metricLink(source.form)}, symbol})
		}

		if len(v.Legend) < groups.Total {
			subject += fmt.Sprintf(" of the %d highest of %d groups", len(v.Legend), groups.Total)
		} else {
			subject += " of each group"
		}
	}

	v.Caption = fmt.Sprintf("%s, in steps of %v. ", subject, chart.Step)
	if m.hasValues && groups != nil {
		v.Caption += "The groups are those of the marked span. "
	}
	v.Caption += chart.Note()
	if s.isRate {
		v.Caption += "The latest step is left out until it is complete."
	}
	return v
}

// queryLines returns a chart of s that has the time axis of g. It has a line for each of the worst
// groups. Without groups it has one line, or is nil if g already shows s.
func (ui *UI) queryLines(
	ctx context.Context,
	form url.Values,
	s statistic,
	g metricGraphs,
	groups *groupsView,
) (*plot.Lines, error) {
	series := g.series
	chart := &plot.Lines{Title: s.String() + " of " + series.Metric, Span: series.Span, Zone: series.Zone, Unit: series.Unit}
	if s.isRate {
		chart.Unit = plot.PerSecond
	}

	sources := []lineSource{{s.String(), form}}
	if groups != nil && len(groups.worst) > 0 {
		sources = groups.worst
		chart.Title += " by " + groups.By
	} else if s == medianStatistic {
		return nil, nil
	}

	tiers, err := ui.Reader.Tiers()
	if err != nil {
		return nil, err
	}
	chart.Step = series.Step
	if form.Get("step") == "" {
		chart.Step = g.cycle.fitStep(plot.Step(series.Span, tiers.Base(), s.maxSteps(series.Span)))
	}

	// Styles follow the names, so that a line keeps its colour when the ranks change.
	byName := slices.SortedFunc(slices.Values(sources), func(a, b lineSource) int { return cmp.Compare(a.name, b.name) })
	for _, source := range sources {
		points, err := ui.queryPoints(ctx, source.form, s, g.cycle, chart.Step, tiers.Base())
		if err != nil {
			return nil, err
		}

		style := slices.IndexFunc(byName, func(other lineSource) bool { return other.name == source.name })
		chart.Lines = append(chart.Lines, plot.Line{Name: source.name, Style: style, Points: points})
	}
	return chart, nil
}

// queryPoints returns s in each step, for the values that the parameters of a metric page select.
func (ui *UI) queryPoints(
	ctx context.Context,
	form url.Values,
	s statistic,
	cycle senderCycle,
	step, base window.Width,
) ([]plot.LinePoint, error) {
	now := ui.Reader.Now()
	q, err := ui.parseGraphQuery(ctx, form, now)
	if err != nil {
		return nil, err
	}
	q = cycle.widenWindow(q)
	q.Step = step.Duration()
	q.Quantiles = []float64{s.q}

	a, err := ui.Reader.Query(ctx, q, now)
	if errors.Is(err, window.ErrUnknownMetric) {
		return nil, nil // the group was deleted after it was ranked
	}
	if err != nil {
		return nil, err
	}

	if s.isRate {
		// Clients send a bucket within one base width after its end.
		return plot.RatePoints(a, step, now.Add(-base.Duration()).Unix()), nil
	}
	return plot.QuantilePoints(a, s.q), plot.CheckUnits(a.Metric.Name(), a.Units)
}

// queryChosenLines returns the chart of lines for an SVG file, or nil if the file shows the median chart.
func (ui *UI) queryChosenLines(ctx context.Context, form url.Values, g metricGraphs, m mark) (*plot.Lines, error) {
	if form.Get(graphParam) == "" && g.units == nil {
		return nil, nil // even with groups, so that existing links keep their picture
	}
	s, err := parseStatistic(form)
	if err != nil {
		return nil, err
	}

	groups, err := ui.queryGroups(ctx, form, m.tableQuery(form), s, g)
	if err != nil {
		return nil, err
	}
	return ui.queryLines(ctx, form, s, g, groups)
}
