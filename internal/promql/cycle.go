package promql

import (
	"math"

	"github.com/distributed-median-tracker/dmt/internal/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/federation"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file finds the cycles to which a rate is fitted. Storage knows those of all series that were written
// in the last hour, and whether they are imported. For older series, and just after the start of a member,
// the stored values must show both. They cannot tell a slow sender from traffic that comes every few
// minutes, so they count only for cycles that divide a minute.

const (
	// countedSeconds is the time whose counts are searched for a cycle. A longer time is more likely to
	// include a change of the traffic, and a shorter one has too few repetitions.
	countedSeconds = 3 * commonPeriodSeconds

	// cycleContrast is how many times better the counts must repeat after a cycle than after one bucket.
	// A larger value misses the cycle of noisier traffic. A smaller one takes a part of a cycle for the whole.
	cycleContrast = 8
)

// findCycles returns the cycles of r's senders in seconds, and false if any is one of dmt's own clients.
func (v *evaluation) findCycles(r *sketchQuery) (cycles []int64, isImported bool, _ error) {
	recent, err := v.planArrivals(r)()
	span := v.settledSpan(r)
	if err != nil || span.Empty() || recent.Origin == federation.SenderClient {
		return nil, false, err
	}
	isImported = recent.Origin == federation.SenderImport
	if ceilSeconds(r.rangeDuration)%commonPeriodSeconds == 0 { // it fits any cycle that stored values could show
		return recent.CycleSeconds, isImported, nil
	}

	stored, until, err := v.findStoredCycle(r, span, len(recent.CycleSeconds) > 0)
	if err == nil && !isImported {
		isImported, err = v.looksImported(r.resolvedSelector, until)
	}
	return append([]int64{stored}, recent.CycleSeconds...), isImported, err
}

// findStoredCycle returns the cycle of the last values of r in a span, and their end. The cycle is one
// base bucket if it is unknown. It comes from a sample of the senders. Unless isSampleEnough is set, the
// counts of all senders are examined if the sample shows nothing, or if slower senders are suspected.
func (v *evaluation) findStoredCycle(r *sketchQuery, span window.Span, isSampleEnough bool) (cycle, until int64, _ error) {
	base := int64(v.Tiers.Base())
	sampled, err := v.sampleReportingSchedule(r.resolvedSelector, span.To)
	if err != nil {
		return 0, 0, err
	}

	cycle, until = base, sampled.lastValuesUntil
	if sampled.cycleSeconds > 0 && commonPeriodSeconds%sampled.cycleSeconds == 0 {
		cycle = sampled.cycleSeconds
	}
	if isSampleEnough || cycle == r.reportingSchedule.cycleSeconds {
		return cycle, until, nil
	}

	if until == 0 {
		until, err = v.lastLiveTime(r.resolvedSelector, span)
	}
	if err != nil || until == 0 {
		return cycle, until, err
	}
	counts, err := v.countByBucket(r.resolvedSelector, window.Span{From: until - countedSeconds, To: until})
	return lcm(cycle, base*int64(findPeriod(counts))), until, err
}

// looksImported reports whether the values of s in the minute before a time have coarse buckets or
// unknown extremes, as imported histograms do. It is also true without values, as for rare errors.
func (v *evaluation) looksImported(s *resolvedSelector, until int64) (bool, error) {
	q := s.storageQuery(window.Query{Quantiles: []float64{0.5}})
	q.Windows = []window.Span{{From: until - commonPeriodSeconds, To: until}}

	isImported := true
	err := v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
		for i := range part.Results {
			isImported = part.Results[i].Extremes != nil || part.Results[i].Resolutions != nil
		}
		return nil
	})
	return isImported, ignoreUnknownMetric(err)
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

// findPeriod returns the least distance above 1 at which counts repeat, or else 1. It tries the divisors of
// a third of their number.
func findPeriod(counts []float64) int {
	longest := len(counts) / 3
	mismatchAt := func(distance int) (sum float64) {
		for i := longest; i < len(counts); i++ {
			sum += math.Abs(counts[i] - counts[i-distance])
		}
		return sum
	}

	for distance := 2; distance <= longest; distance++ {
		if longest%distance == 0 && cycleContrast*mismatchAt(distance) < mismatchAt(1) {
			return distance
		}
	}
	return 1
}
