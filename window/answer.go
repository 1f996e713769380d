package window

import "github.com/distributed-median-tracker/dmt/window/sketch"

// Answer is what a Query is answered with.
type Answer struct {
	// Metric is that of the question, canonical: a metric or a Selector.
	Metric Metric
	// Asked is the span of the question, resolved; Span.IsAll for all time.
	Asked Span
	// Span is what is really covered: Asked widened to whole buckets of the finest
	// tier that is kept for each end, or for all time from the first bucket that
	// was ever counted to the end of the last; in both without what no tier keeps.
	// With Range it reaches back to where the first window begins. It is empty or the zero Span when that leaves nothing.
	Span Span
	// Read is the freshness that was asked for and given.
	Read Read
	// Method is how quantiles between two values are answered.
	Method Method
	// Vote and MaxShare are how nodes were weighed: Result.Votes has what came of it.
	Vote     Vote
	MaxShare sketch.Billionths
	// AppliedIndex is the log index whose state the answer shows.
	AppliedIndex uint64
	// BucketsMerged counts the stored buckets that were read. It depends on what
	// is flushed and rolled up; nothing else in an answer does.
	BucketsMerged int
	// Results are sorted by labels, in the order of GroupBy, then by node, then by
	// time. None: no data.
	Results []Result
	// Completeness tells who is missing. Nil where Query.WindowBefore has no
	// window, and where nothing of that is kept.
	Completeness *Completeness
	// Zone names the zone whose days the steps follow. It is empty for UTC, and for steps
	// shorter than a day.
	Zone string
	// UTCUntil is up to when steps are days of UTC instead, in unix seconds: only buckets
	// too wide for midnight in Zone are kept there. It is 0 where there are none.
	UTCUntil int64
	// Quarantines is how many quarantines are in force that may leave values out of
	// this answer. It is 0 for a question about what is quarantined.
	Quarantines int
	// Units lists, sorted, the units of the metrics that were merged in one group
	// although their units differ. It is nil unless a group mixes at least two.
	Units []string
	// Unmatched lists the texts in Nodes and Exclude of the query that match no node of the
	// metric. A cluster sets it; storage.DB.Query does not.
	Unmatched []NodeMatch
}

// Result is the answer for one node, or for all of those asked for, over one
// step, or over the whole span.
type Result struct {
	// Labels are those of the group, as GroupBy names them. None without GroupBy.
	Labels []Label
	// Node is AllNodes unless the query was by node.
	Node string
	Span Span
	// Count is how many values Min, Max and Estimates speak for. It is not 0.
	Count    uint64
	Min, Max sketch.Number
	// Extremes is nil if Min and Max are exact. Otherwise they are only bounds: the lower end
	// of Extremes.Min and the upper end of Extremes.Max, which may be open.
	Extremes *Extremes
	// Nodes is how many nodes the result stands for.
	Nodes int
	// Estimates are one per quantile, in the order they were asked for.
	Estimates []QuantileEstimate
	// Counts and Stats are one per question, in the order they were asked.
	Counts []RangeCount
	Stats  []StatMeasure
	// Histogram is nil unless it was asked for.
	Histogram *sketch.Histogram
	// Closed is ClosedLeft or ClosedRight. With the latter, each bin of Histogram includes
	// its upper edge instead of its lower one, and so do the counts of Histogram.Below.
	Closed Closed
	// Votes is nil unless the query weighs nodes.
	Votes *Votes
	// Resolutions explains a wide interval: how many values came in which resolution, finest
	// first. It is nil unless coarse values make an interval of this result wider than three
	// bins of the cluster's precision.
	Resolutions []sketch.Resolution
}

// QuantileEstimate is the Q-quantile with the interval certain to hold it.
type QuantileEstimate struct {
	Q float64
	sketch.Estimate
}

// Median returns the median of an answer that has exactly one result, so of a
// query without ByNode and Step, which asked for the quantile 0.5.
func (a Answer) Median() (sketch.Estimate, bool) {
	if len(a.Results) != 1 {
		return sketch.Estimate{}, false
	}
	return a.Results[0].Quantile(0.5)
}

// Weighed reports whether nodes were weighed, so that Result.Votes are set.
func (a Answer) Weighed() bool { return a.Vote != PerValue || a.MaxShare != 0 }

// Count returns how many values all results together stand for.
func (a Answer) Count() uint64 {
	var n uint64
	for _, r := range a.Results {
		n += r.Count
	}
	return n
}

// Quantile returns the estimate of quantile q, when the query asked for it.
func (r Result) Quantile(q float64) (sketch.Estimate, bool) {
	for _, e := range r.Estimates {
		if e.Q == q {
			return e.Estimate, true
		}
	}
	return sketch.Estimate{}, false
}
