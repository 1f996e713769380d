package stream

import "time"

// A fall that may be old values is ignored, and its histogram is kept as the lower counter. The
// checkpoint stays at the higher counter, whose growth is therefore not lost if it returns.

// A stream follows a lower counter that has continued alone for followTimeout. In doubt, it waits for
// followIntervals scrapes, within two limits. Shorter times lose more growth of the higher counter,
// and longer ones delay the values of the lower one.
const (
	followTimeout = replicaTimeout

	followIntervals         = 8
	minFollowTimeoutInDoubt = scrapeSlack
	maxFollowTimeoutInDoubt = 5 * time.Minute
)

// ignoreFall ignores a point that lacks values of the checkpoint. Once the checkpoint's counter has
// been silent long enough, the stream follows the lower counter instead.
func (c *comparison) ignoreFall() decision {
	c.revokeRestart()

	at, total := c.point.At, c.histogram.totalCount()
	isRace := AreClose(total, c.last.lastHistogram.totalCount())
	if c.held.isStep() && !isRace {
		c.recordConflict()
	}

	ignored := decision{verdict: Conflict, reason: &ReasonFall}
	if c.doubt == inDoubt {
		ignored.reason = &ReasonConflict
	}

	// The point is the first lower one, or continues the lower counter, or belongs to a third.
	var growth *histogram
	var isThird bool
	switch {
	case c.other.role != lowerCounter:
		if !isRace && c.allowsRestart() && c.canHold(c.histogram) {
			ignored = decision{verdict: Baseline, reason: &ReasonJump, omitted: total, isHeld: true}
		}
		c.other = otherCounter{lowerCounter, at, c.histogram.forEvidence()}
		return ignored
	case at == c.other.since && c.other.values != nil && c.histogram.mayHoldSameValues(*c.other.values): // a retry
		return decision{verdict: Repeated}
	case at <= c.other.since:
		return ignored
	case c.other.values == nil:
	default:
		growth = c.growthOfLowerCounter()
		isThird = growth == nil && (c.doubt == inDoubt || !c.continuesLowerCounter())
	}

	// The doubt lasts while other old counters take turns. A crash loop falls further than to a half.
	if isThird {
		isOld := total > c.last.lastHistogram.totalCount()/2 && !c.continuesLowerCounter() && c.keepsOldValues()
		if c.doubt == inDoubt && isOld {
			c.recordConflict()
		}
		c.other = otherCounter{lowerCounter, at, c.histogram.forEvidence()}
	}

	// A checkpoint that has missed its refresh proves a silence too. And the stream must turn to the
	// remaining counters before its doubt ends, or they would pass as restarts.
	silentSince := min(c.other.since, c.last.lastPointAt+int64(Refresh+scrapeSlack))
	isDoubtEnding := isThird && c.doubt == inDoubt && c.doubtEndsAt-at <= int64(scrapeSlack)
	if at-silentSince < int64(c.timeToFollow()) && !isDoubtEnding {
		return ignored
	}

	if growth != nil {
		c.confirmed = confirmation{heldValues: heldValues{since: c.other.since, at: at, values: growth}}
	}
	c.rememberFormerTotal()
	c.raiseDoubt(wary, at)
	c.watch(c.last.lastHistogram)
	return decision{move: rebase, verdict: Baseline, reason: &ReasonUnclearRestart, omitted: total}
}

// timeToFollow returns how long the lower counter must continue alone.
func (c *comparison) timeToFollow() time.Duration {
	if c.doubt != inDoubt {
		return followTimeout
	}

	interval := min(time.Duration(c.other.since-c.last.lastPointAt), maxFollowTimeoutInDoubt)
	return min(max(followIntervals*interval, minFollowTimeoutInDoubt), maxFollowTimeoutInDoubt)
}

// continuesLowerCounter reports whether the point may be a later state of the lower counter.
func (c *comparison) continuesLowerCounter() bool {
	return c.other.role == lowerCounter && c.other.values != nil && c.histogram.mayBeLaterStateOf(*c.other.values)
}

// growthOfLowerCounter returns the values that the point adds to the lower counter, or nil if it
// belongs to another one.
func (c *comparison) growthOfLowerCounter() *histogram {
	growth, grew := c.histogram.minus(*c.other.values)
	n, seconds := growth.totalCount(), c.secondsSince(c.other.since)

	isTraffic := !c.isUnusual(n, seconds)
	if c.doubt == trusted {
		first := c.other.values.totalCount()
		isRestOfBurst := n <= first/2 && c.isPossible(first)
		isTraffic = isRestOfBurst || float64(n) <= c.plausibleRate()*seconds
	}
	if !grew || !isTraffic {
		return nil
	}
	return &growth
}

// showsRestartAtLowerCounter reports whether the point explains the lower counter as the first point
// of a new process. That has the values of at most one interval, so the next has about as many,
// unless they are a warm-up.
func (c *comparison) showsRestartAtLowerCounter(added histogram, grew bool) bool {
	lower, gap := c.other.values, time.Duration(c.point.At-c.other.since)
	switch {
	case lower == nil, lower.isEmpty(), c.doubt == inDoubt, c.held.isStep(), c.point.hasOTLPStartTime():
		return false
	case c.doubt == wary && (grew || gap > watchPeriod): // the point may belong to any old counter
		return false
	case !isNextScrape(gap, time.Duration(c.other.since-c.last.lastPointAt)): // a second scraper has sent the point
		return false
	case !c.isPossible(lower.totalCount()), c.other.since-c.last.lastPointAt < int64(minRestartTime):
		return false
	case AreClose(lower.totalCount(), c.last.lastHistogram.totalCount()) && c.last.lastHistogram.contains(*lower): // a race
		return false
	}

	// In a crash loop, the point is the next restart.
	growth, continues := c.histogram.minus(*lower)
	if !continues {
		return !grew && c.doubt == trusted && !c.keepsOldValues()
	}

	// The higher counter may explain the point better.
	n, ownGrowth := growth.totalCount(), added.totalCount()
	isUsual := float64(ownGrowth) <= c.usualRate()*c.elapsedSeconds()
	isNear := ownGrowth <= n/nearDivisor && c.histogram.mayShareValuesWith(c.last.lastHistogram)
	if grew && (isNear || isUsual && ownGrowth <= n/jumpFactor) {
		return false
	}

	isExplained := n > 0 && n >= lower.totalCount()/2 || c.isWarmUp()
	return isExplained && float64(n) <= c.possibleRate()*c.secondsSince(c.other.since)
}

// restartAtLowerCounter counts the lower counter as a restart, and makes it the checkpoint's point.
func (c *comparison) restartAtLowerCounter() {
	lower := c.other
	c.confirmed = confirmation{heldValues: heldValues{since: c.last.lastPointAt, at: lower.since, values: lower.values}}
	c.restartedAt = lower.since
	c.leaveCounter()

	c.last.lastPointAt = lower.since
	c.last.lastHistogram = *lower.values
	c.last.valuesIngestedSince = restart.ingestedSince(c.last.valuesIngestedSince, lower.since)
}

// revokeRestart undoes the count of restartAtLowerCounter, because the point has not led on from it.
func (c *comparison) revokeRestart() {
	if c.restartedAt != 0 {
		c.confirmed, c.restartedAt = confirmation{}, 0
	}
}

// outliveLowerCounter handles a rise of the checkpoint's counter after lower points. One lower point
// may be a wrong reading, and a large rise may belong to a restarted process.
func (c *comparison) outliveLowerCounter(increase uint64) {
	before := c.last.lastHistogram.totalCount()
	wasRace := c.other.values != nil && AreClose(c.other.values.totalCount(), before)
	c.other = otherCounter{}

	switch {
	case wasRace, !isSmallShare(increase, before):
	case c.doubt == trusted:
		c.raiseDoubt(suspected, c.point.At)
	default:
		c.recordConflict()
	}
}
