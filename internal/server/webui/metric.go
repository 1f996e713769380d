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
	"github.com/distributed-median-tracker/dmt/internal/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

// metricView is the page of one metric, or of those that a selector selects.
type metricView struct {
	layout
	Alarms            []string // their names; the first page says more
	Metric, Nodes, TZ string
	Last, Begin, End  string    // of the window, as the address has them but in the zone of the page
	Whole             *pageLink // to all metrics of the name, where the page is about some
	P99               string
	Tail              pageLink // to the same picture with p99 or without
	zone              *time.Location
	Windows, Moves    []pageLink

	Behind  string     // how old what follows is, where that is not the present
	Problem string     // in place of what follows
	Found   *foundView // where there is data instead

	Count, NodeCount, From, To, Min, Max string
	Marked                               *pageLink // back to the whole window, where a part of it is marked
	Estimates                            []estimateLine
	Missing                              *missingView // nil where nobody is expected
	Compared                             *nodesView
	Picture, SmallPicture                template.HTML
	Heat, SmallHeat                      template.HTML // empty where there is no histogram
	By                                   string        // labels, as the address has them
	Labels                               []pageLink
	Groups                               *groupsView
	UTCUntil                             string // days of the picture are those of UTC up to then, if not empty
	PictureLink                          string
}

type estimateLine struct{ Name, Value, Lower, Upper string }

// smallWidth and smallHeight are those of the picture for phones, whose labels would be
// too small to read if they shrank with it.
const smallWidth, smallHeight = 420, 320

// compareAll is the field of a page's address that asks to compare nodes however many
// there are.
const compareAll = "compare"

// metricPage shows one metric over a window.
func (ui *UI) metricPage(ctx context.Context, form url.Values) (*page, error) {
	switch {
	case form.Get("from") != "" || form.Get("to") != "":
		form.Del("last")
	case form.Get("last") == "":
		form.Set("last", defaultWindow)
	}
	v := &metricView{
		layout: ui.newLayout(form.Get("metric")), Metric: form.Get("metric"), Nodes: form.Get("node"), TZ: form.Get("tz"),
		Last: form.Get("last"), Begin: form.Get("from"), End: form.Get("to"), P99: form.Get("p99"), By: form.Get("by"),
	}
	form.Del("step")
	compare := form.Has(compareAll)
	form.Del(compareAll)
	v.Windows = windowLinks(form)
	if name, _, some := strings.Cut(v.Metric, "{"); some && v.Metric != name+"{*}" {
		v.Whole = &pageLink{Text: name + "{*}", Link: metricLink(form, "metric", name+"{*}")}
	}
	if v.P99 == "" {
		v.Tail = pageLink{Text: "Show p99", Link: metricLink(form, "p99", "on")}
		v.PictureLink = "/plot.svg?" + withParams(form, "p99", "off").Encode()
	} else {
		v.Tail = pageLink{Text: "Hide p99", Link: metricLink(form, "p99", "")}
		v.PictureLink = "/plot.svg?" + withParams(form, "p99", "").Encode()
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
	health := ui.Status(ctx) // after an election that the page has waited for
	v.Alarms = health.GetAlarms()
	p, err := render("metric.html", v)
	if err == nil {
		p.status = status
	}
	return p, err
}

// fillMetric answers what the page shows: the picture over the window, and the figures
// over the part of it that is marked, if one is.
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
	series, utcUntil, err := ui.series(ctx, queryOf(form))
	if err != nil {
		return err
	}
	if span.IsAll() {
		v.Moves = moveLinks(form, series.Span, marked, now.Unix())
	}
	if utcUntil != 0 {
		v.UTCUntil = pageTime(utcUntil, v.zone)
	}
	options := plot.SVGOptions{Zone: v.zone, Steps: true, Marked: marked, NoTail: v.P99 == "", Labels: len("1,000,000")}
	v.Picture = template.HTML(series.SVG(options)) // our own renderer, which escapes
	small := options
	small.Width, small.Height, small.ID = smallWidth, smallHeight, "small"
	v.SmallPicture = template.HTML(series.SVG(small))
	if heat, err := ui.heatmap(ctx, form); err == nil { // else the rest is of use without it
		options.Height, options.ID, small.ID = smallHeight, "heat", "small-heat"
		v.Heat, v.SmallHeat = template.HTML(heat.SVG(options)), template.HTML(heat.SVG(small))
	}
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

// fillSummary answers what is said of a part of the window as a whole, and who is in it.
// Links are those of the form.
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
	for _, e := range r.Estimates {
		name := "median"
		if e.Q != 0.5 {
			name = "p" + strconv.FormatFloat(e.Q*100, 'g', 4, 64)
		}
		v.Estimates = append(v.Estimates, estimateLine{name, e.Value.Within(e.Lower, e.Upper), e.Lower.Rounded(-1), e.Upper.Rounded(1)})
	}
	v.Missing = newMissingView(res.Completeness, v.zone)
	v.Labels = ui.labelsOf(ctx, form)
	if v.Groups, err = ui.groups(ctx, form, part); err != nil {
		return err
	}
	if r.Nodes > maxAutoCompareNodes {
		if !compare {
			v.Compared = &nodesView{Link: "/metric?" + compareAll + "&" + form.Encode()}
			return nil
		}
		v.Refresh = 0 // once is enough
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
