package stream

import (
	"cmp"
	"errors"
	"slices"
	"time"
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

	// firstReplicaPeriod is how long after a target's first scrape only the replica that sent that
	// scrape may create streams. It must exceed the scrape interval, so that another replica's
	// first scrape is not mistaken for a later scrape with new series. A longer period delays
	// values if the first replica dies.
	firstReplicaPeriod = 2 * time.Minute

	// scrapeSlack is the largest time difference at which two timestamps of a sender can belong to
	// the same scrape or to consecutive scrapes. It must exceed both the scrape interval and the
	// time for which package assembly delays a scrape.
	scrapeSlack = 2 * time.Minute

	// MaxFirstValues limits the number of values in a first point whose only evidence of being new
	// is that its series was absent from earlier exports. Beyond the limit, the point is a
	// baseline, because an old series looks the same when a filter that hid it is removed. A larger
	// limit lets more old values in; a smaller limit drops the first interval of more new series.
	MaxFirstValues = 1000

	// maxSiblingStreams limits how many streams of the same sender and metric name are compared with a
	// new stream. If there are more, the first point is a baseline.
	maxSiblingStreams = 4096
)

// Cause is the reason why a first point became a baseline.
type Cause uint8

const (
	// UnknownAge means that the values may have been measured at any time.
	UnknownAge Cause = iota
	// Forgotten means that the cluster may have counted the stream before, and since removed its
	// checkpoint.
	Forgotten
	// Ambiguous means that a known sender has a new series, which may have existed before under
	// other labels or been filtered out.
	Ambiguous
	// Causes is the number of causes.
	Causes
)

// String returns the cause in one word.
func (c Cause) String() string { return [...]string{"unknown_age", "forgotten", "ambiguous"}[c] }

var errForgotten = errors.New("the point is older than streams that the cluster has forgotten, and may have been counted already")

// applyFirstPoint applies a point to a stream that has no checkpoint.
func (st *Stream) applyFirstPoint(p Point, r *Result) error {
	sender, err := st.session.loadSender(st.id.Sender.ID)
	if err != nil {
		return err
	}
	switch {
	case !p.Cumulative:
		return applyFirstDelta(p, &sender.senderRecord, r)
	case p.At <= sender.replayCutoff():
		// The point may be a replay of a removed stream. Do not write a checkpoint: the later
		// points of the replay would be subtracted from it, and counted again.
		r.Verdict, r.Baseline = Baseline, Forgotten
		return nil
	case p.Replica != 0 && sender.exists && p.Replica != sender.firstReplicaHash && p.At > sender.firstPointAt && p.At-sender.firstPointAt < int64(firstReplicaPeriod):
		r.Verdict = Superseded
		return nil
	}
	all, err := newHistogram(p)
	if err != nil {
		return r.recordInvalid(err)
	}
	isCountedInFull := all.isEmpty()
	if !isCountedInFull {
		if isCountedInFull, r.Baseline, err = st.hasOnlyNewValues(p, all, sender); err != nil {
			return err
		}
	}
	if p.Provisional {
		g := st.session.siblingsOf(st.id)
		if err := g.load(st.session.store); err != nil || isCountedInFull && !all.isEmpty() || g.hasStreamBefore(p.At) {
			r.Verdict = Superseded
			return err
		}
	}
	r.nextState.checkpointBody = firstCheckpointBody(p, all, isCountedInFull)
	switch {
	case all.isEmpty():
		r.Verdict = Repeated
	case isCountedInFull:
		r.NewValues, err = all.toSketch()
	default:
		r.Verdict = Baseline
	}
	return r.recordInvalid(err)
}

// applyFirstDelta counts the first point of a delta stream, unless it may be a replay of a stream
// whose checkpoint was removed.
func applyFirstDelta(p Point, sender *senderRecord, r *Result) error {
	in, cutoff := intervalOf(p), sender.replayCutoff()
	var err error
	if r.NewValues, r.nextState.checkpointBody, r.Verdict, err = applyDeltaPoint(nil, p); err != nil || r.nextState.checkpointBody == nil {
		return r.recordInvalid(err)
	}
	// Reject a point that may be a replay of a removed stream. That includes a point that only
	// starts before the last point of the sender's removed streams, because it may have been
	// counted under a separate key for overlapping points (see Identity.SideStream).
	if p.At <= cutoff || in.start < sender.newestRemovedPointAt {
		return r.recordInvalid(errForgotten)
	}
	if min(cutoff, in.start) > 0 { // mark earlier time as covered, to reject replays that arrive later
		r.nextState.checkpointBody = encodeSegments([]deltaSegment{{interval{0, min(cutoff, in.start)}, true}, {in, false}})
	}
	return nil
}

// firstCheckpointBody encodes the state of a cumulative stream after its first point p, whose
// histogram is all.
func firstCheckpointBody(p Point, all histogram, isCountedInFull bool) []byte {
	since := p.At
	if isCountedInFull {
		since = max(1, p.At-1)
	}
	if p.Replica != 0 {
		return scrapedState{lastPointAt: p.At, countedSince: since, startedAt: p.Start, activeReplicaHash: p.Replica, lastHistogram: all}.encode()
	}
	if isCountedInFull && p.Start != 0 {
		since = 0
	}
	return encodeRuns([]processRun{{startedAt: p.Start, lastPointAt: p.At, countedSince: since, lastHistogram: all}})
}

// hasOnlyNewValues reports whether a first point can be counted in full. If not, it also returns
// the cause of the baseline.
func (st *Stream) hasOnlyNewValues(p Point, all histogram, sender *cachedSender) (bool, Cause, error) {
	if p.hasUnknownStart() {
		return false, UnknownAge, nil
	}
	startedRecently := p.Start != 0 && p.At-p.Start <= int64(MaxStartAge)
	appeared := cmp.Or(p.Appeared, p.At)
	isAfterFirstExport := sender.exists && appeared-sender.firstPointAt > int64(sameExportWindow)
	switch {
	case p.Start != 0 && p.Start <= sender.replayCutoff():
		return false, Forgotten, nil
	case !isAfterFirstExport:
		return startedRecently, UnknownAge, nil
	case p.Start == 0 && sender.newestRemovedPointAt > sender.lastRestartAt:
		return false, Forgotten, nil
	case !startedRecently && all.totalCount() > MaxFirstValues:
		return false, Ambiguous, nil
	}
	g := st.session.siblingsOf(st.id)
	if err := g.load(st.session.store); err != nil {
		return false, 0, err
	}
	if !startedRecently && p.Start < sender.firstPointAt && !g.hasStreamBefore(appeared) && !g.hasRestartNear(appeared, sender.lastRestartAt) {
		return false, Ambiguous, nil // the sender's whole metric is new, as after the removal of a filter
	}
	return !g.mayBeRelabelled(p, all, sender.lastRestartAt, st.session.lastPointAtByKey), Ambiguous, nil
}

type siblingsKey struct {
	senderID  uint64
	groupHash uint32
}

// siblingStreams holds the streams of one sender, metric name and start time.
type siblingStreams struct {
	siblingsKey
	isLoaded, exceedsSizeLimit bool
	streams                    []siblingStream // includes the streams that this session has created
}

type siblingStream struct {
	key     Key
	endedAt int64 // time of the stream's end marker, or 0
	processRun
}

func (s *Session) siblingsOf(id Identity) *siblingStreams {
	key := siblingsKey{id.Sender.ID, id.Group}
	if s.siblingsByKey[key] == nil {
		s.siblingsByKey[key] = &siblingStreams{siblingsKey: key}
	}
	return s.siblingsByKey[key]
}

// load reads the checkpoints of all streams in g from the store. Later calls do nothing.
func (g *siblingStreams) load(store Store) error {
	if g.isLoaded {
		return nil
	}
	members, total := store.StreamGroup(g.senderID, g.groupHash, maxSiblingStreams)
	if g.isLoaded, g.exceedsSizeLimit = true, total > maxSiblingStreams; g.exceedsSizeLimit {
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
		header, body := Split(value)
		if err := g.addStream(keys[i], header, body); err != nil {
			return err
		}
	}
	return nil
}

// addStream adds a stream to g. It skips a stream with an empty checkpoint body, which means that
// the checkpoint was removed after the store listed it.
func (g *siblingStreams) addStream(key Key, header Header, body []byte) error {
	if g.exceedsSizeLimit = g.exceedsSizeLimit || len(g.streams) >= maxSiblingStreams; g.exceedsSizeLimit || len(body) == 0 {
		return nil
	}
	ended := header.EndedMs * int64(time.Millisecond)
	if body[0] == scrapedVersion || body[0] == scrapedExtendedVersion {
		s, _, err := decodeScrapedState(body)
		g.streams = append(g.streams, siblingStream{key, ended, processRun{startedAt: s.startedAt, lastPointAt: s.lastPointAt, countedSince: s.countedSince, lastHistogram: s.lastHistogram}})
		return err
	}
	runs, err := decodeRuns(body)
	if err == nil {
		g.streams = append(g.streams, siblingStream{key, ended, runs[0]})
	}
	return err
}

// hasStreamBefore reports whether any stream in g was already being counted before the export at
// time t.
func (g *siblingStreams) hasStreamBefore(t int64) bool {
	for _, m := range g.streams {
		if t-m.countedSince > int64(sameExportWindow) {
			return true
		}
	}
	return false
}

// hasRestartNear reports whether the sender's last restart was detected on a stream in g, no later
// than shortly after time t. Such a stream existed before t, although the restart has reset its
// countedSince.
func (g *siblingStreams) hasRestartNear(t, lastRestartAt int64) bool {
	return lastRestartAt-t < int64(scrapeSlack) && slices.ContainsFunc(g.streams, func(m siblingStream) bool { return m.countedSince == lastRestartAt-1 })
}

// mayBeRelabelled reports whether the first point p may continue a stream in g under new labels. A
// stream is a possible predecessor if all of these hold: it has no point at the time of p, it is
// not known to have ended for another reason, and p contains all its values.
func (g *siblingStreams) mayBeRelabelled(p Point, all histogram, lastRestartAt int64, lastPointAtByKey map[Key]int64) bool {
	// A relabelled series replaces its predecessor immediately. So relabelling is ruled out if
	// other streams of the metric name continued for a long time after the possible predecessor
	// stopped.
	var lastGroupActivity int64
	for _, m := range g.streams {
		if p.At-m.countedSince > int64(scrapeSlack) {
			lastGroupActivity = max(lastGroupActivity, m.lastPointAt, lastPointAtByKey[m.key])
		}
	}
	for _, m := range g.streams {
		seen := max(m.lastPointAt, lastPointAtByKey[m.key])
		switch {
		case p.At-seen <= int64(sameExportWindow), m.lastHistogram.isEmpty():
		// the new series started after the stream's last point
		case p.Replica != 0 && p.Start != 0 && m.startedAt != 0 && p.Start > seen:
		case m.endedAt != 0 && (m.endedAt <= lastRestartAt || lastGroupActivity-m.endedAt > int64(scrapeSlack)):
		case lastGroupActivity-seen > int64(2*Refresh):
		case all.mayBeLaterStateOf(m.lastHistogram):
			return true
		}
	}
	return g.exceedsSizeLimit
}

// mayBeLaterStateOf reports whether h may be a later state of the series that had the histogram
// earlier. If the total counts are equal, it also compares the sums, because in wide buckets the
// first values of two series often differ only in their sums.
func (h histogram) mayBeLaterStateOf(earlier histogram) bool {
	if h.totalCount() == earlier.totalCount() {
		return h.mayEqual(earlier)
	}
	return h.contains(earlier)
}
