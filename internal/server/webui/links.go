package webui

import (
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/window"
)

// pageLink is a hyperlink. Chosen marks the link to the current page.
type pageLink struct {
	Text, Link string
	Chosen     bool
}

// allTime is the value of the URL parameter "last" for an unbounded window.
const allTime = "all"

// presetWindows lists the windows that the page offers, each with its value of the URL parameter
// "last".
var presetWindows = []struct{ last, text string }{
	{"15m", "15 minutes"}, {"1h", "hour"}, {"6h", "6 hours"}, {"1d", "day"}, {"7d", "7 days"}, {"30d", "30 days"}, {allTime, "all time"},
}

// presetPeriods lists the calendar periods that the page offers.
var presetPeriods = []string{"this-week", "last-week", "this-month", "last-month"}

// defaultWindow is the value of the URL parameter "last" if the URL specifies no window.
const defaultWindow = "1h"

// withParams returns a copy of form with changes, given as pairs of name and value.
// An empty value removes the parameter.
func withParams(form url.Values, changes ...string) url.Values {
	other := make(url.Values, len(form))
	for name, values := range form {
		if slices.ContainsFunc(values, func(value string) bool { return value != "" }) {
			other[name] = values
		}
	}
	for i := 0; i < len(changes); i += 2 {
		other.Del(changes[i])
		if changes[i+1] != "" {
			other.Set(changes[i], changes[i+1])
		}
	}
	return other
}

// metricLink returns the URL of the metric page with the parameters in form, modified by changes as
// in withParams.
func metricLink(form url.Values, changes ...string) string {
	return "./metric?" + withParams(form, changes...).Encode()
}

// withoutWindow returns a copy of form without the parameters that choose the window.
func withoutWindow(form url.Values) url.Values {
	return withParams(form, "last", "", "period", "", "from", "", "to", "")
}

// windowLinks returns the links to the preset windows and periods.
func windowLinks(form url.Values) []pageLink {
	var links []pageLink
	others := withParams(withoutWindow(form), markParam, "")
	for _, w := range presetWindows {
		links = append(links, pageLink{w.text, metricLink(others, "last", w.last), w.last == form.Get("last")})
	}
	for _, period := range presetPeriods {
		links = append(links, pageLink{strings.ReplaceAll(period, "-", " "), metricLink(others, "period", period), period == form.Get("period")})
	}
	return links
}

// describeWindow returns the text of the chosen link, or else given, which is empty for a window with "from" or "to".
func describeWindow(links []pageLink, given string) string {
	for _, l := range links {
		if l.Chosen {
			return l.Text
		}
	}
	return given
}

// panAndZoomLinks returns the links Earlier, Later, Zoom in and Zoom out for a window. If the user
// has marked a part of the window, Zoom in centres on that part, and only the zooms keep the mark.
// No link leads to a window that ends in the future.
func panAndZoomLinks(form url.Values, span, marked window.Span, now int64) []pageLink {
	length := span.Seconds()
	middle := span.From + length/2
	if !marked.Empty() {
		middle = marked.From + marked.Seconds()/2
	}
	var links []pageLink
	add := func(text string, form url.Values, from, to int64) {
		if late := to - now; late > 0 {
			from, to = from-late, now
		}
		if from >= window.MinTime && to-from > 0 && (from != span.From || to != span.To) {
			links = append(links, pageLink{Text: text, Link: metricLink(withoutWindow(form), "from", formatURLTime(from), "to", formatURLTime(to))})
		}
	}
	pan := func(text string, from, to, neighbour int64) {
		unmarked := withParams(form, markParam, "")
		if period := periodAt(form, neighbour); period != "" {
			links = append(links, pageLink{Text: text, Link: metricLink(unmarked, "period", period)})
		} else {
			add(text, unmarked, from, to)
		}
	}

	pan("Earlier", span.From-length, span.From, span.From-1)
	if span.To < now {
		pan("Later", span.To, span.To+length, span.To)
	}
	add("Zoom in", form, middle-length/4, middle+length/4)
	add("Zoom out", form, span.From-length/2, span.To+length/2)
	return links
}

// periodAt returns the period of the page's kind that contains a time, or "" if the page shows no period.
func periodAt(form url.Values, unix int64) string {
	unit := window.CalendarPeriod(form.Get("period")).Unit()
	request := &dmtv1.QueryRequest{Metric: form.Get("metric"), Period: "this-" + unit.String(), Tz: form.Get("tz")}
	if unit == window.Daily {
		request.Period = "today"
	}
	q, _ := api.QueryFromProto(request, time.Unix(unix, 0)) // the zero Query without a unit
	return string(q.Period)
}

// formatURLTime formats a time for a URL.
func formatURLTime(unix int64) string { return time.Unix(unix, 0).UTC().Format("2006-01-02T15:04:05Z") }

// reformatTimeInZone reformats an absolute time in zone. It includes the UTC offset, so that the
// text denotes the same instant if the user changes the zone. Relative and local times are returned
// unchanged.
func reformatTimeInZone(text string, now time.Time, zone *time.Location) string {
	t, form, err := timetext.Read(text, now, zone)
	if err != nil || form != timetext.Zoned && form != timetext.Unix {
		return text
	}
	return t.In(zone).Format("2006-01-02 15:04:05Z07:00")
}

// dataOutsideWindowView is the template data that links to the metric's data when the selected
// window is empty.
type dataOutsideWindowView struct {
	From, To       string
	IsOfOtherNodes bool // the selected nodes have no data, so the links lead to all nodes
	Links          []pageLink
}

// findDataOutsideWindow looks for data of the metric at any time, first for the selected nodes and
// then for all nodes. It returns nil if the metric has no data.
func (ui *UI) findDataOutsideWindow(ctx context.Context, form url.Values, zone *time.Location) *dataOutsideWindowView {
	allTimeForm := url.Values{"metric": form["metric"], "node": form["node"]}
	res, err := ui.runQuery(ctx, queryFromForm(allTimeForm))
	isOfOtherNodes := err != nil || len(res.Results) == 0
	if isOfOtherNodes {
		if form.Get("node") == "" {
			return nil
		}
		delete(allTimeForm, "node")
		if res, err = ui.runQuery(ctx, queryFromForm(allTimeForm)); err != nil || len(res.Results) == 0 {
			return nil
		}
		form = withParams(form, "node", "")
	}
	span := res.Span
	from := max(span.From, span.To-int64(time.Hour/time.Second))
	return &dataOutsideWindowView{formatPageTime(span.From, zone), formatPageTime(span.To, zone), isOfOtherNodes, []pageLink{
		{Text: "Show the latest data", Link: metricLink(withoutWindow(form), markParam, "", "from", formatURLTime(from), "to", formatURLTime(span.To))},
		{Text: "Show all data", Link: metricLink(withoutWindow(form), "last", allTime, markParam, "")},
	}}
}
