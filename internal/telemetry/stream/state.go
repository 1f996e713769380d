package stream

import "time"

// The stored evidence expresses the state of a cumulative stream by comparing times. The rules use
// the names in this file instead, and only this file converts between the two.

// doubtLevel tells how much speaks for several counters under the labels of a stream. A level that
// ends gives way to the one below it.
type doubtLevel uint8

const (
	trusted   doubtLevel = iota
	suspected            // one step may have been old values, or chance
	wary                 // old values were left out, or a conflict has ended
	inDoubt              // several counters share the stream
)

// doubtPeriods holds the duration of each level. That of inDoubt must exceed the interval of a second
// counter, and restarts within it are not counted. With a shorter one for wary, a scraper that
// seldom changes between old processes has their distance counted.
var doubtPeriods = [...]time.Duration{suspected: watchPeriod, wary: 50 * time.Minute, inDoubt: 10 * time.Minute}

// endAfterConflict returns the time from a conflict until the level ends.
func (l doubtLevel) endAfterConflict() (d time.Duration) {
	for _, period := range doubtPeriods[l:] {
		d += period
	}
	return d
}

// otherRole tells why a stream keeps a histogram besides that of its checkpoint.
type otherRole uint8

const (
	noOther       otherRole = iota
	formerCounter           // the stream has left this histogram, and watches for its return
	lowerCounter            // the stream has ignored this lower histogram since the checkpoint's point
)

// otherCounter is a histogram that may belong to a second counter.
type otherCounter struct {
	role   otherRole
	since  int64      // time of the point that left the histogram, or that showed it
	values *histogram // nil for a lower counter that is too large to keep
}

// counterState is the evidence of a cumulative stream at the time of one point.
type counterState struct {
	peakRate    uint64 // see evidence
	formerTotal uint64
	held        heldValues

	doubt       doubtLevel
	doubtEndsAt int64
	other       otherCounter
}

// decodeState names the state at the given time, after a checkpoint with a point at lastPointAt.
func (e *evidence) decodeState(lastPointAt, at int64) counterState {
	s := counterState{peakRate: e.peakRate, formerTotal: e.formerTotal, held: e.held}

	// A lower level is stored as a conflict that is old enough.
	for level := inDoubt; level > trusted && e.doubtedAt != 0; level-- {
		if end := e.doubtedAt + int64(level.endAfterConflict()); at < end {
			s.doubt, s.doubtEndsAt = level, end
			break
		}
	}

	// A watch is stored as beginning just before its point, and so before the checkpoint's.
	switch {
	case e.otherSince > lastPointAt:
		s.other = otherCounter{lowerCounter, e.otherSince, e.other}
	case e.other != nil:
		s.other = otherCounter{formerCounter, e.otherSince + 1, e.other}
	}
	return s
}

// encode is the inverse of evidence.decodeState.
func (s *counterState) encode() evidence {
	e := evidence{peakRate: s.peakRate, formerTotal: s.formerTotal, held: s.held, other: s.other.values, otherSince: s.other.since}
	if s.doubt != trusted {
		e.doubtedAt = max(0, s.doubtEndsAt-int64(s.doubt.endAfterConflict()))
	}
	if s.other.role == formerCounter {
		e.otherSince--
	}
	return e
}

// raiseDoubt starts or renews a level at the given time, unless a higher one holds.
func (s *counterState) raiseDoubt(level doubtLevel, at int64) {
	if level >= s.doubt {
		s.doubt, s.doubtEndsAt = level, at+int64(doubtPeriods[level])
	}
}

// ingestedSince returns the stream's valuesIngestedSince after this move at a point's time.
func (m move) ingestedSince(before, at int64) int64 {
	switch m {
	case restart:
		return at - 1 // the point's values are ingested, so ingestion starts just before it
	case rebase:
		return at
	}
	return before
}

// hasJustRebased reports whether the checkpoint's point was a baseline.
func (r processState) hasJustRebased() bool { return r.valuesIngestedSince == r.lastPointAt }

// beganWithRestart reports whether the stream has seen all values of a process. A stream that turns
// to an old counter is wary from then on, so any later beginning was a restart.
func (s *counterState) beganWithRestart(p processState) bool {
	if s.doubt == wary {
		return s.formerTotal != 0 && p.valuesIngestedSince > s.doubtEndsAt-int64(doubtPeriods[wary])
	}
	return s.formerTotal != 0 && s.doubt != inDoubt
}
