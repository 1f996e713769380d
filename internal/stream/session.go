package stream

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// ErrDeferred means that the outcome for a stream depends on a change that the same
// Session has made. The caller commits that change, and retries in a new Session.
var ErrDeferred = errors.New("stream: deferred until earlier changes are committed")

// Identity locates the checkpoint of a stream and the checkpoints of related streams. All its
// numbers are hashes. DESIGN.md lists their inputs.
type Identity struct {
	Key Key
	// LegacyKey is the key that the stream has at cluster format 1. It may equal Key.
	LegacyKey Key
	Sender    *Sender

	// Group is a hash that a sender's cumulative streams share if they have the same metric name
	// and start time. It is 0 for other streams.
	Group uint32

	// Family is a hash that streams share if they differ only in their senders' attributes, or is
	// 0. BareFamily is the Family that the stream would have without its sender's instance ID.
	Family, BareFamily uint64

	isSideStream bool // true for an identity returned by SideStream
}

// SideStream returns the identity of a separate stream whose key includes the start time. That
// stream counts a delta point that overlaps the points of another process with the same identity
// (verdict Concurrent).
func (id Identity) SideStream(start int64) Identity {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(id.Key[:], uint64(start)))
	copy(id.Key[4:], sum[:])
	return Identity{Key: id.Key, LegacyKey: id.Key, Sender: id.Sender, isSideStream: true}
}

// Ref identifies a stream that Store.StreamGroup or Store.StreamFamily has found.
type Ref struct {
	Key    Key
	Sender uint64
}

// Store is a Session's view of the replicated state. Successive calls may see different log
// indexes, because every Change carries its own preconditions.
type Store interface {
	// Read returns the value of each key, or nil for a key that does not exist.
	Read(keys []Key) ([][]byte, error)
	// StreamGroup returns at most limit streams with the given sender and Identity.Group, and the
	// total number of such streams.
	StreamGroup(sender uint64, group uint32, limit int) ([]Ref, int)
	// StreamFamily returns at most limit streams with the given Identity.Family, and the total
	// number of such streams.
	StreamFamily(family uint64, limit int) ([]Ref, int)
	// ForgottenMs returns the watermark: the newest point time of any stream whose checkpoint has
	// been removed, in Unix milliseconds.
	ForgottenMs() int64
}

// Write is a compare-and-swap that replaces the value Before under Key with After. An empty value
// means that the key does not exist.
type Write struct {
	Key           Key
	Before, After []byte
}

// Change must be committed atomically with the values that the points of a stream add.
type Change struct {
	// Writes is empty if the checkpoint is unchanged. Otherwise it begins with the
	// stream's own checkpoint.
	Writes []Write
	// Sender, if not nil, updates the sender's record. Unlike other writes, it also succeeds if the
	// stored value already equals After.
	Sender *Write
	// Family, if not 0, adds a precondition to the commit: exactly FamilySize stored streams must
	// have this value as their Identity.Family.
	Family     uint64
	FamilySize int
}

// Session computes the checkpoint changes of the streams in one log entry. The changes must be
// committed in the order of the calls to Stream.Change. A Session is not safe for concurrent use.
type Session struct {
	store            Store
	now              time.Time
	lastPointAtByKey map[Key]int64 // newest point time of each stream in the request

	sendersByID        map[uint64]*cachedSender
	siblingsByKey      map[siblingsKey]*siblingStreams
	newSendersByFamily map[uint64][]*Sender // senders of the streams created in this session, keyed by Identity.Family

	binBuffer binBuffer
}

// cachedSender is a sender's record, including this session's uncommitted changes.
type cachedSender struct {
	senderRecord
	exists    bool
	lastWrite Write
}

// NewSession returns a Session that reads from store. lastPointAtByKey holds the time of each
// stream's newest point in the request.
func NewSession(store Store, now time.Time, lastPointAtByKey map[Key]int64) *Session {
	return &Session{
		store: store, now: now, lastPointAtByKey: lastPointAtByKey,
		sendersByID: make(map[uint64]*cachedSender), siblingsByKey: make(map[siblingsKey]*siblingStreams), newSendersByFamily: make(map[uint64][]*Sender),
	}
}

func (s *Session) readMark(key Key) ([]byte, error) {
	values, err := s.store.Read([]Key{key})
	if err != nil {
		return nil, err
	}
	return values[0], nil
}

// loadSender returns the record of a sender, and caches it. If no record is stored, only
// initialWatermark is set.
func (s *Session) loadSender(id uint64) (*cachedSender, error) {
	if c := s.sendersByID[id]; c != nil {
		return c, nil
	}
	key := SenderKey(id)
	value, err := s.readMark(key)
	if err != nil {
		return nil, err
	}
	c := &cachedSender{exists: value != nil, lastWrite: Write{Key: key, Before: value, After: value}}
	if !c.exists {
		c.initialWatermark = s.store.ForgottenMs() * int64(time.Millisecond)
	} else if c.senderRecord, err = decodeSender(value); err != nil {
		return nil, err
	}
	s.sendersByID[id] = c
	return c, nil
}

// prepareWrite returns the compare-and-swap that stores the record's current contents.
func (c *cachedSender) prepareWrite() *Write {
	if value := c.encode(); !bytes.Equal(value, c.lastWrite.After) {
		c.lastWrite.Before, c.lastWrite.After = c.lastWrite.After, value
	}
	c.exists = true
	w := c.lastWrite
	return &w
}

// Forget records that a stream of the sender is about to be removed, so that its values are not
// counted again if it returns. lastMs is the time of the stream's newest point.
func (s *Session) Forget(sender uint64, lastMs int64) error {
	c, err := s.loadSender(sender)
	if err == nil {
		c.newestRemovedPointAt = max(c.newestRemovedPointAt, lastMs*int64(time.Millisecond))
	}
	return err
}

// SenderWrite returns the update of a sender's record after calls to Forget. It must be committed
// together with the removal of the streams. It is nil for a sender without a record.
func (s *Session) SenderWrite(sender uint64) *Write {
	if c := s.sendersByID[sender]; c != nil && c.exists {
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

	adoptedKeyRemoval *Write // removes an adopted checkpoint from its old key; nil if none was adopted
	familySize        int    // number of streams with the same Identity.Family when this new stream was opened
}

// streamState is the part of a Stream that changes as points are applied.
type streamState struct {
	Header
	checkpointBody []byte

	firstAppliedPoint pointOrigin // describes the first point that changed the checkpoint
	lastRestartAt     int64       // time of the newest point that revealed a restart
}

// pointOrigin holds the timestamp of a point and the Prometheus replica that sent it.
type pointOrigin struct {
	timestamp   int64
	replicaHash uint64
}

// Result is the outcome of one point.
type Result struct {
	Verdict Verdict
	// NewValues holds the new values if the verdict is Counted.
	NewValues *sketch.Sketch
	// Baseline is the reason why the point is a baseline, if that is the verdict.
	Baseline Cause
	// Invalid is the reason why the point is invalid, or nil. If it is set, the other fields are
	// meaningless.
	Invalid error

	nextState streamState
}

// Open returns a Stream for the stored checkpoint, which is nil for a new stream. first is the
// stream's first point in the request. The error is ErrDeferred, ErrCorrupt or an error from the
// Store.
func (s *Session) Open(id Identity, stored []byte, first Point) (Stream, error) {
	st := Stream{session: s, id: id, storedCheckpoint: stored}
	if st.state.Header, st.state.checkpointBody = Split(stored); stored != nil {
		return st, nil
	}
	err := st.adoptCheckpoint(first)
	return st, err
}

// Next computes the outcome of a point. The stream does not change until the result is passed to
// Accept. Next returns the same errors as Session.Open.
func (st *Stream) Next(p Point) (Result, error) {
	r := Result{nextState: st.state}
	if r.Invalid = p.validate(st.session.now); r.Invalid != nil {
		return r, nil
	}
	if p.End {
		st.applyEndMarker(p, &r)
		return r, nil
	}
	var err error
	if st.state.checkpointBody == nil {
		err = st.applyFirstPoint(p, &r)
	} else {
		err = st.applyLaterPoint(p, &r)
	}
	if err != nil || r.Invalid != nil {
		return r, err
	}
	n := &r.nextState
	if !bytes.Equal(n.checkpointBody, st.state.checkpointBody) {
		n.LastMs = max(n.LastMs, ceilMs(p.At))
	}
	if n.firstAppliedPoint.timestamp == 0 && n.checkpointBody != nil {
		n.firstAppliedPoint = pointOrigin{p.At, p.Replica}
	}
	switch {
	case st.id.isSideStream:
		n.EndedMs = n.LastMs // a stream created for an overlapping delta point gets no further points
	case n.EndedMs < ceilMs(p.At):
		n.EndedMs = 0
	}
	return r, nil
}

// Accept applies a result of Next.
func (st *Stream) Accept(r Result) { st.state = r.nextState }

// applyEndMarker marks the stream as ended, unless the marker is late or does not apply to the
// stream.
func (st *Stream) applyEndMarker(p Point, r *Result) {
	switch at := ceilMs(p.At); {
	case st.state.checkpointBody == nil && p.Replica != 0:
		r.Verdict = Superseded // Prometheus also sends stale markers for gauges and counters
	case p.Classic && isNativeActive(st.state.checkpointBody):
		r.Verdict = Superseded
	case at < st.state.LastMs:
		r.Verdict = Late
	default:
		r.Verdict, r.nextState.EndedMs = Ended, max(at, st.state.EndedMs)
		if r.nextState.firstAppliedPoint.timestamp == 0 && st.state.checkpointBody != nil {
			r.nextState.firstAppliedPoint = pointOrigin{p.At, p.Replica}
		}
	}
}

// applyLaterPoint applies a point to a stream that has a checkpoint.
func (st *Stream) applyLaterPoint(p Point, r *Result) error {
	body := st.state.checkpointBody
	var err error
	switch {
	case p.Replica != 0:
		if ceilMs(p.At) == st.state.EndedMs {
			p.Classic = false // the native form ended in this scrape, so do not wait for a native point
		}
		var restarted bool
		if r.NewValues, r.nextState.checkpointBody, r.Verdict, restarted, err = applyScrapedPoint(body, p, &st.session.binBuffer); restarted {
			r.nextState.lastRestartAt = p.At
		}
	case p.Cumulative:
		r.NewValues, r.nextState.checkpointBody, r.Verdict, err = applyCumulativePoint(body, p, st.session.now, &st.session.binBuffer)
	default:
		r.NewValues, r.nextState.checkpointBody, r.Verdict, err = applyDeltaPoint(body, p)
	}
	return r.recordInvalid(err)
}

// recordInvalid stores err in r.Invalid and returns nil. If err is ErrCorrupt, which is not the
// point's fault, it returns err instead.
func (r *Result) recordInvalid(err error) error {
	if errors.Is(err, ErrCorrupt) {
		return err
	}
	r.Invalid = err
	return nil
}

// Change returns the writes that commit the accepted results. It returns the same errors as
// Session.Open.
func (st *Stream) Change() (Change, error) {
	s, state := st.session, st.state
	old, oldBody := Split(st.storedCheckpoint)
	isUnlinked := old.Sender == 0 // the checkpoint is not yet linked to a sender record
	unchanged := bytes.Equal(state.checkpointBody, oldBody) && state.EndedMs == old.EndedMs
	if state.checkpointBody == nil || unchanged && !isUnlinked || isUnlinked && state.firstAppliedPoint.timestamp == 0 {
		return Change{}, nil
	}
	if state.LastMs == 0 { // a checkpoint from cluster format 1 has no header
		state.LastMs = ceilMs(lastPointTime(state.checkpointBody))
	}
	state.Sender, state.Group = st.id.Sender.ID, st.id.Group
	// A stream that has gained an instance ID keeps the Family hash that it had without the ID.
	// Otherwise a later point without the ID would not find the checkpoint, and would be counted
	// again.
	if state.Family == 0 || state.Family != st.id.BareFamily {
		state.Family = st.id.Family
	}
	c := Change{Writes: []Write{{Key: st.id.Key, Before: st.storedCheckpoint, After: state.encodeWithBody(state.checkpointBody)}}}
	if st.adoptedKeyRemoval != nil {
		c.Writes = append(c.Writes, *st.adoptedKeyRemoval)
	}
	if st.storedCheckpoint == nil {
		if err := st.registerNewStream(&c); err != nil {
			return Change{}, err
		}
	}
	if !isUnlinked && state.lastRestartAt == 0 {
		return c, nil
	}
	sender, err := s.loadSender(state.Sender)
	if err != nil {
		return Change{}, err
	}
	if !sender.exists {
		sender.firstPointAt, sender.firstReplicaHash, sender.attributeHashes = state.firstAppliedPoint.timestamp, state.firstAppliedPoint.replicaHash, st.id.Sender.Attributes
	}
	sender.lastRestartAt = max(sender.lastRestartAt, state.lastRestartAt)
	c.Sender = sender.prepareWrite()
	return c, nil
}

// registerNewStream makes a new checkpoint visible to the streams that the session opens later.
func (st *Stream) registerNewStream(c *Change) error {
	s := st.session
	if f := st.id.Family; f != 0 && st.adoptedKeyRemoval == nil {
		// Prevent two concurrent requests from creating the same stream under different sender
		// attributes.
		if size := st.familySize + len(s.newSendersByFamily[f]); size < maxSerializedFamilySize {
			c.Family, c.FamilySize = f, size
		}
		s.newSendersByFamily[f] = append(s.newSendersByFamily[f], st.id.Sender)
	}
	if st.id.Group == 0 {
		return nil
	}
	return s.siblingsOf(st.id).addStream(st.id.Key, st.state.Header, st.state.checkpointBody)
}

// lastPointTime returns the time of the newest point in a checkpoint body, or 1 if the body is
// invalid.
func lastPointTime(body []byte) int64 {
	if runs, err := decodeRuns(body); err == nil {
		return newestPointAt(runs)
	}
	if s, _, err := decodeScrapedState(body); err == nil {
		return s.lastPointAt
	}
	if segments, err := decodeSegments(body); err == nil {
		return segments[len(segments)-1].end
	}
	return 1
}
