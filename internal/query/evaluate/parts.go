package evaluate

import (
	"iter"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// ResultsPerPart is the capacity of one part, about 2 MiB.
//
// One array for all results needs up to 140 MiB of contiguous addresses, which a busy heap may lack although it has
// the room. So a caller that can take the results in parts asks for that.
const ResultsPerPart = 1 << 13

// Form describes the results that the caller of a query needs. The zero value asks for all, in one array.
type Form struct {
	// PartSize, if not 0, is the number of results from which a new part begins.
	PartSize int

	// PresenceOnly asks only which steps have values. See presence_only in tracker.proto for the results.
	PresenceOnly bool
}

// Parts is an answer whose results may be in several arrays. Answer.Results is the first.
type Parts struct {
	window.Answer
	Later [][]window.Result // none is empty
}

// All returns all parts in order. Only the first can be empty.
func (p Parts) All() [][]window.Result { return append([][]window.Result{p.Results}, p.Later...) }

// Count returns the number of results in all parts.
func (e *Evaluator) Count() int { return e.fullCount + len(e.Results) }

// From yields the results from an index on, part by part. It yields no empty part.
func (e *Evaluator) From(first int) iter.Seq[[]window.Result] {
	return func(yield func([]window.Result) bool) {
		skip := first
		for _, part := range e.fullParts {
			if skip < len(part) && !yield(part[skip:]) {
				return
			}
			skip = max(0, skip-len(part))
		}
		if skip < len(e.Results) {
			yield(e.Results[skip:])
		}
	}
}

// Each yields the results from an index on.
func (e *Evaluator) Each(first int) iter.Seq[*window.Result] {
	return func(yield func(*window.Result) bool) {
		for part := range e.From(first) {
			for i := range part {
				if !yield(&part[i]) {
					return
				}
			}
		}
	}
}

// Complete adds the results to the metadata of an answer.
func (e *Evaluator) Complete(a window.Answer) Parts {
	a.Results = e.Results
	if len(e.fullParts) > 0 {
		a.Results = e.fullParts[0]
	}
	return Parts{a, slices.Collect(e.From(len(a.Results)))}
}

// growResults makes room for n more results, and declares their memory.
func (e *Evaluator) growResults(n int) error {
	need := len(e.Results) + n
	if need <= cap(e.Results) {
		return e.Expect(e.Count()+n, 0)
	}

	capacity := max(need, min(2*len(e.Results), e.maxResults())) // results are costly to copy
	if e.partSize > 0 && need > e.partSize && len(e.Results) > 0 {
		e.fullParts = append(e.fullParts, e.Results)
		e.fullCount += len(e.Results)
		e.fullSlots += cap(e.Results)
		e.Results, capacity = nil, max(n, e.partSize)
	}

	e.resultSlots = e.fullSlots + cap(e.Results) + capacity // both arrays exist during the copy
	if err := e.Expect(e.Count()+n, 0); err != nil {
		return err
	}
	e.Results = append(make([]window.Result, 0, capacity), e.Results...)
	return nil
}
