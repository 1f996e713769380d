package querycmd

import (
	"io"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// CoarseNotes collects what stderr says about the coarse values behind the rows of Table.
// The zero value is empty.
type CoarseNotes struct {
	widths display.Widths
	bounds bool // some min or max is only a bound
}

// Add counts results.
func (n *CoarseNotes) Add(results []window.Result) {
	n.widths.AddResults(results)
	n.bounds = n.bounds || slices.ContainsFunc(results, func(r window.Result) bool { return r.Extremes != nil })
}

// Write writes the notes, if there are any. JSON says the same itself, and so does a table
// about its bounds.
func (n *CoarseNotes) Write(to io.Writer, o *cli.Output) {
	if n.bounds && o.Format == "csv" {
		cli.Say(to, "min and max are only bounds in some or all rows; --json tells in which")
	}
	Explain(to, o, &n.widths)
}

// Explain writes one line about wide intervals, if there are any. JSON says it itself.
func Explain(to io.Writer, o *cli.Output, w *display.Widths) {
	if w.Wide() && o.Format != "json" {
		cli.Say(to, "%s", w.Line())
	}
}

// ExplainCounts is Explain for output that shows only the counts or bins of an answer.
func ExplainCounts(to io.Writer, o *cli.Output, answer window.Answer) {
	var w display.Widths
	w.AddCounts(answer.Results)
	Explain(to, o, &w)
}

// ExplainQuantiles is Explain for the results of answers.
func ExplainQuantiles(to io.Writer, o *cli.Output, answers ...window.Answer) {
	var w display.Widths
	for _, a := range answers {
		w.AddResults(a.Results)
	}
	Explain(to, o, &w)
}
