package evaluate

import (
	"errors"
	"fmt"
	"time"
	"unsafe"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// These sizes estimate the memory of an evaluation, including the spare capacity of growing slices.
const (
	rowBytes = 200 // a buffered row and its part, without the sketch

	resultBytes   = int(unsafe.Sizeof(window.Result{}))
	detailBytes   = 120 // the extremes, resolutions or votes that a result may have
	estimateBytes = 90  // a quantile
	measureBytes  = 160 // a count or statistic
	edgeBytes     = 70  // an edge of a histogram, with its counts

	sketchBytes = 170 // a decoded sketch without its bins
	binBytes    = 18

	nodeWordBytes = 48 // 64 consecutive nodes in one part of the week

	partialBytes      = 250 // a Partial without its sketch
	comparedNodeBytes = 240 // a node with a vote or in the ranking of outliers, without its sketch
)

// Expect declares the memory for a number of results, and for the rows that they are merged from.
func (e *Evaluator) Expect(results, rows int) error {
	m := e.merger
	if err := m.memory.Need(querymem.Results, 1, results*e.contentBytes()+max(results, e.resultSlots)*resultBytes); err != nil {
		return err
	}
	return m.needRows(min(rows, m.batching.NodeRows))
}

// contentBytes returns the memory that a result refers to.
func (e *Evaluator) contentBytes() int {
	q := &e.query
	quantiles := len(q.Quantiles)
	if q.Weighs() {
		quantiles *= 2 // each is also given without weights
	}
	return detailBytes + estimateBytes*quantiles + measureBytes*(len(q.Counts)+len(q.Stats)) + edgeBytes*max(len(q.Edges), q.Bins)
}

// AdviseOnSteps returns err. If that says that the results of some series in a span do not fit into memory, it first
// adds a step and a window with which they do. Zero series mean that their number is unknown.
func (e *Evaluator) AdviseOnSteps(err error, series int, span window.Span) error {
	tooLarge, ok := errors.AsType[*querymem.TooLargeError](err)
	if !ok || tooLarge.Use != querymem.Results || e.query.Step == 0 || series == 0 {
		return err
	}

	// A growing array has up to three slots for each result. A third of the room is left for the response.
	fitting := tooLarge.RoomBytes / 3 * 2 / int64(3*resultBytes+e.contentBytes())

	// Each series may have a result in every step, and a window may begin and end within a step.
	steps := time.Duration(fitting/int64(series) - 2)
	if steps < 1 {
		tooLarge.Advice = "ask for fewer groups, nodes or quantiles"
		return err
	}

	step := e.query.Step
	factor := span.Seconds()/int64(steps*step/time.Second) + 1
	tooLarge.Advice = fmt.Sprintf("ask for a step of at least %s, a window of at most %s, or fewer than the %d series",
		window.FormatDuration(time.Duration(factor)*step), window.FormatDuration(steps*step), series)
	return err
}

func (m *merger) meanRowBytes() int { return m.bytesAdded / max(1, m.rowsAdded) }

// needRows declares n buffered rows, and the merges of those that have left the buffer.
func (m *merger) needRows(n int) error {
	return m.memory.Need(querymem.Rows, 1, n*(rowBytes+m.meanRowBytes())+m.earlierBytes)
}

func sizeOf(s *sketch.Sketch) int { return sketchBytes + s.NumBins()*binBytes }
