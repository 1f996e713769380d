package evaluate

import (
	"iter"
	"math"
	"math/bits"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
)

// numWeekParts is the length of an array that any window.WeekPart can index.
const numWeekParts = math.MaxUint8 + 1

// CutAtWeekParts yields the selected time within a span, cut wherever the query's part of the week changes.
func CutAtWeekParts(q *window.Query, selected spanset.Set, within window.Span) iter.Seq2[window.Span, window.WeekPart] {
	return func(yield func(window.Span, window.WeekPart) bool) {
		for rest := range spanset.Within(selected, within) {
			for rest.From < min(rest.To, window.MaxTime) {
				part, end := q.WeekPartAt(rest.From)
				if !yield(window.Span{From: rest.From, To: min(end, rest.To)}, part) {
					return
				}
				rest.From = end
			}
		}
	}
}

// weekPass reads a span in order of time, and keeps the windows of all parts of the week open until its end.
type weekPass struct {
	query  *window.Query
	span   window.Span
	memory *querymem.Account
}

// WeekPass returns the pass of a query by weekday or hour. No row may straddle two parts of the week.
func WeekPass(q *window.Query, span window.Span, memory *querymem.Account) Pass {
	return &weekPass{q, span, memory}
}

func (p *weekPass) Spans() []window.Span { return []window.Span{p.span} }
func (p *weekPass) MaxNodes() int        { return maxNodesPerStepPass }

func (p *weekPass) Run(scan Scan, sink Sink) error {
	var part window.WeekPart
	add := func(_ int, r Row) error { return sink.Add(int(part), r) }

	var nodeCounts [numWeekParts]int
	seenNodes := make(map[[2]uint32]uint64) // the words of each part's bitmap, by part and index

	for start, ok := scan.NextStart(); ok; start, ok = scan.NextStart() {
		var end int64
		part, end = p.query.WeekPartAt(start)
		if err := scan.ReadUntil(end, add); err != nil {
			return err
		}

		_, words := scan.Nodes()
		for i, word := range words {
			key := [2]uint32{uint32(part), i}
			if added := word &^ seenNodes[key]; added != 0 {
				nodeCounts[part] += bits.OnesCount64(added)
				seenNodes[key] |= added
			}
		}
		if err := p.memory.Need(querymem.Sketches, len(seenNodes), nodeWordBytes); err != nil {
			return err
		}
	}

	for i, nodes := range nodeCounts {
		if err := sink.End(Boundary{Window: p.span, WeekPart: window.WeekPart(i), Nodes: nodes}); err != nil {
			return err
		}
	}
	return nil
}
