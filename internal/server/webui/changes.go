package webui

import (
	"context"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxPageChanges limits the changes of the page, and its disruptions. Each costs an explanation, and a query for its sparkline.
	maxPageChanges = query.MaxExplainedChanges

	// The page of changes refreshes after changesRefreshFactor times the time that it took, and at most once in
	// minChangesRefresh. Smaller values show a change sooner, and let each open tab use more of the member.
	changesRefreshFactor = 20
	minChangesRefresh    = time.Minute
)

// changesWindows are the first of presetWindows, in which changes are commonly searched.
var changesWindows = presetWindows[:5]

// namePattern matches an element of a list of names. Commas and spaces separate them, except within braces.
var namePattern = lazy.Regexp(`(?:\{(?:"(?:\\.|[^"\\])*"|[^"}])*\}|[^, ])+`)

// changesView is the template data for the ranked changes.
type changesView struct {
	layoutView
	Names, Last, TZ string // the URL parameters
	Windows         []pageLink

	StaleNotice string
	Problem     string // error shown instead of the changes

	Summary     string
	Disruptions []disruptionRow
	Rows        []changeRow
	Falls       []changeRow // the ordinary ones, which share a line
	MoreFalls   int
	More        *pageLink // leads to the omitted changes; its Link is empty if this page cannot list more
	Warnings    []string
}

type changeRow struct {
	pageLink      // the metric's graph around the change
	ExplainLink   string
	Change, When  string
	IsOngoing     bool // the values have risen, and not returned
	Median, P99   struct{ Before, After string }
	Mover         string // the label or node that moved most; may be empty
	Trend         template.HTML
	TrendQuantile string
}

// disruptionRow describes a service that has stopped or is failing.
type disruptionRow struct {
	pageLink              // the graph of its requests
	State, When           string
	IsOngoing             bool
	Figure, Before, After string
	Counts, Others        string
	FailedLabels          string
	Effects               []changeRow
	Trend                 template.HTML
}

func changesLink(form url.Values, changes ...string) string {
	return "./changes?" + withParams(form, changes...).Encode()
}

// changesPage lists the disruptions, and ranks the metric names and services whose distribution has changed. It examines
// every name, which can take seconds, so the script adds its list to the first page only after that has loaded.
func (ui *UI) changesPage(ctx context.Context, form url.Values) (*renderedPage, error) {
	if form.Get("last") == "" {
		form.Set("last", defaultWindow)
	}

	v := &changesView{layoutView: ui.newLayout("Changes"), Names: form.Get("names"), Last: form.Get("last"), TZ: form.Get("tz")}
	for _, w := range changesWindows {
		v.Windows = append(v.Windows, pageLink{w.text, changesLink(form, "last", w.last), w.last == v.Last})
	}

	// The wait for a leader costs the member nothing, so it does not count as time of the search.
	var took time.Duration
	zone, err := ui.catchUpForChanges(ctx, v, form)
	if err == nil {
		began := time.Now()
		err = ui.fillChanges(ctx, v, form, zone)
		took = time.Since(began)
	}
	v.Notices = ui.Reader.Notices()
	if isDenial(err) {
		return nil, err
	}

	// An outage can end at any moment, and the page must not report it for long after that.
	least := minChangesRefresh
	if v.StaleNotice != "" || v.Notices.MissingClusters != nil || err != nil && isTemporary(ui.Errors.Map(err)) {
		least = refreshSeconds * time.Second
	}
	v.Refresh = int(max(least, changesRefreshFactor*took).Seconds())

	status := http.StatusOK
	if err != nil {
		err = ui.Errors.Map(err)
		v.Problem = messageOf(err)
		status = api.HTTPStatus(connect.CodeOf(err))

		switch connect.CodeOf(err) {
		case connect.CodeInvalidArgument:
			v.Refresh = 0
		case connect.CodeDeadlineExceeded:
			v.Problem = "The search took too long for a page. Enter a pattern of names, or run dmt changes."
		}
	}

	return renderTemplate(status, "changes.html", v)
}

// parseChangesQuery builds the query from the URL parameters. It is a stale read, as in queryFromForm.
func parseChangesQuery(form url.Values) (window.ChangesQuery, error) {
	q := window.ChangesQuery{Names: namePattern().FindAllString(form.Get("names"), -1), Top: maxPageChanges, Read: window.Stale}

	length, err := window.ParseDuration(form.Get("last"))
	if err != nil {
		return q, window.InField(err, "last")
	}
	q.Span = window.Last(length)

	if text := form.Get("top"); text != "" {
		q.Top, err = strconv.Atoi(text)
		if err != nil || q.Top < 1 || q.Top > maxPageChanges {
			message := fmt.Sprintf("must be a number from 1 to %d", maxPageChanges)
			return q, &window.InputError{Field: "top", Reason: window.ReasonRange, Message: message}
		}
	}
	return q, nil
}

// catchUpForChanges brings the reader up to date, and returns the time zone of the page.
func (ui *UI) catchUpForChanges(ctx context.Context, v *changesView, form url.Values) (*time.Location, error) {
	zone, err := api.LoadZone(v.TZ)
	if err != nil {
		return nil, err
	}
	v.Zone = zone.String()

	stale, err := ui.Reader.CatchUp(ctx, form.Get("read"), zone)
	v.StaleNotice = stale.Notice()
	return zone, err
}

// fillChanges runs the queries of the page.
func (ui *UI) fillChanges(ctx context.Context, v *changesView, form url.Values, zone *time.Location) error {
	q, err := parseChangesQuery(form)
	if err != nil {
		return err
	}

	// The panel of the first page, which sets top, omits the same names as the rest of that page.
	var omitted omittedNames
	if form.Get("top") != "" && len(q.Names) == 0 {
		if _, err := ui.Reader.Names(ctx, storage.Filter{Awaits: omitted.collect}); err != nil {
			return err
		}
		q.Exclude = omitted
	}

	// Folded changes take no row, so the search lists more than there are rows.
	maxRows := q.Top
	q.Top = window.MaxChanges

	now := ui.Reader.Now()
	found, err := query.Changes(ctx, ui.Reader, q, now, query.ChangesOptions{MaxRows: maxRows})
	if err != nil {
		return err
	}
	v.Summary = display.ChangesSummary(found)
	if found.Names == 0 && len(found.Disruptions) == 0 && len(q.Names) > 0 {
		v.Summary = "No name with values in this window matches. A pattern must match the whole name."
	}
	v.Warnings = found.Warnings
	if note := omitted.note(); note != "" {
		v.Warnings = append(v.Warnings, note)
	}

	rows, falls := display.FoldChanges(found)
	cut := max(0, len(rows)-maxRows) + max(0, len(found.Disruptions)-maxRows)
	if more := cut + found.Omitted + found.OmittedDisruptions; more > 0 {
		v.More = &pageLink{Text: strconv.Itoa(more) + " more"}
		if maxRows < maxPageChanges {
			v.More.Link = changesLink(form, "top", "")
		}
	}

	linked := url.Values{"tz": form["tz"], "read": form["read"]}
	if len(found.MissingClusters) > 0 {
		linked.Set("partial", "true")
	}
	describe := func(i int) changeRow { return newChangeRow(found.Changes[i], linked, now.In(zone)) }

	for _, d := range found.Disruptions[:min(len(found.Disruptions), maxRows)] {
		row := newDisruptionRow(d, linked, now.In(zone))
		row.Effects = lists.Map(d.Effects, describe)
		row.Trend = ui.drawDisruption(ctx, d, found, now)
		v.Disruptions = append(v.Disruptions, row)
	}
	for _, i := range rows[:min(len(rows), maxRows)] {
		row := describe(i)
		row.Trend = ui.drawChange(ctx, found.Changes[i], found, now)
		v.Rows = append(v.Rows, row)
	}

	v.Falls = lists.Map(falls[:min(len(falls), maxRows)], describe)
	v.MoreFalls = len(falls) - len(v.Falls)
	return nil
}

// describeTime says when something began, and when it ended if it has.
func describeTime(span window.Span, hasEnded bool, now time.Time) string {
	if hasEnded {
		return formatRecentTime(span.From, now) + " to " + formatRecentTime(span.To, now) + ", ended"
	}
	return "since " + formatRecentTime(span.From, now)
}

// newDisruptionRow describes a disruption in the time zone of now. Its link keeps the parameters in form.
func newDisruptionRow(d window.Disruption, form url.Values, now time.Time) disruptionRow {
	row := disruptionRow{
		State:        display.DisruptionState(d),
		When:         describeTime(d.After.Span, d.HasEnded, now),
		IsOngoing:    !d.HasEnded,
		FailedLabels: display.Labels(d.FailedLabels),
		Others:       display.OtherNames(d),
	}
	row.Figure, row.Before, row.After = display.DisruptionFigures(d)
	row.Counts = display.DisruptionCounts(window.Disruption{Kind: d.Kind, Before: d.Before, After: d.After}) // the labels need more room

	by := strings.Join(lists.Map(d.FailedLabels, func(l window.Label) string { return l.Name }), ",")
	row.Text = match.Plain(d.Metric)
	end := min(now.Unix(), d.After.Span.To+d.Before.Span.Seconds())
	row.Link = metricLink(form,
		"metric", string(d.Metric),
		graphParam, "rate",
		"by", by,
		"from", formatURLTime(d.Before.Span.From),
		"to", formatURLTime(end),
	)
	return row
}

// drawDisruption returns a sparkline of the requests, or of those with the labels of the failures. It is empty after an
// error, because the row is useful without it.
func (ui *UI) drawDisruption(ctx context.Context, d window.Disruption, found window.Changes, now time.Time) template.HTML {
	selector := d.Metric
	if sel, err := window.ParseSelector(string(selector)); err == nil && len(d.FailedLabels) > 0 {
		selector = window.Metric(selectorWith(sel.Name(), sel.Conditions(), d.FailedLabels...))
	}
	tiers, err := ui.Reader.Tiers()
	if err != nil {
		return ""
	}

	span := window.Span{From: min(found.Span.From, d.Before.Span.From), To: found.Span.To}
	step := plot.Step(span, tiers.Base(), min(maxLineSteps, plot.Steps(span, minRateStepSeconds)))

	a, err := ui.Reader.Query(ctx, window.Query{Metric: selector, Span: span, Step: step.Duration(), Read: window.Stale}, now)
	if err != nil {
		return ""
	}
	s := plot.Sparkline{Span: a.Span, Points: plot.RatePoints(a, step, now.Unix()), Marked: d.After.Span}
	return template.HTML(s.SVG()) // safe: it has only numbers
}

// newChangeRow describes a change in the time zone of now. Its links keep the parameters in form.
func newChangeRow(c window.MetricChange, form url.Values, now time.Time) changeRow {
	before, after := c.Before.Span, c.After.Span
	unit := plot.UnitOf(c.Name, c.Unit)
	row := changeRow{
		Change:        display.MetricChange(c, unit.IsTime()),
		When:          describeTime(after, c.HasEnded, now),
		IsOngoing:     c.Change == window.Slower && !c.HasEnded,
		TrendQuantile: display.QuantileName(c.Q),
	}
	if conditions, change := display.MovedMost(c, unit.IsTime()); conditions != "" {
		row.Mover = conditions + " (" + change + ")"
	}

	row.Median.Before = unit.Format(display.Brief(c.Before.Median))
	row.Median.After = unit.Format(display.Brief(c.After.Median))
	row.P99.Before = unit.Format(display.Brief(c.Before.P99))
	row.P99.After = unit.Format(display.Brief(c.After.P99))

	form = withParams(form, "metric", string(c.Metric), graphParam, display.QuantileName(c.Q))
	row.Text = match.Plain(c.Metric)
	row.Link = metricLink(form, "from", formatURLTime(before.From), "at", formatURLTime(after.From)+"/"+formatURLTime(after.To))

	row.ExplainLink = explainLink(form,
		"from", formatURLTime(after.From),
		"to", formatURLTime(after.To),
		"base_from", formatURLTime(before.From),
		"base_to", formatURLTime(before.To),
		"quantile", fmt.Sprint(c.Q),
	)
	return row
}

// drawChange returns a sparkline of the quantile that has changed. It is empty after an error, because
// the row is useful without it.
func (ui *UI) drawChange(ctx context.Context, c window.MetricChange, found window.Changes, now time.Time) template.HTML {
	span := window.Span{From: min(found.Span.From, c.Before.Span.From), To: found.Span.To}
	q := window.Query{Metric: c.Metric, Span: span, Step: found.Step, Quantiles: []float64{c.Q}, Read: window.Stale}
	a, err := ui.Reader.Query(ctx, q, now)
	if err != nil {
		return ""
	}

	s := plot.Sparkline{Span: a.Span, Points: plot.QuantilePoints(a, c.Q), Marked: c.After.Span}
	return template.HTML(s.SVG()) // safe: it has only numbers
}

// formatRecentTime formats a time in the zone of now. It omits today's date, and zero seconds.
func formatRecentTime(unix int64, now time.Time) string {
	t := time.Unix(unix, 0).In(now.Location())

	layout := "15:04"
	if t.Second() != 0 {
		layout = time.TimeOnly
	}
	if t.Format(time.DateOnly) != now.Format(time.DateOnly) {
		layout = "Jan 2 " + layout
	}
	return t.Format(layout)
}
