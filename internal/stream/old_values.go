package stream

import "time"

// A step that may be old values is left out unless the next point explains it. That loses at most
// one scrape, while an old total adds hours. So the evidence is the share of the former total, the
// size beside the usual traffic, and the distribution. A step must have all three.

const (
	// A fall keeps old values if more than 1/keptShareDivisor of the total remains. A larger divisor
	// leaves out more restarts into a burst, and a smaller one counts larger old totals.
	keptShareDivisor         = 10
	keptShareDivisorAfterEnd = 4 // after a failed scrape

	// While a stream is wary, any step of more than 1/waryShareDivisor of the total may be old. A
	// larger divisor leaves out more batches after a conflict.
	waryShareDivisor = 32

	// A rise of at most 1/smallShareDivisor of the total is traffic, since the process has had far more.
	// With a smaller divisor, a larger distance between two processes passes without a warning.
	smallShareDivisor = 16

	// A total of at most fewValues is not worth leaving out. With a smaller number, more restarts of
	// sparse series are lost.
	fewValues = 30

	// A process is young for youngIntervals after its restart, which is too short to know its rate.
	// With a larger number, its partial falls count again for longer.
	youngIntervals = 3.5

	// A burst shares the values of its predecessor unless their distance has a chance of more than
	// maxBurstCoincidence. With a larger chance, more distances between processes pass as bursts.
	maxBurstCoincidence = 0.25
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

	// The rest of an idle series has no values that it lacked before. Otherwise another run has replaced it.
	hasNoRate := c.peakRate == 0 && life > scrapeSlack && c.storesEvidence
	if c.doubt != inDoubt && (c.wasIdle() || hasNoRate) && !c.histogram.isPartOf(last) {
		return false
	}

	// The peak rate may date from a burst, but the process cannot have had more values than its total.
	rate := min(c.usualRate(), usualFactor*float64(last.totalCount())/life.Seconds())
	isUnusual := total > fewValues && float64(total) > unusualFactor*rate*c.activeSeconds()

	// A failed scrape speaks for a restart, and recent old values speak against one.
	divisor := uint64(keptShareDivisor)
	switch {
	case c.hasEnded:
		divisor = keptShareDivisorAfterEnd
	case c.doubt == wary:
		divisor = waryShareDivisor
	}

	return total > last.totalCount()/divisor && isUnusual && c.histogram.resembles(last)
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
	if n <= c.formerTotal/waryShareDivisor || !c.isUnusual(n, c.activeSeconds()) {
		return false
	}

	// The rise ends where the former counter would be by now.
	growth, hasPassed := c.growthOfFormerCounter(true)
	if hasPassed && c.isUsualSinceFall(growth) {
		return true
	}

	// It may also lead to a third process, whose values are independent of the checkpoint's.
	isIndependent := chanceOfDistance(c.histogram.shapeDistance(last)) > maxBurstCoincidence
	return isIndependent && step.resembles(last)
}
