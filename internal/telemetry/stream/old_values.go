package stream

import "time"

// A step that may be old values is left out unless the next point explains it. That loses one
// or two scrapes, while an old total adds hours. The evidence is its share of the former total, its size
// beside the usual traffic, and its distribution.

const (
	// A fall keeps old values if more than keptShare of the total remains. A smaller share leaves out
	// more restarts into a burst, and a larger one counts larger old totals. A failed scrape speaks for a
	// restart, and an absence of the series even more.
	keptShare             = 0.1
	keptShareAfterEnd     = 0.25
	keptShareAfterAbsence = 0.75

	// While a stream is wary, any step of more than waryShare of the total may be old. A smaller share
	// leaves out more batches after a conflict.
	waryShare = 1.0 / 32

	// A rise of at most 1/smallShareDivisor of the total is traffic, since the process has had far more.
	// With a smaller divisor, a larger distance between two processes passes without a warning.
	smallShareDivisor = 16

	// A total of at most fewValues is not worth leaving out. With a smaller number, more restarts of
	// sparse series are lost.
	fewValues = 30

	// A process is young for youngIntervals after its restart, which is too short to know its rate.
	// With a larger number, its partial falls count again for longer.
	youngIntervals = 3.5
)

func isSmallShare(n, total uint64) bool { return n <= total/smallShareDivisor }

// keepsOldValues reports whether a point that has fallen looks like a part of the checkpoint's values,
// or like the total of a similar process.
func (c *comparison) keepsOldValues() bool {
	total, last := c.histogram.totalCount(), c.last.lastHistogram
	life := time.Duration(c.point.At - c.last.valuesIngestedSince)

	// The total of a young process has no old values.
	if c.isYoung() {
		return false
	}

	// A rise that is still held shows traffic of this size.
	if c.doubt < wary && c.held.isStep() && total <= usualFactor*c.held.values.totalCount() {
		if isNextScrape(time.Duration(c.point.At-c.held.at), time.Duration(c.held.at-c.held.since)) {
			return false
		}
	}

	// The rest of an idle series has hardly any values that it lacked before. Otherwise another run of
	// a job has replaced it.
	hasNoRate := c.peakRate == 0 && life > scrapeSlack
	if c.doubt != inDoubt && (c.wasIdle() || hasNoRate) && !c.histogram.isPartOf(last) {
		return false
	}

	// The peak rate may date from a burst, but the process cannot have had more values than its total.
	rate := min(c.usualRate(), usualFactor*float64(last.totalCount())/life.Seconds())
	isUnusual := total > fewValues && float64(total) > unusualFactor*rate*c.activeSeconds()

	share := keptShare
	switch {
	case c.hasEnded && c.wasIdle():
		share = keptShareAfterAbsence
	case c.hasEnded:
		share = keptShareAfterEnd
	case c.doubt == wary:
		share = waryShare
	}

	return float64(total) > share*float64(last.totalCount()) && isUnusual && c.histogram.resembles(last)
}

// isYoung reports whether the checkpoint's process has restarted within the last few intervals.
func (c *comparison) isYoung() bool {
	life := time.Duration(c.last.lastPointAt - c.last.valuesIngestedSince)
	return c.beganWithRestart(c.last) && life.Seconds() <= youngIntervals*c.elapsedSeconds()
}

// mayBeOldRise reports whether a rise looks like the way back to a counter that a wary stream has left.
func (c *comparison) mayBeOldRise(step histogram) bool {
	n, last := step.totalCount(), c.last.lastHistogram
	isBelowHighest := last.totalCount() < c.formerTotal
	if c.doubt != wary || c.isSameProcess() || !isBelowHighest {
		return false
	}
	if float64(n) <= waryShare*float64(c.formerTotal) || !c.isUnusual(n, c.activeSeconds()) {
		return false
	}

	// The rise ends where the former counter would be by now.
	growth, hasPassed := c.growthOfFormerCounter(true)
	if hasPassed && c.isUsualSinceFall(growth) {
		return true
	}

	// It may also lead to a third process, whose values are independent of the checkpoint's. Unlike in
	// mayShareValuesWith, too few buckets to tell count as independent, so that the rise is held.
	isIndependent := chanceOfDistance(c.histogram.shapeDistance(last)) > maxLikelyCoincidence
	return isIndependent && step.resembles(last)
}
