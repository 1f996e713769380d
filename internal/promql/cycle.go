package promql

import (
	"math"

	"github.com/distributed-median-tracker/dmt/internal/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file finds the cycle to which a rate is fitted. The sample of arrival.go is not always enough. The
// base buckets of single nodes are kept for only a few hours, the senders may have stopped before the
// end of a graph, and others may be slower than the sampled ones. The counts of all senders together then
// show a cycle of up to a minute, provided that the traffic is fairly steady.

const (
	// countedSeconds is the time whose counts are searched for a cycle. A longer time is more likely to
	// include a change of the traffic, and a shorter one has too few repetitions.
	countedSeconds = 3 * commonPeriodSeconds

	// cycleContrast is how many times better the counts must repeat after a cycle than after one bucket.
	// A larger value misses the cycle of noisier traffic. A smaller one takes a part of a cycle for the whole.
	cycleContrast = 8

	// minRegularPoints is how many points confirm an uncommon interval. With more, a new sender's rate
	// ripples for longer. With fewer, sparse values more often pass for an interval.
	minRegularPoints = 6
)

// observedCycle is the time after which the pattern of a selector's reports repeats.
type observedCycle struct {
	seconds int64 // a multiple of the base width, which stands for an unknown cycle too
	until   int64 // the end of the values that were observed, or 0 if there are none
}

// findCycle returns the cycle of r's senders, at the last time at which r has any.
func (v *evaluation) findCycle(r *sketchQuery) (observedCycle, error) {
	base, span := int64(v.Tiers.Base()), v.settledSpan(r)
	if span.Empty() {
		return observedCycle{seconds: base}, nil
	}

	sampled, err := v.sampleReportingSchedule(r.resolvedSelector, span.To)
	if err != nil {
		return observedCycle{}, err
	}
	cycle := observedCycle{max(base, sampled.cycleSeconds), sampled.lastValuesUntil}
	length := ceilSeconds(r.rangeDuration)

	if commonPeriodSeconds%cycle.seconds != 0 && length%cycle.seconds != 0 {
		cycle.seconds, err = v.confirmUncommonCycle(r.resolvedSelector, span.To)
	}
	isInDoubt := cycle.seconds != sampled.cycleSeconds || cycle.seconds != r.reportingSchedule.cycleSeconds
	if err != nil || !isInDoubt || length%commonPeriodSeconds == 0 {
		return cycle, err
	}

	if cycle.until == 0 {
		cycle.until, err = v.lastLiveTime(r.resolvedSelector, span)
	}
	if err != nil || cycle.until == 0 {
		return cycle, err
	}

	counts, err := v.countByBucket(r.resolvedSelector, window.Span{From: cycle.until - countedSeconds, To: cycle.until})
	cycle.seconds = lcm(cycle.seconds, base*int64(findPeriod(counts)))
	return cycle, err
}

// confirmUncommonCycle returns the cycle of the sampled senders on stronger evidence. A sender whose scrapes
// rarely have values can look regular by chance, so an uncommon interval must hold without exception.
func (v *evaluation) confirmUncommonCycle(s *resolvedSelector, end int64) (int64, error) {
	base := int64(v.Tiers.Base())
	history := window.Span{From: end - longHistoryBuckets*base, To: end}
	senders, err := v.bucketStartsBySender(s, history)

	cycle := base
	for _, starts := range senders {
		interval := inferReportingInterval(starts)
		if interval > 0 && (commonPeriodSeconds%interval == 0 || isStrictlyRegular(starts, interval, history)) {
			cycle = lcm(cycle, interval)
		}
	}
	return cycle, err
}

// isStrictlyRegular reports whether enough buckets of a sender have values, and all keep to an interval.
func isStrictlyRegular(starts []int64, interval int64, history window.Span) bool {
	for i := 2; i < len(starts); i++ {
		if starts[i]-starts[i-2] != 2*interval {
			return false
		}
	}
	return int64(len(starts)) >= min(minRegularPoints, history.Seconds()/interval)
}

// lastLiveTime returns the end of the last base bucket in span in which s has a live series, or 0.
func (v *evaluation) lastLiveTime(s *resolvedSelector, span window.Span) (until int64, _ error) {
	groups, err := v.Source.LiveGroups(v.ctx, s.storageFilter(span), nil, false)
	for _, g := range groups {
		for _, live := range g.Spans {
			until = max(until, v.Tiers.Base().Ceil(min(live.To, span.To)))
		}
	}
	return until, err
}

// countByBucket returns the number of values of s in each base bucket of a span. Buckets that have been
// replaced by wider ones count as empty.
func (v *evaluation) countByBucket(s *resolvedSelector, span window.Span) ([]float64, error) {
	base := int64(v.Tiers.Base())
	q := s.storageQuery(window.Query{})
	for t := span.From; t < span.To; t += base {
		q.Windows = append(q.Windows, window.Span{From: t, To: t + base})
	}

	counts := make([]float64, len(q.Windows))
	_, err := v.Source.QueryNumbers(v.ctx, q, evaluate.Numbers{OnSeries: func(all evaluate.Series) error {
		for row, i := range all.Windows {
			if bucket := all.Spans[i]; bucket.Seconds() == base {
				counts[(bucket.From-span.From)/base] = all.Values[row]
			}
		}
		return nil
	}})
	return counts, ignoreUnknownMetric(err)
}

// findPeriod returns the least distance above 1 at which counts repeat, or else 1. It tries up to a third
// of their number.
func findPeriod(counts []float64) int {
	longest := len(counts) / 3
	mismatchAt := func(distance int) (sum float64) {
		for i := longest; i < len(counts); i++ {
			sum += math.Abs(counts[i] - counts[i-distance])
		}
		return sum
	}

	for distance := 2; distance <= longest; distance++ {
		if cycleContrast*mismatchAt(distance) < mismatchAt(1) {
			return distance
		}
	}
	return 1
}
