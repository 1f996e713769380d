package webui

import (
	"context"
	"net/url"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/window"
)

// pageLink is a hyperlink. Chosen marks the link to the current page.
type pageLink struct {
	Text, Link string
	Chosen     bool
}

// allTime is the value of "last" for an unbounded window.
const allTime = "all"

// pageWindows are the preset windows, by the parameter "last".
var pageWindows = []struct{ last, text string }{
	{"15m", "15 minutes"}, {"1h", "hour"}, {"6h", "6 hours"}, {"1d", "day"}, {"7d", "7 days"}, {"30d", "30 days"}, {allTime, "all time"},
}

// defaultWindow applies if the URL has no window.
const defaultWindow = "1h"

// withParams returns a copy of form with changes, given as pairs of name and value.
// An empty value removes the parameter.
func withParams(form url.Values, changes ...string) url.Values {
	other := make(url.Values, len(form))
	for name, values := range form {
		if len(values) > 0 && values[0] != "" {
			other[name] = values
		}
	}
	for i := 0; i < len(changes); i += 2 {
		if other.Del(changes[i]); changes[i+1] != "" {
			other.Set(changes[i], changes[i+1])
		}
	}
	return other
}

// metricLink returns the URL of the metric page for form with changes.
func metricLink(form url.Values, changes ...string) string {
	return "./metric?" + withParams(form, changes...).Encode()
}

// windowLinks returns the links to the preset windows.
func windowLinks(form url.Values) []pageLink {
	var links []pageLink
	for _, w := range pageWindows {
		links = append(links, pageLink{w.text, metricLink(form, "last", w.last, "from", "", "to", "", "at", ""), w.last == form.Get("last")})
	}
	return links
}

// moveLinks returns the links that pan and zoom span. Zooming in centers on the
// marked span, if any. No window ends in the future.
func moveLinks(form url.Values, span, marked window.Span, now int64) []pageLink {
	length := span.Seconds()
	middle := span.From + length/2
	if !marked.Empty() {
		middle = marked.From + marked.Seconds()/2
	}
	var links []pageLink
	add := func(text string, from, to int64) {
		if late := to - now; late > 0 {
			from, to = from-late, now
		}
		if from >= window.MinTime && to-from > 0 && (from != span.From || to != span.To) {
			links = append(links, pageLink{Text: text, Link: metricLink(form, "last", "", "from", urlTime(from), "to", urlTime(to))})
		}
	}
	add("Earlier", span.From-length, span.From)
	if span.To < now {
		add("Later", span.To, span.To+length)
	}
	add("Zoom in", middle-length/4, middle+length/4)
	add("Zoom out", span.From-length/2, span.To+length/2)
	return links
}

// urlTime formats a time for a URL.
func urlTime(unix int64) string { return time.Unix(unix, 0).UTC().Format("2006-01-02T15:04:05Z") }

// zonedTime reformats an absolute time in zone. It includes the offset, so that the
// instant survives a change of zone. Relative and local times stay unchanged.
func zonedTime(text string, now time.Time, zone *time.Location) string {
	t, form, err := window.ReadTime(text, now, zone)
	if err != nil || form != window.TimeZoned && form != window.TimeUnix {
		return text
	}
	return t.In(zone).Format("2006-01-02 15:04:05Z07:00")
}

// markedSpan parses the parameter "at", written from/to, which restricts the tables
// to a part of the window. The span is empty without it.
func markedSpan(form url.Values, now time.Time) (window.Span, error) {
	text := form.Get("at")
	if text == "" {
		return window.Span{}, nil
	}
	from, to, _ := strings.Cut(text, "/")
	marked := url.Values{"metric": form["metric"], "from": {from}, "to": {to}}
	q, err := api.QueryFromProto(queryOf(marked), now)
	if err != nil {
		return window.Span{}, err
	}
	return q.Span.At(now)
}

// foundView points to existing data when the window is empty.
type foundView struct {
	From, To string
	Links    []pageLink
}

// findData looks for data of the metric at any time, and then of any node. It
// returns nil if there is none.
func (ui *UI) findData(ctx context.Context, form url.Values, zone *time.Location) *foundView {
	ever := url.Values{"metric": form["metric"], "node": form["node"]}
	res, err := ui.query(ctx, queryOf(ever))
	if err != nil || len(res.Results) == 0 {
		if form.Get("node") == "" {
			return nil
		}
		delete(ever, "node")
		if res, err = ui.query(ctx, queryOf(ever)); err != nil || len(res.Results) == 0 {
			return nil
		}
		form = url.Values{"metric": form["metric"], "tz": form["tz"]}
	}
	span := res.Span
	from := max(span.From, span.To-int64(time.Hour/time.Second))
	return &foundView{pageTime(span.From, zone), pageTime(span.To, zone), []pageLink{
		{Text: "Show the newest of it", Link: metricLink(form, "last", "", "at", "", "from", urlTime(from), "to", urlTime(span.To))},
		{Text: "Show all of it", Link: metricLink(form, "last", allTime, "at", "", "from", "", "to", "")},
	}}
}
