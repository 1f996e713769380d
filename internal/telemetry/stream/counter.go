package stream

import (
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

// A cumulative point normally contains its predecessor, and a lower one shows a restart. The rules
// count points in that way, as Prometheus does, unless there is evidence of old values. They are the
// same for OTLP and remote write. comparison.decide has their order, and DESIGN.md has an overview
// under "Rules". testdata/scoreboard.txt shows their effects.

const (
	// Two totals are close if they differ by at most 1/closeDivisor, and by at most
	// maxCloseDifference values. Wider limits take more restarts and second senders for races.
	closeDivisor       = 8
	maxCloseDifference = 1000

	// minRestartTime is the least time between the last point of a process and the first point of
	// its successor. With a shorter one, racing scrapers restart a young process.
	minRestartTime = sameExportWindow

	// maxRetryDelay is how long before a restart a retried point may be without being reported.
	maxRetryDelay = 10 * time.Minute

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
	isHeld  bool            // the next point may confirm the omitted values
}

// comparison applies the rules to one cumulative point, and updates the stream's state.
type comparison struct {
	counterState
	stored   evidence // the source of counterState
	hasEnded bool     // an end marker has followed the checkpoint's point

	sender    uint64
	downSince func(source Source, at int64) int64 // Session.DownSince

	point     Point
	histogram histogram    // of the point
	last      processState // the checkpoint's point

	confirmed   confirmation // values of earlier points that this point shows to be new
	restartedAt int64        // if not 0, the time of an ignored point that was a restart after all
}

// setCheckpoint sets the point with which the new one is compared.
func (c *comparison) setCheckpoint(last processState) {
	c.last = last
	c.counterState = c.stored.decodeState(last.lastPointAt, c.point.At)
}

// decide handles a point that is not older than the checkpoint's. The arguments are the result of
// subtracting the checkpoint's histogram.
func (c *comparison) decide(added histogram, grew bool) decision {
	// Some points show two counters by themselves.
	if c.point.Conflicting {
		return c.rebaseAfterConflict()
	}
	if c.point.At == c.last.lastPointAt && !c.histogram.mayHoldSameValues(c.last.lastHistogram) {
		return c.decideSameTime()
	}

	// After an ignored fall, the point may show that it was a restart, or that the higher counter lives.
	seconds := c.activeSeconds()
	if c.other.role == lowerCounter && c.point.At >= c.other.since {
		if c.showsRestartAtLowerCounter(added, grew) {
			c.restartAtLowerCounter()
			added, grew = c.histogram.minus(c.last.lastHistogram)
		} else if grew {
			seconds = c.elapsedSeconds()
			c.outliveLowerCounter(added.totalCount())
		}
	}

	// The step holds the values that the point adds if the stream has one honest sender.
	step := c.histogram
	if grew {
		step = added
	}
	n := step.totalCount()
	if grew && c.isSteadyRise(n) {
		c.learnRate(float64(n) / c.activeSeconds())
	}

	// A counter that the stream has left returns only if it never stopped. One return may be chance.
	returned := c.judgeReturn(n, grew)
	switch {
	case returned == certainReturn && grew:
		return c.rebaseAfterConflict()
	case returned == certainReturn:
		c.recordConflict()
	}

	// A fall that is no restart leaves the checkpoint at the higher counter.
	if !grew && !c.mayBeRestart() {
		return c.ignoreFall()
	}

	// The size of the step decides about a held one, and that may reveal a conflict. A rise that may
	// be a return joins the held step instead.
	if returned == noReturn || !grew {
		c.settleStep(n, grew)
	}
	switch {
	case c.doubt == inDoubt && grew:
		return c.decideRiseInDoubt(step, seconds)
	case c.doubt == inDoubt:
		return c.ignoreFall()
	}

	isOldRise := grew && c.mayBeOldRise(step)
	c.updateWatch(grew)
	if returned == possibleReturn {
		c.raiseDoubt(suspected, c.point.At)
	}

	// An ordinary step counts at once. Any other waits for the next point.
	switch {
	case !grew && c.isOrdinaryRestart():
		return c.acceptRestart()
	case !grew:
		return c.holdRestart()
	case n == 0:
		return c.acceptIdlePoint()
	case returned == possibleReturn:
		c.watch(c.last.lastHistogram)
		return c.holdRise(heldReturn, step)
	case isOldRise:
		return c.holdRise(heldOldRise, step)
	case c.isJump(n):
		return c.holdRise(heldForNextPoint, step)
	}

	// A larger rise may be the distance to a second counter, which must not pass as traffic later.
	if c.isSameProcess() || isSmallShare(n, c.histogram.totalCount()) || !isCountable(n, c.last.lastPointAt, c.point.At) {
		c.learnRate(float64(n) / c.activeSeconds())
	}
	return decision{move: advance, verdict: Counted, added: step}
}

// decideLate handles a point that is older than the checkpoint's.
func (c *comparison) decideLate() decision {
	d := decision{verdict: Late}
	switch total, before := c.histogram.totalCount(), c.last.lastHistogram.totalCount(); {
	case c.point.At < c.last.valuesIngestedSince:
		// A retry from just before a restart is no loss, if the former counter had all its values.
		if total > c.formerTotal || c.last.valuesIngestedSince-c.point.At > int64(maxRetryDelay) {
			d.reason = &ReasonLate
		}
	case total > before && !AreClose(total, before):
		d.reason = &ReasonConflict
	}
	return d
}

// decideSameTime handles a point with the checkpoint's time, but other content.
func (c *comparison) decideSameTime() decision {
	switch total, before := c.histogram.totalCount(), c.last.lastHistogram.totalCount(); {
	case AreClose(total, before) && (c.histogram.contains(c.last.lastHistogram) || c.last.lastHistogram.contains(c.histogram)):
		return decision{verdict: Conflict, reason: &ReasonRace}
	case total > before:
		return c.rebaseAfterConflict()
	}
	c.recordConflict()
	return decision{verdict: Conflict}
}

// recordConflict records evidence that several counters share the stream. A held step is then the
// distance between two of them, and is discarded.
func (c *comparison) recordConflict() {
	c.raiseDoubt(inDoubt, c.point.At)
	c.revokeRestart()
	if c.held.isStep() {
		c.held = heldValues{}
	}
}

// rebaseAfterConflict makes the stream follow the point's counter, without counting the point.
func (c *comparison) rebaseAfterConflict() decision {
	c.recordConflict()
	c.other = otherCounter{}
	return decision{move: rebase, verdict: Conflict}
}

// decideRiseInDoubt counts a rise only if it is the growth of the checkpoint's counter in the given
// time. Otherwise the stream turns to the higher counter.
func (c *comparison) decideRiseInDoubt(step histogram, seconds float64) decision {
	n, before := step.totalCount(), c.last.lastHistogram.totalCount()
	c.other = otherCounter{}

	switch {
	case n == 0:
		return decision{move: advance, verdict: Repeated}
	case !c.isUnusual(n, seconds):
		// The known rate may be a distance, or an estimate from the total. In doubt, it can only fall.
		rate := float64(n) / seconds
		if c.peakRate == 0 || rate*burstFactor < float64(c.peakRate) {
			c.peakRate = encodeRate(max(rate, float64(c.peakRate)/4))
		}
		return decision{move: advance, verdict: Counted, added: step}
	case c.last.hasJustRebased() && c.formerTotal < before && hasEqualSteps(before-c.formerTotal, n, 1, 1):
		// The rise equals the one that was just left out, so both were traffic.
		c.learnRate(float64(n) / seconds)
		return decision{move: advance, verdict: Counted, added: step}
	}

	c.formerTotal = max(c.formerTotal, before)
	return decision{move: rebase, verdict: Conflict}
}

// mayBeRestart reports whether a point that lacks values of the checkpoint can count in full, at
// once or after the next point.
func (c *comparison) mayBeRestart() bool {
	return c.allowsRestart() && !c.keepsOldValues() && (c.isOrdinaryRestart() || c.canHold(c.histogram))
}

// allowsRestart reports whether a new process can have sent a point that has fallen.
func (c *comparison) allowsRestart() bool {
	switch {
	case c.doubt == inDoubt, c.point.hasOTLPStartTime(), c.continuesLowerCounter():
		return false
	case c.point.At-c.last.lastPointAt < int64(minRestartTime):
		return false
	}
	return c.isPossible(c.histogram.totalCount())
}

// acceptIdlePoint handles a point without new values. A refresh of the checkpoint hides how long the
// stream has been idle, so the stream then forgets its rate instead.
func (c *comparison) acceptIdlePoint() decision {
	if c.point.At-c.last.lastPointAt >= int64(Refresh) {
		c.peakRate = 0
	}
	return decision{move: advance, verdict: Repeated}
}

// acceptRestart counts the point in full.
func (c *comparison) acceptRestart() decision {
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
	isSimilar := c.histogram.totalCount() >= max(minRunValues, c.last.lastHistogram.totalCount()/2)
	return c.wasIdle() && isSimilar && !c.hasEnded && c.point.Start == 0
}

// wasIdle reports whether the stream has had no new values for longer than a scrape.
func (c *comparison) wasIdle() bool { return c.point.At-c.last.lastPointAt > int64(scrapeSlack) }

// isSameProcess reports whether the point has the start time of the checkpoint's.
func (c *comparison) isSameProcess() bool {
	return c.point.Start != 0 && c.point.Start == c.last.startedAt
}

// hasOTLPStartTime reports whether a restart would have given the point another stream.
func (p *Point) hasOTLPStartTime() bool { return p.Replica == 0 && p.Start != 0 }

// areDifferent reports whether two numbers are known, and differ by more than rounding explains.
func areDifferent(a, b float64) bool { return math.Abs(a-b) > 1e-9*math.Abs(a) }
