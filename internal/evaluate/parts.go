package evaluate

import (
	"context"
	"iter"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// resultsPerPart is the capacity of one part, about 2 MiB.
const resultsPerPart = 1 << 13

// LaterParts receives those results of a query that follow the ones in its window.Answer, or the whole list of a
// window.Outliers.
//
// One array for all results needs up to 140 MiB of contiguous addresses, which a busy heap may lack although it has
// the room. So a caller that can take the results in parts asks for that with WithLaterParts.
type LaterParts struct {
	parts    [][]window.Result
	capacity int // of one part
	outliers []*window.Outlier
}

type laterPartsKey struct{}

// WithLaterParts returns a context for one query, whose answer then has only the first part of the results.
func WithLaterParts(ctx context.Context) (context.Context, *LaterParts) {
	later := &LaterParts{capacity: resultsPerPart}
	return context.WithValue(ctx, laterPartsKey{}, later), later
}

// LaterPartsIn returns the LaterParts of ctx, or nil.
func LaterPartsIn(ctx context.Context) *LaterParts {
	later, _ := ctx.Value(laterPartsKey{}).(*LaterParts)
	return later
}

// All returns the parts in order. None is empty, and a nil LaterParts has none.
func (l *LaterParts) All() [][]window.Result {
	if l == nil {
		return nil
	}
	return l.parts
}

// Outliers returns the ranked nodes.
func (l *LaterParts) Outliers() []*window.Outlier { return l.outliers }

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

// AnswerResults returns the results for a window.Answer, and passes any others to Options.LaterParts.
func (e *Evaluator) AnswerResults() []window.Result {
	if e.laterParts == nil {
		return e.Results
	}

	first := e.Results
	if len(e.fullParts) > 0 {
		first = e.fullParts[0]
	}
	e.laterParts.parts = slices.Collect(e.From(len(first)))
	return first
}

// growResults makes room for n more results, and declares their memory.
func (e *Evaluator) growResults(n int) error {
	need := len(e.Results) + n
	if need <= cap(e.Results) {
		return e.Expect(e.Count()+n, 0)
	}

	capacity := max(need, min(2*len(e.Results), e.maxResults())) // results are costly to copy
	if e.laterParts != nil && need > e.laterParts.capacity && len(e.Results) > 0 {
		e.fullParts = append(e.fullParts, e.Results)
		e.fullCount += len(e.Results)
		e.fullSlots += cap(e.Results)
		e.Results, capacity = nil, max(n, e.laterParts.capacity)
	}

	e.resultSlots = e.fullSlots + cap(e.Results) + capacity // both arrays exist during the copy
	if err := e.Expect(e.Count()+n, 0); err != nil {
		return err
	}
	e.Results = append(make([]window.Result, 0, capacity), e.Results...)
	return nil
}
