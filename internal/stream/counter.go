package stream

import (
	"cmp"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/outcome"
)

// A cumulative point normally contains its predecessor. The rules in this file decide about all
// other points, for OTLP and remote write alike. A mistake in one direction loses the values of one
// point; in the other it counts a process' whole history. So a stream follows its highest counter,
// and leaves it only with evidence. DESIGN.md has the table under "Rules".

const (
	// A fall is clear if at least 1/clearFallDivisor of the previous values are missing. A larger
	// divisor takes more races for restarts; a smaller one misses more restarts of young processes.
	clearFallDivisor = 8

	// An increase is plausible at up to burstFactor times the stream's peak rate, and always at up
	// to minPlausibleRate values a second. With larger numbers, more totals of a second sender pass
	// as restarts. With smaller numbers, more restarts into a burst lose their first point.
	burstFactor      = 16
	minPlausibleRate = 100

	// The peak rate loses 1/peakDecayDivisor with each increase, so a burst is remembered for
	// about a hundred points.
	peakDecayDivisor = 64

	// assumedAge estimates the rate of a stream that has not grown yet, from its total.
	assumedAge = time.Hour

	// usualInterval is the shortest time over which a rise is judged. Timestamps of racing
	// scrapers can be much closer than their readings.
	usualInterval = 15 * time.Second

	// jumpFactor is the multiple of the plausible increase from which a rise waits for the next
	// point. A smaller factor delays more real bursts.
	jumpFactor = 4

	// minRegainedValues is the smallest step back to the total before a restart that refutes the
	// restart. Sparse series make smaller steps by chance.
	minRegainedValues = 16

	// doubtPeriod is how long a stream is in doubt after a sign of a second counter. It must
	// exceed the interval of that counter. Restarts within the period lose their first point.
	doubtPeriod = 10 * time.Minute

	// maxValuesPerSecond is the highest rate at which one stream is counted. No process records
	// values that fast, and a histogram that counts nanoseconds is ten times faster.
	maxValuesPerSecond = 1e8
)

// AreClose reports whether two totals may be readings of one counter at nearly the same time, as
// when two scrapers race.
func AreClose(a, b uint64) bool {
	return max(a, b)-min(a, b) <= min(max(a, b)/clearFallDivisor, MaxFirstValues)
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

	confirmed heldValues // values of earlier points that this point shows to be new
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

	point     Point
	histogram histogram    // of the point
	last      processState // the checkpoint's point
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
	case grew:
		return c.decideRise(added)
	case c.isRestart():
		return c.acceptRestart()
	}
	return c.decideUnclearFall()
}

// decideSameTime handles a point with the checkpoint's time, but other content.
func (c *comparison) decideSameTime() decision {
	switch total, before := c.histogram.totalCount(), c.last.lastHistogram.totalCount(); {
	case AreClose(total, before) && (c.histogram.contains(c.last.lastHistogram) || c.last.lastHistogram.contains(c.histogram)):
		return decision{verdict: Conflict, reason: &ReasonRace}
	case total > before:
		return c.rebaseAfterConflict()
	}
	c.doubtedAt = c.point.At
	c.refuteJump()
	return decision{verdict: Conflict}
}

// rebaseAfterConflict makes the stream follow the point's counter, without counting the point.
func (c *comparison) rebaseAfterConflict() decision {
	c.doubtedAt, c.lower, c.lowerSince = c.point.At, nil, 0
	if c.histogram.totalCount() >= c.formerTotal {
		c.formerTotal = 0
	}
	c.refuteJump()
	return decision{move: rebase, verdict: Conflict}
}

// decideRise handles a point that contains the checkpoint's histogram.
func (c *comparison) decideRise(added histogram) decision {
	increase, before := added.totalCount(), c.last.lastHistogram.totalCount()
	if c.lowerSince != 0 && c.point.At >= c.lowerSince { // the counter has outlived a lower one
		if c.lower == nil || !AreClose(c.lower.totalCount(), before) {
			c.doubtedAt = c.point.At
		}
		c.lower, c.lowerSince = nil, 0
	}
	if increase == 0 {
		return decision{move: advance, verdict: Repeated}
	}
	plausible := c.plausibleIncrease(usualInterval)
	switch {
	case c.isInDoubt() && float64(increase) > plausible:
		c.peakRate = max(minPlausibleRate/burstFactor, 2*c.peakRate) // a lasting rise in traffic becomes plausible after some points
		return c.rebaseAfterConflict()
	case !c.isInDoubt() && c.point.Start != 0 && c.point.Start == c.last.startedAt: // certainly the same process
		c.formerTotal = 0
	case c.isFormerCounter(plausible):
		return c.rebaseAfterConflict()
	}
	isJump := float64(increase) > jumpFactor*plausible && before > 0 && (c.point.Start == 0 || c.point.Start != c.last.startedAt)
	if isJump && c.holdJump(added) {
		return decision{move: advance, verdict: Baseline, reason: &ReasonJump, omitted: increase}
	}
	c.learnFromRise(increase, isJump)
	return decision{move: advance, verdict: Counted, added: added}
}

// holdJump keeps the values of a rise for the next point to confirm, and reports whether it did.
// The rise displaces a held first point, which then remains a baseline.
func (c *comparison) holdJump(added histogram) bool {
	switch {
	case !c.storesEvidence || c.lowerSince != 0 || !c.histogram.fitsEvidence():
		return false
	case !isCountable(added.totalCount(), c.last.lastPointAt, c.point.At):
		return false
	case c.held.kind != heldForNextPoint:
		c.rememberLower(c.last.lastHistogram)
		c.held = heldValues{kind: heldForNextPoint, since: c.last.lastPointAt, at: c.point.At, values: new(added)}
		return true
	case c.lower == nil || c.point.At-c.held.since > int64(usualInterval):
		return false
	}
	// A second jump so soon may come from a third counter, and confirms nothing.
	both, ok := c.histogram.minus(*c.lower)
	if ok {
		c.held.at, c.held.values = c.point.At, new(both)
	}
	return ok
}

// learnFromRise updates the evidence after a rise that is counted.
func (c *comparison) learnFromRise(increase uint64, isJump bool) {
	hasRegained := c.formerTotal != 0 && c.histogram.totalCount() >= c.formerTotal
	isShortCycle := hasRegained && (c.hasJustRestarted() || c.point.At-c.last.valuesIngestedSince <= int64(time.Minute))
	if hasRegained {
		c.formerTotal = 0
	}
	if c.lowerSince == 0 {
		// A fall back to the previous point would show that this rise came from a second counter.
		if c.lower = nil; isJump || isShortCycle {
			c.rememberLower(c.last.lastHistogram)
		}
	}
	if c.learnRate(float64(increase)/c.activeSeconds(time.Second), isJump && c.peakRate != 0); isShortCycle {
		c.peakRate = 1 // the rate may only reflect the distance between several counters
	}
}

// learnRate updates the peak rate. A jump raises it by at most burstFactor, because the jump may
// still be a second counter's total, which must not become plausible at once.
func (e *evidence) learnRate(rate float64, isJump bool) {
	if isJump {
		rate = min(rate, max(minPlausibleRate, burstFactor*float64(e.peakRate)))
	}
	e.peakRate = max(1+uint64(rate), e.peakRate-e.peakRate/peakDecayDivisor)
}

// isFormerCounter reports whether a rise leads back to the counter that seemed to have restarted.
func (c *comparison) isFormerCounter(plausible float64) bool {
	total, before, former := c.histogram.totalCount(), c.last.lastHistogram.totalCount(), c.formerTotal
	if former <= before || total < former && !AreClose(total, former) {
		return false
	}
	regained, beyond := float64(former-before), float64(total)-float64(former)
	// Below the plausible increase, the point must land unusually near the former total.
	isTooPrecise := regained > max(minRegainedValues, clearFallDivisor*beyond, min(MaxFirstValues, c.burstRate()*c.activeSeconds(time.Second)))
	return c.isInDoubt() || regained > max(plausible, beyond) || c.hasJustRestarted() && isTooPrecise
}

// isRestart reports whether a point that lacks values of the checkpoint shows a restart.
func (c *comparison) isRestart() bool {
	switch {
	case c.point.Replica == 0 && c.point.Start != 0: // a restart would have changed the OTLP start time
	case c.isInDoubt(), c.continuesLower():
	default:
		isClear := c.histogram.countMissing(c.last.lastHistogram) > (c.last.lastHistogram.totalCount()-1)/clearFallDivisor
		return isClear && float64(c.histogram.totalCount()) <= c.plausibleIncrease(0)
	}
	return false
}

// acceptRestart counts the point in full.
func (c *comparison) acceptRestart() decision {
	c.leaveCounter()
	return decision{move: restart, verdict: Counted, reason: &ReasonRestart, added: c.histogram}
}

// leaveCounter records the checkpoint's total before the stream turns to a lower counter.
func (c *comparison) leaveCounter() {
	if before := c.last.lastHistogram.totalCount(); before > c.formerTotal || !c.hasJustRestarted() {
		c.formerTotal = before
	}
	c.lower, c.lowerSince = nil, 0
}

// decideUnclearFall ignores a point that lacks values of the checkpoint. Once the checkpoint's
// counter has been silent long enough, the stream follows the lower counter instead.
func (c *comparison) decideUnclearFall() decision {
	at, total := c.point.At, c.histogram.totalCount()
	d, timeout := decision{verdict: Conflict, reason: &ReasonFall}, replicaTimeout
	if !AreClose(total, c.last.lastHistogram.totalCount()) {
		c.refuteJump()
	}
	if c.lowerSince == 0 && c.held.kind != heldForNextPoint && c.continuesLower() {
		c.doubtedAt = at
	}
	if c.isInDoubt() {
		d.reason, timeout = &ReasonConflict, scrapeSlack
	}
	if at <= c.lowerSince {
		return d
	}
	var growth histogram
	var grew bool
	if c.lowerSince != 0 && c.lower != nil {
		growth, grew = c.histogram.minus(*c.lower)
	}
	// Even without evidence, a checkpoint that has missed its refresh proves a silence.
	since := cmp.Or(c.lowerSince, min(at, c.last.lastPointAt+int64(Refresh+scrapeSlack)))
	if at-since < int64(timeout) {
		if c.lowerSince = since; !grew {
			c.rememberLower(c.histogram)
		}
		return d
	}
	d = decision{move: rebase, verdict: Baseline, reason: &ReasonUnclearRestart, omitted: total}
	if grew && float64(growth.totalCount()) <= c.plausibleIncrease(timeout) {
		d.confirmed = heldValues{since: since, at: at, values: new(growth)}
	}
	c.leaveCounter()
	c.refuteJump()
	return d
}

func (c *comparison) continuesLower() bool {
	return c.lower != nil && c.histogram.mayBeLaterStateOf(*c.lower)
}

func (c *comparison) rememberLower(h histogram) {
	if c.lower = nil; h.fitsEvidence() {
		c.lower = new(h.clone())
	}
}

// refuteJump discards a rise that waits for confirmation.
func (c *comparison) refuteJump() {
	if c.held.kind == heldForNextPoint {
		c.held, c.doubtedAt = heldValues{}, c.point.At
	}
}

func (c *comparison) isInDoubt() bool {
	return c.doubtedAt != 0 && c.point.At-c.doubtedAt < int64(doubtPeriod)
}

// hasJustRestarted reports whether the checkpoint's point was counted in full.
func (c *comparison) hasJustRestarted() bool {
	return c.last.valuesIngestedSince == c.last.lastPointAt-1
}

// activeSeconds estimates the time in which the point's new values arose, and returns at least the
// given time. The checkpoint of an idle stream lags by up to Refresh, so only a longer time since
// its point is taken at face value.
func (c *comparison) activeSeconds(least time.Duration) float64 {
	elapsed := time.Duration(c.point.At - c.last.lastPointAt)
	if elapsed <= Refresh+scrapeSlack {
		elapsed = min(elapsed, time.Minute)
	}
	return max(least, elapsed).Seconds()
}

// burstRate returns the highest rate that the stream's past suggests, in values per second.
func (c *comparison) burstRate() float64 {
	if c.peakRate != 0 || c.isInDoubt() {
		return burstFactor * float64(c.peakRate)
	}
	rate := float64(max(c.formerTotal, c.last.lastHistogram.totalCount())) / assumedAge.Seconds()
	if c.storesEvidence {
		return rate
	}
	return burstFactor * rate // without evidence, this estimate must also serve busy streams
}

// plausibleIncrease returns the most values that can have arisen since the checkpoint's point, or
// in the given time if that is longer.
func (c *comparison) plausibleIncrease(least time.Duration) float64 {
	return max(minPlausibleRate, c.burstRate()) * c.activeSeconds(least)
}
