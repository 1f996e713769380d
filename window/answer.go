package window

import (
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Answer is the response to a Query.
type Answer struct {
	// Metric is the query's metric or Selector, in canonical form.
	Metric Metric
	// Asked is the requested span, resolved to absolute times. Asked.IsAll is true for a query of
	// all time.
	Asked Span
	// Span is the span that the results cover: Asked without its expired part, widened to whole
	// buckets. Each end uses the finest tier that still retains it. If all of Asked has expired,
	// Span is empty or the zero Span.
	//
	// For a query of all time, Span reaches from the first ingested bucket to the end of the last.
	// With Query.Range, it starts where the first sliding window starts.
	Span Span
	// ExpiredBefore is 0, unless the results may lack values that have expired. It is then the Unix time
	// before which they have, and a cluster adds a sentence to Warnings. It is 0 for a query without a
	// start, unless its whole span has expired, and if the selected series had no values that early.
	ExpiredBefore int64
	// Read is the consistency level of the query.
	Read Read
	// Method is the query's interpolation method for quantiles.
	Method Method
	// Vote and MaxShare are the query's weighting of nodes. Result.Votes reports its effect.
	Vote     Vote
	MaxShare sketch.Billionths
	// AppliedIndex is the Raft log index of the state that was read.
	AppliedIndex uint64
	// BucketsMerged is the number of stored rows that were read. It is the only field that depends
	// on the progress of flushes and rollups.
	BucketsMerged int
	// Results are sorted by labels in the order of GroupBy, then by node, then by time or WeekPart. The slice
	// is empty if the span has no data.
	Results []Result
	// Completeness describes the missing nodes. It is nil if the preceding window has expired, and for
	// a query without a start time, or with ByNode, GroupBy, steps, parts of the week, MaxShare, Hours or Except.
	Completeness *Completeness
	// Zone is the name of the time zone of a calendar or of daily steps. Without Calendar, it is empty
	// for UTC, and for steps shorter than a day.
	Zone string
	// Calendar is nil unless Query.UsesCalendar is true.
	Calendar *Calendar
	// UTCUntil is the Unix time up to which steps and periods begin at midnight UTC, instead of midnight
	// in Zone. Old buckets may be too wide to align with midnight in Zone. UTCUntil is 0 if all
	// follow Zone.
	UTCUntil int64
	// Quarantines is the number of active quarantines that may exclude values from this response.
	// It is 0 for a query of quarantined values.
	Quarantines int
	// Units lists the sorted Result.Units of all results that have several. It is nil in the answer of a cluster,
	// which rejects such a query with ReasonMixedUnits if they are known to differ.
	Units []string
	// Unmatched lists the names and patterns in Query.Nodes and Query.Exclude that match no node of
	// the metric. A cluster sets it; storage.DB.Query does not.
	Unmatched []NodeMatch
	// Warnings describe recent conflicts or losses among the points that were sent for the metric
	// name, expired values, a window that was widened by more than a tenth, checks that were too costly to make,
	// and selectors or groups that probably miss their aim. They are for people.
	Warnings []string
	// MissingClusters names the unavailable clusters that a gateway has left out on request. The
	// results and their intervals then describe only the others.
	MissingClusters []string
}

// Result holds the estimates for one node or all selected nodes, over one step or the whole span.
type Result struct {
	// Labels are the group's values of the GroupBy labels. They are nil without GroupBy. Package client
	// returns them sorted by name, and package storage in the order of GroupBy, so look them up by name.
	Labels []Label
	// Node is AllNodes unless the query was by node.
	Node string
	Span Span
	// CoveredSeconds is the length of the time in Span that WeekPart, Query.Hours and Query.Except leave. It is 0
	// without them, when the result covers all of Span.
	CoveredSeconds int64
	// Units lists the units that the senders of the group's values state, in sorted order. The empty
	// string stands for values without one. It describes the group over the whole query, so its
	// results may share the slice.
	Units []string
	// Count is the number of values that the result summarises. It is never 0.
	Count    uint64
	Min, Max sketch.Number
	// Extremes holds the certified intervals of the minimum and the maximum. It is nil if Min and
	// Max are exact. Otherwise Min and Max are only the outer ends of these intervals, which may be
	// unbounded.
	Extremes *Extremes
	// Nodes is the number of nodes that the result covers.
	Nodes int
	// NodesUpperBound is true if Nodes is the sum over several clusters, which counts a node once in
	// each that has it.
	NodesUpperBound bool
	// WeekPart is the time of the week within Span that the result covers, with Query.ByWeekday or Query.ByHour.
	WeekPart WeekPart `json:",omitzero"`
	// Estimates has one element per requested quantile, in the order of the query.
	Estimates []QuantileEstimate
	// Counts and Stats have one element per requested range and statistic, in the order of the
	// query.
	Counts []RangeCount
	Stats  []StatMeasure
	// Histogram is nil unless the query requested one.
	Histogram *sketch.Histogram
	// Closed states which edge each bin of Histogram includes: the lower (ClosedLeft) or the upper
	// (ClosedRight). With ClosedRight, Histogram.Below also counts the values equal to each edge.
	Closed Closed
	// Votes is nil unless the query weights nodes.
	Votes *Votes
	// Resolutions lists how many values were measured at each scale, finest first. It is set only
	// to explain a wide interval caused by coarse histograms. Wide means more than three bins at
	// the cluster's precision.
	Resolutions []sketch.Resolution
}

// QuantileEstimate is the estimate of the Q-quantile, with its certified interval.
type QuantileEstimate struct {
	Q float64
	sketch.Estimate
}

// String returns the quantile and its estimate, as in "q0.99: 990 [986, 991]".
func (e QuantileEstimate) String() string { return fmt.Sprintf("q%v: %v", e.Q, e.Estimate) }

// Format implements fmt.Formatter like [sketch.Estimate.Format]. A numeric verb does not round the quantile.
func (e QuantileEstimate) Format(f fmt.State, verb rune) {
	format := fmt.FormatString(f, verb)
	switch {
	case verb == 'v' && f.Flag('#'):
		_, _ = fmt.Fprintf(f, "window.QuantileEstimate{Q:%#v, Estimate:%#v}", e.Q, e.Estimate)
	case verb == 'v' && f.Flag('+'):
		_, _ = fmt.Fprintf(f, "{Q:%v Estimate:%+v}", e.Q, e.Estimate)
	case strings.ContainsRune("deEfFgG", verb):
		_, _ = fmt.Fprintf(f, "q%v: "+format, e.Q, e.Estimate)
	default:
		_, _ = fmt.Fprintf(f, format, e.String())
	}
}

// Median returns the median of a response with exactly one result, as for a query without ByNode
// and Step. It returns false for other responses, and if the query did not request the quantile
// 0.5.
func (a Answer) Median() (sketch.Estimate, bool) {
	if len(a.Results) != 1 {
		return sketch.Estimate{}, false
	}
	return a.Results[0].Quantile(0.5)
}

// Weighed reports whether the query weighted nodes, in which case each Result.Votes is set.
func (a Answer) Weighed() bool { return a.Vote != PerValue || a.MaxShare != 0 }

// AllUnits returns the distinct Units of all results, in sorted order.
func (a Answer) AllUnits() []string {
	var all []string
	for i, r := range a.Results {
		if i == 0 || !slices.Equal(r.Units, a.Results[i-1].Units) {
			all = append(all, r.Units...)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// Count returns the total number of values in all results.
func (a Answer) Count() uint64 {
	var n uint64
	for _, r := range a.Results {
		n += r.Count
	}
	return n
}

// Quantile returns the estimate of quantile q, or false if the query did not request it.
func (r Result) Quantile(q float64) (sketch.Estimate, bool) {
	for _, e := range r.Estimates {
		if e.Q == q {
			return e.Estimate, true
		}
	}
	return sketch.Estimate{}, false
}
