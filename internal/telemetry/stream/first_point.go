package stream

import (
	"cmp"
	"errors"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

// The first point of a cumulative stream holds all values since the stream's start. Those values
// are either new or old. Old values were measured long ago, or were already counted under another
// identity, and must never be counted. So the first point is only a baseline unless there is
// evidence that its values are new. DESIGN.md lists the cases under "First points".

const (
	// sameExportWindow is the largest time difference between points of the same export or scrape.
	// It cannot be 0, because SDKs timestamp each instrument separately. A larger value could
	// mistake two consecutive exports for one.
	sameExportWindow = 500 * time.Millisecond

	// For firstReplicaPeriod after a new target's first scrape, a point of another Prometheus replica
	// may be from that replica's own first scrape. The period must exceed the scrape interval. With a
	// longer one, more first points need proof that they are new.
	firstReplicaPeriod = 6 * time.Minute

	// maxReplicaLag is how long a first point waits for the backlog of the first replica. It must exceed the
	// age of the oldest samples that Prometheus still sends. With a longer one, a series that only the other
	// replica has keeps a copy of its baseline for longer.
	maxReplicaLag = 6 * time.Hour

	// scrapeSlack is the tolerance for deciding whether two events of a sender happened at about
	// the same time, meaning in the same scrape or in consecutive scrapes. The tolerance must
	// exceed the scrape interval, and also the time for which package assembly delays a scrape.
	scrapeSlack = 2 * time.Minute

	// The first point of a new metric name counts if it has at most newNameFactor times the values of
	// its next rise. A larger factor counts more old values after a filter is removed.
	newNameFactor = 4

	// maxRoutineValues limits the first point of a new metric name that an old sender may lose without
	// a warning. With a smaller limit, queries warn of more histograms that are rarely used.
	maxRoutineValues = 100

	// maxSameNameStreams limits how many streams of the same sender and metric name are compared
	// with a new stream. If there are more, the first point is a baseline.
	maxSameNameStreams = 4096
)

// Cause is the reason why a first point became a baseline.
type Cause uint8

const (
	// UnknownAge means that the first point may hold values that were measured long ago.
	UnknownAge Cause = iota
	// Forgotten means that the stream's values may already have been ingested, under a checkpoint
	// that has since been evicted.
	Forgotten
	// Ambiguous means that a known sender exports a new series whose values may be old. The series
	// may have been relabelled, or hidden by a filter until now. It also covers a rise or a fall
	// that may come from a second counter.
	Ambiguous
	// Causes is the number of causes.
	Causes
)

// String returns the cause in one word.
func (c Cause) String() string { return [...]string{"unknown_age", "forgotten", "ambiguous"}[c] }

var errForgotten = errors.New("the point may have been counted already: it is not newer than streams whose checkpoints the cluster has evicted")

// applyFirstPoint applies a point to a stream that has no checkpoint.
func (st *Stream) applyFirstPoint(p Point, r *Result) error {
	sender, err := st.session.loadSender(st.id.Sender.ID)
	if err != nil {
		return err
	}
	switch {
	case !p.Cumulative:
		return st.applyFirstDelta(p, &sender.senderRecord, r)
	case p.At <= sender.possibleDuplicateCutoff():
		// The point may be resent data of a stream whose checkpoint was evicted. Do not write a new
		// checkpoint. Further resent points would be subtracted from it, and their values would be
		// counted a second time.
		r.Verdict, r.Baseline = Baseline, Forgotten
		return nil
	}
	all, err := newHistogramWithLayout(&p)
	if err != nil {
		return r.recordInvalidPointError(err)
	}
	isCountedInFull := all.isEmpty()
	if !isCountedInFull && !p.Conflicting {
		if isCountedInFull, r.Baseline, err = st.hasOnlyNewValues(p, all, sender, r); err != nil {
			return err
		}
	}
	r.nextState.checkpointBody = firstCheckpointBody(p, all, isCountedInFull)
	if isCountedInFull {
		r.setDecision(&decision{verdict: Counted, added: all}, p.At)
		r.FromZero, r.restartCounts = true, all.fold()
		r.Since = st.measuredSince(p, sender)
		if p.Start == 0 && !all.isEmpty() {
			r.nextState.evidence.peakRate = encodeRate(float64(all.totalCount()) / time.Minute.Seconds())
		}
		return nil
	}

	r.Verdict, r.Omitted = Baseline, all.totalCount()
	if r.Baseline == Forgotten && sender.hasExportedBefore(p) {
		r.reason = &reasonForgottenSeries
	}
	st.holdFirstPoint(p, all, sender, r)
	return nil
}

// hasExportedBefore reports whether the series of a first point has appeared after the sender's
// first export or scrape.
func (c *cachedSender) hasExportedBefore(p Point) bool {
	return c.hasFirstPoint() && cmp.Or(p.Appeared, p.At)-c.firstPointAt > int64(sameExportWindow)
}

// mayBeFirstOfOtherReplica reports whether p may be from the first scrape of a replica that has not sent
// the sender's first point.
func (c *cachedSender) mayBeFirstOfOtherReplica(p Point) bool {
	age := time.Duration(p.At - c.firstPointAt)
	return p.Replica != 0 && p.Replica != c.firstReplicaHash && 0 < age && age < firstReplicaPeriod
}

// wasAbsentBefore reports whether an earlier export or scrape has lacked the series of a first point.
func (st *Stream) wasAbsentBefore(p Point, all histogram, sender *cachedSender) bool {
	if !sender.hasExportedBefore(p) {
		return false
	}
	if !sender.mayBeFirstOfOtherReplica(p) {
		return true
	}

	// Held values lack Point.Appeared, which allows for missed samples of a classic histogram.
	if st.session.WasScraped == nil || p.Recheck && all.isExplicit() {
		return false
	}

	// The first replica's scrape proves nothing, because its point of this series may be delayed.
	before := cmp.Or(p.Appeared, p.At) - int64(sameExportWindow)
	return st.session.WasScraped(Source{st.id.Sender.ID, p.Replica}, before-int64(firstReplicaPeriod), before)
}

// applyFirstDelta ingests the first point of a delta stream. It rejects the point if it may be a
// retry from before the stream's checkpoint was evicted.
func (st *Stream) applyFirstDelta(p Point, sender *senderRecord, r *Result) error {
	in, cutoff := intervalOf(p), sender.possibleDuplicateCutoff()
	// Evicted checkpoints may have covered any time up to cutoff. Record that time as ingested, so
	// that retries of old points are rejected.
	var intervals []ingestedInterval
	if end := min(cutoff, in.start); end > 0 {
		intervals = []ingestedInterval{{interval: interval{0, end}, maySpanSeveralPoints: true}}
	}
	if err := st.applyDeltaPoint(intervals, p, r); err != nil || r.Verdict != Counted {
		return r.recordInvalidPointError(err)
	}
	// Reject a point that may have been ingested under a checkpoint that is now evicted. The second
	// condition covers a point that overlaps one of the sender's own evicted streams. Overlapping
	// points are ingested under separate keys (Identity.SideStream), so this one may have been too.
	if p.At <= cutoff || in.start < sender.newestEvictedPointAt {
		*r = Result{Invalid: errForgotten, nextState: st.state}
	}
	return nil
}

// firstCheckpointBody encodes the checkpoint of a cumulative stream after its first point p. The
// argument all is the point's histogram.
func firstCheckpointBody(p Point, all histogram, isCountedInFull bool) []byte {
	since := p.At
	if isCountedInFull {
		since = max(1, p.At-1)
	}
	if p.Replica != 0 {
		return scrapedState{lastPointAt: p.At, valuesIngestedSince: since, startedAt: p.Start, activeReplicaHash: p.Replica, lastHistogram: all}.encode()
	}
	if isCountedInFull && p.Start != 0 {
		since = 0
	}
	return encodeProcessStates([]processState{{startedAt: p.Start, lastPointAt: p.At, valuesIngestedSince: since, lastHistogram: all}})
}

// hasOnlyNewValues reports whether all values in a stream's first point are new, and so can be
// ingested. If not, the point must be a baseline, and the returned Cause says why. If the cause is
// a stream that may only be delayed, it sets r.Awaits.
func (st *Stream) hasOnlyNewValues(p Point, all histogram, sender *cachedSender, r *Result) (bool, Cause, error) {
	if p.hasUnknownStart() {
		return false, UnknownAge, nil
	}
	startedRecently := p.Start != 0 && p.At-p.Start <= int64(MaxStartAge)
	appeared := cmp.Or(p.Appeared, p.At)
	lastRestartAt := sender.lastRestartAt
	if p.Recheck && lastRestartAt > p.At {
		lastRestartAt = 0 // a later restart says nothing about this point
	}
	switch {
	case p.Start != 0 && p.Start <= sender.possibleDuplicateCutoff():
		return false, Forgotten, nil
	case !st.wasAbsentBefore(p, all, sender):
		return startedRecently, UnknownAge, nil
	case p.Start == 0 && sender.newestEvictedPointAt > lastRestartAt:
		return false, Forgotten, nil
	}

	g := st.session.sameNameStreamsOf(st.id)
	if err := g.load(st.session.store); err != nil {
		return false, 0, err
	}
	total := all.totalCount()
	isExplained := float64(total) <= maxScrapeValues(g.peakRate) || total/supportFactor <= r.stepValues
	if !startedRecently && !isExplained {
		return false, Ambiguous, nil // a filter may have hidden an old series until now
	}

	sinceRestart := time.Duration(appeared - lastRestartAt)
	restartedRecently := -scrapeSlack < sinceRestart && sinceRestart <= MaxStartAge
	hasOnlyRecentValues := startedRecently || restartedRecently || float64(total) <= newNameFactor*float64(r.stepValues)
	if !hasOnlyRecentValues && p.Start < sender.firstPointAt && !g.hasStreamIngestedBefore(appeared) {
		// This metric name is new for a long-running sender. Its values may still be old, because a
		// filter may have dropped the metric until now. But most histograms appear with their first
		// value, so a small point is no more suspect than one in the sender's first scrape.
		isYoungSender := appeared-sender.firstPointAt <= int64(MaxStartAge)
		if total <= maxRoutineValues || isYoungSender && float64(total) <= maxScrapeValues(0) {
			r.reason = &reasonNewName
		}
		return false, Ambiguous, nil
	}
	if g.hasTooManyStreams {
		return false, Ambiguous, nil
	}
	r.Awaits = st.findPossibleOriginal(g, p, all, lastRestartAt)
	return r.Awaits == nil, Ambiguous, nil
}

type sameNameStreamsKey struct {
	senderID             uint64
	nameAndStartTimeHash uint32
}

// sameNameStreams holds the streams of one sender, metric name and start time.
type sameNameStreams struct {
	sameNameStreamsKey
	isLoaded, hasTooManyStreams bool
	// the stored streams, and the uncommitted streams of the current Session
	streams  []sameNameStream
	peakRate uint64 // sum over the streams
}

type sameNameStream struct {
	key         Key
	endedAt     int64 // time of the stream's end marker, or 0
	replicaHash uint64
	// mayBeOlder is true after a restart or a conflict, which moves valuesIngestedSince.
	mayBeOlder bool
	processState
}

func (s *Session) sameNameStreamsOf(id Identity) *sameNameStreams {
	key := sameNameStreamsKey{id.Sender.ID, id.Group}
	if s.sameNameStreamsByKey[key] == nil {
		s.sameNameStreamsByKey[key] = &sameNameStreams{sameNameStreamsKey: key}
	}
	return s.sameNameStreamsByKey[key]
}

// load reads the checkpoints of all streams in g from the store. Later calls do nothing.
func (g *sameNameStreams) load(store Store) error {
	if g.isLoaded {
		return nil
	}
	members, total := store.StreamGroup(g.senderID, g.nameAndStartTimeHash, maxSameNameStreams)
	g.isLoaded = true
	g.hasTooManyStreams = total > maxSameNameStreams
	if g.hasTooManyStreams {
		return nil
	}
	keys := make([]Key, len(members))
	for i, m := range members {
		keys[i] = m.Key
	}
	values, err := store.Read(keys)
	if err != nil {
		return err
	}
	for i, value := range values {
		var state streamState
		if err := state.load(value); err != nil {
			return err
		}
		if err := g.addStream(keys[i], &state); err != nil {
			return err
		}
		g.addRate(state.evidence.peakRate)
	}
	return nil
}

func (g *sameNameStreams) addRate(rate uint64) { g.peakRate = outcome.AddValues(g.peakRate, rate) }

// addStream adds a stream to g, given its checkpoint. It does nothing if the checkpoint body is
// empty, which happens when the stream was evicted just after the store listed it.
func (g *sameNameStreams) addStream(key Key, state *streamState) error {
	body := state.checkpointBody
	if g.hasTooManyStreams = g.hasTooManyStreams || len(g.streams) >= maxSameNameStreams; g.hasTooManyStreams || len(body) == 0 {
		return nil
	}
	ended := state.EndedMs * int64(time.Millisecond)
	mayBeOlder := state.evidence.formerTotal != 0 || state.evidence.doubtedAt != 0
	if body[0] == scrapedVersion || body[0] == scrapedExtendedVersion {
		s, _, err := decodeScrapedState(body)
		g.streams = append(g.streams, sameNameStream{key, ended, s.activeReplicaHash, mayBeOlder, s.process()})
		return err
	}
	processes, err := decodeProcessStates(body)
	if err == nil {
		g.streams = append(g.streams, sameNameStream{key, ended, 0, mayBeOlder, processes[0]})
	}
	return err
}

// hasStreamIngestedBefore reports whether the ingestion of any stream in g began in an export
// before time t. A stream that began within sameExportWindow of t belongs to the same export, and
// does not qualify.
func (g *sameNameStreams) hasStreamIngestedBefore(t int64) bool {
	for _, m := range g.streams {
		if t-m.valuesIngestedSince > int64(sameExportWindow) {
			return true
		}
	}
	return false
}

// findPossibleOriginal returns an old stream in g that the new series of p may continue under new
// labels, or nil. An old stream is a candidate if all of these hold:
//
//   - It has no point at the time of p.
//   - It is not known to have ended for another reason.
//   - p contains all its values.
func (st *Stream) findPossibleOriginal(g *sameNameStreams, p Point, all histogram, lastRestartAt int64) *Sibling {
	s, notBefore := st.session, p.At-int64(sameExportWindow)
	// A relabelled series replaces the old series immediately. So a stream cannot be the old series
	// if the metric's other streams went on long after it stopped. To check that, find the newest
	// point of the streams that began well before p.
	var lastGroupActivity int64
	for _, m := range g.streams {
		if p.At-m.valuesIngestedSince > int64(scrapeSlack) {
			lastGroupActivity = min(p.At, max(lastGroupActivity, m.lastPointAt, s.lastPointAtByKey[m.key]))
		}
	}
	for _, m := range g.streams {
		seen := m.lastPointAt
		if !p.Recheck || p.Classic { // Session.HasArrived knows no classic points
			seen = max(seen, s.lastPointAtByKey[m.key])
		}
		isCandidate := false
		switch {
		case m.key == st.id.Key:
		// Another replica may lack the relabelling rule, so its later points of an older stream prove nothing.
		case p.Recheck && seen >= notBefore && m.replicaHash != p.Replica && (m.valuesIngestedSince < p.At || m.mayBeOlder):
			isCandidate = true
		case seen >= notBefore, m.lastHistogram.isEmpty():
		// The new series started after the last point of the old stream m, so it cannot hold the
		// old values.
		case p.Replica != 0 && p.Start != 0 && m.startedAt != 0 && p.Start > seen:
		case m.endedAt != 0 && (m.endedAt <= lastRestartAt || lastGroupActivity-m.endedAt > int64(scrapeSlack)):
		case lastGroupActivity-seen > int64(2*Refresh):
		default:
			isCandidate = all.mayBeLaterStateOf(m.lastHistogram)
		}
		if sibling := (Sibling{m.key, p.Replica, notBefore}); isCandidate && (s.HasArrived == nil || !s.HasArrived(sibling)) {
			return new(sibling)
		}
	}
	return nil
}

// mayBeLaterStateOf reports whether the histogram h can have grown out of the earlier histogram. If
// no values were added, the sums must be equal too. With wide buckets and few values, the sum is
// often the only difference between two series.
func (h histogram) mayBeLaterStateOf(earlier histogram) bool {
	if h.totalCount() == earlier.totalCount() {
		return h.mayHoldSameValues(earlier)
	}
	return h.contains(earlier)
}
