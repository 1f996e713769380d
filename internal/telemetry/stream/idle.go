package stream

import "time"

// Idle states that a scraped histogram has no effect on a checkpoint, at any time until that is due for
// its Refresh. It depends on nothing else, so it holds whenever both recur.
type Idle struct {
	// LastMs is that of the checkpoint's Header.
	LastMs int64

	checkpointAt int64 // time of the checkpoint's point
	start        int64 // Point.Start
}

// Idle returns the statement for the only point that was applied, given its result and the stream's change.
// It returns false if the point has an effect, or could have one at another time.
func (st *Stream) Idle(p *Point, r *Result, c Change) (Idle, bool) {
	// Held values, doubts and other counters all expire. Another sum is evidence for the Monitor.
	e := &st.state.evidence
	isSettled := e.held.kind == notHeld && e.doubtedAt == 0 && e.otherSince == 0 && st.state.EndedMs == 0
	isRepeated := r.Verdict == Repeated && r.otherSum == nil && len(c.Writes) == 0

	idle := Idle{LastMs: st.state.LastMs, checkpointAt: r.checkpointAt, start: p.Start}
	return idle, isSettled && isRepeated && idle.Covers(p, st.session.now)
}

// Covers reports whether the statement applies to the times of a point.
func (i *Idle) Covers(p *Point, now time.Time) bool {
	age := time.Duration(p.At - i.checkpointAt)
	return 0 < age && age < Refresh && p.Start == i.start && p.validate(now) == nil
}

// Observation returns Result.Observation for a covered point, whose verdict is Repeated.
func (i *Idle) Observation() Observation {
	return Observation{reason: ReasonRepeated, since: max(i.start, i.LastMs*int64(time.Millisecond))}
}
