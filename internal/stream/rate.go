package stream

import "time"

// A number of new values is judged by the stream's own peak rate. It is usual, plausible, possible
// or impossible, in ascending order.

const (
	// An increase is usual at up to usualFactor times the peak rate. With a larger factor, a second
	// sender must be further from the first to be noticed.
	usualFactor = 2

	// An increase is plausible at up to burstFactor times the peak rate, and always at up to
	// minPlausibleRate values a second. With larger numbers, more totals of a second sender pass as
	// restarts. With smaller numbers, more real restarts wait for the next point.
	burstFactor      = 16
	minPlausibleRate = 100

	// jumpFactor is the multiple of the plausible increase from which a rise waits for the next
	// point. A smaller factor delays more real bursts.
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
func (e *evidence) learnRate(rate float64) {
	e.peakRate = max(1+uint64(rate), e.peakRate-e.peakRate/peakDecayDivisor)
}

// activeSeconds estimates the time in which the point's new values arose. The checkpoint of an idle
// stream lags by up to Refresh, so only a longer time since its point is taken at face value.
func (c *comparison) activeSeconds() float64 {
	elapsed := time.Duration(c.point.At - c.last.lastPointAt)
	if elapsed <= Refresh+scrapeSlack {
		elapsed = min(elapsed, time.Minute)
	}
	return max(usualInterval, elapsed).Seconds()
}

// averageRate estimates the stream's rate from its total, in values per second.
func (c *comparison) averageRate() float64 {
	return float64(c.last.lastHistogram.totalCount()) / assumedAge.Seconds()
}

// usualIncrease returns the most values that the stream's usual traffic adds to a point.
func (c *comparison) usualIncrease() float64 {
	rate := float64(c.peakRate)
	if c.peakRate == 0 {
		rate = max(1, c.averageRate())
	}
	return usualFactor * rate * c.activeSeconds()
}

// plausibleRate returns the highest rate that the stream's past suggests, in values per second.
func (c *comparison) plausibleRate() float64 {
	switch {
	case c.peakRate != 0 || c.isInDoubt():
		return max(minPlausibleRate, burstFactor*float64(c.peakRate))
	case c.storesEvidence:
		return max(minPlausibleRate, c.averageRate())
	}
	// Without evidence, the estimate must also serve busy streams.
	return max(minPlausibleRate, burstFactor*c.averageRate())
}

func (c *comparison) plausibleIncrease() float64 { return c.plausibleRate() * c.activeSeconds() }

// isPossible reports whether a process may have measured n values since the checkpoint's point.
func (c *comparison) isPossible(n uint64) bool {
	return float64(n) <= max(minPossibleRate, c.plausibleRate())*c.activeSeconds()
}

// isJump reports whether a rise is too large to count before the next point.
func (c *comparison) isJump(increase uint64) bool {
	if c.isSameProcess() || c.last.lastHistogram.isEmpty() {
		return false
	}

	rate := c.plausibleRate()
	if c.isWatching() && c.point.At-c.otherSince >= int64(minScrapeGap) {
		rate = max(rate, c.rateDuringWatch())
	}
	return float64(increase) > jumpFactor*rate*c.activeSeconds()
}

// maxScrapeValues returns the most values that one scrape of a new series is expected to have,
// given the peak rate of its sender.
func maxScrapeValues(peakRate uint64) float64 {
	return max(minPlausibleRate, outageFactor*float64(peakRate)) * time.Minute.Seconds()
}
