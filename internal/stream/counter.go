package stream

import (
	"cmp"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/ingest/outcome"
)

// A cumulative point normally contains its predecessor, and a lower one shows a restart. The rules
// in this file count points in that way, as Prometheus does, unless there is evidence that several
// counters share the stream. They are the same for OTLP and remote write. DESIGN.md has the table
// under "Rules".

const (
	// Two totals are close if they differ by at most 1/closeDivisor, and by at most
	// maxCloseDifference values. Wider limits take more restarts and second senders for races.
	closeDivisor       = 8
	maxCloseDifference = 1000

	// A point that lacks at most 1/raceDivisor of the checkpoint's values, and has no others, is a
	// wrong reading of the same counter. A smaller divisor misses more restarts into a burst.
	raceDivisor = 64

	// minRestartTime is the least time between the last point of a process and the first point of
	// its successor.
	minRestartTime = 100 * time.Millisecond

	// doubtPeriod is how long a stream is in doubt after evidence of a second counter. It must
	// exceed the interval of that counter. Restarts within the period lose their first point.
	doubtPeriod = 10 * time.Minute

	// A counter that has grown by at most 1/steadyDivisor has been running for long, and keeps a
	// stream in doubt. With a smaller divisor, a crash loop can keep itself in doubt.
	steadyDivisor = 16

	// minRunValues is the least total that is reported as a replaced run. With a smaller one, the
	// restarts of sparse series are reported too.
	minRunValues = 4
)

// AreClose reports whether two totals may be readings of one counter at nearly the same time, as
// when two scrapers race.
func AreClose(a, b uint64) bool {
	return max(a, b)-min(a, b) <= min(max(a, b)/closeDivisor, maxCloseDifference)
}

// move is the effect of a point on the histogram in the checkpoint.
type move uint8

const (
	stay    move = iota // the checkpoint keeps its histogram
	advance             // the point continues the same counter
	restart             // the point's counter has started from zero
	rebase              // the point's counter has an unknown past
)

// decision is the result of the rules for one cumulative point.
type decision struct {
	move    move
	verdict Verdict
	reason  *outcome.Reason // nil if the verdict implies the reason
	added   histogram       // the new values, if the verdict is Counted
	omitted uint64          // see Result.Omitted
}

// ingestedSince returns the stream's valuesIngestedSince after a point with the given timestamp.
func (d *decision) ingestedSince(before, at int64) int64 {
	switch d.move {
	case restart:
		return at - 1 // the point's values are ingested, so ingestion starts just before it
	case rebase:
		return at
	}
	return before
}

// comparison applies the rules to one cumulative point, and updates the evidence.
type comparison struct {
	evidence
	storesEvidence bool
	hasEnded       bool // an end marker has followed the checkpoint's point

	point     Point
	histogram histogram    // of the point
	last      processState // the checkpoint's point

	confirmed confirmation // values of earlier points that this point shows to be new
}

// decideLate handles a point that is older than the checkpoint's.
func (c *comparison) decideLate() decision {
	d := decision{verdict: Late}
	switch total, before := c.histogram.totalCount(), c.last.lastHistogram.totalCount(); {
	case c.point.At < c.last.valuesIngestedSince:
		// A retry from just before a restart is no loss, if the former counter had all its values.
		if total > c.formerTotal || c.last.valuesIngestedSince-c.point.At > int64(doubtPeriod) {
			d.reason = &ReasonLate
		}
	case total > before && !AreClose(total, before):
		d.reason = &ReasonConflict
	}
	return d
}

// decide handles a point that is not older than the checkpoint's. The arguments are the result of
// subtracting the checkpoint's histogram.
func (c *comparison) decide(added histogram, grew bool) decision {
	switch {
	case c.point.Conflicting:
		return c.rebaseAfterConflict()
	case c.point.At == c.last.lastPointAt && !c.histogram.mayHoldSameValues(c.last.lastHistogram):
		return c.decideSameTime()
	case grew && c.isSteadyRise(added.totalCount()):
		c.learnRate(float64(added.totalCount()) / c.activeSeconds())
		c.forgetOther()
		return c.decideRise(added)
	case !grew && c.hasEnded && !c.continuesOther():
		return c.decideFallAfterEnd()
	case c.returnsToFormerCounter(added, grew):
		return c.decideReturn(added, grew)
	case grew:
		return c.decideRise(added)
	case c.hasTwoSchedules():
		c.doubt()
		return c.ignoreFall()
	}

	c.updateWatch(false)
	return c.decideFall()
}

// decideSameTime handles a point with the checkpoint's time, but other content.
func (c *comparison) decideSameTime() decision {
	switch total, before := c.histogram.totalCount(), c.last.lastHistogram.totalCount(); {
	case AreClose(total, before) && (c.histogram.contains(c.last.lastHistogram) || c.last.lastHistogram.contains(c.histogram)):
		return decision{verdict: Conflict, reason: &ReasonRace}
	case total > before:
		return c.rebaseAfterConflict()
	}
	c.doubt()
	return decision{verdict: Conflict}
}

// rebaseAfterConflict makes the stream follow the point's counter, without counting the point.
func (c *comparison) rebaseAfterConflict() decision {
	c.doubt()
	c.forgetOther()
	return decision{move: rebase, verdict: Conflict}
}

// decideRise handles a point that contains the checkpoint's histogram.
func (c *comparison) decideRise(added histogram) decision {
	increase := added.totalCount()
	if c.hasLowerCounter() && c.point.At >= c.otherSince {
		c.outliveLowerCounter(increase)
	}

	isImplausible := float64(increase) > c.plausibleIncrease()
	if c.isInDoubt() && isImplausible {
		// A lasting rise in traffic becomes plausible after some points.
		c.peakRate = max(minPlausibleRate/burstFactor, 2*c.peakRate)
		return c.rebaseAfterConflict()
	}

	isJump := c.isJump(increase)
	c.updateWatch(true)
	c.settleStep(increase)
	if increase == 0 {
		return decision{move: advance, verdict: Repeated}
	}

	switch {
	case c.isWatching():
	case isJump:
		c.watch(c.last.lastHistogram)
	case !c.mayBeDistance(increase):
		c.learnRate(float64(increase) / c.activeSeconds())
	}

	if !isJump || !c.canHold(added) {
		return decision{move: advance, verdict: Counted, added: added}
	}

	c.holdStep(added)
	held := decision{move: advance, verdict: Baseline, reason: &ReasonJump, omitted: increase}
	if c.peakRate == 0 && c.last.valuesIngestedSince == c.last.lastPointAt {
		held.reason = &reasonFirstJump
	}
	return held
}

// outliveLowerCounter handles a point of the checkpoint's counter after lower points.
func (c *comparison) outliveLowerCounter(increase uint64) {
	before := c.last.lastHistogram.totalCount()
	wasRace := c.other != nil && AreClose(c.other.totalCount(), before)
	if !wasRace && increase <= before/steadyDivisor {
		c.doubt()
	}
	c.forgetOther()
}

// decideFallAfterEnd handles a fall after a failed scrape, which shows that the process was gone.
func (c *comparison) decideFallAfterEnd() decision {
	c.endWatch()
	c.doubtedAt = 0
	return c.decideFall()
}

// continuesOther reports whether the point is a slightly later state of the ignored lower counter.
func (c *comparison) continuesOther() bool {
	if !c.hasLowerCounter() || c.other == nil || !c.histogram.mayBeLaterStateOf(*c.other) {
		return false
	}
	return c.histogram.totalCount()-c.other.totalCount() <= c.other.totalCount()/steadyDivisor
}

// decideFall handles a point that lacks values of the checkpoint.
func (c *comparison) decideFall() decision {
	total := c.histogram.totalCount()
	if c.isRestart() {
		return c.acceptRestart()
	}
	if !c.mayBeRestart() || !c.isPossible(total) || !c.canHold(c.histogram) {
		return c.ignoreFall()
	}

	c.settleStep(total)
	c.leaveCounter()
	c.holdStep(c.histogram)
	return decision{move: restart, verdict: Baseline, reason: &ReasonJump, omitted: total}
}

// isRestart reports whether a point that lacks values of the checkpoint counts in full at once.
func (c *comparison) isRestart() bool {
	limit := c.plausibleIncrease()
	if c.peakRate == 0 && c.storesEvidence { // a rate that is estimated from a total is too rough
		limit = minPlausibleRate * c.activeSeconds()
	}
	return c.mayBeRestart() && float64(c.histogram.totalCount()) <= limit
}

// mayBeRestart reports whether nothing but its size speaks against a restart at a lower point.
func (c *comparison) mayBeRestart() bool {
	switch {
	case c.point.Replica == 0 && c.point.Start != 0: // a restart would have changed the OTLP start time
		return false
	case c.isInDoubt():
		return false
	case c.hasLowerCounter() && c.other != nil && c.histogram.mayBeLaterStateOf(*c.other):
		return false
	case c.point.At-c.last.lastPointAt < int64(minRestartTime):
		return false
	}
	return !c.mayBeEarlierReading()
}

// mayBeEarlierReading reports whether a slightly lower point is better explained by the checkpoint's
// counter than by a new process of about the same age.
func (c *comparison) mayBeEarlierReading() bool {
	total, before := c.histogram.totalCount(), c.last.lastHistogram.totalCount()
	isYoung := c.hasEnded || c.hasJustRestarted() || float64(total) <= c.usualIncrease()
	return !isYoung && total >= before-before/raceDivisor && c.last.lastHistogram.contains(c.histogram)
}

// acceptRestart counts the point in full.
func (c *comparison) acceptRestart() decision {
	c.settleStep(c.histogram.totalCount())
	c.leaveCounter()

	d := decision{move: restart, verdict: Counted, reason: &ReasonRestart, added: c.histogram}
	if c.replacesRun() {
		d.reason = &ReasonReplacedRun
	}
	return d
}

// replacesRun reports whether a restart looks like the next run of a job in a Pushgateway: after an
// idle time, and without a failed scrape, the series at once has about as many values as before.
func (c *comparison) replacesRun() bool {
	wasIdle := c.point.At-c.last.lastPointAt > int64(scrapeSlack)
	isSimilar := c.histogram.totalCount() >= max(minRunValues, c.last.lastHistogram.totalCount()/2)
	return wasIdle && isSimilar && !c.hasEnded && c.point.Start == 0
}

// ignoreFall ignores a point that lacks values of the checkpoint. Once the checkpoint's counter has
// been silent long enough, the stream follows the lower counter instead.
func (c *comparison) ignoreFall() decision {
	at, total := c.point.At, c.histogram.totalCount()
	if c.hasHeldStep() && !AreClose(total, c.last.lastHistogram.totalCount()) {
		c.doubt()
	}
	if !c.hasLowerCounter() {
		c.forgetOther()
	}

	ignored, timeout := decision{verdict: Conflict, reason: &ReasonFall}, replicaTimeout
	if c.isInDoubt() {
		ignored.reason, timeout = &ReasonConflict, scrapeSlack
	}
	if at <= c.otherSince {
		return ignored
	}

	var growth histogram
	var grew bool
	if c.other != nil {
		growth, grew = c.histogram.minus(*c.other)
	}

	// Even without evidence, a checkpoint that has missed its refresh proves a silence.
	since := cmp.Or(c.otherSince, min(at, c.last.lastPointAt+int64(Refresh+scrapeSlack)))
	if at-since < int64(timeout) {
		c.otherSince = since
		if !grew {
			c.rememberOther(c.histogram)
		}
		return ignored
	}

	if grew && float64(growth.totalCount()) <= c.plausibleRate()*max(timeout.Seconds(), c.activeSeconds()) {
		c.confirmed = confirmation{heldValues: heldValues{since: since, at: at, values: new(growth)}}
	}
	c.formerTotal = c.last.lastHistogram.totalCount()
	c.forgetOther()
	return decision{move: rebase, verdict: Baseline, reason: &ReasonUnclearRestart, omitted: total}
}

// doubt records evidence that several counters share the stream. A held step is then the distance
// between two of them, and is discarded.
func (c *comparison) doubt() {
	c.doubtedAt = c.point.At
	if c.hasHeldStep() {
		c.held = heldValues{}
	}
}

func (c *comparison) isInDoubt() bool {
	return c.point.At-c.doubtedAt < int64(doubtPeriod)
}

// hasLowerCounter reports whether the stream has ignored lower points since the checkpoint's.
func (c *comparison) hasLowerCounter() bool {
	return c.otherSince > c.last.lastPointAt && c.otherSince != c.watchStart()
}

// areDifferent reports whether two numbers are known, and differ by more than rounding explains.
func areDifferent(a, b float64) bool { return math.Abs(a-b) > 1e-9*math.Abs(a) }

// isSameProcess reports whether the point has the start time of the checkpoint's.
func (c *comparison) isSameProcess() bool {
	return c.point.Start != 0 && c.point.Start == c.last.startedAt
}

// hasJustRestarted reports whether the checkpoint's point was the first after a restart.
func (c *comparison) hasJustRestarted() bool {
	return c.last.valuesIngestedSince == c.last.lastPointAt-1
}
