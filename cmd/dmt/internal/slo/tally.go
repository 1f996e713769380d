package slo

import (
	"cmp"
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/window"
)

// NewTally returns a function that adds up the Count of the results that overlap a span.
func NewTally(results []window.Result) func(window.Span) uint64 {
	begunBefore := sumBefore(results, func(s window.Span) int64 { return s.From })
	endedBefore := sumBefore(results, func(s window.Span) int64 { return s.To - 1 })
	return func(span window.Span) uint64 { return begunBefore(span.To) - endedBefore(span.From) }
}

// sumBefore returns a function that adds up the Count of the results whose edge lies before a time.
func sumBefore(results []window.Result, edge func(window.Span) int64) func(int64) uint64 {
	sorted := slices.SortedFunc(slices.Values(results), func(a, b window.Result) int { return cmp.Compare(edge(a.Span), edge(b.Span)) })
	sums := make([]uint64, len(sorted)+1)
	for i, r := range sorted {
		sums[i+1] = sums[i] + r.Count
	}
	return func(t int64) uint64 {
		return sums[sort.Search(len(sorted), func(i int) bool { return edge(sorted[i].Span) >= t })]
	}
}
