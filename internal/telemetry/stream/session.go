package stream

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"slices"
	"time"
)

// ErrDeferred means that a stream cannot be processed until an earlier change of the Session is
// committed. The caller commits that change, and retries the stream in a new Session.
var ErrDeferred = errors.New("stream: deferred until earlier changes are committed")

// Identity holds the hashes that identify a stream. They locate the stream's own checkpoint, and
// the checkpoints of related streams. DESIGN.md lists the inputs of each hash.
type Identity struct {
	Key Key
	// LegacyKey is the key of the stream's checkpoint at cluster format 1. It may equal the field
	// Key.
	LegacyKey Key
	Sender    *Sender

	// Group is the same for all streams of a sender that differ only in their labels. It is a hash
	// of the metric name and, for OTLP, the start time. It is 0 unless the stream is cumulative.
	Group uint32

	// HostAttribute is the element of Sender.Attributes for the host name, which relays overwrite
	// with their own. It is 0 unless the stream has an instance ID and is cumulative.
	HostAttribute uint32

	// Family is a hash that finds the stream's checkpoint after the sender has gained or lost
	// attributes. It covers the stream's identity, but of the sender's attributes only the service
	// name and the instance ID. BareFamily also leaves out the instance ID. Each is 0 if unused.
	Family, BareFamily uint64

	// OwnsSeries is true if the stream's metric and node keep all its labels, so that no other
	// stream or replica feeds the same series.
	OwnsSeries bool

	// true if the stream only holds one delta point that overlapped the points of another process
	isSideStream bool
}

// SideStream returns the identity of an extra stream for a single delta point, given its
// Result.SideStream. It is used when two processes send under one identity and their points overlap
// in time (verdict Concurrent). The overlapping point is then ingested into the extra stream.
func (id Identity) SideStream(number int64) Identity {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(id.Key[:], uint64(number)))
	copy(id.Key[4:], sum[:])
	return Identity{Key: id.Key, LegacyKey: id.Key, Sender: id.Sender, isSideStream: true}
}

// Ref identifies a stream that Store.StreamGroup or Store.StreamFamily has found.
type Ref struct {
	Key    Key
	Sender uint64
}

// Store is a Session's view of the replicated state. Its calls need not see a consistent snapshot,
// because each Change is committed by compare-and-swap.
type Store interface {
	// Read returns the value of each key, or nil for a key that does not exist.
	Read(keys []Key) ([][]byte, error)
	// StreamGroup finds the streams of one sender that have the given Identity.Group, and so differ
	// only in their labels. It returns up to limit of them, and their total number.
	StreamGroup(sender uint64, group uint32, limit int) ([]Ref, int)
	// StreamFamily returns at most limit streams with the given Identity.Family, and the total
	// number of such streams.
	StreamFamily(family uint64, limit int) ([]Ref, int)
	// ForgottenMs returns the watermark: the newest point time of any stream whose checkpoint has
	// been removed, in Unix milliseconds.
	ForgottenMs() int64
}

// Write is a compare-and-swap: if Key has the value Before, it gets the value After. An empty value
// means that the key does not exist.
type Write struct {
	Key           Key
	Before, After []byte
}

// Change holds the writes that update one stream's checkpoint. The caller must commit them
// atomically with the stream's new values.
type Change struct {
	// Writes holds the checkpoint writes, and is empty if the checkpoint is unchanged. The first
	// write is always to the stream's own key.
	Writes []Write
	// Sender, if not nil, is a compare-and-swap that updates the sender's record. Unlike a
	// checkpoint write, it also succeeds if the record already has the new value.
	Sender *Write
	// Family and FamilySize detect a concurrent request that creates the same stream with other
	// sender attributes. If Family is not 0, the commit succeeds only if exactly FamilySize stored
	// streams have it as their Identity.Family.
	Family     uint64
	FamilySize int
}

// Session applies points to several streams whose checkpoints are committed together, in one log
// entry. The caller must commit the results of Stream.Change in the order in which it obtained
// them. A Session is not safe for concurrent use.
type Session struct {
	// HasArrived, if not nil, reports whether the leader has received a point. The checkpoints do
	// not show that for a point without new values.
	HasArrived func(Sibling) bool
	// ScrapedUntil, if not nil, returns ScrapeTimes.ScrapedUntil for the scrapes that the leader
	// knows of. Without it, Result.Since is only earlier.
	ScrapedUntil func(source Source, t int64) int64
	// WasScraped, if not nil, is Monitor.WasScraped. Without it, more first points wait for another replica.
	WasScraped func(source Source, from, to int64) bool
	// DownSince, if not nil, is Monitor.DownSince. Without it, a large warm-up is left out.
	DownSince func(source Source, at int64) int64
	// FirstWaitingScrape, if not nil, returns the time and replica of a source's oldest scrape that waits to create a
	// checkpoint, or zeros. The replica 0 selects the one that has delivered first.
	FirstWaitingScrape func(Source) (at int64, replica uint64, _ error)

	store            Store
	now              time.Time
	lastPointAtByKey map[Key]int64 // newest point time of each stream in the request

	sendersByID            map[uint64]*cachedSender
	sameNameStreamsByKey   map[sameNameStreamsKey]*sameNameStreams
	newSendersByFamilyHash map[uint64][]*Sender // senders of the streams created in this session, keyed by Identity.Family

	binBuffer binBuffer
}

// cachedSender is a sender's record, including this session's uncommitted changes.
type cachedSender struct {
	senderRecord
	isStored  bool
	lastWrite Write
}

// NewSession returns a Session that reads from store. The map gives the time of the newest point of
// each stream in the request.
func NewSession(store Store, now time.Time, lastPointAtByKey map[Key]int64) *Session {
	return &Session{
		store: store, now: now, lastPointAtByKey: lastPointAtByKey,
		sendersByID: make(map[uint64]*cachedSender), sameNameStreamsByKey: make(map[sameNameStreamsKey]*sameNameStreams), newSendersByFamilyHash: make(map[uint64][]*Sender),
	}
}

func (s *Session) readMark(key Key) ([]byte, error) {
	values, err := s.store.Read([]Key{key})
	if err != nil {
		return nil, err
	}
	return values[0], nil
}

// loadSender reads the record of a sender, and caches it for the session. For an unknown sender, it
// returns a new record with the cluster's current eviction watermark.
func (s *Session) loadSender(id uint64) (*cachedSender, error) {
	if c := s.sendersByID[id]; c != nil {
		return c, nil
	}
	key := SenderKey(id)
	value, err := s.readMark(key)
	if err != nil {
		return nil, err
	}
	c := &cachedSender{isStored: value != nil, lastWrite: Write{Key: key, Before: value, After: value}}
	if !c.isStored {
		c.watermarkAtCreation = s.store.ForgottenMs() * int64(time.Millisecond)
	} else if c.senderRecord, err = decodeSender(value); err != nil {
		return nil, err
	}
	if err := s.addWaitingScrape(id, c); err != nil {
		return nil, err
	}
	s.sendersByID[id] = c
	return c, nil
}

// addWaitingScrape gives a record the first point that it will get from a scrape that the leader has
// received, but not yet committed. Otherwise a later point could pass for the sender's first scrape.
func (s *Session) addWaitingScrape(id uint64, c *cachedSender) error {
	if s.FirstWaitingScrape == nil || c.isStored && c.firstReplicaHash == 0 {
		return nil
	}

	at, replica, err := s.FirstWaitingScrape(Source{Sender: id, Replica: c.firstReplicaHash})
	switch {
	case err != nil:
		return err
	case at <= c.possibleDuplicateCutoff(): // such a scrape may be resent, and creates no checkpoint
	case c.isStored:
		c.addEarlierScrape(pointTimeAndReplica{at, replica})
	default:
		c.firstPointAt, c.firstReplicaHash = at, replica
	}
	return nil
}

// addEarlierScrape corrects the time of a target's first scrape, which a slower shard may deliver after a later one.
func (c *cachedSender) addEarlierScrape(p pointTimeAndReplica) {
	if p.replicaHash != 0 && p.replicaHash == c.firstReplicaHash && c.firstPointAt-p.timestamp < int64(scrapeSlack) {
		c.firstPointAt = min(c.firstPointAt, p.timestamp)
	}
}

// hasFirstPoint reports whether the sender has a record or a waiting scrape.
func (c *cachedSender) hasFirstPoint() bool { return c.isStored || c.firstPointAt != 0 }

// prepareWrite returns the compare-and-swap that stores the record's current contents.
func (c *cachedSender) prepareWrite() *Write {
	if value := c.encode(); !bytes.Equal(value, c.lastWrite.After) {
		c.lastWrite.Before, c.lastWrite.After = c.lastWrite.After, value
	}
	c.isStored = true
	w := c.lastWrite
	return &w
}

// Forget updates a sender's record before one of its streams is evicted, so that retries of the
// stream's points are not ingested again. lastMs is the time of the stream's newest point.
func (s *Session) Forget(sender uint64, lastMs int64) error {
	c, err := s.loadSender(sender)
	if err == nil {
		c.newestEvictedPointAt = max(c.newestEvictedPointAt, lastMs*int64(time.Millisecond))
	}
	return err
}

// SenderWrite returns the write that stores the changes made by Forget to a sender's record. The
// caller must commit it together with the eviction of the streams. It returns nil if the sender has
// no record.
func (s *Session) SenderWrite(sender uint64) *Write {
	if c := s.sendersByID[sender]; c != nil && c.isStored {
		return c.prepareWrite()
	}
	return nil
}

// Stream holds the checkpoint of one stream while its points are applied.
type Stream struct {
	session          *Session
	id               Identity
	storedCheckpoint []byte
	state            streamState
	series           heldSeries // see NameSeries

	// oldCheckpointRemoval is set if the stream has taken over a checkpoint that was stored under
	// another key. The write removes the checkpoint from that key.
	oldCheckpointRemoval *Write
	// numStreamsInFamily is the number of stored streams that differ from this one only in their
	// sender's attributes. It is set only for a new stream.
	numStreamsInFamily int
	// previousSender is set if the checkpoint came from the same process under another host name.
	previousSender *senderRecord
}

// streamState is the part of a Stream that changes as points are applied.
type streamState struct {
	Header
	evidence       evidence
	checkpointBody []byte

	firstAppliedPoint pointTimeAndReplica // the first point that changed the checkpoint since Session.Open
	lastRestartAt     int64               // time of the newest point that revealed a restart
}

func (s *streamState) load(checkpoint []byte) (err error) {
	var encoded []byte
	s.Header, encoded, s.checkpointBody = splitCheckpoint(checkpoint)
	s.evidence, err = decodeEvidence(encoded)
	return err
}

// pointTimeAndReplica holds the timestamp of a point and the Prometheus replica that sent it.
type pointTimeAndReplica struct {
	timestamp   int64
	replicaHash uint64
}

// Open prepares a Stream for applying points. It takes the stream's stored checkpoint, which is nil
// for a new stream, and the stream's first point in the request. Any error is ErrDeferred,
// ErrCorrupt or an error from the Store.
func (s *Session) Open(id Identity, stored []byte, first Point) (Stream, error) {
	st := Stream{session: s, id: id, storedCheckpoint: stored}
	err := st.state.load(stored)
	if stored == nil && !first.Recheck {
		err = st.adoptCheckpoint(first)
	}
	return st, err
}

// Next computes the outcome of a point. The stream does not change until the result is passed to
// Accept. Next returns the same errors as Session.Open.
func (st *Stream) Next(p Point) (Result, error) {
	r := Result{Since: p.Start, nextState: st.state}
	if r.Invalid = p.validate(st.session.now); r.Invalid != nil {
		return r, nil
	}
	var err error
	switch {
	case p.Recheck:
		r.Verdict = Superseded
	case p.End:
		st.applyEndMarker(p, &r)
	case st.state.checkpointBody == nil:
		err = st.applyFirstPoint(p, &r)
	default:
		err = st.applyPointToCheckpoint(p, &r)
	}
	if err == nil && r.Invalid == nil {
		err = st.reviewHeldValues(p, &r)
	}
	if err != nil || p.End || p.Recheck {
		return r, err
	}

	n := &r.nextState
	r.IsHeld = r.IsHeld || r.Verdict == Baseline && n.evidence.held.kind != notHeld && n.evidence.held.at == p.At
	// A later point brings the values of a superseded or late one, so their gap must stay open.
	if r.Verdict != Superseded && r.Verdict != Late && !bytes.Equal(n.checkpointBody, st.state.checkpointBody) {
		n.LastMs = max(n.LastMs, ceilMs(p.At))
	}
	if n.firstAppliedPoint.timestamp == 0 && n.checkpointBody != nil {
		n.firstAppliedPoint = pointTimeAndReplica{p.At, p.Replica}
	}
	switch {
	case st.id.isSideStream:
		// This stream exists only for one delta point that overlapped the points of another
		// process. It gets no further points, so mark it as ended.
		n.EndedMs = n.LastMs
	case n.EndedMs < ceilMs(p.At):
		n.EndedMs = 0
	}
	return r, nil
}

// Accept advances the stream's checkpoint past a point, given the Result that Next returned for
// that point.
func (st *Stream) Accept(r Result) { st.state = r.nextState }

// applyEndMarker marks the stream as ended, unless the marker is late or does not apply to the
// stream.
func (st *Stream) applyEndMarker(p Point, r *Result) {
	switch at := ceilMs(p.At); {
	case st.state.checkpointBody == nil && p.Replica != 0:
		// Ignore a stale marker of an unknown stream, because Prometheus also sends stale markers
		// for gauges and counters.
		r.Verdict = Superseded
	case p.Classic && isIngestingNativeForm(st.state.checkpointBody):
		r.Verdict = Superseded
	case at < st.state.LastMs:
		r.Verdict = Late
	default:
		r.Verdict, r.nextState.EndedMs = Ended, max(at, st.state.EndedMs)
		if r.nextState.firstAppliedPoint.timestamp == 0 && st.state.checkpointBody != nil {
			r.nextState.firstAppliedPoint = pointTimeAndReplica{p.At, p.Replica}
		}
	}
}

// applyPointToCheckpoint applies a point to a stream that has a checkpoint.
func (st *Stream) applyPointToCheckpoint(p Point, r *Result) error {
	if !p.Cumulative {
		intervals, err := decodeIngestedIntervals(st.state.checkpointBody)
		if err == nil {
			err = st.applyDeltaPoint(intervals, p, r)
		}
		return r.recordInvalidPointError(err)
	}
	if ceilMs(p.At) == st.state.EndedMs {
		// A stale marker in this same scrape has ended the native histogram, so no native point
		// will follow. Clear p.Classic to ingest the classic point without waiting.
		p.Classic = false
	}
	r.Since = max(p.Start, st.state.LastMs*int64(time.Millisecond))
	if err := st.session.subtractCheckpoint(st.id.Sender.ID, p, r); err != nil {
		return err
	}
	return st.shortenGap(p, r)
}

// subtractCheckpoint applies a cumulative point to the checkpoint in r.nextState.
func (s *Session) subtractCheckpoint(sender uint64, p Point, r *Result) error {
	all, err := newHistogramWithLayout(&p)
	if err != nil {
		return r.recordInvalidPointError(err)
	}
	n := &r.nextState
	c := comparison{stored: n.evidence, hasEnded: n.EndedMs != 0, point: p, histogram: all}
	c.sender = sender
	c.downSince = s.DownSince

	var d decision
	if p.Replica == 0 {
		n.checkpointBody, d, err = c.applyCumulativePoint(n.checkpointBody, &s.binBuffer)
	} else {
		n.checkpointBody, d, err = c.applyScrapedPoint(n.checkpointBody, &s.binBuffer)
	}
	if d.move == restart {
		n.lastRestartAt = p.At
		r.restartCounts = all.fold()
	}

	if c.restartedAt != 0 {
		n.lastRestartAt = max(n.lastRestartAt, c.restartedAt)
		r.Since = c.restartedAt
		r.confirmsRestart = true
	}

	n.evidence = c.encode()
	r.checkpointAt = c.last.lastPointAt
	r.setDecision(&d, p.At)
	r.confirm(c.confirmed)
	if d.verdict == Repeated && areDifferent(all.sum, c.last.lastHistogram.sum) {
		r.otherSum = &summary{all.totalCount(), all.sum}
	}
	return err
}

// Change returns the writes that store the stream's checkpoint, including all points passed to
// Accept. It returns the same errors as Session.Open.
func (st *Stream) Change() (Change, error) {
	s, state := st.session, st.state
	old, oldEvidence, oldBody := splitCheckpoint(st.storedCheckpoint)
	state.evidence.series = st.series
	evidence := state.evidence.appendTo(make([]byte, 0, 64))
	// A checkpoint names no sender if the stream is new, or if it was written at cluster format 1.
	isUnlinked := old.Sender == 0
	unchanged := bytes.Equal(state.checkpointBody, oldBody) && bytes.Equal(evidence, oldEvidence) && state.EndedMs == old.EndedMs
	if state.checkpointBody == nil || unchanged && !isUnlinked || isUnlinked && state.firstAppliedPoint.timestamp == 0 {
		return Change{}, nil
	}
	if state.LastMs == 0 { // a checkpoint from cluster format 1 has no header
		state.LastMs = ceilMs(lastPointTime(state.checkpointBody))
	}
	state.Sender, state.Group = st.id.Sender.ID, st.id.Group
	// The Family hash finds the checkpoint after the sender's attributes change. Update it, unless
	// the sender has only gained an instance ID. In that case, a later point without the ID must
	// still find the checkpoint, or its values would be ingested again.
	if state.Family == 0 || state.Family != st.id.BareFamily {
		state.Family = st.id.Family
	}
	c := Change{Writes: []Write{{Key: st.id.Key, Before: st.storedCheckpoint, After: state.encodeWithBody(evidence, state.checkpointBody)}}}
	if st.oldCheckpointRemoval != nil {
		c.Writes = append(c.Writes, *st.oldCheckpointRemoval)
	}
	if st.storedCheckpoint == nil {
		if err := st.addNewStreamToSession(&c); err != nil {
			return Change{}, err
		}
	}
	if len(oldEvidence) == 0 && state.evidence.peakRate != 0 && st.id.Group != 0 {
		// In a backlog, a stream's first rate and a burst under other labels share a session.
		s.sameNameStreamsOf(st.id).addRate(state.evidence.peakRate)
	}
	if !isUnlinked && state.lastRestartAt == 0 {
		return c, nil
	}
	sender, err := s.loadSender(state.Sender)
	if err != nil {
		return Change{}, err
	}

	first := state.firstAppliedPoint
	switch {
	case !sender.isStored:
		if !sender.hasFirstPoint() || first.timestamp < sender.firstPointAt {
			sender.firstPointAt, sender.firstReplicaHash = first.timestamp, first.replicaHash
		}
		if st.previousSender != nil {
			sender.senderRecord = *st.previousSender
		}
		sender.attributeHashes = st.id.Sender.Attributes
	case isUnlinked:
		sender.addEarlierScrape(first)
	}
	sender.lastRestartAt = max(sender.lastRestartAt, state.lastRestartAt)
	c.Sender = sender.prepareWrite()
	return c, nil
}

// addNewStreamToSession makes a new checkpoint visible to the streams that the session opens later.
func (st *Stream) addNewStreamToSession(c *Change) error {
	s := st.session
	if f := st.id.Family; f != 0 && st.oldCheckpointRemoval == nil {
		// Two concurrent requests could each create this stream, with different sender attributes.
		// To prevent that, commit only if the number of streams with this Family hash is unchanged.
		if size := st.numStreamsInFamily + len(s.newSendersByFamilyHash[f]); size < maxGuardedFamilySize {
			c.Family, c.FamilySize = f, size
		}
		s.newSendersByFamilyHash[f] = append(s.newSendersByFamilyHash[f], st.id.Sender)
	}
	if st.id.Group == 0 {
		return nil
	}
	return s.sameNameStreamsOf(st.id).addStream(st.id.Key, &st.state)
}

// lastPointTime returns the time of the newest point in a checkpoint body, or 1 if the body is
// invalid.
func lastPointTime(body []byte) int64 {
	if last, _, err := decodeLastProcess(body); err == nil {
		return last.lastPointAt
	}
	if segments, err := decodeIngestedIntervals(body); err == nil {
		return segments[len(segments)-1].end
	}
	return 1
}

// decodeLastProcess returns the newest point in the checkpoint body of a cumulative stream, and its
// Prometheus replica.
func decodeLastProcess(body []byte) (_ processState, replica uint64, _ error) {
	if s, exists, _ := decodeScrapedState(body); exists {
		return s.process(), s.activeReplicaHash, nil
	}

	processes, _ := decodeProcessStates(body)
	if len(processes) == 0 {
		return processState{}, 0, ErrCorrupt
	}
	return slices.MaxFunc(processes, func(a, b processState) int { return cmp.Compare(a.lastPointAt, b.lastPointAt) }), 0, nil
}
