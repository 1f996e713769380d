package promql

import (
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file infers how often senders report, which is not stored, from the time buckets that hold
// their values. Reading the buckets of all nodes would cost more than most queries. So a few nodes
// are sampled, and the node counts in the fleet rows show whether other nodes report less often.

const (
	// numSampledNodes is the number of nodes whose buckets are read to infer the reporting
	// interval. More would slow down every rate query.
	numSampledNodes = 3

	// commonPeriodSeconds is a multiple of all common scrape and export intervals.
	commonPeriodSeconds = 60

	// jobLabel distinguishes the senders on one node, which may report at different intervals.
	jobLabel = "job"
)

// arrivalPattern describes how often the values of a selector arrive. It is the zero value if they
// arrive irregularly.
type arrivalPattern struct {
	intervalSeconds int64 // the senders' reporting interval; 0 if they have different intervals
	// periodSeconds is the shortest window of whole buckets that always contains the same number of
	// points from each sender.
	periodSeconds int64
}

// inferArrivalPattern infers the reporting interval of the senders of r from the values before the
// time end.
func (v *evaluation) inferArrivalPattern(r *sketchQuery, end int64) (a arrivalPattern, err error) {
	base := int64(v.Tiers.Base())
	// Ten buckets are enough to find the common intervals. If the first search finds no interval,
	// few buckets have values, so the search of 150 buckets is cheap too.
	for _, buckets := range []int64{10, 150} {
		starts, err := v.bucketsWithValues(r.resolvedSelector, window.Span{From: end - buckets*base, To: end})
		if err != nil {
			return a, err
		}
		for _, list := range starts {
			switch interval := inferInterval(list); {
			case interval == 0:
			case a.periodSeconds == 0:
				a = arrivalPattern{interval, lcm(base, interval)}
			case interval != a.intervalSeconds:
				a = arrivalPattern{0, lcm(a.periodSeconds, interval)}
			}
		}
		if a.periodSeconds > 0 {
			break
		}
	}
	if a.periodSeconds == 0 || a.periodSeconds%commonPeriodSeconds == 0 || r.rateFunction != "irate" && ceilSeconds(r.rangeDuration)%commonPeriodSeconds == 0 {
		// The window is a multiple of all common intervals, so the senders that were not sampled
		// cannot change the result.
		return a, nil
	}
	if slower, err := v.hasSlowerSenders(r.resolvedSelector, a.periodSeconds, end); slower || err != nil {
		return arrivalPattern{0, lcm(a.periodSeconds, commonPeriodSeconds)}, err
	}
	return a, nil
}

// countByJobQuery returns a query that counts the values of s for each job.
func countByJobQuery(s *resolvedSelector) storage.WindowsQuery {
	if s.hasLabel(jobLabel) {
		return s.storageQuery(window.Query{GroupBy: []string{jobLabel}})
	}
	return s.storageQuery(window.Query{})
}

// bucketsWithValues returns the start times of the finest-tier buckets that have values, for each
// sender on a few sampled nodes.
func (v *evaluation) bucketsWithValues(s *resolvedSelector, span window.Span) (map[string][]int64, error) {
	ids, err := v.Source.SomeNodeIDs(v.ctx, s.storageFilter(span), numSampledNodes)
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	base, q := int64(v.Tiers.Base()), countByJobQuery(s)
	q.Query.Nodes, q.Query.NodeSyntax, q.Query.ByNode = ids, window.LiteralNodes, true
	for t := span.From; t < span.To; t += base {
		q.Windows = append(q.Windows, window.Span{From: t, To: t + base})
	}
	starts := make(map[string][]int64)
	err = v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
		for i := range part.Results {
			if r := &part.Results[i]; r.Span.Seconds() == base {
				sender := fmt.Sprint(r.Node, r.Labels)
				starts[sender] = append(starts[sender], r.Span.From)
			}
		}
		return nil
	})
	return starts, ignoreUnknownMetric(err)
}

// hasSlowerSenders reports whether some node has values in the last commonPeriodSeconds, but not in
// every window of length period.
func (v *evaluation) hasSlowerSenders(s *resolvedSelector, period, end int64) (slower bool, _ error) {
	base, q := int64(v.Tiers.Base()), countByJobQuery(s)
	whole := window.Span{From: end - base*((commonPeriodSeconds+base-1)/base), To: end}
	if period >= whole.Seconds() {
		return false, nil
	}
	for t := whole.From; t+period <= end; t += base {
		q.Windows = append(q.Windows, window.Span{From: t, To: t + period})
	}
	numShortWindows := len(q.Windows)
	q.Windows = append(q.Windows, whole)
	numMissingNodes := 0 // number of nodes without values, summed over all label sets and short windows
	err := v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
		for i := range part.Results {
			if r := &part.Results[i]; r.Span == whole {
				numMissingNodes += numShortWindows * r.Nodes
			} else {
				numMissingNodes -= r.Nodes
			}
		}
		return nil
	})
	return numMissingNodes > 0, ignoreUnknownMetric(err)
}

// inferInterval returns a sender's reporting interval, given the ascending start times of the
// buckets that have its values. It returns 0 if the times are too few or irregular. It measures two
// consecutive gaps at a time, because points every 15 s leave alternating gaps of 10 and 20 s.
func inferInterval(starts []int64) int64 {
	if len(starts) < 4 {
		return 0
	}
	pairs := make([]int64, len(starts)-2)
	for i := range pairs {
		pairs[i] = starts[i+2] - starts[i]
	}
	slices.Sort(pairs)
	median := pairs[len(pairs)/2]
	if same := slices.DeleteFunc(slices.Clone(pairs), func(p int64) bool { return p != median }); 3*len(same) < 2*len(pairs) {
		return 0
	}
	return median / 2
}

func lcm(a, b int64) int64 {
	gcd, rest := a, b
	for rest != 0 {
		gcd, rest = rest, gcd%rest
	}
	return a / gcd * b
}
