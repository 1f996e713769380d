package promql

import (
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The interval at which senders report is not stored, so this file infers it from the time buckets
// that have values. Reading the buckets of all nodes would cost more than most queries, so only a
// few nodes are sampled. The node counts in the fleet rows then show whether any other node reports
// less often.

const (
	// numSampledNodes is the number of nodes whose buckets are read to infer the reporting
	// interval. More would slow down every rate query.
	numSampledNodes = 3

	// commonPeriodSeconds is a multiple of all common scrape and export intervals.
	commonPeriodSeconds = 60

	// jobLabel distinguishes the senders on one node, which may report at different intervals.
	jobLabel = "job"
)

// reportingSchedule describes how often the values of a selector arrive. It is the zero value if
// they arrive irregularly.
type reportingSchedule struct {
	reportingIntervalSeconds int64 // the senders' reporting interval; 0 if they have different intervals
	// repeatPeriodSeconds is the length of the shortest window that always contains the same number
	// of points from each sender, wherever it begins. It is a multiple of the base bucket width.
	repeatPeriodSeconds int64
}

// inferReportingSchedule infers the reporting interval of the senders of r from the values before
// the time end.
func (v *evaluation) inferReportingSchedule(r *sketchQuery, end int64) (a reportingSchedule, err error) {
	base := int64(v.Tiers.Base())
	// Search the last 10 base buckets first, which reveals the common reporting intervals. If that
	// fails, search the last 150. The longer search is cheap too, because few of its buckets have
	// values.
	for _, buckets := range []int64{10, 150} {
		starts, err := v.bucketsWithValues(r.resolvedSelector, window.Span{From: end - buckets*base, To: end})
		if err != nil {
			return a, err
		}
		for _, list := range starts {
			switch interval := inferReportingInterval(list); {
			case interval == 0:
			case a.repeatPeriodSeconds == 0:
				a = reportingSchedule{interval, lcm(base, interval)}
			case interval != a.reportingIntervalSeconds:
				a = reportingSchedule{0, lcm(a.repeatPeriodSeconds, interval)}
			}
		}
		if a.repeatPeriodSeconds > 0 {
			break
		}
	}
	if a.repeatPeriodSeconds == 0 || a.repeatPeriodSeconds%commonPeriodSeconds == 0 || r.rateFunction != "irate" && ceilSeconds(r.rangeDuration)%commonPeriodSeconds == 0 {
		// Skip the check for slower senders. Either no interval was found, or the query's windows
		// are a multiple of every common reporting interval anyway.
		return a, nil
	}
	if slower, err := v.hasNodeReportingLessOften(r.resolvedSelector, a.repeatPeriodSeconds, end); slower || err != nil {
		return reportingSchedule{0, lcm(a.repeatPeriodSeconds, commonPeriodSeconds)}, err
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

// bucketsWithValues samples a few nodes that match s. For each sender on those nodes, it returns
// the start times of the base buckets that have the sender's values.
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

// hasNodeReportingLessOften reports whether any node sends values less often than once per period,
// in seconds. It considers only nodes that sent values in the last minute (commonPeriodSeconds).
func (v *evaluation) hasNodeReportingLessOften(s *resolvedSelector, period, end int64) (slower bool, _ error) {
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
	// numMissingNodes counts one for each node, label set and short window in which that node has
	// no values, although it has values in the whole span.
	numMissingNodes := 0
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

// inferReportingInterval returns a sender's reporting interval, given the ascending start times of
// the buckets that have its values. It returns 0 if the times are too few or irregular. It measures
// two consecutive gaps at a time, because points every 15 s leave alternating gaps of 10 and 20 s.
func inferReportingInterval(starts []int64) int64 {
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
