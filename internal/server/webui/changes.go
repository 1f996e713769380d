package webui

import (
	"context"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxPageChanges limits the rows of the page of changes. Each costs an explanation, and a query for its sparkline.
	maxPageChanges = query.MaxExplainedChanges

	// The page of changes refreshes after changesRefreshFactor times the time that it took, and at most once in
	// minChangesRefresh. Smaller values show a change sooner, and let each open tab use more of the member.
	changesRefreshFactor = 20
	minChangesRefresh    = time.Minute
)

// changesWindows are the first of presetWindows, in which changes are commonly searched.
var changesWindows = presetWindows[:5]

// namePattern matches an element of a list of names. Commas and spaces separate them, except within braces.
var namePattern = regexp.MustCompile(`(?:\{(?:"(?:\\.|[^"\\])*"|[^"}])*\}|[^, ])+`)

// changesView is the template data for the ranked changes.
type changesView struct {
	layoutView
	Names, Last, TZ string // the URL parameters
	Windows         []pageLink

	StaleNotice string
	Problem     string // error shown instead of the changes

	Summary  string
	Rows     []changeRow
	More     *pageLink // leads to the omitted changes; its Link is empty if this page cannot list more
	Warnings []string
}

type changeRow struct {
	pageLink     // the metric's graph around the change
	ExplainLink  string
	Change, When string
	IsOngoing    bool // the values have risen, and not returned
	Median, P99  struct{ Before, After string }
	Mover        string // the label or node that moved most; may be empty
	Trend        template.HTML
	TrendTitle   string
}

func changesLink(form url.Values, changes ...string) string {
	return "./changes?" + withParams(form, changes...).Encode()
}

// changesPage ranks the metric names and services whose distribution has changed. It examines every name, which can
// take seconds, so the script adds its list to the first page only after that has loaded.
func (ui *UI) changesPage(ctx context.Context, form url.Values) (*renderedPage, error) {
	began := time.Now()
	if form.Get("last") == "" {
		form.Set("last", defaultWindow)
	}

	v := &changesView{layoutView: ui.newLayout("Changes"), Names: form.Get("names"), Last: form.Get("last"), TZ: form.Get("tz")}
	for _, w := range changesWindows {
		v.Windows = append(v.Windows, pageLink{w.text, changesLink(form, "last", w.last), w.last == v.Last})
	}

	err := ui.fillChanges(ctx, v, form)
	v.Notices = ui.Reader.Notices()
	v.Refresh = int(max(minChangesRefresh, changesRefreshFactor*time.Since(began)).Seconds())

	status := http.StatusOK
	if err != nil {
		err = ui.Errors.Map(err)
		v.Problem = messageOf(err)
		status = api.HTTPStatus(connect.CodeOf(err))

		switch connect.CodeOf(err) {
		case connect.CodeUnauthenticated:
			return nil, err
		case connect.CodeInvalidArgument:
			v.Refresh = 0
		case connect.CodeDeadlineExceeded:
			v.Problem = "The search took too long for a page. Enter a pattern of names, or run dmt changes."
		}
	}

	p, err := renderTemplate("changes.html", v)
	if err == nil {
		p.status = status
	}
	return p, err
}

// parseChangesQuery builds the query from the URL parameters. It is a stale read, as in queryFromForm.
func parseChangesQuery(form url.Values) (window.ChangesQuery, error) {
	q := window.ChangesQuery{Names: namePattern.FindAllString(form.Get("names"), -1), Top: maxPageChanges, Read: window.Stale}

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

// fillChanges runs the queries of the page.
func (ui *UI) fillChanges(ctx context.Context, v *changesView, form url.Values) error {
	zone, err := api.LoadZone(v.TZ)
	if err != nil {
		return err
	}
	v.Zone = zone.String()

	if v.StaleNotice, err = ui.Reader.CatchUp(ctx, form.Get("read"), zone); err != nil {
		return err
	}
	q, err := parseChangesQuery(form)
	if err != nil {
		return err
	}

	// The panel of the first page, which sets top, omits the same names as the rest of that page.
	var omitted omittedNames
	if form.Get("top") != "" && len(q.Names) == 0 {
		if _, err := ui.Reader.Names(omitted.collect(ctx), storage.Filter{}); err != nil {
			return err
		}
		q.Exclude = omitted
	}

	now := ui.Reader.Now()
	found, err := query.Changes(ctx, ui.Reader, q, now)
	if err != nil {
		return err
	}
	v.Summary = display.ChangesSummary(found)
	if found.Names == 0 && len(q.Names) > 0 {
		v.Summary = "No name with values in this window matches. A pattern must match the whole name."
	}
	v.Warnings = found.Warnings
	if note := omitted.note(); note != "" {
		v.Warnings = append(v.Warnings, note)
	}

	if found.Omitted > 0 {
		v.More = &pageLink{Text: strconv.Itoa(found.Omitted) + " more"}
		if q.Top < maxPageChanges {
			v.More.Link = changesLink(form, "top", "")
		}
	}

	linked := url.Values{"tz": form["tz"], "read": form["read"]}
	if len(found.MissingClusters) > 0 {
		linked.Set("partial", "true")
	}
	for _, c := range found.Changes {
		row := newChangeRow(c, linked, now.In(zone))
		row.Trend = ui.drawChange(ctx, c, found, now)
		v.Rows = append(v.Rows, row)
	}
	return nil
}

// newChangeRow describes a change in the time zone of now. Its links keep the parameters in form.
func newChangeRow(c window.MetricChange, form url.Values, now time.Time) changeRow {
	before, after := c.Before.Span, c.After.Span
	unit := plot.UnitOf(c.Name, c.Unit)
	row := changeRow{
		Change:     display.MetricChange(c, unit.IsTime()),
		When:       "since " + formatRecentTime(after.From, now),
		IsOngoing:  c.Change == window.Slower && !c.HasEnded,
		TrendTitle: "The " + display.QuantileName(c.Q) + " over time",
	}
	if c.HasEnded {
		row.When = formatRecentTime(after.From, now) + " to " + formatRecentTime(after.To, now) + ", ended"
	}
	if conditions, change := display.MovedMost(c, unit.IsTime()); conditions != "" {
		row.Mover = conditions + " (" + change + ")"
	}

	row.Median.Before = unit.Format(display.Brief(c.Before.Median))
	row.Median.After = unit.Format(display.Brief(c.After.Median))
	row.P99.Before = unit.Format(display.Brief(c.Before.P99))
	row.P99.After = unit.Format(display.Brief(c.After.P99))

	form = withParams(form, "metric", string(c.Metric), graphParam, display.QuantileName(c.Q))
	row.Text = display.ChangedSelector(c.Metric)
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
