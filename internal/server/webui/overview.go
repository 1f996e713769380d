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

const (
	// maxPageMetrics bounds the rows of the overview.
	maxPageMetrics = 200

	// maxSummedMetrics is the most label sets whose counters the overview reads, unless it
	// has to sort by them. Each costs 3 µs on every refresh and every key of a search.
	maxSummedMetrics = 50_000
)

// overview is the template data of the start page.
type overview struct {
	layout
	Alarms   []string // with details
	Search   string
	Sort     string
	Name     string // if set, the table lists the label sets of this name
	AllNames string // URL of the same search without Name
	Problem  string // error in the search
	Columns  []column
	Metrics  []metricLine
	Left     int  // rows that are not listed
	Unsummed bool // the rows have no counters
	Members  []memberLine
	CanLose  int // voter failures tolerated; -1 if unknown
}

type metricLine struct{ Name, Link, Sets, SetsLink, Count, Nodes, First, Last string }

// metricRow is one label set, or the sum of several of one name. Then Metric is only the
// name, and Nodes is the maximum.
type metricRow struct {
	storage.MetricInfo
	sets int
}

type memberLine struct {
	ID, Address, Role, Applied, FreeDisk, Skew string
	Bad                                        bool
}

// overviewPage lists metrics and members. It works without a leader, when operators
// need it most.
func (ui *UI) overviewPage(ctx context.Context, form url.Values) (*page, error) {
	began := time.Now()
	status := ui.Status(ctx)
	data := overview{layout: ui.newLayout("Distributed Median Tracker"), Alarms: alarmLines(status)}
	data.Search, data.Sort, data.Name = form.Get("q"), form.Get("sort"), form.Get("name")
	data.AllNames = "./?" + withParams(form, "name", "").Encode()
	rows, total, err := ui.findMetrics(ctx, data.Search, data.Name, data.Sort)
	var input *window.InputError
	if err != nil && !errors.As(err, &input) && connect.CodeOf(err) != connect.CodeInvalidArgument {
		return nil, err
	}
	if err != nil {
		data.Problem = messageOf(err)
	}
	data.Columns = sortTable(rows, metricColumns, data.Sort, func(by string) string { return "./?" + withParams(form, "sort", by).Encode() })
	for _, row := range rows[:min(len(rows), maxPageMetrics)] {
		data.Metrics = append(data.Metrics, newMetricLine(row, form))
		data.Unsummed = data.Unsummed || row.Count == 0
	}
	data.Left = total - len(data.Metrics)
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

// findMetrics returns the rows for a search, and their number if only the first are returned.
// There is a row for each name. If a name is given or the search is a selector, there is one
// for each label set.
func (ui *UI) findMetrics(ctx context.Context, search, name, order string) (rows []metricRow, total int, err error) {
	matchSearch, err := newMatcher(search)
	if err != nil {
		return nil, 0, err
	}
	match := func(m window.Metric) bool { return (name == "" || m.Name() == name) && matchSearch(m) }
	byName := name == "" && !strings.Contains(search, "{")
	limit := maxPageMetrics
	if order != "" {
		limit = 0
	}
	list, sets, err := ui.Reader.SearchMetrics(ctx, match, limit)
	for _, n := range sets {
		total += n
	}
	if err == nil && byName && len(list) < total && total <= maxSummedMetrics {
		list, sets, err = ui.Reader.SearchMetrics(ctx, match, 0)
		total = len(list)
	}
	switch {
	case err != nil:
		return nil, 0, err
	case byName && len(list) < total:
		return sumByName(nil, sets), len(sets), nil
	case byName:
		return sumByName(list, sets), len(sets), nil
	}
	for _, m := range list {
		rows = append(rows, metricRow{m, 1})
	}
	return rows, total, nil
}

// sumByName returns a row for each name in sets, which counts its label sets, with the
// counters in list.
func sumByName(list []storage.MetricInfo, sets map[string]int) []metricRow {
	sums := make(map[string]storage.MetricInfo, len(sets))
	for _, m := range list {
		name := m.Metric.Name()
		if sum, ok := sums[name]; ok {
			m.Count, m.Nodes = sum.Count+m.Count, max(sum.Nodes, m.Nodes)
			m.Span = window.Span{From: min(sum.Span.From, m.Span.From), To: max(sum.Span.To, m.Span.To)}
		}
		sums[name] = m
	}
	rows := make([]metricRow, 0, len(sets))
	for _, name := range slices.Sorted(maps.Keys(sets)) {
		row := metricRow{sums[name], sets[name]}
		if row.sets > 1 || row.Count == 0 {
			row.Metric = window.Metric(name)
		}
		rows = append(rows, row)
	}
	return rows
}

func newMetricLine(row metricRow, form url.Values) metricLine {
	name := string(row.Metric.Short())
	line := metricLine{Name: name, Link: metricLink(nil, "metric", name), Sets: strconv.Itoa(row.sets), Count: "-", Nodes: "-", First: "-", Last: "-"}
	if row.sets > 1 || row.Count == 0 {
		line.Link, line.SetsLink = metricLink(nil, "metric", name+"{*}"), "./?"+withParams(form, "name", name).Encode()
	}
	if row.Count > 0 {
		line.Count, line.Nodes = strconv.FormatUint(row.Count, 10), strconv.Itoa(row.Nodes)
		line.First, line.Last = pageTime(row.Span.From, time.UTC), pageTime(row.Span.To, time.UTC)
		if row.sets > 1 {
			line.Nodes = "≥\u00a0" + line.Nodes
		}
	}
	return line
}

var metricColumns = []sortable[metricRow]{
	{"", "Metric", false, func(a, b metricRow) int { return strings.Compare(string(a.Metric), string(b.Metric)) }},
	{"sets", "Label sets", true, func(a, b metricRow) int { return cmp.Compare(b.sets, a.sets) }},
	{"values", "Values", true, func(a, b metricRow) int { return cmp.Compare(b.Count, a.Count) }},
	{"nodes", "Nodes", true, func(a, b metricRow) int { return cmp.Compare(b.Nodes, a.Nodes) }},
	{"first", "First", false, func(a, b metricRow) int { return cmp.Compare(a.Span.From, b.Span.From) }},
	{"last", "Last", false, func(a, b metricRow) int { return cmp.Compare(b.Span.To, a.Span.To) }},
}
