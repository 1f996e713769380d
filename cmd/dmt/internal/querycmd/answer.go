// Package querycmd is what the commands that ask a cluster share: the flags of a question, and
// how its answer is written or drawn.
package querycmd

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Note tells on stderr what an answer leaves out.
func Note(to io.Writer, o *cli.Output, answer window.Answer) {
	o.NoteZone(to, answer)
	for _, note := range []string{missingNote(o, answer), quarantineNote(o, answer.Quarantines)} {
		if note != "" {
			cli.Say(to, "%s", note)
		}
	}
	WarnUnmatched(to, answer.Unmatched)
	WarnUnits(to, answer)
}

// NoData is client.ErrNoData in words that name the question.
func NoData(answer window.Answer) error {
	if answer.Asked.IsAll() {
		return cli.NoDataError("no data of " + string(answer.Metric))
	}
	return cli.NoDataError("no data of " + string(answer.Metric) + " in " + answer.Asked.String())
}

// Table has one row for each quantile, count and statistic of each result.
func Table(o *cli.Output, answer window.Answer) cli.Table {
	t := cli.Table{Header: []string{"from", "to", "node", "nodes", "count", "min", "max", "q", "value", "lower", "upper", "bound"}}
	grouped := len(answer.Results) > 0 && len(answer.Results[0].Labels) > 0
	if grouped {
		t.Header = slices.Insert(t.Header, 2, "labels")
	}
	if answer.Weighed() {
		t.Header = append(t.Header, voteColumns...)
	}
	for _, r := range answer.Results {
		least, greatest := o.Extremes(r.Min, r.Max, r.Extremes)
		head := []string{o.Time(r.Span.From), o.Time(r.Span.To), r.Node, strconv.Itoa(r.Nodes), strconv.FormatUint(r.Count, 10), least, greatest}
		if grouped {
			head = slices.Insert(head, 2, labelText(r.Labels))
		}
		for i, e := range r.Estimates {
			line := append(slices.Clone(head), strconv.FormatFloat(e.Q, 'g', -1, 64))
			line = append(append(line, o.Estimate(e.Estimate)...), Bound(o, e))
			if r.Votes != nil {
				line = append(line, voteCells(o, r.Votes, i)...)
			}
			t.Add(line...)
		}
		addShape(&t, o, r, head)
	}
	return t
}

// OpenBound stands in the column "bound" of an interval with an open end.
const OpenBound = "open"

// Bound writes the certified relative error of the value as it is shown: a number for
// programs, words and percent, rounded up, for people.
func Bound(o *cli.Output, e window.QuantileEstimate) string {
	if e.OpenBelow || e.OpenAbove {
		return OpenBound
	}
	bound := e.MaxRelativeError
	if shown, err := sketch.ParseNumber(o.Estimate(e.Estimate)[0]); err == nil && o.Format == "table" {
		bound = e.ErrorOf(shown)
	}
	return cli.Relative(o, bound, e.Exact)
}

// quarantineNote is one line below an answer that leaves quarantined values out. It
// is empty where there are none, and for JSON, which says it itself.
func quarantineNote(o *cli.Output, quarantines int) string {
	switch {
	case quarantines == 0 || o.Format == "json":
		return ""
	case quarantines == 1:
		return `a quarantine may leave values out of this; see "dmt quarantine"`
	}
	return fmt.Sprintf(`%d quarantines may leave values out of this; see "dmt quarantine"`, quarantines)
}

// WarnUnits writes one line if an answer merges values of different units.
func WarnUnits(to io.Writer, answer window.Answer) {
	if units := answer.Units; len(units) > 1 {
		cli.Say(to, `warning: values of different units are merged (%s); select one with unit=%q, or use "dmt query --group-by unit"`,
			cli.Printable(strings.Join(units, ", ")), units[0])
	}
}

// missingNamed is how many missing nodes the note below a table names. JSON has
// more of them.
const missingNamed = 3

// missingNote is one line on who did not report, for people: below the table on
// a terminal, and never in the way of what reads stdout. It is empty when nobody
// is missing, and for JSON, which says it itself.
func missingNote(o *cli.Output, answer window.Answer) string {
	c := answer.Completeness
	if c == nil || c.Missing == 0 || o.Format == "json" {
		return ""
	}
	var b strings.Builder
	fmt.Fprintf(&b, "missing %d of the %d nodes seen from %s to %s:", c.Missing, c.Expected, o.Time(c.Before.From), o.Time(c.Before.To))
	named := c.MissingNodes[:min(missingNamed, len(c.MissingNodes))]
	for i, n := range named {
		if i > 0 {
			b.WriteByte(',')
		}
		fmt.Fprintf(&b, " %s (last seen %s)", cli.Cell(n.Node), o.Time(n.LastSeen))
	}
	if rest := c.Missing - len(named); rest > 0 {
		fmt.Fprintf(&b, " and %d more", rest)
	}
	with := fmt.Sprintf("with as many values as then (%s)", cli.Grouped(c.Estimated))
	if answer.Vote == window.PerNode {
		with = "with one vote each"
	}
	switch {
	case c.Bounded:
		fmt.Fprintf(&b, "; whatever they hold, %s the median of all lies %s", with, display.MedianBounds(c, o.Number))
	case c.Unknown && answer.Vote == window.PerValue:
		b.WriteString("; how many values they had is not kept any more")
	default:
		fmt.Fprintf(&b, "; %s they could put the median of all anywhere", with)
	}
	return b.String()
}

// labelText writes labels as in a metric.
func labelText(labels []window.Label) string {
	parts := make([]string, len(labels))
	for i, l := range labels {
		parts[i] = l.Name + "=" + strconv.Quote(l.Value)
	}
	return strings.Join(parts, ",")
}
