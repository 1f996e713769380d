package webui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// overview is the template data of the start page.
type overview struct {
	layout
	Alarms  []string // with details
	Search  string
	Sort    string
	Problem string     // error in the search
	Names   []pageLink // links for names with several label sets
	Columns []column
	Metrics []metricLine
	Left    int // metrics that are not listed
	Members []memberLine
	CanLose int // voter failures tolerated; -1 if unknown
}

type metricLine struct{ Name, Link, Count, Nodes, First, Last string }

type memberLine struct {
	ID, Address, Role, Applied, FreeDisk, Skew string
	Bad                                        bool
}

// overviewPage lists metrics and members. It works without a leader, when operators
// need it most.
func (ui *UI) overviewPage(ctx context.Context, form url.Values) (*page, error) {
	began := time.Now()
	status := ui.Status(ctx)
	metrics, names, err := ui.findMetrics(ctx, form.Get("q"), form.Get("sort"))
	var input *window.InputError
	if err != nil && !errors.As(err, &input) && connect.CodeOf(err) != connect.CodeInvalidArgument {
		return nil, err
	}
	data := overview{layout: ui.newLayout("Distributed Median Tracker"), Alarms: alarmLines(status)}
	data.Search, data.Sort = form.Get("q"), form.Get("sort")
	if err != nil {
		data.Problem = messageOf(err)
	}
	data.Columns = sortTable(metrics, metricColumns, data.Sort, func(by string) string { return "./?" + withParams(form, "sort", by).Encode() })
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if data.Left += names[name]; names[name] > 1 && len(data.Names) < maxPageNames {
			data.Names = append(data.Names, pageLink{Text: name + "{*}", Link: metricLink(nil, "metric", name+"{*}")})
		}
	}
	metrics = metrics[:min(len(metrics), maxPageMetrics)]
	data.Left -= len(metrics)
	for _, m := range metrics {
		name := string(m.Metric.Short())
		data.Metrics = append(data.Metrics, metricLine{
			Name: name, Link: metricLink(nil, "metric", name),
			Count: strconv.FormatUint(m.Count, 10), Nodes: strconv.Itoa(m.Nodes), First: pageTime(m.Span.From, time.UTC), Last: pageTime(m.Span.To, time.UTC),
		})
	}
	for _, m := range status.GetMembers() {
		line := newMemberLine(m)
		if status.GetLeaderId() == "" {
			line.Skew = "-" // only a leader measures skew
		}
		data.Members = append(data.Members, line)
	}
	data.CanLose = -1
	if n := status.FailuresTolerated; n != nil {
		data.CanLose = int(*n)
	}
	data.throttleRefresh(time.Since(began))
	return render("overview.html", data)
}

// alarmLines returns one line for each detail of an alarm, or its name if it has
// none.
func alarmLines(s *dmtv1.StatusResponse) []string {
	var lines []string
	for _, name := range s.GetAlarms() {
		before := len(lines)
		for _, d := range s.GetAlarmDetails() {
			if d.GetAlarm() == name {
				lines = append(lines, name+": "+d.GetText())
			}
		}
		if len(lines) == before {
			lines = append(lines, name)
		}
	}
	return lines
}

func newMemberLine(m *dmtv1.Member) memberLine {
	line := memberLine{
		ID: m.GetId(), Address: m.GetAddress(), Role: "voter", Applied: strconv.FormatUint(m.GetAppliedIndex(), 10),
		FreeDisk: fmt.Sprintf("%.1f GiB", float64(m.GetFreeDiskBytes())/(1<<30)),
		Skew:     (time.Duration(m.GetClockSkewMs()) * time.Millisecond).String(),
	}
	switch {
	case !m.GetReachable():
		line.Role, line.Bad = "not reachable", true
		line.Applied, line.FreeDisk, line.Skew = "-", "-", "-"
	case m.GetLeader():
		line.Role = "leader"
	case !m.GetVoter():
		line.Role = "catching up"
	}
	return line
}

// newMatcher compiles a search. Text with braces is a selector. Otherwise a metric
// must contain every word, ignoring case.
func newMatcher(search string) (func(window.Metric) bool, error) {
	if strings.Contains(search, "{") {
		sel, err := api.SelectorFromProto(strings.TrimSpace(search))
		return sel.Match, err
	}
	words := strings.Fields(strings.ToLower(search))
	if len(words) == 0 {
		return func(window.Metric) bool { return true }, nil
	}
	return func(m window.Metric) bool {
		name := strings.ToLower(strings.ReplaceAll(string(m), window.ResourcePrefix, "")) // faster than Short
		return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(name, w) })
	}, nil
}

// findMetrics lists the matching metrics and counts them by name. In the default
// order it reads only those that fit on the page.
func (ui *UI) findMetrics(ctx context.Context, search, order string) (list []storage.MetricInfo, names map[string]int, err error) {
	match, err := newMatcher(search)
	if err != nil {
		return nil, nil, err
	}
	if order != "" {
		return ui.Reader.SearchMetrics(ctx, match, 0)
	}
	return ui.Reader.SearchMetrics(ctx, match, maxPageMetrics)
}

var metricColumns = []sortable[storage.MetricInfo]{
	{"", "Metric", false, func(a, b storage.MetricInfo) int { return strings.Compare(string(a.Metric), string(b.Metric)) }},
	{"values", "Values", true, func(a, b storage.MetricInfo) int { return cmp.Compare(b.Count, a.Count) }},
	{"nodes", "Nodes", true, func(a, b storage.MetricInfo) int { return cmp.Compare(b.Nodes, a.Nodes) }},
	{"first", "First", false, func(a, b storage.MetricInfo) int { return cmp.Compare(a.Span.From, b.Span.From) }},
	{"last", "Last", false, func(a, b storage.MetricInfo) int { return cmp.Compare(b.Span.To, a.Span.To) }},
}
