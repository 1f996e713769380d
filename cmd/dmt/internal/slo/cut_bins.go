package slo

import (
	"context"
	"errors"

	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// CutBin describes the values that may lie on either side of a threshold.
type CutBin struct {
	Threshold sketch.Real
	Count     uint64 // without failed requests
	// First and Last are the intervals of the least and the greatest of those values. The bin reaches from
	// First.Lower to Last.Upper.
	First, Last sketch.Estimate
}

// Overlaps reports whether the values lie in several overlapping bins, as from senders with different buckets.
func (b CutBin) Overlaps() bool {
	// The minimum and the maximum may be known exactly, although their bin is wide.
	return !b.First.Exact && !b.Last.Exact && (b.First.Lower != b.Last.Lower || b.First.Upper != b.Last.Upper)
}

var errValuesChanged = errors.New("the values have changed since the verdict")

// FindCutBins returns the bins that the ends of the range q.Counts[0] cut, in the labels, node and span of a result.
// If rule is not nil, its failed requests do not count.
func FindCutBins(ctx context.Context, c Cluster, q window.Query, of window.Result, rule *failure.Rule) ([]CutBin, error) {
	good := q.Counts[0]
	q = over(q, of.Span)
	q.Counts = []window.Range{window.Below(good.From), window.AtMost(good.To)}
	if good.OpenFrom {
		q.Counts[0] = window.AtMost(good.From)
	}
	if good.OpenTo {
		q.Counts[1] = window.Below(good.To)
	}

	// Read only the result's own group and node, where the selector allows that.
	q.Metric, _ = narrow(q.Metric, window.Equalities(of.Labels...)...)
	if q.ByNode {
		q.Nodes, q.Exclude = []string{of.Node}, nil
		q.NodeSyntax = window.LiteralNodes
	}

	// The ranks of the uncertain values come first, and then their intervals.
	ranked, err := querySeries(ctx, c, q, of)
	if err != nil {
		return nil, err
	}
	all := ranked.Results[0]
	unfailed := all.Counts
	if rule != nil {
		f, err := CountFailures(ctx, c, q, ranked, *rule)
		if err != nil {
			return nil, err
		}
		if len(f.Failed) == 0 {
			return nil, errValuesChanged
		}
		unfailed = f.Answer.Results[0].Counts
	}

	var bins []CutBin
	for i, count := range all.Counts {
		if count.Exact() || unfailed[i].Exact() {
			continue
		}

		bin := CutBin{Threshold: count.To, Count: unfailed[i].Upper - unfailed[i].Lower}
		if bin.First, bin.Last, err = findEdges(ctx, c, q, all, i); err != nil {
			return nil, err
		}
		bins = append(bins, bin)
	}
	return bins, nil
}

// maxEdgeAttempts limits the queries for the edges of one bin while values arrive. More would find smaller bins
// in a growing window, and delay the report.
const maxEdgeAttempts = 3

// findEdges returns the intervals of the first and the last value that r.Counts[i] is uncertain about.
func findEdges(ctx context.Context, c Cluster, q window.Query, r window.Result, i int) (first, last sketch.Estimate, _ error) {
	q.Method = window.NearestRank
	for range maxEdgeAttempts {
		ranks := r.Counts[i].Ranks
		quantileOf := func(rank uint64) float64 { return (float64(rank) + 0.5) / float64(r.Count) }
		q.Quantiles = []float64{quantileOf(ranks.Lower), quantileOf(ranks.Upper - 1), quantileOf(ranks.Lower + (ranks.Upper-ranks.Lower)/2)}

		answer, err := querySeries(ctx, c, q, r)
		if err != nil {
			return first, last, err
		}
		again := answer.Results[0]
		if again.Count == r.Count && again.Counts[i].Ranks == ranks {
			return again.Estimates[0].Estimate, again.Estimates[1].Estimate, nil
		}

		// New values have shifted the ranks, but the middle one is usually still in the bin.
		middle, threshold := again.Estimates[2].Estimate, r.Counts[i].To
		if !middle.Exact && middle.Lower.Real().Cmp(threshold) <= 0 && threshold.Cmp(middle.Upper.Real()) <= 0 {
			return middle, middle, nil
		}
		if r = again; r.Counts[i].Exact() {
			break
		}
	}
	return first, last, errValuesChanged
}

// querySeries returns an answer with only the result for the labels and the node of another. q must have no steps.
func querySeries(ctx context.Context, c Cluster, q window.Query, of window.Result) (window.Answer, error) {
	answer, err := query(ctx, c, q)
	if err != nil {
		return answer, err
	}

	key := SeriesKey(of.Labels, of.Node)
	for i, r := range answer.Results {
		if SeriesKey(r.Labels, r.Node) == key {
			answer.Results = answer.Results[i : i+1]
			return answer, nil
		}
	}
	return answer, errValuesChanged
}
