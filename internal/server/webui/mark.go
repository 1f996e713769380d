package webui

import (
	"context"
	"net/url"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// markParam is the URL parameter that marks a part of the graph, in the form FROM/TO.
const markParam = "at"

// mark is the marked part of a graph. The zero value marks nothing.
type mark struct {
	span      window.Span // lies within the graph
	hasValues bool        // the figures then describe span, and otherwise the whole window
}

// markView is the template data for a mark.
type markView struct {
	From, To string
	Clear    string // URL of the page without the mark
}

// parseMarkedSpan parses markParam. It returns an empty span if the parameter is absent.
func parseMarkedSpan(form url.Values, now time.Time, zone *time.Location) (window.Span, error) {
	text := form.Get(markParam)
	if text == "" {
		return window.Span{}, nil
	}

	// Unlike an exception, this span may lack an end.
	from, to, _ := strings.Cut(text, "/")
	if written, err := api.ReadSpan(text, now, zone); err == nil && strings.Contains(text, "/") {
		from, to = formatURLTime(written.Span.From), formatURLTime(written.Span.To)
	}
	span, err := api.ParseSpan("", from, to, now, zone)
	if err == nil {
		span, err = span.At(now)
	}
	return span, window.InField(err, markParam)
}

// placeMark cuts a marked span to the graph of the page with the parameters in form.
func (ui *UI) placeMark(ctx context.Context, form url.Values, marked window.Span, g metricGraphs) (mark, error) {
	m := mark{span: marked.Intersect(g.series.Span), hasValues: true}
	if m.span.Empty() {
		return mark{}, nil
	}

	a, err := ui.runQuery(ctx, m.tableQuery(form))
	m.hasValues = len(a.Results) > 0
	return m, err
}

// tableQuery returns the query of a page's figures.
func (m mark) tableQuery(form url.Values) *dmtv1.QueryRequest {
	q := queryFromForm(form)
	q.Step = ""
	if m.hasValues {
		q.Last, q.Period = "", ""
		q.From, q.To = formatURLTime(m.span.From), formatURLTime(m.span.To)
	}
	return q
}

// setMark names a mark on the page.
func (v *metricView) setMark(form url.Values, m mark) {
	if m.span.Empty() {
		return
	}

	view := &markView{formatPageTime(m.span.From, v.zone), formatPageTime(m.span.To, v.zone), metricLink(form, markParam, "")}
	if m.hasValues {
		v.Marked = view
	} else {
		v.EmptyMark = view
	}
}
