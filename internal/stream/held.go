package stream

import (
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
	heldForNextPoint              // a step, which is a jump or a surprising restart, waits for the next point
)

// heldValues are values of the interval (since, at] that are not counted yet.
type heldValues struct {
	kind        heldKind
	since, at   int64
	replicaHash uint64
	values      *histogram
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

func (e *evidence) hasHeldStep() bool { return e.held.kind == heldForNextPoint }

// isStepDue reports whether the held step has waited long enough, at a point with n new values. That
// normally takes one scrape. But a step that neither the traffic nor the schedule of the scrapes
// explains waits for the whole watch, in case a point of the former counter is lost or slow.
func (c *comparison) isStepDue(n uint64) bool {
	gap := time.Duration(c.held.at - c.held.since)
	isOnSchedule := c.held.since == 0 || isMultipleOf(gap, scheduleUnit) || gap < scheduleUnit && isMultipleOf(gap, time.Second)

	wait := minScrapeGap
	if !isOnSchedule && c.held.values.totalCount()/supportFactor > n {
		wait = watchPeriod
	}
	return c.point.At-c.held.at >= int64(wait)
}

// canHold reports whether the evidence can keep the new values of the point.
func (c *comparison) canHold(values histogram) bool {
	return c.storesEvidence && c.histogram.fitsEvidence() && isCountable(values.totalCount(), c.last.lastPointAt, c.point.At)
}

// holdStep keeps the point's new values. They join a step that is still held, and displace a held
// first point.
func (c *comparison) holdStep(values histogram) {
	since := c.last.lastPointAt
	if c.hasHeldStep() {
		if both, ok := values.plus(*c.held.values); ok && both.fitsEvidence() {
			values, since = both, c.held.since
		} else {
			c.confirmed = c.releaseStep(values.totalCount())
		}
	}

	if values.extremesAreBounds { // the encoding knows only exact extremes
		values.minimum, values.maximum, values.extremesAreBounds = math.NaN(), math.NaN(), false
	}
	c.held = heldValues{kind: heldForNextPoint, since: since, at: c.point.At, values: new(values.clone())}
}

// settleStep confirms or discards a held step, at a later point that has n new values and does not
// return to the former counter.
func (c *comparison) settleStep(n uint64) {
	if !c.hasHeldStep() || !c.isStepDue(n) {
		return
	}

	// A step back to the former total that no traffic explains has undone a wrong reading. That is
	// certain enough if it came right after the fall, and no further restart has followed.
	held := c.held.values.totalCount()
	isUnexplainedReturn := c.isSuspicious(c.held.at) && held/supportFactor > n
	wasImmediate := c.held.since <= c.last.valuesIngestedSince+1 && c.histogram.contains(c.last.lastHistogram)
	if isUnexplainedReturn && (wasImmediate || !c.isPossible(held)) {
		c.doubt()
		return
	}
	c.confirmed = c.releaseStep(n)
}

// releaseStep removes the held step, given the number of new values that follow it.
func (e *evidence) releaseStep(following uint64) confirmation {
	step := e.held
	e.held = heldValues{}
	return confirmation{step, step.values.totalCount()/supportFactor > following}
}

// settleLastStep decides about a held step after which the stream has ended or fallen silent.
func (e *evidence) settleLastStep() confirmation {
	isReturn := e.isSuspicious(e.held.at) && float64(e.held.values.totalCount()) > minPossibleRate*time.Minute.Seconds()
	step := e.releaseStep(0)
	if isReturn {
		return confirmation{}
	}
	return step
}

// holdFirstPoint keeps the values of a baseline if a later point may show them to be new.
func (st *Stream) holdFirstPoint(p Point, all histogram, r *Result) {
	h := heldValues{kind: heldForEarlierScrape, since: p.Start, at: p.At, replicaHash: p.Replica, values: &all}
	isDoubtfulBurst := r.Baseline == Ambiguous && float64(all.totalCount()) > maxScrapeValues(0)
	mayBeOvertaken := p.Replica != 0 && (r.Baseline == Ambiguous || r.Baseline == UnknownAge && all.totalCount() <= maxOvertakenValues)
	switch {
	case !st.session.StoresEvidence || !all.fitsEvidence() || p.Conflicting:
		r.Awaits = nil
		return
	case isDoubtfulBurst: // the next rise may explain it
	case p.Classic: // package assembly waits for all shards
		r.Awaits = nil
		return
	case r.Awaits == nil && !mayBeOvertaken:
		return
	}

	if r.Awaits != nil {
		h.kind = heldForSibling
	}
	r.nextState.evidence.held = h
}

// reviewHeldValues confirms or discards the values that were held before the point p, or lets them
// wait. It runs after p has been applied, which has settled a step unless p has no values.
func (st *Stream) reviewHeldValues(p Point, r *Result) error {
	before, e := st.state.evidence.held, &r.nextState.evidence
	switch {
	case before.kind == notHeld || e.held.kind == notHeld || r.Confirmed != nil:
	case before.kind == heldForNextPoint:
		if r.Verdict == Ended && p.At > before.at || p.Recheck && p.At == before.at {
			r.confirm(e.settleLastStep())
		}
	case before.kind == heldForEarlierScrape && p.At < before.at: // the series is older than it seemed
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
	first := Point{Start: h.since, At: h.at, Replica: h.replicaHash, CoarseClock: true, Recheck: true}
	first.Classic = p.Classic && p.Replica == h.replicaHash
	isNew, _, err := st.hasOnlyNewValues(first, *h.values, sender, r)
	if err != nil {
		return err
	}

	if isNew {
		h.since = st.measuredSince(first, sender)
		r.confirm(confirmation{heldValues: h})
	}

	e := &r.nextState.evidence
	if e.hasHeldStep() { // it has displaced the first point
		r.Awaits = nil
		return nil
	}

	patience := scrapeSlack
	if r.Awaits != nil {
		e.held.kind, patience = heldForSibling, Refresh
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
