package stream

import (
	"math"
	"time"
)

// A number of new values is judged by the stream's own peak rate. It is usual, plausible, possible
// or impossible, in ascending order.

const (
	// An increase is usual at up to usualFactor times the peak rate. With a larger factor, a second
	// sender must be further from the first to be noticed.
	usualFactor = 2

	// A step is unusual at more than unusualFactor times the usual rate. With a smaller factor, more
	// restarts into a burst look like old values.
	unusualFactor = 2

	// steadyTolerance is the relative change of rate that still counts as steady. With a larger one,
	// more groups of three senders pass as a crash loop.
	steadyTolerance = 0.1

	// An increase is plausible at up to burstFactor times the peak rate, and always at up to
	// minPlausibleRate values a second. With larger numbers, more totals of a second sender pass as
	// restarts. With smaller numbers, more real restarts wait for the next point.
	burstFactor      = 16
	minPlausibleRate = 100

	// jumpFactor is the multiple of the plausible increase from which a rise waits for the next
	// point, and a restart is impossible. A smaller factor delays or loses more real bursts.
	jumpFactor = 4

	// minPossibleRate is the rate up to which any process may restart into a burst, in values per
	// second. A higher rate counts larger totals of an old process that replaces another.
	minPossibleRate = 10_000

	// maxValuesPerSecond is the highest rate at which one stream is counted. No process records
	// values that fast, and a histogram that counts nanoseconds is ten times faster.
	maxValuesPerSecond = 1e8

	// outageFactor is the multiple of its traffic that a sender may record under one label set in
	// an outage, with retries. A larger factor counts more old values after a filter is removed.
	outageFactor = 4

	// The peak rate loses 1/peakDecayDivisor with each increase, so a burst is remembered for
	// about a hundred points.
	peakDecayDivisor = 64

	// assumedAge estimates the rate of a stream that has not grown yet, from its total.
	assumedAge = time.Hour

	// usualInterval is the shortest time over which an increase is judged. The points of two
	// scrapers can be much closer than their readings.
	usualInterval = 15 * time.Second
)

// learnRate updates the peak rate.
func (s *counterState) learnRate(rate float64) {
	s.peakRate = max(encodeRate(rate), s.peakRate-s.peakRate/peakDecayDivisor)
}

// encodeRate returns the peakRate for a rate in values per second.
func encodeRate(rate float64) uint64 { return 1 + uint64(rate) }

// activeSeconds estimates the time in which the point's new values arose. The checkpoint of an idle
// stream lags by up to Refresh, so only a longer time since its point is taken at face value.
func (c *comparison) activeSeconds() float64 {
	elapsed := time.Duration(c.point.At - c.last.lastPointAt)
	if elapsed <= Refresh+scrapeSlack {
		elapsed = min(elapsed, time.Minute)
	}
	return max(usualInterval, elapsed).Seconds()
}

// secondsSince returns the time until the point, but at least usualInterval.
func (c *comparison) secondsSince(t int64) float64 {
	return max(usualInterval, time.Duration(c.point.At-t)).Seconds()
}

// elapsedSeconds returns the time since the checkpoint's point, including any idle time.
func (c *comparison) elapsedSeconds() float64 { return c.secondsSince(c.last.lastPointAt) }

// averageRate estimates the stream's rate from its total, in values per second.
func (c *comparison) averageRate() float64 {
	return float64(c.last.lastHistogram.totalCount()) / assumedAge.Seconds()
}

// usualRate returns the highest rate of the stream's usual traffic, in values per second.
func (c *comparison) usualRate() float64 {
	if c.peakRate == 0 {
		return usualFactor * max(1, c.averageRate())
	}
	return usualFactor * float64(c.peakRate)
}

func (c *comparison) usualIncrease() float64 { return c.usualRate() * c.activeSeconds() }

// isUnusual reports whether n values in the given time are far more than the usual traffic.
func (c *comparison) isUnusual(n uint64, seconds float64) bool {
	return float64(n) > unusualFactor*c.usualRate()*seconds
}

// plausibleRate returns the highest rate that the stream's past suggests, in values per second.
func (c *comparison) plausibleRate() float64 {
	if c.peakRate == 0 {
		return max(minPlausibleRate, c.averageRate())
	}
	return max(minPlausibleRate, burstFactor*float64(c.peakRate))
}

func (c *comparison) plausibleIncrease() float64 { return c.plausibleRate() * c.activeSeconds() }

// possibleRate returns the highest rate at which a process may start, in values per second.
func (c *comparison) possibleRate() float64 {
	return max(minPossibleRate, jumpFactor*c.plausibleRate())
}

// isPossible reports whether a process may have measured n values since the checkpoint's point.
func (c *comparison) isPossible(n uint64) bool {
	return float64(n) <= c.possibleRate()*c.activeSeconds()
}

// isOrdinaryRestart reports whether the point's total is small enough to count at once.
func (c *comparison) isOrdinaryRestart() bool {
	limit := c.plausibleIncrease()
	if c.peakRate == 0 { // a rate that is estimated from a total is too rough
		limit = minPlausibleRate * c.activeSeconds()
	}
	return float64(c.histogram.totalCount()) <= limit
}

// isJump reports whether a rise is too large to count before the next point.
func (c *comparison) isJump(increase uint64) bool {
	before := c.last.lastHistogram.totalCount()
	switch {
	case c.isSameProcess(), before == 0:
		return false
	case c.isYoung() && c.point.At-c.last.lastPointAt >= int64(minScrapeGap) && increase/jumpFactor <= before: // its total shows its traffic
		return false
	}
	return float64(increase) > jumpFactor*c.plausibleIncrease()
}

// isSteadyRise reports whether a rise repeats a held one, or continues a process that has grown at
// the same rate since its restart. Several counters would do that only by chance.
func (c *comparison) isSteadyRise(increase uint64) bool {
	before, interval := c.last.lastHistogram.totalCount(), float64(c.point.At-c.last.lastPointAt)
	if increase == 0 || c.doubt == inDoubt {
		return false
	}

	if c.held.isStep() && c.held.values.totalCount() < before {
		span := time.Duration(c.held.at - c.held.since)

		// After an idle time, only the watch knows when the rise began. Uneven rises are traffic too,
		// if they outlast it.
		if c.other.role == formerCounter && c.last.lastHistogram.contains(*c.other.values) {
			span = min(span, time.Duration(c.held.at-c.other.since)+time.Duration(interval))
			if c.point.At-c.other.since > int64(watchPeriod) && c.held.at > c.other.since {
				return true
			}
		}

		intervals := math.Round(float64(span) / interval)
		if isMultipleOf(span, time.Duration(interval)) && hasEqualSteps(c.held.values.totalCount(), increase, intervals, intervals) {
			return true
		}
	}

	// The first point of the process had the values of up to one interval.
	life := time.Duration(c.last.lastPointAt - c.last.valuesIngestedSince)
	intervals := float64(life) / interval
	return c.beganWithRestart(c.last) && life >= minScrapeGap && c.isPossible(increase) && hasEqualSteps(before, increase, intervals, intervals+1)
}

// hasEqualSteps reports whether a total consists of steps of the given size, with a number between two limits.
func hasEqualSteps(total, step uint64, fewest, most float64) bool {
	steps := float64(total) / float64(step)
	return (1-steadyTolerance)*fewest <= steps && steps <= (1+steadyTolerance)*most
}

// maxScrapeValues returns the most values that one scrape of a new series is expected to have,
// given the peak rate of its sender.
func maxScrapeValues(peakRate uint64) float64 {
	return max(minPlausibleRate, outageFactor*float64(peakRate)) * time.Minute.Seconds()
}
