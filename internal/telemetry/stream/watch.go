package stream

import "time"

// One point cannot tell a restart or a burst from a second counter under the same labels. But a
// second counter does not replace the first, so the first returns. After a fall or a jump, a stream
// therefore watches for the histogram that it has left, the former counter.

const (
	// watchPeriod is how long the former histogram is kept, unless the stream is wary. It must
	// exceed the scrape interval. After it, a return is recognised by its total alone.
	watchPeriod = scrapeSlack

	// minScrapeGap is the least time between two scrapes at the usual interval.
	minScrapeGap = usualInterval - sameExportWindow

	// A point is near the former counter if its growth is at most 1/nearDivisor of the step. With
	// a smaller divisor, crash loops come near by chance. With a larger one, a pair of new
	// processes takes longer to be noticed.
	nearDivisor = 16

	// maxAbsence is how long a former counter is recognised by its total. With a longer time, more
	// bursts end near that total by chance.
	maxAbsence = time.Hour

	// A scrape interval is a multiple of scheduleUnit, or less than it. Timestamps deviate from the
	// schedule by up to scheduleTolerance. With a larger tolerance, more pairs of scrapers look like one.
	scheduleUnit      = 5 * time.Second
	scheduleTolerance = 250 * time.Millisecond
)

// returnSign tells how much a point looks like the former counter.
type returnSign uint8

const (
	noReturn       returnSign = iota
	possibleReturn            // a single sender may come that near by chance
	certainReturn
)

// judgeReturn reports whether the former counter explains a point far better than restarts and
// traffic do. The point's step has n values.
func (c *comparison) judgeReturn(n uint64, grew bool) returnSign {
	if c.doubt == inDoubt || c.isSameProcess() {
		return noReturn
	}

	// A failed scrape explains a fall well enough, unless the buckets prove a return.
	followsEnd := !grew && c.hasEnded
	if !grew && !followsEnd && c.hasTwoSchedules() {
		return certainReturn
	}
	growth, hasPassed := c.growthOfFormerCounter(grew)
	if !hasPassed {
		return noReturn
	}

	// The buckets can prove a return whatever the rate. That may be a distance, so the growth replaces it.
	// But a process that grows steadily to the same values has replayed them, as a load test does.
	isWatching := c.other.role == formerCounter
	isClose := growth <= c.histogram.totalCount()/nearDivisor
	isReplay := grew && c.continuesRun(n)
	if isWatching && isClose && !isReplay && c.histogram.sharesValuesWith(*c.other.values, c.last.lastHistogram) {
		c.peakRate = encodeRate(float64(growth) / c.secondsSince(c.other.since))
		return certainReturn
	}

	var isNear bool
	switch {
	case followsEnd:
	case grew && c.doubt == wary && !c.beganWithRestart(c.last): // mayBeOldRise decides
	case isWatching:
		isNear = c.isNearFormerCounter(growth, n, grew)
	default:
		isNear = c.undoesFall(growth, n)
	}

	// Chance does not explain a second sign, nor a fall that undoes a held step.
	switch {
	case !isNear:
		return noReturn
	case c.doubt != trusted, !grew && c.held.isStep():
		return certainReturn
	}
	return possibleReturn
}

// continuesRun reports whether a rise of n values is at most twice the average of a process that has
// risen for several intervals since its restart.
func (c *comparison) continuesRun(n uint64) bool {
	intervals := float64(c.last.lastPointAt-c.last.valuesIngestedSince) / float64(c.point.At-c.last.lastPointAt)
	return c.beganWithRestart(c.last) && intervals >= 2 && float64(n) <= usualFactor*float64(c.last.lastHistogram.totalCount())/intervals
}

// undoesFall reports whether a rise of n values leads back to the former total, after the watch. A
// batch after a restart can do so too, but then the earlier values fit the process's life.
func (c *comparison) undoesFall(growth, n uint64) bool {
	life := time.Duration(c.point.At - c.last.valuesIngestedSince)
	if life <= watchPeriod || life > maxAbsence || c.held.isStep() {
		return false
	}

	wasOlder := float64(c.last.lastHistogram.totalCount()) > float64(max(1, c.peakRate))*life.Seconds()
	isLarge := n >= c.formerTotal-c.formerTotal/4 && growth <= n/4 && float64(n) > c.plausibleIncrease()
	return (wasOlder || !c.isPossible(n)) && isLarge && c.isUsualSinceFall(growth)
}

// growthOfFormerCounter returns the growth since the stream left its former counter, if the point is
// the first to contain that counter again.
func (c *comparison) growthOfFormerCounter(grew bool) (growth uint64, hasPassed bool) {
	total := c.histogram.totalCount()
	if c.other.role != formerCounter {
		return total - c.formerTotal, grew && c.last.lastHistogram.totalCount() < c.formerTotal && c.formerTotal <= total
	}

	former := *c.other.values
	hasFallen := !grew || !c.last.lastHistogram.contains(former)
	return total - former.totalCount(), hasFallen && c.histogram.contains(former)
}

// isUsualSinceFall reports whether the former counter may have grown by n values since the stream
// turned to the checkpoint's counter.
func (c *comparison) isUsualSinceFall(n uint64) bool {
	return float64(n) <= c.usualIncrease()+c.usualRate()*c.secondsSince(c.last.valuesIngestedSince)
}

// isNearFormerCounter reports whether the growth of the former histogram is small beside the step
// that a single sender would need.
func (c *comparison) isNearFormerCounter(growth, step uint64, grew bool) bool {
	if !grew && c.held.isStep() {
		step = max(step, c.held.values.totalCount())
	}

	switch {
	case c.peakRate > 1 && float64(step) <= c.usualIncrease()*burstFactor/usualFactor: // lower rates are too rough
		return false
	case growth == 0 && c.isPossible(step):
		// Runs of equal length repeat a total too. But they repeat a sum only if all values are equal, and
		// then a large step is worth one suspicion.
		valuesVary := areDifferent(c.histogram.mean(), c.last.lastHistogram.mean())
		isLarge := grew && c.doubt == trusted && float64(step) > c.plausibleIncrease()
		return c.histogram.mayHoldSameValues(*c.other.values) && (valuesVary || isLarge)
	}
	return growth <= step/nearDivisor
}

// hasTwoSchedules reports whether a fall follows an unusual rise past the former counter, at times
// that no single scraper would choose. That reveals processes which are too young to be near.
func (c *comparison) hasTwoSchedules() bool {
	total := c.last.lastHistogram.totalCount()
	hasJustPassed := c.other.role == formerCounter && c.other.values.totalCount() == total
	if !hasJustPassed || float64(total) <= c.usualIncrease() {
		return false
	}

	untilRise := time.Duration(c.last.lastPointAt - c.last.valuesIngestedSince)
	untilFall := time.Duration(c.point.At - c.last.lastPointAt)
	return untilRise < time.Minute && !isMultipleOf(untilRise, scheduleUnit) && !isMultipleOf(untilRise, untilFall)
}

// isNextScrape reports whether a point at the given distance more likely comes from the same scraper
// than from a second one, given the distance before.
func isNextScrape(gap, previous time.Duration) bool {
	isEqual := (gap - previous).Abs() <= scheduleTolerance
	followsFailedScrape := gap > scheduleUnit/2 && isMultipleOf(gap, scheduleUnit) && previous > gap && isMultipleOf(previous, gap)
	return gap >= minScrapeGap || gap >= minRestartTime && isEqual || followsFailedScrape
}

// isScrapeInterval reports whether one scraper may keep the given distance between two points.
func isScrapeInterval(gap time.Duration) bool {
	return gap > scheduleTolerance && (isMultipleOf(gap, scheduleUnit) || gap < scheduleUnit && isMultipleOf(gap, time.Second))
}

func isMultipleOf(d, unit time.Duration) bool { return (d - d.Round(unit)).Abs() <= scheduleTolerance }

// watch starts to watch for a histogram, unless it is too large to keep.
func (c *comparison) watch(h histogram) {
	c.other = otherCounter{}
	if kept := h.forEvidence(); kept != nil {
		c.other = otherCounter{formerCounter, c.point.At, kept}
	}
}

// updateWatch ends or renews the watch at a point that is no conflict.
func (c *comparison) updateWatch(grew bool) {
	if c.other.role != formerCounter {
		return
	}

	_, hasPassed := c.growthOfFormerCounter(grew)
	hasExpired := c.doubt != wary && c.point.At-c.other.since > int64(watchPeriod)
	switch {
	case hasPassed && grew && c.doubt != wary: // the point may belong to a young counter that grows quickly
		c.watch(c.histogram)
	case hasPassed, hasExpired:
		c.other = otherCounter{}
	}
}

// leaveCounter remembers the checkpoint's counter before the stream restarts.
func (c *comparison) leaveCounter() {
	c.rememberFormerTotal()
	if c.other.role == formerCounter {
		return
	}

	// A start time or a failed scrape shows that the process is gone.
	c.other = otherCounter{}
	if c.point.Start == 0 && !c.hasEnded {
		c.watch(c.last.lastHistogram)
	}
}

// rememberFormerTotal records the checkpoint's total. It keeps a higher one that may still return.
func (c *comparison) rememberFormerTotal() {
	if c.doubt < wary && c.other.role != formerCounter {
		c.formerTotal = 0
	}
	c.formerTotal = max(c.formerTotal, c.last.lastHistogram.totalCount())
}
