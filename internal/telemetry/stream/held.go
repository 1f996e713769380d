package stream

import (
	"cmp"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Some values look old only because the points that would prove them new have not arrived yet.
// Prometheus spreads the series of one scrape over concurrent requests, for example. Such values
// become a baseline, but a copy waits in the checkpoint. The commit that counts the copy also
// removes it.

// heldKind names the event that held values wait for.
type heldKind uint8

const (
	notHeld              heldKind = iota
	heldForEarlierScrape          // a first point waits for a scrape that lacked its series, or for a rise that explains it
	heldForSibling                // a first point waits for a point of the stream that it may replace
	heldForNextPoint              // a step, which is a jump or a surprising restart, counts at the next point
	heldOldRise                   // a rise that may be old values counts only if the next point explains it
	heldReturn                    // likewise a rise to the former counter, which otherwise shows a conflict
)

// heldValues are values of the interval (since, at] that are not counted yet.
type heldValues struct {
	kind        heldKind
	since, at   int64
	replicaHash uint64
	values      *histogram

	// isRoutine marks the first point of a new sender. It is so common, and so seldom new, that its series is not stored.
	isRoutine bool
}

// JumpTimeout is the silence after which a jump counts without a next point. It must exceed the
// interval of a second sender.
const JumpTimeout = scrapeSlack

// maxOvertakenValues limits the first point of an unknown sender that waits for an earlier scrape.
// With a larger limit, more streams of every new target store a copy of their baseline.
const maxOvertakenValues = 1000

// supportFactor is the multiple of a point's new values up to which that point explains a held
// step. With a larger factor, fewer doubtful steps are reported.
const supportFactor = 8

// confirmation holds values that are counted after all.
type confirmation struct {
	heldValues
	isUnexplained bool
}

// Confirmed holds the values of earlier points that a later point has shown to be new.
type Confirmed struct {
	// Since and At bound the interval in which the values were measured. Since is 0 if unknown.
	Since, At int64
	Values    *sketch.Sketch
	// IsUnexplained is true if the values exceed the stream's rates before and after them. They
	// may then be the total of another process.
	IsUnexplained bool
}

// Sibling identifies the point that held values wait for: a point of the stream Key, from the
// given replica, and not older than NotBefore.
type Sibling struct {
	Key       Key
	Replica   uint64
	NotBefore int64
}

func (h *heldValues) isStep() bool { return h.kind >= heldForNextPoint }

// isSameHold reports whether both hold the values of the same point.
func (h *heldValues) isSameHold(o *heldValues) bool {
	return h.kind != notHeld && o.kind != notHeld && h.at == o.at
}

// isStepDue reports whether the held step has waited long enough, at a point with n new values. That
// normally takes one scrape. But a step that neither the traffic nor the schedule of the scrapes
// explains waits for the whole watch, in case a point of the former counter is lost or slow.
func (c *comparison) isStepDue(n uint64) bool {
	isOnSchedule := c.held.since == 0 || isScrapeInterval(time.Duration(c.held.at-c.held.since))

	wait := minScrapeGap
	if !isOnSchedule && c.held.values.totalCount()/supportFactor > n {
		wait = watchPeriod
	}
	return c.point.At-c.held.at >= int64(wait)
}

// canHold reports whether the evidence can keep the new values of the point.
func (c *comparison) canHold(values histogram) bool {
	return c.histogram.fitsEvidence() && isCountable(values.totalCount(), c.last.lastPointAt, c.point.At)
}

// holdRestart restarts the stream, and holds the point's values.
func (c *comparison) holdRestart() decision {
	c.leaveCounter()
	c.holdStep(heldForNextPoint, c.histogram)
	return decision{move: restart, verdict: Baseline, reason: &ReasonJump, omitted: c.histogram.totalCount(), isHeld: true}
}

// holdRise holds the values of a rise. If the evidence cannot keep them, they count unless they may be old.
func (c *comparison) holdRise(kind heldKind, step histogram) decision {
	switch {
	case c.canHold(step):
	case kind == heldForNextPoint:
		return decision{move: advance, verdict: Counted, added: step}
	default:
		return c.rebaseAfterConflict()
	}

	if c.other.role != formerCounter {
		c.watch(c.last.lastHistogram)
	}
	c.holdStep(kind, step)

	d := decision{move: advance, verdict: Baseline, reason: &ReasonJump, omitted: step.totalCount(), isHeld: true}
	isFirstRise := c.peakRate == 0 && c.last.hasJustRebased()
	if isFirstRise || c.held.isTraffic(c.histogram.totalCount()) {
		d.reason = &reasonExpectedJump
	}
	return d
}

// isTraffic reports whether a held step needs no explanation, given the total that includes it.
func (h *heldValues) isTraffic(total uint64) bool {
	return h.kind == heldForNextPoint && isSmallShare(h.values.totalCount(), total)
}

// holdStep keeps the point's new values. They join a step that is still held, and displace a held
// first point.
func (c *comparison) holdStep(kind heldKind, values histogram) {
	since := c.last.lastPointAt
	if c.held.isStep() {
		if both, ok := values.plus(*c.held.values); ok && both.fitsEvidence() {
			values, since = both, c.held.since
			kind = max(kind, c.held.kind)
		} else {
			c.confirmed = c.releaseStep(c.last.lastHistogram.totalCount(), values.totalCount(), c.point.At)
		}
	}

	if values.extremesAreBounds { // the encoding knows only exact extremes
		values.minimum, values.maximum, values.extremesAreBounds = math.NaN(), math.NaN(), false
	}
	c.held = heldValues{kind: kind, since: since, at: c.point.At, values: new(values.clone())}
}

// settleStep confirms or discards a held step, at a later point that has n new values and does not
// return to the former counter.
func (c *comparison) settleStep(n uint64, grew bool) {
	if !c.held.isStep() || !c.isStepDue(n) {
		return
	}

	// The first point of the next process in a crash loop says nothing about the traffic.
	if !grew && c.held.kind == heldReturn && c.isPossible(c.held.values.totalCount()) {
		c.held.kind = heldForNextPoint
	}

	// Many fast scrapes may have joined a rise before their steady rate was learned. That rate explains it.
	held, total := c.held.values.totalCount(), c.last.lastHistogram.totalCount()
	isJoinedRise := c.held.kind == heldForNextPoint && held < total && c.point.At-c.last.lastPointAt < int64(minScrapeGap)
	if isJoinedRise && float64(held) <= jumpFactor*c.plausibleIncrease() {
		n = held
	}
	c.confirmed = c.releaseStep(total, n, c.point.At)
}

// releaseStep removes the held step, and returns it unless it is left out. The arguments are the
// stream's total with the step, and the number of new values that follow it at a time.
func (s *counterState) releaseStep(total, following uint64, at int64) confirmation {
	step := s.held
	s.held = heldValues{}

	isUnexplained := step.values.totalCount()/supportFactor > following && !step.isTraffic(total)
	if !isUnexplained || step.kind == heldForNextPoint {
		return confirmation{step, isUnexplained}
	}

	if step.kind == heldReturn {
		s.raiseDoubt(inDoubt, at)
	}
	return confirmation{}
}

// settleLastStep decides about a held step after which the stream has ended or fallen silent.
func (st *Stream) settleLastStep(at int64, r *Result) error {
	last, _, err := decodeLastProcess(st.state.checkpointBody)
	if err != nil {
		return err
	}

	s := r.nextState.evidence.decodeState(last.lastPointAt, at)
	r.confirm(s.releaseStep(last.lastHistogram.totalCount(), 0, at))
	r.nextState.evidence = s.encode()
	return nil
}

// holdFirstPoint keeps the values of a baseline if a later point may show them to be new.
func (st *Stream) holdFirstPoint(p Point, all histogram, sender *cachedSender, r *Result) {
	h := heldValues{kind: heldForEarlierScrape, since: p.Start, at: p.At, replicaHash: p.Replica, values: &all}
	mayBeOvertaken := p.Replica != 0 && (r.Baseline == Ambiguous || r.Baseline == UnknownAge && all.totalCount() <= maxOvertakenValues)
	awaitsFirstReplica := r.Baseline == UnknownAge && sender.mayBeFirstOfOtherReplica(p)
	switch {
	case !all.fitsEvidence() || p.Conflicting:
		r.Awaits = nil
		return
	case r.Baseline == Ambiguous && r.Awaits == nil: // the next rise may explain it
	case awaitsFirstReplica:
	case p.Classic: // package assembly waits for all shards
		r.Awaits = nil
		return
	case r.Awaits == nil && !mayBeOvertaken:
		return
	}

	if r.Awaits != nil {
		h.kind = heldForSibling
	}
	h.isRoutine = r.Baseline == UnknownAge && !awaitsFirstReplica
	r.nextState.evidence.held = h
}

// reviewHeldValues confirms or discards the values that were held before the point p, or lets them
// wait. It runs after p has been applied, which has settled a step unless p has no values.
func (st *Stream) reviewHeldValues(p Point, r *Result) error {
	before, e := st.state.evidence.held, &r.nextState.evidence
	switch {
	case before.kind == notHeld || e.held.kind == notHeld || r.Confirmed != nil:
	case before.isStep():
		// A leader also rechecks before it steps down, when the next point may yet explain old-looking values.
		isSilent := before.kind == heldForNextPoint || st.session.now.UnixNano()-before.at >= int64(JumpTimeout)
		if r.Verdict == Ended && p.At > before.at || p.Recheck && p.At == before.at && isSilent {
			return st.settleLastStep(p.At, r)
		}
	case before.kind == heldForEarlierScrape && p.Replica == before.replicaHash && p.At < before.at: // the series is older than it seemed
		e.held = heldValues{}
	default:
		return st.recheckFirstPoint(before, p, r)
	}
	return nil
}

// recheckFirstPoint applies the first-point rules to held values again. If they are not new, it
// discards them once the point p is too far past their point.
func (st *Stream) recheckFirstPoint(h heldValues, p Point, r *Result) error {
	sender, err := st.session.loadSender(st.id.Sender.ID)
	if err != nil {
		return err
	}

	e := &r.nextState.evidence
	first := Point{Start: h.since, At: h.at, Replica: h.replicaHash, CoarseClock: true, Recheck: true}

	// A replica sends the points of a series in order. So the first one from the sender's first replica shows
	// whether the sender's first scrape had the series.
	isFromFirstReplica := p.Replica == sender.firstReplicaHash && p.Replica != h.replicaHash && !p.End && !p.Recheck
	isFromOtherReplica := sender.mayBeFirstOfOtherReplica(first)
	hasMissedScrapes := cmp.Or(p.Appeared, p.At)-h.at > int64(scrapeSlack)
	switch {
	case !isFromFirstReplica || h.kind != heldForEarlierScrape || e.held.isStep():
	case !sender.hasExportedBefore(p), isFromOtherReplica && hasMissedScrapes:
		e.held = heldValues{}
		return nil
	case isFromOtherReplica:
		first.Replica, first.Recheck = p.Replica, false
		e.held.replicaHash = p.Replica
	}

	first.Classic = p.Classic && p.Replica == first.Replica
	reason := r.reason // of p, and not of the first point
	isNew, cause, err := st.hasOnlyNewValues(first, *h.values, sender, r)
	r.reason = reason
	if err != nil {
		return err
	}

	if isNew {
		h.since = st.measuredSince(first, sender)
		r.confirm(confirmation{heldValues: h})
	}

	if e.held.isStep() { // it has displaced the first point
		r.Awaits = nil
		return nil
	}

	patience := scrapeSlack
	if r.Awaits != nil {
		e.held.kind, patience = heldForSibling, Refresh
		e.held.isRoutine = false
	}

	awaitsFirstReplica := cause == UnknownAge && e.held.kind == heldForEarlierScrape && !e.held.isRoutine && sender.mayBeFirstOfOtherReplica(first)
	if awaitsFirstReplica {
		patience = maxReplicaLag
	}

	if isNew || p.At-h.at > int64(patience) {
		e.held, r.Awaits = heldValues{}, nil
	}
	return nil
}

// confirm adds held values to the result. Values that cannot be counted remain a baseline, which
// is the outcome that was reported for them.
func (r *Result) confirm(c confirmation) {
	if c.values == nil || c.values.isEmpty() || !isCountable(c.values.totalCount(), c.since, c.at) {
		return
	}
	if values, err := c.values.toSketch(); err == nil {
		r.Confirmed = &Confirmed{Since: c.since, At: c.at, Values: values, IsUnexplained: c.isUnexplained}
	}
}
