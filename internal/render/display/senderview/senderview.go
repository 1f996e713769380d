// Package senderview formats the table of outcomes for "dmt senders" and the web UI.
package senderview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxRoutineRows is the number of routine rows above which they would push the problems off the screen.
	maxRoutineRows = 40

	// maxNodeRows is the number of a problem's nodes above which they would push other problems off the screen.
	maxNodeRows = 10

	// noName stands for rejected requests and other rows without a metric name.
	noName = "(unknown)"
)

// Table is the table of outcomes, formatted for people.
type Table struct {
	Rows   []Row
	Folded bool     // the routine rows are added up by reason
	Notes  []string // the gaps in the table, and the time that each member covers
}

// Row is a row of Table.
type Row struct {
	Name    string // empty unless the row has one metric name
	Node    string // the beginning of Example; empty if it has no node
	Problem bool

	Title, Outcome, Reason, Effect, Points, Values, Last, Lag, Example, Remedy string
}

// New formats a response. Unless all is set, it adds up the routine rows and the nodes of a problem if there are
// many, and omits the explanations of routine rows.
func New(res *dmtv1.SendersResponse, all bool, formatTime func(unix int64) string) Table {
	var s Table
	var routine []*dmtv1.SenderOutcome
	var isCut, hasSums bool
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
			s.Rows = append(s.Rows, splitByNode(r, all, formatTime)...)
			isCut = isCut || len(r.GetNodes()) > 0 && api.HasUnlistedNodes(r)
			hasSums = hasSums || len(r.GetNodes()) == 0 && r.GetNode() != "" && api.HasUnlistedNodes(r)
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
			row.Title = fmt.Sprintf("(%d names)", names[key])
			row.Example = row.Name
			row.Name, row.Node = "", ""
		}
		s.Rows = append(s.Rows, row)
	}

	if isCut {
		s.Notes = append(s.Notes, fmt.Sprintf(
			"A member lists at most %d nodes of a problem, or fewer if it has many problems, and adds up the others.", outcome.MaxNodes))
	}
	if all && hasSums { // a search by node finds such a row by its example
		s.Notes = append(s.Notes, "Expected outcomes add up all nodes, and name only the latest.")
	}
	if n := res.GetUnsearchableRows(); n > 0 {
		s.Notes = append(s.Notes, fmt.Sprintf(
			"Problems that may concern this search, but whose names or nodes are not all known: %d. The whole table has them.", n))
	}
	for _, m := range res.GetMembers() {
		note := "has counted since " + formatTime(m.GetSince().GetSeconds())
		if m.GetState() == "unreachable" {
			note = "is unreachable: its counts are missing, except for its last known problems"
		}
		s.Notes = append(s.Notes, fmt.Sprintf("Member %s %s.", m.GetId(), note))
	}
	return s
}

// DescribeEmpty returns the text for a table without rows, after a search with the fields of a dmtv1.SendersRequest.
func DescribeEmpty(name, node string) string {
	var searched []string
	if name = strings.TrimSpace(name); name != "" {
		searched = append(searched, fmt.Sprintf("the name or node %q", name))
	}
	if node = strings.TrimSpace(node); node != "" {
		searched = append(searched, fmt.Sprintf("the node %q", node))
	}

	const caveat = "That does not show that values arrive: the table has only points of OTLP and remote write, " +
		"rejected writes and reported losses."
	if len(searched) == 0 {
		return "No outcomes were found. " + caveat
	}
	return fmt.Sprintf("No outcomes were found for %s. %s A search must match a whole name or node, so try a pattern with *.",
		strings.Join(searched, " and "), caveat)
}

// splitByNode returns a row for each listed node, latest first, and one for the rest. The last row has the remedy.
func splitByNode(r *dmtv1.SenderOutcome, all bool, formatTime func(unix int64) string) (rows []Row) {
	parts := slices.Clone(r.GetNodes())
	if len(parts) == 0 {
		return []Row{newRow(r, formatTime)}
	}

	// Whole minutes keep the nodes of a lasting problem in place while a page refreshes.
	slices.SortStableFunc(parts, func(a, b *dmtv1.NodeOutcome) int {
		ageOf := func(p *dmtv1.NodeOutcome) int64 { return (r.GetLast().GetSeconds() - p.GetLast().GetSeconds()) / 60 }
		return cmp.Compare(ageOf(a), ageOf(b))
	})

	shown := len(parts)
	if !all && shown > maxNodeRows {
		shown = maxNodeRows - 1
	}
	for _, p := range parts[:shown] {
		rows = append(rows, newRow(api.OutcomeOfNodes(r, p), formatTime))
	}
	if more := parts[shown:]; len(more) > 0 {
		row := newRow(api.OutcomeOfNodes(r, more...), formatTime)
		row.Node, row.Example = "", fmt.Sprintf("(%d more nodes; search for the name or a node)", len(more))
		rows = append(rows, row)
	}

	if api.HasUnlistedNodes(r) {
		listed := api.OutcomeOfNodes(r, parts...)
		rest := proto.CloneOf(r)
		rest.Points -= min(rest.GetPoints(), listed.GetPoints())
		rest.Values -= min(rest.GetValues(), listed.GetValues())
		rest.Requests -= min(rest.GetRequests(), listed.GetRequests())

		row := newRow(rest, formatTime)
		row.Node, row.Example, row.Lag = "", "(unlisted nodes)", "-"
		if r.GetNode() != "" && !slices.ContainsFunc(parts, func(p *dmtv1.NodeOutcome) bool { return strings.HasPrefix(r.GetNode(), p.GetNode()) }) {
			row.Example = fmt.Sprintf("(unlisted nodes, such as %s)", r.GetNode())
		}
		rows = append(rows, row)
	}

	for i := range rows[:len(rows)-1] {
		rows[i].Remedy = ""
	}
	return rows
}

// NamePattern returns a search for exactly the name of the row.
func (r Row) NamePattern() string { return window.EscapeNode(r.Name) }

// NodePattern returns a search for exactly the node of the row.
func (r Row) NodePattern() string { return window.EscapeNode(r.Node) }

// Labels returns Example without its node.
func (r Row) Labels() string { return strings.TrimPrefix(r.Example, r.Node) }

func newRow(r *dmtv1.SenderOutcome, formatTime func(unix int64) string) Row {
	row := Row{
		Name: r.GetName(), Title: cmp.Or(r.GetName(), noName), Outcome: r.GetOutcome(), Reason: r.GetReason(), Effect: r.GetEffect(),
		Points: fmt.Sprint(r.GetPoints()), Values: fmt.Sprint(r.GetValues()), Last: formatTime(r.GetLast().GetSeconds()), Lag: "-",
		Node: r.GetNode(), Remedy: r.GetRemedy(), Problem: api.IsProblem(r),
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
