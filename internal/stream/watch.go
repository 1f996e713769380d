package stream

import "time"

// One point cannot tell a restart or a burst from a second counter under the same labels. But a
// second counter does not replace the first, so the first returns. After a fall or a jump, a stream
// therefore watches for the histogram that it has left. It learns no rate meanwhile, because the
// distance between two counters would pass as traffic ever after.

const (
	// watchPeriod is how long the former histogram is kept. It must exceed the scrape interval.
	// After it, a return is recognised by its total alone.
	watchPeriod = scrapeSlack

	// minScrapeGap is the least time between two scrapes at the usual interval.
	minScrapeGap = usualInterval - sameExportWindow

	// A point is near the former counter if its growth is at most 1/nearDivisor of the step. With
	// a smaller divisor, crash loops come near by chance. With a larger one, a pair of new
	// processes takes longer to be noticed.
	nearDivisor = 16

	// steadyTolerance is the relative change of rate that still counts as steady. With a larger one,
	// more groups of three senders pass as a crash loop.
	steadyTolerance = 0.1

	// A scrape interval is a multiple of scheduleUnit, or less than it. Timestamps deviate from the
	// schedule by up to scheduleTolerance. With a larger tolerance, more pairs of scrapers look like one.
	scheduleUnit      = 5 * time.Second
	scheduleTolerance = 250 * time.Millisecond
)

// watch starts to watch for a histogram.
func (c *comparison) watch(h histogram) {
	c.forgetOther()
	c.rememberOther(h)
	if c.other != nil {
		c.otherSince = c.watchStart()
	}
}

// watchStart returns the time of a watch that the point starts. It precedes the point, as
// valuesIngestedSince does after a restart.
func (c *comparison) watchStart() int64 { return c.point.At - 1 }

// isWatching reports whether the evidence has a former histogram, and not a lower counter.
func (c *comparison) isWatching() bool {
	return c.other != nil && !c.hasLowerCounter() && !c.isInDoubt()
}

func (c *comparison) hasRestartedDuringWatch() bool {
	return c.last.valuesIngestedSince >= c.otherSince
}

// confirmsRestart reports whether a point without new values is worth storing, because it shows
// that the first point after a fall was no single wrong reading.
func (c *comparison) confirmsRestart() bool {
	return c.isWatching() && c.hasJustRestarted() && c.point.At > c.last.lastPointAt
}

// leaveCounter remembers the checkpoint's counter before the stream turns to a lower one.
func (c *comparison) leaveCounter() {
	before := c.last.lastHistogram.totalCount()
	if c.isWatching() {
		c.formerTotal = max(c.formerTotal, before)
		return
	}

	c.formerTotal = before
	c.forgetOther()
	if c.point.Start == 0 && !c.hasEnded {
		c.watch(c.last.lastHistogram)
	}
}

// mayBeDistance reports whether a rise may be the distance to a second counter, and so large that
// this counter's total would then look like usual traffic. The stream must not learn its rate.
func (c *comparison) mayBeDistance(increase uint64) bool {
	hasOnlyRisen := c.point.At-c.last.valuesIngestedSince > int64(watchPeriod)
	if c.isSameProcess() || c.peakRate == 0 && hasOnlyRisen {
		return false
	}
	return increase > c.histogram.totalCount()/burstFactor
}

// growthOfFormerCounter returns the growth since the stream left its former counter, if the point
// may belong to that counter.
func (c *comparison) growthOfFormerCounter(grew bool) (growth uint64, ok bool) {
	total := c.histogram.totalCount()
	if c.isWatching() {
		hasFallen := !grew || c.hasRestartedDuringWatch()
		return total - c.other.totalCount(), hasFallen && c.histogram.contains(*c.other)
	}
	return total - c.formerTotal, grew && c.last.lastHistogram.totalCount() < c.formerTotal && c.formerTotal <= total
}

// returnsToFormerCounter reports whether the former counter explains a point far better than
// restarts and traffic do.
func (c *comparison) returnsToFormerCounter(added histogram, grew bool) bool {
	growth, ok := c.growthOfFormerCounter(grew)
	switch {
	case !ok, c.isSameProcess():
		return false
	case !c.isWatching() && c.isPossible(added.totalCount()): // a later burst may end anywhere
		return false
	}

	step, usual := c.largestRecentStep(added, grew), c.usualIncrease()
	isBetweenScrapes := c.point.At-c.last.lastPointAt < int64(minScrapeGap)
	switch {
	case !grew && isBetweenScrapes && c.isSuspicious(c.point.At) && float64(step) > usual:
		return true // the point may belong to a third counter
	case c.peakRate > 1 && float64(step) <= usual*burstFactor/usualFactor: // lower rates are too rough
		return false
	case growth == 0 && c.isWatching() && c.isPossible(step):
		return c.isCopyOfFormerCounter(step, grew)
	}
	return growth <= step/nearDivisor
}

// isCopyOfFormerCounter reports whether a point with the former total has the former values. Runs
// of equal length repeat a total too. But they repeat a sum only if all values are equal, and then
// a large step is worth one suspicion.
func (c *comparison) isCopyOfFormerCounter(step uint64, grew bool) bool {
	if !c.histogram.mayHoldSameValues(*c.other) {
		return false
	}
	return c.valuesVary() || grew && float64(step) > c.plausibleIncrease() && !c.isSuspicious(c.point.At)
}

// largestRecentStep returns the most values that a single sender must have added to one of its
// latest points.
func (c *comparison) largestRecentStep(added histogram, grew bool) uint64 {
	step := c.histogram.totalCount()
	if grew {
		step = added.totalCount()
	}
	if c.hasJustRestarted() {
		step = max(step, c.last.lastHistogram.totalCount())
	}
	if !grew && c.hasHeldStep() {
		step = max(step, c.held.values.totalCount())
	}
	return step
}

// valuesVary reports whether the point and the checkpoint have known and different means.
func (c *comparison) valuesVary() bool {
	mean := c.histogram.sum / float64(c.histogram.totalCount())
	lastMean := c.last.lastHistogram.sum / float64(c.last.lastHistogram.totalCount())
	return areDifferent(mean, lastMean)
}

// hasTwoSchedules reports whether a fall follows an unusual rise past the former counter, at times
// that no single scraper would choose. That reveals processes which are too young to be near.
func (c *comparison) hasTwoSchedules() bool {
	total := c.last.lastHistogram.totalCount()
	hasJustPassed := c.isWatching() && c.other.totalCount() == total
	if !hasJustPassed || float64(total) <= c.usualIncrease() {
		return false
	}

	untilRise := time.Duration(c.last.lastPointAt - c.last.valuesIngestedSince)
	untilFall := time.Duration(c.point.At - c.last.lastPointAt)
	return untilRise < time.Minute && !isMultipleOf(untilRise, scheduleUnit) && !isMultipleOf(untilRise, untilFall)
}

func isMultipleOf(d, unit time.Duration) bool { return (d - d.Round(unit)).Abs() <= scheduleTolerance }

// decideReturn handles a point that seems to belong to the former counter. One such point may be
// chance, so it only raises a suspicion. A rise is then held.
func (c *comparison) decideReturn(added histogram, grew bool) decision {
	isRepeated := c.isSuspicious(c.point.At)
	switch {
	case grew && (isRepeated || !c.canHold(added)):
		return c.rebaseAfterConflict()
	case !grew && (isRepeated || c.hasHeldStep() || !c.mayBeRestart()):
		c.doubt()
		return c.ignoreFall()
	}

	c.suspect()
	c.forgetOther()
	if !grew {
		return c.decideFall()
	}

	c.watch(c.last.lastHistogram)
	c.holdStep(added)
	return decision{move: advance, verdict: Baseline, reason: &ReasonJump, omitted: added.totalCount()}
}

// suspect records a suspicion, as a doubt that has just ended.
func (c *comparison) suspect() { c.doubtedAt = max(0, c.point.At-int64(doubtPeriod)) }

// isSuspicious reports whether the stream is in doubt, or was so within watchPeriod before a time.
func (e *evidence) isSuspicious(at int64) bool {
	return at-e.doubtedAt <= int64(doubtPeriod+watchPeriod)
}

// updateWatch ends or renews the watch at a point that is no return.
func (c *comparison) updateWatch(grew bool) {
	switch _, hasPassed := c.growthOfFormerCounter(grew); {
	case !c.isWatching():
		if hasPassed {
			c.watch(c.last.lastHistogram)
		}
	case hasPassed && grew: // the point may still belong to a young counter that grows quickly
		c.watch(c.histogram)
	case hasPassed: // likewise, but the fall starts the new watch
		c.forgetOther()
	case c.point.At-c.otherSince > int64(watchPeriod):
		c.endWatch()
	}
}

// endWatch forgets the other counter. If it was watched for, the values since then were traffic.
func (c *comparison) endWatch() {
	if c.isWatching() {
		c.learnRate(c.rateDuringWatch())
	}
	c.forgetOther()
}

// isSteadyRise reports whether a rise during a watch continues a process that has grown at the same
// rate since its restart. Several counters would do that only by chance.
func (c *comparison) isSteadyRise(increase uint64) bool {
	life := time.Duration(c.last.lastPointAt - c.last.valuesIngestedSince)
	if !c.isWatching() || increase == 0 || life < minScrapeGap || !c.isPossible(increase) {
		return false
	}

	// The first point of the process had the values of up to one interval.
	intervals := float64(life) / float64(c.point.At-c.last.lastPointAt)
	steps := float64(c.last.lastHistogram.totalCount()) / float64(increase)
	return (1-steadyTolerance)*intervals <= steps && steps <= (1+steadyTolerance)*(intervals+1)
}

// rateDuringWatch returns the average rate of the checkpoint's process since the watch began.
func (c *comparison) rateDuringWatch() float64 {
	values := c.last.lastHistogram.totalCount()
	if !c.hasRestartedDuringWatch() {
		values -= min(values, c.other.totalCount())
	}

	since := max(c.otherSince, c.last.valuesIngestedSince)
	return float64(values) / (time.Duration(c.last.lastPointAt-since) + usualInterval).Seconds()
}

func (c *comparison) rememberOther(h histogram) {
	c.other = nil
	if h.fitsEvidence() {
		c.other = new(h.clone())
	}
}

func (c *comparison) forgetOther() { c.other, c.otherSince = nil, 0 }
