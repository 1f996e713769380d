// Package usageview formats a report of usage for people. The command line and the web UI share it.
package usageview

import (
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
)

// urgentDays is the forecast below which a page highlights it. The shipped alert rule has the same value.
const urgentDays = 7

// Report is a formatted dmtv1.UsageResponse.
type Report struct {
	Limits  []Limit // empty for a token with limits
	Rows    []Row
	Omitted int // number of selected names beyond the limit

	// Disk and Forecast are sentences about the member. They are empty for a token with limits.
	Disk, Forecast string
	IsUrgent       bool
	Notes          []string
}

// Row is a formatted dmtv1.NameUsage.
type Row struct {
	Name, Bytes, DailyGrowth                                    string
	LiveLabelSets, PastLabelSets, LiveSeries, OwnNodes, Streams string
	TopLabel                                                    string // with its number of values
}

// Limit is a formatted dmtv1.LimitUsage.
type Limit struct {
	Name, Used, Maximum, Share string
	IsNear                     bool
	Users                      []User // a pattern comes before the largest of its names
}

// User is a metric name or a pattern of names, with its use of a limit.
type User struct{ Pattern, Used string }

// New formats a response.
func New(res *dmtv1.UsageResponse) Report {
	r := Report{Omitted: int(res.GetNameCount()) - len(res.GetNames())}
	for _, n := range res.GetNames() {
		r.Rows = append(r.Rows, newRow(n))
	}
	if len(r.Rows) > 0 && res.GetNames()[0].DailyGrowthBytes == nil {
		r.Notes = append(r.Notes, fmt.Sprintf("Growth is not known until there are %.0f minutes of data.", usage.MinHistory.Minutes()))
	}

	for _, l := range res.GetLimits() {
		r.Limits = append(r.Limits, newLimit(l))
	}

	m := res.GetMember()
	if m == nil {
		return r
	}
	r.Disk = describeDisk(res.GetId(), m)
	r.Forecast = describeForecast(m)
	r.IsUrgent = m.DaysUntilFull != nil && m.GetDaysUntilFull() < urgentDays

	if n := m.GetPendingRemovals(); n > 0 {
		r.Notes = append(r.Notes, fmt.Sprintf("Label sets with an unfinished delete or quarantine: %d. Their bytes are still included.", n))
	}
	if n := m.GetUnnamedStreams(); n > 0 {
		r.Notes = append(r.Notes, fmt.Sprintf("Streams without a name, such as those of OTLP: %d. The leader learns names from points.", n))
	}
	return r
}

// KeepNearLimits removes the limits that are far from being reached, which would distract from the names of a pattern.
func (r *Report) KeepNearLimits() {
	r.Limits = slices.DeleteFunc(r.Limits, func(l Limit) bool { return !l.IsNear })
}

func newLimit(l *dmtv1.LimitUsage) Limit {
	limit := Limit{Name: "--max-" + l.GetName(), Maximum: "none", Share: "-"}
	format := func(n uint64) string { return fmt.Sprint(n) }
	if l.GetName() == "bytes" {
		limit.Name, limit.Maximum = "disk", "unknown"
		format = func(n uint64) string { return display.Size(int64(n)) }
	}

	limit.Used = format(l.GetUsed())
	if most := l.GetLimit(); most > 0 {
		limit.Maximum = format(most)
		limit.Share = fmt.Sprintf("%d %%", 100*l.GetUsed()/most)
		limit.IsNear = api.IsNearLimit(int64(l.GetUsed()), int64(most))
	}

	if l.GetPatternUsed() > 0 {
		limit.Users = append(limit.Users, User{l.GetPattern(), format(l.GetPatternUsed())})
	}
	if l.GetLargestNameUsed() > 0 {
		limit.Users = append(limit.Users, User{l.GetLargestName(), format(l.GetLargestNameUsed())})
	}
	return limit
}

func newRow(n *dmtv1.NameUsage) Row {
	row := Row{
		Name: n.GetName(), Bytes: display.Size(n.GetBytes()), DailyGrowth: "unknown", TopLabel: "-",
		LiveLabelSets: fmt.Sprint(n.GetLiveLabelSets()), PastLabelSets: fmt.Sprint(n.GetPastLabelSets()),
		LiveSeries: fmt.Sprint(n.GetLiveSeries()), OwnNodes: fmt.Sprint(n.GetOwnNodes()), Streams: fmt.Sprint(n.GetStreams()),
	}
	if n.DailyGrowthBytes != nil {
		row.DailyGrowth = formatChange(n.GetDailyGrowthBytes())
	}
	if n.GetTopLabel() != "" {
		row.TopLabel = fmt.Sprintf("%s (%d)", n.GetTopLabel(), n.GetTopLabelValues())
	}
	return row
}

func formatChange(bytes int64) string {
	switch {
	case bytes < 0:
		return "-" + display.Size(-bytes)
	case bytes > 0:
		return "+" + display.Size(bytes)
	}
	return display.Size(0)
}

func describeDisk(id string, m *dmtv1.MemberUsage) string {
	file := fmt.Sprintf("The state file of %s has %s, of which %s are reusable.",
		id, display.Size(m.GetFileBytes()), display.Size(m.GetReusableBytes()))
	if m.GetFreeDiskBytes() < 0 {
		return file
	}
	return fmt.Sprintf("%s Its disk has %s free, and --min-free-disk is %s.",
		file, display.Size(m.GetFreeDiskBytes()), display.Size(m.GetMinFreeDiskBytes()))
}

func describeForecast(m *dmtv1.MemberUsage) string {
	growth := formatChange(m.GetDailyGrowthBytes())
	switch m.GetForecast() {
	case api.ForecastFull:
		return "The disk is full."
	case api.ForecastFilling:
		return fmt.Sprintf("At the present rate (%s in the next day), the disk is full in %s.", growth, formatDays(m.GetDaysUntilFull()))
	case api.ForecastLasting:
		return fmt.Sprintf("At the present rate (%s in the next day), the disk lasts more than a year.", growth)
	}

	if m.GetFreeDiskBytes() < 0 {
		return "There is no forecast, because the system does not report its free disk space."
	}
	return "It is not known yet when the disk will be full."
}

func formatDays(days float64) string {
	hours := 24 * days
	switch {
	case hours < 2:
		return "under 2 hours"
	case days < 2:
		return fmt.Sprintf("about %.0f hours", hours)
	}
	return fmt.Sprintf("about %.0f days", days)
}
