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

// Identity locates the checkpoint of a stream, and its relatives. DESIGN.md explains the
// fields. All numbers are hashes.
type Identity struct {
	Key Key
	// Legacy is the key that the stream has at cluster format 1. It may equal Key.
	Legacy Key
	Sender *Sender

	// Group is shared by the cumulative streams of a sender that have the same metric name
	// and start time. It is 0 for other streams.
	Group uint32

	// Family is shared by streams that differ in their senders' attributes alone, or is 0.
	// BareFamily is the family that the stream had before its sender got an instance ID.
	Family, BareFamily uint64

	side bool // see Side
}

// Side returns the identity under which a point with the verdict Concurrent is counted.
func (id Identity) Side(start int64) Identity {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(id.Key[:], uint64(start)))
	copy(id.Key[4:], sum[:])
	return Identity{Key: id.Key, Legacy: id.Key, Sender: id.Sender, side: true}
}

// Member is a stream in a group or family.
type Member struct {
	Key    Key
	Sender uint64
}

// Store is a Session's view of the replicated state. Its calls need not show the same
// log index, because every Change carries the conditions that it relies on.
type Store interface {
	// Read returns the values under keys, nil for those that have none.
	Read(keys []Key) ([][]byte, error)
	// StreamGroup returns at most limit members of a group, and their total number.
	StreamGroup(sender uint64, group uint32, limit int) ([]Member, int)
	// StreamFamily returns at most limit members of a family, and their total number.
	StreamFamily(family uint64, limit int) ([]Member, int)
	// ForgottenMs returns the newest point time of all streams that were ever forgotten.
	ForgottenMs() int64
}

// Write replaces the value Before under Key by After. An empty value is none.
type Write struct {
	Key           Key
	Before, After []byte
}

// Change must be committed atomically with the values that the points of a stream add.
type Change struct {
	// Writes is empty if the checkpoint is unchanged. Otherwise it begins with the
	// stream's own checkpoint.
	Writes []Write
	// Sender, if not nil, also succeeds if the stored record is already After.
	Sender *Write
	// Family, if not 0, must have exactly FamilySize members.
	Family     uint64
	FamilySize int
}

// Session computes the changes for the streams of one log entry, which must be committed
// in the order of the calls to Stream.Change. It is not safe for concurrent use.
type Session struct {
	store Store
	now   time.Time
	heard map[Key]int64 // newest point time of each stream in the request

	senders  map[uint64]*cachedSender
	groups   map[groupKey]*group
	families map[uint64][]*Sender // of the streams that this session has created

	scratch scratch
}

// cachedSender is a sender's record with the changes of this session.
type cachedSender struct {
	senderRecord
	exists bool
	write  Write
}

// NewSession returns a Session. heard holds the time of the newest point of each stream
// in the request.
func NewSession(store Store, now time.Time, heard map[Key]int64) *Session {
	return &Session{
		store: store, now: now, heard: heard,
		senders: make(map[uint64]*cachedSender), groups: make(map[groupKey]*group), families: make(map[uint64][]*Sender),
	}
}

func (s *Session) read(key Key) ([]byte, error) {
	values, err := s.store.Read([]Key{key})
	if err != nil {
		return nil, err
	}
	return values[0], nil
}

// sender returns the record of a sender. One that does not exist has only its floor.
func (s *Session) sender(id uint64) (*cachedSender, error) {
	if c := s.senders[id]; c != nil {
		return c, nil
	}
	key := SenderKey(id)
	value, err := s.read(key)
	if err != nil {
		return nil, err
	}
	c := &cachedSender{exists: value != nil, write: Write{Key: key, Before: value, After: value}}
	if !c.exists {
		c.floor = s.store.ForgottenMs() * int64(time.Millisecond)
	} else if c.senderRecord, err = decodeSender(value); err != nil {
		return nil, err
	}
	s.senders[id] = c
	return c, nil
}

// save returns the write that stores the record as it is now.
func (c *cachedSender) save() *Write {
	if value := c.encode(); !bytes.Equal(value, c.write.After) {
		c.write.Before, c.write.After = c.write.After, value
	}
	c.exists = true
	w := c.write
	return &w
}

// Forget notes that a stream of a sender is about to be removed, and may come back with
// values that were counted. lastMs is the time of its newest point.
func (s *Session) Forget(sender uint64, lastMs int64) error {
	c, err := s.sender(sender)
	if err == nil {
		c.forgotten = max(c.forgotten, lastMs*int64(time.Millisecond))
	}
	return err
}

// SenderWrite returns the write that must be committed with each removal that was passed
// to Forget. It is nil for a sender without a record.
func (s *Session) SenderWrite(sender uint64) *Write {
	if c := s.senders[sender]; c != nil && c.exists {
		return c.save()
	}
	return nil
}

// Stream holds the checkpoint of one stream while its points are applied.
type Stream struct {
	session *Session
	id      Identity
	stored  []byte
	state   state

	source     *Write // the removal of the state from the checkpoint that it was adopted from
	familySize int    // when the stream was opened without a checkpoint
}

// state is a Stream's mutable part.
type state struct {
	Header
	body []byte

	first     origin // of the first point that has changed the body
	restarted int64  // time of the newest point that has shown a restart
}

// origin is the time and the replica of a point.
type origin struct {
	at      int64
	replica uint64
}

// Result is the outcome of one point.
type Result struct {
	Verdict Verdict
	// Adds holds the new values if the verdict is Counted.
	Adds *sketch.Sketch
	// Baseline is the cause of the verdict Baseline.
	Baseline Cause
	// Invalid says what is wrong with the point. The other fields are then meaningless.
	Invalid error

	next state
}

// Open begins with the stored checkpoint of a stream, nil if it has none. first is its
// first point in the request. The error is ErrDeferred, ErrCorrupt or that of the Store.
func (s *Session) Open(id Identity, stored []byte, first Point) (Stream, error) {
	st := Stream{session: s, id: id, stored: stored}
	if st.state.Header, st.state.body = Split(stored); stored != nil {
		return st, nil
	}
	err := st.adopt(first)
	return st, err
}

// Next returns the outcome of a point, which takes effect only by Accept. Its errors are
// those of Open.
func (st *Stream) Next(p Point) (Result, error) {
	r := Result{next: st.state}
	if r.Invalid = p.check(st.session.now); r.Invalid != nil {
		return r, nil
	}
	if p.End {
		st.end(p, &r)
		return r, nil
	}
	var err error
	if st.state.body == nil {
		err = st.begin(p, &r)
	} else {
		err = st.advance(p, &r)
	}
	if err != nil || r.Invalid != nil {
		return r, err
	}
	n := &r.next
	if !bytes.Equal(n.body, st.state.body) {
		n.LastMs = max(n.LastMs, ceilMs(p.At))
	}
	if n.first.at == 0 && n.body != nil {
		n.first = origin{p.At, p.Replica}
	}
	switch {
	case st.id.side:
		n.EndedMs = n.LastMs // it holds a single point
	case n.EndedMs < ceilMs(p.At):
		n.EndedMs = 0
	}
	return r, nil
}

// Accept applies a result of Next.
func (st *Stream) Accept(r Result) { st.state = r.next }

// end applies an end marker.
func (st *Stream) end(p Point, r *Result) {
	switch at := ceilMs(p.At); {
	case st.state.body == nil && p.Replica != 0:
		r.Verdict = Unheard // Prometheus also ends gauges and counters
	case p.Classic && hearsNative(st.state.body):
		r.Verdict = Unheard
	case at < st.state.LastMs:
		r.Verdict = Late
	default:
		r.Verdict, r.next.EndedMs = Ended, max(at, st.state.EndedMs)
		if r.next.first.at == 0 && st.state.body != nil {
			r.next.first = origin{p.At, p.Replica}
		}
	}
}

// advance applies a point to a known stream.
func (st *Stream) advance(p Point, r *Result) error {
	body := st.state.body
	var err error
	switch {
	case p.Replica != 0:
		if ceilMs(p.At) == st.state.EndedMs {
			p.Classic = false // this scrape has ended the native form, so there is none to wait for
		}
		var restarted bool
		if r.Adds, r.next.body, r.Verdict, restarted, err = nextScraped(body, p, &st.session.scratch); restarted {
			r.next.restarted = p.At
		}
	case p.Cumulative:
		r.Adds, r.next.body, r.Verdict, err = nextCumulative(body, p, st.session.now, &st.session.scratch)
	default:
		r.Adds, r.next.body, r.Verdict, err = nextPiece(body, p)
	}
	return r.fail(err)
}

// fail records an error about the point, and returns any other.
func (r *Result) fail(err error) error {
	if errors.Is(err, ErrCorrupt) {
		return err
	}
	r.Invalid = err
	return nil
}

// Change returns the writes for the accepted results. Its errors are those of Open.
func (st *Stream) Change() (Change, error) {
	s, n := st.session, st.state
	old, oldBody := Split(st.stored)
	joins := old.Sender == 0 // the stream is new to its sender's record
	unchanged := bytes.Equal(n.body, oldBody) && n.EndedMs == old.EndedMs
	if n.body == nil || unchanged && !joins || joins && n.first.at == 0 {
		return Change{}, nil
	}
	if n.LastMs == 0 { // a checkpoint of format 1
		n.LastMs = ceilMs(lastPoint(n.body))
	}
	n.Sender, n.Group = st.id.Sender.ID, st.id.Group
	// A stream that has gained an instance ID stays in its bare family. A point without the
	// ID would not find it in any other, and would be counted again.
	if n.Family == 0 || n.Family != st.id.BareFamily {
		n.Family = st.id.Family
	}
	c := Change{Writes: []Write{{Key: st.id.Key, Before: st.stored, After: n.wrap(n.body)}}}
	if st.source != nil {
		c.Writes = append(c.Writes, *st.source)
	}
	if st.stored == nil {
		if err := st.register(&c); err != nil {
			return Change{}, err
		}
	}
	if !joins && n.restarted == 0 {
		return c, nil
	}
	sender, err := s.sender(n.Sender)
	if err != nil {
		return Change{}, err
	}
	if !sender.exists {
		sender.since, sender.replica, sender.attributes = n.first.at, n.first.replica, st.id.Sender.Attributes
	}
	sender.restarted = max(sender.restarted, n.restarted)
	c.Sender = sender.save()
	return c, nil
}

// register makes a new checkpoint known to the later streams of the session.
func (st *Stream) register(c *Change) error {
	s := st.session
	if f := st.id.Family; f != 0 && st.source == nil {
		// Two requests must not both create the stream, each under its own attributes.
		if size := st.familySize + len(s.families[f]); size < maxGuardedFamily {
			c.Family, c.FamilySize = f, size
		}
		s.families[f] = append(s.families[f], st.id.Sender)
	}
	if st.id.Group == 0 {
		return nil
	}
	return s.group(st.id).add(st.id.Key, st.state.Header, st.state.body)
}

// lastPoint returns the time of the newest point in a valid body, and 1 for any other.
func lastPoint(body []byte) int64 {
	if runs, err := decodeRuns(body); err == nil {
		return newest(runs)
	}
	if s, _, err := decodeScrape(body); err == nil {
		return s.at
	}
	if pieces, err := decodePieces(body); err == nil {
		return pieces[len(pieces)-1].end
	}
	return 1
}
