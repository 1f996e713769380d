package querycmd

import (
	"io"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
)

// CoarseNotes collects notes about results with wide intervals or inexact extremes, as external
// histograms produce. The zero value is ready to use.
type CoarseNotes struct {
	widths             display.Widths
	hasInexactMinOrMax bool // at least one min or max is a bound, not an exact value
}

// Add examines more results, and records which notes they need.
func (n *CoarseNotes) Add(results []window.Result) {
	n.widths.AddResults(results)
	n.hasInexactMinOrMax = n.hasInexactMinOrMax || slices.ContainsFunc(results, func(r window.Result) bool { return r.Extremes != nil })
}

// Write prints the collected notes about wide intervals and inexact extremes. It omits a note if
// the output format shows the same information.
func (n *CoarseNotes) Write(to io.Writer, o *cli.Output) {
	if n.hasInexactMinOrMax && o.Format == "csv" && !o.Spreadsheet {
		cli.Notef(to, "min and max are only bounds in some or all rows; --json shows which")
	}
	ExplainWideIntervals(to, o, &n.widths)
}

// ExplainWideIntervals prints one line about wide intervals, if there are any. It prints nothing for JSON
// output, which has fields for this.
func ExplainWideIntervals(to io.Writer, o *cli.Output, w *display.Widths) {
	if w.Wide() && o.Format != "json" {
		cli.Notef(to, "%s", w.Line())
	}
}

// ExplainCounts calls ExplainWideIntervals for output that shows only counts or bins.
func ExplainCounts(to io.Writer, o *cli.Output, answer window.Answer) {
	var w display.Widths
	w.AddCounts(answer.Results)
	ExplainWideIntervals(to, o, &w)
}

// ExplainQuantiles calls ExplainWideIntervals for the quantiles of the given query results.
func ExplainQuantiles(to io.Writer, o *cli.Output, answers ...window.Answer) {
	var w display.Widths
	for _, a := range answers {
		w.AddResults(a.Results)
	}
	ExplainWideIntervals(to, o, &w)
}
