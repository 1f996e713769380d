package promql

import (
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/arrival"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The interval at which senders report is not stored, so this file infers it from the time buckets
// that have values. Reading the buckets of all nodes would cost more than most queries, so only a
// few nodes are sampled. The node counts in the fleet rows then show whether any other node reports
// less often.

const (
	// numSampledNodes is how many nodes are sampled to infer how often the senders report. A larger
	// sample would slow down every rate query.
	numSampledNodes = 3

	commonPeriodSeconds = arrival.CommonPeriodSeconds

	// jobLabel distinguishes the senders on one node, which may report at different intervals.
	jobLabel = "job"
)

// reportingSchedule describes how often the values of a selector arrive. Its interval and cycle are 0 if
// they arrive irregularly.
type reportingSchedule struct {
	intervalSeconds int64 // the senders' reporting interval; 0 if they have different intervals
	// cycleSeconds is the time after which the senders' pattern of reports repeats. A window of
	// this length always contains the same number of points from each sender. It is a multiple of
	// the base bucket width.
	cycleSeconds int64
	// lastValuesUntil is the end of the newest base bucket in which a sampled sender has values, or 0.
	lastValuesUntil int64
}

// correctedBy returns the schedule that the index of recent series shows, if they are imported. The index covers all
// nodes. Unlike the sample, it also tells a slow sender from traffic that comes every few minutes.
func (a reportingSchedule) correctedBy(recent federation.Arrivals, base int64) reportingSchedule {
	switch {
	case recent.Origin != federation.SenderImport:
		return a
	case len(recent.CycleSeconds) > 0:
		if cycle := commonCycle(recent.CycleSeconds, base, longWindowSeconds); cycle != a.cycleSeconds {
			return reportingSchedule{cycleSeconds: cycle}
		}
	case a.cycleSeconds > commonPeriodSeconds:
		return reportingSchedule{}
	}
	return a
}

// sampleReportingSchedule infers how often a few senders of s report. It examines the values that they
// sent shortly before the given end time.
func (v *evaluation) sampleReportingSchedule(s *resolvedSelector, end int64) (a reportingSchedule, err error) {
	base, key := int64(v.Tiers.Base()), fmt.Sprint(s.seriesKey(), end)
	if a, ok := v.sampledSchedules[key]; ok {
		return a, nil
	}
	// A history of 12 base buckets reveals the common reporting intervals. Slower senders need a
	// history of 150. That is cheap too, because few of their buckets have values.
	for _, buckets := range []int64{12, 150} {
		starts, err := v.bucketStartsBySender(s, window.Span{From: end - buckets*base, To: end})
		if err != nil {
			return a, err
		}
		for _, list := range starts {
			if len(list) > 0 {
				a.lastValuesUntil = max(a.lastValuesUntil, list[len(list)-1]+base)
			}

			switch interval := inferReportingInterval(list); {
			case interval == 0:
			case a.cycleSeconds == 0:
				a.intervalSeconds, a.cycleSeconds = interval, lcm(base, interval)
			case interval != a.intervalSeconds:
				a.intervalSeconds, a.cycleSeconds = 0, lcm(a.cycleSeconds, interval)
			}
		}
		if a.cycleSeconds > 0 {
			break
		}
	}
	v.sampledSchedules[key] = a
	return a, nil
}

// inferReportingSchedule infers how often all senders of r report, shortly before the given end time.
func (v *evaluation) inferReportingSchedule(r *sketchQuery, end int64) (reportingSchedule, error) {
	a, err := v.sampleReportingSchedule(r.resolvedSelector, end)
	if err != nil {
		return a, err
	}
	if a.cycleSeconds == 0 || a.cycleSeconds%commonPeriodSeconds == 0 || r.rateFunction != "irate" && ceilSeconds(r.rangeDuration)%commonPeriodSeconds == 0 {
		// There is no need to look for slower senders. Either the sample showed no regular interval,
		// or the cycle or window is a whole number of minutes, which suits every common interval.
		return a, nil
	}
	hasSlower, err := v.hasNodeReportingLessOften(r.resolvedSelector, a.cycleSeconds, end)
	if hasSlower {
		a.intervalSeconds, a.cycleSeconds = 0, lcm(a.cycleSeconds, commonPeriodSeconds)
	}
	return a, err
}

// countByJobQuery returns a query that counts the values of s for each job.
func countByJobQuery(s *resolvedSelector) storage.WindowsQuery {
	if s.hasLabel(jobLabel) {
		return s.storageQuery(window.Query{GroupBy: []string{jobLabel}})
	}
	return s.storageQuery(window.Query{})
}

// bucketStartsBySender finds out when the senders on a few sample nodes reported. For each sender,
// it returns the start times of the base buckets in which that sender has values.
func (v *evaluation) bucketStartsBySender(s *resolvedSelector, span window.Span) (starts [][]int64, _ error) {
	ids, err := v.Source.SomeNodeIDs(v.ctx, s.storageFilter(span), numSampledNodes)
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	base, q := int64(v.Tiers.Base()), countByJobQuery(s)
	q.Query.Nodes, q.Query.NodeSyntax, q.Query.ByNode = ids, window.LiteralNodes, true
	for t := span.From; t < span.To; t += base {
		q.Windows = append(q.Windows, window.Span{From: t, To: t + base})
	}
	_, err = v.Source.QueryNumbers(v.ctx, q, evaluate.Numbers{OnSeries: func(sender evaluate.Series) error {
		var own []int64
		for _, i := range sender.Windows {
			if bucket := sender.Spans[i]; bucket.Seconds() == base {
				own = append(own, bucket.From)
			}
		}
		starts = append(starts, own)
		return nil
	}})
	return starts, ignoreUnknownMetric(err)
}

// hasNodeReportingLessOften reports whether any node has skipped a whole reporting period in the
// last minute. The period is in seconds. Nodes that were silent for the entire minute are ignored.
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
	// numMissingNodes counts how often a node is absent from a short window. It is the node count
	// expected from the whole span, minus the actual count, summed over all short windows.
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

// inferReportingInterval returns how often a sender reports, in seconds. The argument lists the
// start times of the buckets with its values, in ascending order. The result is 0 if the times are
// too few or irregular.
func inferReportingInterval(starts []int64) int64 {
	if len(starts) < 4 {
		return 0
	}
	// Measure two gaps at a time, because a point every 15 s leaves alternating gaps of 10 and 20 s.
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
