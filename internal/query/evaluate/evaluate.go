// Package evaluate computes the results of a query from encoded sketches. It merges them, slides
// windows over them, weights nodes and ranks outliers. It does not know where sketches are stored.
//
// The caller starts an Evaluation for each group of series, and feeds it rows and the ends of
// windows. A Pass does that for a Scan, which has rows in order of time. A source whose sketches are
// already divided by window calls the Evaluation directly.
//
//	Scan --rows--> Pass.Run --rows, boundaries--> Evaluation --> Evaluator.Results
//
// A Table gives plain numbers instead of results, and needs no Evaluation for classic histograms. With
// ExportPartials, either gives the merged sketches themselves.
//
// The order of the rows within a window, and their division into sketches, do not affect a result.
// No type is safe for concurrent use.
package evaluate

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Row is a sketch with values, in the compact encoding. Its bytes must not change until the
// Evaluation finishes.
type Row struct {
	Sketch []byte
	Bucket window.Bucket

	// The other fields only serve Source.RowError.
	Metric    string
	Node      uint32
	Unflushed bool
}

// Source is the origin of the rows. Its methods are called from several goroutines.
type Source interface {
	// Aborted returns an error if the evaluation must stop.
	Aborted() error
	// RowError returns the error to report for a row that cannot be decoded.
	RowError(r Row, cause error) error
}

// Sink receives rows and the boundaries between them.
type Sink interface {
	// Add receives a row. node is an index into the nodes of the scan, or 0 for a row of all nodes. In a query
	// by weekday or hour, it is the window.WeekPart instead.
	Add(node int, r Row) error
	// End follows the last row of a window or subwindow.
	End(Boundary) error
}

// Boundary is the end of a window. The zero Boundary is the end of a subwindow; see Pass.
type Boundary struct {
	Window window.Span
	Nodes  int // number of nodes with values in the window
	// Subwindows is the number of subwindows, up to the latest, that make up the window. If it is 0,
	// the window has the rows since the previous boundary.
	Subwindows int
	// WeekPart is the only part whose window ends, in a query by weekday or hour.
	WeekPart window.WeekPart
}

func (b Boundary) endsSubwindow() bool { return b == Boundary{} }

// Evaluation computes the results of one group of series.
type Evaluation interface {
	Sink
	// Finish completes the results. If missing is not nil, there must be only one window, and Finish
	// sets the bounds within which the missing values could move its median.
	Finish(missing *window.Completeness) error
}

// Options describe the results to compute.
type Options struct {
	Query      window.Query // validated
	Precision  int          // of all sketches
	CountsOnly bool         // results get no estimates, so only the headers of sketches are decoded
	Numbers    *Numbers     // if set, the results are for a Table
	Batching   Batching     // the zero value means the defaults
	Memory     *querymem.Account
	PartSize   int // as in Form
}

// Evaluator computes the results of one query, one Evaluation at a time.
type Evaluator struct {
	// Results has the results with values of all finished evaluations. Those of one evaluation are
	// sorted by node, and then as their windows ended. The caller may empty it between evaluations.
	// With Options.PartSize, it is only the last part, and must stay as it is.
	Results []window.Result

	partSize             int
	fullParts            [][]window.Result // precede Results
	fullCount, fullSlots int               // their lengths and capacities

	query   window.Query
	numbers *Numbers
	merger  *merger

	resultSlots int // of the arrays that have held results at once

	partials    *partialCollector // nil unless ExportPartials was called
	openBuckets openBucketsByNode // of Results, if they are for a Table
}

// New returns an Evaluator, which the caller must close.
func New(source Source, o Options) *Evaluator {
	return &Evaluator{query: o.Query, numbers: o.Numbers, merger: newMerger(source, o), partSize: o.PartSize}
}

// Close releases the buffers of e. Its results stay valid.
func (e *Evaluator) Close() { e.merger.close() }

// Start begins the evaluation of the group with the given labels. It needs the IDs of the scan's
// nodes only for a query by node, or one that weights nodes. The latter cannot have subwindows.
func (e *Evaluator) Start(labels []window.Label, nodes []string) Evaluation {
	if e.query.Weighs() {
		v := e.StartVotes(labels)
		v.SetNodes(nodes)
		return v
	}
	return newWindowResults(e, labels, nodes)
}

// Describe sets the count and the estimates of r from a few sketches. If one cannot be decoded, it
// returns the result of sketchError for the index of that sketch.
func (e *Evaluator) Describe(r *window.Result, sketches [][]byte, sketchError func(index int, cause error) error) error {
	w := e.merger.workers[0]
	defer w.acc.Reset(e.merger.precision)
	for i, encoded := range sketches {
		if err := e.merger.mergeSketch(w, encoded); err != nil {
			return sketchError(i, err)
		}
	}
	return e.describeOrExport(r, w.acc)
}

func (e *Evaluator) describeOrExport(r *window.Result, acc *sketch.Accumulator) error {
	if e.partials == nil || acc.Count() == 0 {
		e.describe(r, acc)
		return nil
	}
	r.Count = acc.Count()
	return e.collectPartial(Partial{Labels: r.Labels, Node: r.Node, Span: r.Span, WeekPart: r.WeekPart, Count: r.Count, Nodes: r.Nodes}, acc)
}

func (e *Evaluator) describe(r *window.Result, acc *sketch.Accumulator) {
	switch r.Count = acc.Count(); {
	case r.Count == 0, e.merger.countsOnly:
	case e.numbers != nil:
		e.describeForNumbers(r, acc)
	default:
		e.query.Describe(r, acc)
		r.Explain(acc, e.merger.precision)
	}
}

// MaxEstimates bounds Evaluator.Results: the number of results times the estimates per result.
const MaxEstimates = 1 << 19

func (e *Evaluator) maxResults() int { return MaxEstimates / max(1, e.query.Estimates()) }

// checkRoomFor returns an error about a field of the query if n more results exceed MaxEstimates.
func (e *Evaluator) checkRoomFor(n int, field string) error {
	if e.Count()+n > e.maxResults() {
		return LimitError(field, MaxEstimates, "estimates")
	}
	return nil
}

// LimitError returns the *window.InputError for a result that is too large.
func LimitError(field string, limit int, unit string) error {
	return &window.InputError{
		Field: field, Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("the result has more than %d %s: ask for a shorter span, fewer nodes or a longer step", limit, unit),
	}
}
