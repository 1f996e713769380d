// Package querycmd holds the code shared by the query commands: their flags, and the printing and
// drawing of results.
package querycmd

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/query/widening"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
)

// PrintNotes prints the notes and warnings for a result: calendar, missing nodes, quarantines, unmatched
// nodes and problems of senders.
func PrintNotes(to io.Writer, o *cli.Output, answer window.Answer) {
	o.NoteCalendar(to, answer)
	for _, note := range []string{missingNodesNote(o, answer), quarantineNote(o, answer.Quarantines)} {
		if note != "" {
			cli.Notef(to, "%s", note)
		}
	}
	WarnUnmatched(to, answer.Unmatched)
	WarnSenders(to, answer.Warnings)
}

// WarnSenders prints the cluster's warnings about the senders of a queried metric.
func WarnSenders(to io.Writer, warnings []string) {
	for _, w := range warnings {
		if !api.IsCalendarWarning(w) { // cli.Times has printed it, with the name of the flag
			cli.Notef(to, "warning: %s", w)
		}
	}
}

// NoData returns an error that matches client.ErrNoData and names the queried metric and span. It has the hint of
// queryErr.
func NoData(answer window.Answer, queryErr error) error {
	return cli.WithHintOf(cli.EmptyWindowError{Metric: answer.Metric, Span: answer.Asked, HasExpired: answer.ExpiredBefore != 0}, queryErr)
}

// Table returns a table with one row for each quantile, count and statistic of each result.
func Table(o *cli.Output, answer window.Answer) cli.Table {
	if o.Format == "value" {
		o.HasOtherWindow = o.HasOtherWindow || answer.ExpiredBefore != 0 || slices.ContainsFunc(answer.Warnings, widening.IsWarning)
		return valueTable(answer)
	}

	t := cli.Table{Header: []string{"from", "to", "node", "nodes", "count", "min", "max", "q", "value", "lower", "upper", "bound"}}
	if len(answer.Results) > 0 {
		names, _ := weekColumns(answer.Results[0].WeekPart)
		t.Header = slices.Insert(t.Header, 2, names...)
	}
	grouped := len(answer.Results) > 0 && len(answer.Results[0].Labels) > 0
	if grouped {
		t.Header = slices.Insert(t.Header, 2, "labels")
	}
	if answer.Weighed() {
		t.Header = append(t.Header, voteColumns...)
	}
	for _, r := range answer.Results {
		least, greatest := o.Extremes(r.Min, r.Max, r.Extremes)
		_, week := weekColumns(r.WeekPart)
		head := cli.Text(o.Time(r.Span.From), o.Time(r.Span.To))
		if grouped {
			head = head.Text(display.Labels(r.Labels))
		}
		head = head.Text(week...).Text(r.Node).Numbers(o.NodeCount(r.Nodes, r.NodesUpperBound), strconv.FormatUint(r.Count, 10), least, greatest)

		for i, e := range r.Estimates {
			line := head.Numbers(strconv.FormatFloat(e.Q, 'g', -1, 64)).Numbers(o.Estimate(e.Estimate)...).Numbers(Bound(o, e))
			if r.Votes != nil {
				line = append(line, formatVoteColumns(o, r.Votes, i)...)
			}
			t.AddRow(line)
		}
		addCountAndStatRows(&t, o, r, head)
	}
	return t
}

// valueTable returns the rows of Table with only their values.
func valueTable(answer window.Answer) (t cli.Table) {
	add := func(text string, value float64) {
		if strings.Contains(text, "e") { // a shell would misread an exponent; integers have none, and may exceed a float
			text = strconv.FormatFloat(value, 'f', -1, 64)
		}
		t.AddRow(cli.Row{}.Numbers(text))
	}

	for _, r := range answer.Results {
		for _, e := range r.Estimates {
			if e.OpenAbove { // without its bounds, a quantile that may be arbitrarily larger would mislead
				t.AddRow(cli.Row{{Text: "NaN", Kind: cli.UnknownCell}})
			} else {
				add(e.Value.String(), e.Value.Float64())
			}
		}
		for _, c := range r.Counts {
			add(strconv.FormatUint(c.Value, 10), float64(c.Value))
		}
		for _, s := range r.Stats { // a mean has open bounds too, but the senders' sums give its value
			add(s.Value.String(), s.Value.Float64())
		}
	}
	return t
}

// weekColumns returns the names and the cells of the columns for a part of the week.
func weekColumns(p window.WeekPart) (names, cells []string) {
	if day, ok := p.Weekday(); ok {
		names, cells = append(names, "weekday"), append(cells, day.String()[:3])
	}
	if hour, ok := p.Hour(); ok {
		names, cells = append(names, "hour"), append(cells, strconv.Itoa(hour))
	}
	return names, cells
}

// OpenBound is the text in the "bound" column for an interval with an open end.
const OpenBound = "open"

// Bound formats the largest possible relative error of an estimate. A table shows a rounded
// estimate, so there the error includes that rounding.
func Bound(o *cli.Output, e window.QuantileEstimate) string {
	if e.OpenBelow || e.OpenAbove {
		return OpenBound
	}
	bound := e.MaxRelativeError
	if o.Format == "table" {
		bound = e.ErrorOf(display.Round(e.Estimate).Number)
	}
	return cli.RelativeError(o, bound, e.Exact)
}

// quarantineNote returns a note that quarantines may affect the result. It is empty if there are no
// quarantines, and for JSON output, which has a field for them.
func quarantineNote(o *cli.Output, quarantines int) string {
	switch {
	case quarantines == 0 || o.Format == "json":
		return ""
	case quarantines == 1:
		return `a quarantine may exclude values from this result; see "dmt quarantine"`
	}
	return fmt.Sprintf(`%d quarantines may exclude values from this result; see "dmt quarantine"`, quarantines)
}

// NoteCounts prints the warnings and notes that accompany a result of range counts or histograms.
func NoteCounts(to io.Writer, o *cli.Output, answer window.Answer) {
	o.NoteCalendar(to, answer)
	WarnUnmatched(to, answer.Unmatched)
	WarnSenders(to, answer.Warnings)
	ExplainCounts(to, o, answer)
}

// maxMissingNames limits the names in the note about nodes that stopped reporting, which is printed
// below a table. JSON output lists more names.
const maxMissingNames = 3

// missingNodesNote returns a one-line note about nodes that stopped reporting, and their possible effect
// on the median. It is empty if all such nodes were replaced, and for JSON output, which has fields for this.
func missingNodesNote(o *cli.Output, answer window.Answer) string {
	c := answer.Completeness
	if c == nil || c.Missing == c.Replaced || o.Format == "json" {
		return ""
	}
	lost, named := c.Lost()
	var b strings.Builder
	expected := strconv.Itoa(c.Expected)
	if c.NodesUpperBound {
		expected = "≤" + expected
	}
	fmt.Fprintf(&b, "missing %d of the %s nodes seen from %s to %s:", lost, expected, o.Time(c.Before.From), o.Time(c.Before.To))
	named = named[:min(maxMissingNames, len(named))]
	for i, n := range named {
		if i > 0 {
			b.WriteByte(',')
		}
		fmt.Fprintf(&b, " %s (last seen %s)", cli.Cell(n.Node), o.Time(n.LastSeen))
	}
	if rest := lost - len(named); rest > 0 {
		fmt.Fprintf(&b, " and %d more", rest)
	}
	with := fmt.Sprintf("with as many values as before (%s)", cli.WithThousands(c.Estimated))
	if answer.Vote == window.PerNode {
		with = "with one vote each"
	}
	if c.Replaced > 0 { // the estimate and the bounds include them
		with = fmt.Sprintf("together with %s and %s", cli.Count(uint64(c.Replaced), "replaced node"), with)
	}
	switch {
	case c.Bounded:
		unit := plot.CommonUnit(answer.Metric.Name(), answer.AllUnits())
		fmt.Fprintf(&b, "; whatever their values, %s the overall median lies %s", with, unit.Format(display.MedianBounds(c, o.Number)))
	case c.Unknown && answer.Vote == window.PerValue:
		b.WriteString("; their earlier value counts are no longer retained")
	default:
		fmt.Fprintf(&b, "; %s they could move the overall median anywhere", with)
	}
	return b.String()
}
