// Package senderview formats the table of outcomes for "dmt senders" and the web UI.
package senderview

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxRoutineRows is the number of routine rows above which they would push the problems off the screen.
	maxRoutineRows = 40

	// noName stands for rejected requests and other rows without a metric name.
	noName = "(unknown)"
)

// Table is the table of outcomes, formatted for people.
type Table struct {
	Rows   []Row
	Folded bool     // the routine rows are added up by reason
	Notes  []string // the time that each member covers
}

// Row is a row of Table.
type Row struct {
	Name    string // empty unless the row has one metric name
	Problem bool

	Title, Outcome, Reason, Effect, Points, Values, Last, Lag, Example, Remedy string
}

// New formats a response. Unless all is set, it adds up the routine rows if there are many,
// and omits their explanations.
func New(res *dmtv1.SendersResponse, all bool, formatTime func(unix int64) string) Table {
	var s Table
	var routine []*dmtv1.SenderOutcome
	isClockListed := make(map[[2]string]bool)
	for _, r := range res.GetOutcomes() {
		// A wrong clock affects all names of its node, so one of them stands for the rest.
		if !all && api.IsWrongClock(r) {
			clock := [2]string{r.GetNode(), r.GetReason()}
			if isClockListed[clock] {
				continue
			}
			isClockListed[clock] = true
		}

		if all || !api.IsRoutine(r) {
			s.Rows = append(s.Rows, newRow(r, formatTime))
		} else {
			routine = append(routine, r)
		}
	}
	s.Folded = len(routine) > maxRoutineRows
	var keys [][3]string
	sums, names := make(map[[3]string]*dmtv1.SenderOutcome), make(map[[3]string]int)
	for _, r := range routine {
		key := [3]string{r.GetName(), r.GetOutcome(), r.GetReason()}
		if s.Folded {
			key[0] = ""
		}
		if names[key]++; names[key] == 1 {
			keys = append(keys, key)
		}
		sums[key] = api.MergeOutcomes(sums[key], r)
	}
	for _, key := range keys {
		row := newRow(sums[key], formatTime)
		row.Remedy = ""
		if names[key] > 1 {
			row.Name, row.Title, row.Example = "", fmt.Sprintf("(%d names)", names[key]), row.Name
		}
		s.Rows = append(s.Rows, row)
	}
	for _, m := range res.GetMembers() {
		note := "has counted since " + formatTime(m.GetSince().GetSeconds())
		switch m.GetState() {
		case "too_old":
			note = "is too old to count outcomes: upgrade it"
		case "unreachable":
			note = "is unreachable: its counts are missing, except for its last known problems"
		}
		s.Notes = append(s.Notes, fmt.Sprintf("Member %s %s.", m.GetId(), note))
	}
	return s
}

func newRow(r *dmtv1.SenderOutcome, formatTime func(unix int64) string) Row {
	row := Row{
		Name: r.GetName(), Title: cmp.Or(r.GetName(), noName), Outcome: r.GetOutcome(), Reason: r.GetReason(), Effect: r.GetEffect(),
		Points: fmt.Sprint(r.GetPoints()), Values: fmt.Sprint(r.GetValues()), Last: formatTime(r.GetLast().GetSeconds()), Lag: "-",
		Remedy: r.GetRemedy(), Problem: api.IsProblem(r),
	}
	metric := window.Metric(r.GetMetric())
	if metric.Labels() != nil { // Short would drop truncated or invalid labels
		metric = metric.Short()
	}
	row.Example = strings.TrimSpace(r.GetNode() + " " + strings.TrimPrefix(string(metric), r.GetName()))
	if r.GetContinuing() {
		row.Effect = "continuing loss"
	}
	if r.GetPoints() == 0 && r.GetRequests() > 0 {
		row.Points, row.Values = fmt.Sprintf("%d req.", r.GetRequests()), "-"
	}
	if r.LagMs != nil {
		row.Lag = (time.Duration(r.GetLagMs()) * time.Millisecond).Round(time.Second).String()
	}
	return row
}

// LosingNames abbreviates the list of names with continuing loss. It returns "" for an empty list.
func LosingNames(names []string) string {
	const maxNames = 3
	var shown []string
	for _, name := range names[:min(len(names), maxNames)] {
		shown = append(shown, cmp.Or(name, "unknown metrics"))
	}
	if len(names) > maxNames {
		return fmt.Sprintf("%s and %d more", strings.Join(shown, ", "), len(names)-maxNames)
	}
	return strings.Join(shown, ", ")
}
