package webui

import (
	"context"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/internal/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

// metricView is the template data for a metric or selector.
type metricView struct {
	layout
	Alarms            []string // names only; the overview has the details
	Metric, Nodes, TZ string
	Last, Begin, End  string    // the window from the URL, in the page's zone
	Whole             *pageLink // widens a selector to all metrics of its name
	P99               string
	Tail              pageLink // toggles p99 in the plot
	zone              *time.Location
	Windows, Moves    []pageLink
	Filters           []filterView
	find              formField // label whose menu is searched, and the text

	Behind    string             // notice that the data may be stale
	Units     *pageLink          // set if the values have different units: lists them, and groups by unit
	Unmatched []window.NodeMatch // names and patterns that match no node
	Problem   string             // error shown instead of the data
	Found     *foundView         // set if only the window is empty

	Count, NodeCount, From, To, Min, Max string
	Bounds                               bool      // Min and Max are words, since they are not both exact
	Wide                                 string    // explains wide intervals
	Marked                               *pageLink // clears the marked span, if there is one
	Estimates                            []estimateLine
	Missing                              *missingView // nil if no nodes are expected
	Compared                             *nodesView
	Picture                              template.HTML
	Heat                                 template.HTML // empty without a histogram
	Step                                 string        // width of the graphs' steps
	Unit                                 plot.Unit
	By                                   string // group-by labels from the URL
	Labels                               []pageLink
	Groups                               *groupsView
	UTCUntil                             string // if set, the plot uses UTC days up to this time
	PictureLink                          string
}

type estimateLine struct{ Name, Value, Lower, Upper string }

// mediansHeight and heatHeight are in pixels. Both graphs fit on a desktop screen, and a row
// of the heat map is at least three pixels high.
const mediansHeight, heatHeight = 250, 440

// compareAll is the URL parameter that compares nodes beyond maxAutoCompareNodes.
const compareAll = "compare"

// titleOf returns a selector as people read it: see window.Metric.Short.
func titleOf(selector string) string {
	if m, err := window.ParseMetric(selector); err == nil && m.Short() != m {
		return string(m.Short())
	}
	return selector
}

// metricPage shows one metric over a window.
func (ui *UI) metricPage(ctx context.Context, form url.Values) (*page, error) {
	switch {
	case form.Get("from") != "" || form.Get("to") != "":
		form.Del("last")
	case form.Get("last") == "":
		form.Set("last", defaultWindow)
	}
	v := &metricView{
		layout: ui.newLayout(titleOf(form.Get("metric"))), Metric: form.Get("metric"), Nodes: form.Get("node"), TZ: form.Get("tz"),
		Last: form.Get("last"), Begin: form.Get("from"), End: form.Get("to"), P99: form.Get("p99"), By: form.Get("by"),
	}
	form.Del("step")
	compare := form.Has(compareAll)
	form.Del(compareAll)
	v.find = formField{form.Get(findLabel), form.Get(findText)}
	form.Del(findLabel)
	form.Del(findText)
	v.Windows = windowLinks(form)
	if name, _, some := strings.Cut(v.Metric, "{"); some && v.Metric != name+"{*}" {
		v.Whole = &pageLink{Text: name + "{*}", Link: metricLink(form, "metric", name+"{*}")}
	}
	if v.P99 == "" {
		v.Tail = pageLink{Text: "Show p99", Link: metricLink(form, "p99", "on")}
		v.PictureLink = "./plot.svg?" + withParams(form, "p99", "off").Encode()
	} else {
		v.Tail = pageLink{Text: "Hide p99", Link: metricLink(form, "p99", "")}
		v.PictureLink = "./plot.svg?" + withParams(form, "p99", "").Encode()
	}
	err := ui.fillMetric(ctx, v, form, compare)
	if v.Behind != "" {
		v.PictureLink += "&read=stale"
	}
	status := http.StatusOK
	switch code := connect.CodeOf(ui.Errors.Map(err)); {
	case err == nil:
	case code == connect.CodeNotFound:
		v.Problem = "No data in this window."
		if v.Found = ui.findData(ctx, form, v.zone); v.Found == nil {
			v.Problem = "Nothing was counted here yet."
		}
	case code == connect.CodeInvalidArgument:
		v.Problem, v.Refresh, status = messageOf(ui.Errors.Map(err)), 0, http.StatusBadRequest
	default:
		v.Problem, status = messageOf(ui.Errors.Map(err)), api.HTTPStatus(code)
	}
	health := ui.Status(ctx) // last, because the queries may have waited for an election
	v.Alarms = health.GetAlarms()
	p, err := render("metric.html", v)
	if err == nil {
		p.status = status
	}
	return p, err
}

// fillMetric runs the page's queries: the plots cover the window, and the summary
// covers the marked span, if any.
func (ui *UI) fillMetric(ctx context.Context, v *metricView, form url.Values, compare bool) error {
	var err error
	if v.zone, err = api.LoadZone(v.TZ); err != nil {
		return err
	}
	v.Zone = v.zone.String()
	if v.Behind, err = ui.Reader.CatchUp(ctx, form.Get("read"), v.zone); err != nil {
		return err
	}
	began, now := time.Now(), ui.Reader.Now()
	v.Begin, v.End = zonedTime(v.Begin, now, v.zone), zonedTime(v.End, now, v.zone)
	parsed, err := api.QueryFromProto(queryOf(form), now)
	if err != nil {
		return err
	}
	span, err := parsed.Span.At(now)
	if err != nil {
		return err
	}
	marked, err := markedSpan(form, now)
	if err != nil {
		return err
	}
	if !span.IsAll() {
		v.Moves = moveLinks(form, span, marked, now.Unix())
	}
	if v.Unmatched, err = ui.Reader.Unmatched(ctx, parsed, false); err != nil {
		return err
	}
	v.Filters = ui.filters(ctx, form, span, v.find)
	g, err := ui.queryGraphs(ctx, form, true)
	if err != nil {
		return err
	}
	if span.IsAll() {
		v.Moves = moveLinks(form, g.series.Span, marked, now.Unix())
	}
	v.drawGraphs(g, marked)
	part := queryOf(form)
	if !marked.Empty() {
		v.Marked = &pageLink{Text: "Back to the whole window", Link: metricLink(form, "at", "")}
		part.Last, part.From, part.To = "", urlTime(marked.From), urlTime(marked.To)
	}
	if err := ui.fillSummary(ctx, v, form, part, compare); err != nil {
		return err
	}
	v.throttleRefresh(time.Since(began))
	return nil
}

// drawGraphs renders g with one time axis.
func (v *metricView) drawGraphs(g graphs, marked window.Span) {
	v.Step, v.Unit = g.series.Step.String(), g.series.Unit
	if g.utcUntil != 0 {
		v.UTCUntil = pageTime(g.utcUntil, v.zone)
	}
	o := plot.SVGOptions{Fluid: true, Height: mediansHeight, Zone: v.zone, Steps: true, Marked: marked, NoTail: v.P99 == ""}
	if g.heat != nil {
		o.Labels = max(g.series.Labels(o), g.heat.Labels())
		heat := o
		heat.Height, heat.ID = heatHeight, "heat"
		v.Heat = template.HTML(g.heat.SVG(heat)) // our own renderer, which escapes
	}
	v.Picture = template.HTML(g.series.SVG(o))
}

// fillSummary fills in the quantiles, groups and nodes for part. Links are based on
// form.
func (ui *UI) fillSummary(ctx context.Context, v *metricView, form url.Values, part *dmtv1.QueryRequest, compare bool) error {
	part.Quantiles = []float64{0.5, 0.25, 0.75, 0.9, 0.99}
	res, err := ui.query(ctx, part)
	if err != nil {
		return err
	}
	if len(res.Results) != 1 {
		return connect.NewError(connect.CodeNotFound, fmt.Errorf("%d results", len(res.Results)))
	}
	r := res.Results[0]
	v.Count, v.NodeCount = strconv.FormatUint(r.Count, 10), strconv.Itoa(r.Nodes)
	v.From, v.To, v.Min, v.Max = pageTime(r.Span.From, v.zone), pageTime(r.Span.To, v.zone), r.Min.Rounded(-1), r.Max.Rounded(1)
	if v.Bounds = r.Extremes != nil; v.Bounds {
		v.Min, v.Max = display.Extremes(r.Extremes)
	}
	for _, e := range r.Estimates {
		name := "median"
		if e.Q != 0.5 {
			name = "p" + strconv.FormatFloat(e.Q*100, 'g', 4, 64)
		}
		v.Estimates = append(v.Estimates, estimateLine{name, display.Value(e.Estimate), display.Lower(e.Estimate), display.Upper(e.Estimate)})
	}
	v.Missing = newMissingView(res.Completeness, v.zone)
	if len(res.Units) > 0 {
		v.Units = &pageLink{Text: strings.Join(res.Units, ", "), Link: metricLink(form, "by", "unit")}
	}
	v.Labels = ui.labelsOf(ctx, form)
	if v.Groups, err = ui.groups(ctx, form, part); err != nil {
		return err
	}
	var widths display.Widths
	if widths.Add(r.Resolutions); !widths.Wide() && v.Groups != nil {
		widths = v.Groups.Widths
	}
	v.Wide = widths.Line()
	if r.Nodes > maxAutoCompareNodes {
		if !compare {
			v.Compared = &nodesView{Link: "./metric?" + compareAll + "&" + form.Encode()}
			return nil
		}
		v.Refresh = 0 // too expensive to repeat
		form = withParams(form, compareAll, "on")
	}
	v.Compared, err = ui.compareNodes(ctx, form, part)
	var tooMany *window.InputError
	if errors.As(err, &tooMany) && tooMany.Reason == window.ReasonTooMany {
		v.Compared, err = &nodesView{Problem: tooMany.Message}, nil
	}
	return err
}

func pageTime(unix int64, zone *time.Location) string {
	return time.Unix(unix, 0).In(zone).Format("2006-01-02 15:04:05")
}
