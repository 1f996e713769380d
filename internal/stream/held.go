package stream

import "github.com/distributed-median-tracker/dmt/window/sketch"

// Some values look old only because the points that would prove them new have not arrived yet.
// Prometheus spreads the series of one scrape over concurrent requests, for example. Such values
// become a baseline, but a copy waits in the checkpoint. The commit that counts the copy also
// removes it.

// heldKind names the event that held values wait for.
type heldKind uint8

const (
	notHeld              heldKind = iota
	heldForEarlierScrape          // a first point waits for a scrape that lacked its series
	heldForSibling                // a first point waits for a point of the stream that it may replace
	heldForNextPoint              // a jump waits for the stream's next point
)

// heldValues are values of the interval (since, at] that are not counted yet.
type heldValues struct {
	kind        heldKind
	since, at   int64
	replicaHash uint64
	values      *histogram
}

// Confirmed holds the values of earlier points that a later point has shown to be new.
type Confirmed struct {
	// Since and At bound the interval in which the values were measured. Since is 0 if unknown.
	Since, At int64
	Values    *sketch.Sketch
}

// Sibling identifies the point that held values wait for: a point of the stream Key, from the
// given replica, and not older than NotBefore.
type Sibling struct {
	Key       Key
	Replica   uint64
	NotBefore int64
}

// holdFirstPoint keeps the values of a baseline if a point that is still under way may show them
// to be new. Classic histograms need no such help, because package assembly waits for all shards.
func (st *Stream) holdFirstPoint(p Point, all histogram, r *Result) {
	h := heldValues{since: p.Start, at: p.At, replicaHash: p.Replica, values: &all}
	switch {
	case !st.session.StoresEvidence || p.Classic || !all.fitsEvidence():
		r.Awaits = nil
		return
	case r.Awaits != nil:
		h.kind = heldForSibling
	case p.Replica != 0 && r.Baseline != Forgotten && all.totalCount() <= MaxFirstValues:
		h.kind = heldForEarlierScrape
	default:
		return
	}
	r.nextState.evidence.held = h
}

// reviewHeldValues confirms or discards the values that were held before the point p, or lets them
// wait. It runs after p has been applied.
func (st *Stream) reviewHeldValues(p Point, r *Result) error {
	h := &r.nextState.evidence.held
	switch {
	case st.state.evidence.held.kind == notHeld || h.kind == notHeld || r.Confirmed != nil:
		return nil
	case h.kind == heldForNextPoint:
		if p.At <= h.at || r.Verdict != Counted && r.Verdict != Repeated && r.Verdict != Ended {
			return nil
		}
		r.nextState.evidence.learnRate(float64(h.values.totalCount())/usualInterval.Seconds(), true)
	case h.kind == heldForEarlierScrape && p.At < h.at: // the series is older than it seemed
		*h = heldValues{}
		return nil
	default:
		if isNew, err := st.recheckFirstPoint(p.At, r); !isNew {
			return err
		}
	}
	r.confirm(*h)
	*h = heldValues{}
	return nil
}

// recheckFirstPoint applies the first-point rules to the held values again, and reports whether
// they are new. If not, it discards them once the time now is too far past their point.
func (st *Stream) recheckFirstPoint(now int64, r *Result) (bool, error) {
	sender, err := st.session.loadSender(st.id.Sender.ID)
	if err != nil {
		return false, err
	}
	h := &r.nextState.evidence.held
	first := Point{Start: h.since, At: h.at, Replica: h.replicaHash, CoarseClock: true, Recheck: true}
	isNew, _, err := st.hasOnlyNewValues(first, *h.values, sender, r)
	patience := scrapeSlack
	if r.Awaits != nil {
		h.kind, patience = heldForSibling, Refresh
	}
	if !isNew && now-h.at > int64(patience) {
		*h, r.Awaits = heldValues{}, nil
	}
	return isNew, err
}

// confirm adds held values to the result. Values that cannot be counted remain a baseline, which
// is the outcome that was reported for them.
func (r *Result) confirm(h heldValues) {
	if h.values == nil || h.values.isEmpty() || !isCountable(h.values.totalCount(), h.since, h.at) {
		return
	}
	if values, err := h.values.toSketch(); err == nil {
		r.Confirmed = &Confirmed{Since: h.since, At: h.at, Values: values}
	}
}
