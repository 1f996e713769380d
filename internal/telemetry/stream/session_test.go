package stream

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// fakeStore is an in-memory Store that applies changes sequentially.
type fakeStore struct {
	t           rapid.TB
	values      map[Key][]byte
	forgottenMs int64
	now         time.Time

	hasArrived func(Sibling) bool
	wasScraped func(Source, int64, int64) bool
	downSince  func(Source, int64) int64
	scrapes    map[Source]ScrapeTimes // the leader's memory

	omitsSeries bool // write checkpoints as releases did before cluster format 10
}

// The series of all streams of a fakeStore.
const fakeMetric, fakeNode = "fake_metric", "fake-node"

func newFakeStore(t rapid.TB) *fakeStore {
	return &fakeStore{t: t, values: make(map[Key][]byte), now: noon.Add(24 * time.Hour), scrapes: make(map[Source]ScrapeTimes)}
}

func (s *fakeStore) Read(keys []Key) (values [][]byte, _ error) {
	for _, k := range keys {
		values = append(values, s.values[k])
	}
	return values, nil
}

func (s *fakeStore) members(match func(Header) bool) (list []Ref, total int) {
	for k, v := range s.values {
		if h, _ := Split(v); h.Sender != 0 && match(h) {
			list = append(list, Ref{k, h.Sender})
		}
	}
	return list, len(list)
}

func (s *fakeStore) StreamGroup(sender uint64, group uint32, _ int) ([]Ref, int) {
	return s.members(func(h Header) bool { return h.Sender == sender && h.Group == group })
}

func (s *fakeStore) StreamFamily(family uint64, _ int) ([]Ref, int) {
	return s.members(func(h Header) bool { return h.Family == family })
}

func (s *fakeStore) ForgottenMs() int64 { return s.forgottenMs }

func (s *fakeStore) session() *Session {
	session := NewSession(s, s.now, nil)
	session.HasArrived = s.hasArrived
	session.WasScraped = s.wasScraped
	session.DownSince = s.downSince
	session.ScrapedUntil = func(source Source, t int64) int64 { return s.scrapes[source].ScrapedUntil(t) }
	return session
}

// send applies and commits a point. want is the number of values added, the cause of a baseline, or
// the verdict.
func (s *fakeStore) send(id Identity, p Point, want string) {
	s.t.Helper()
	r := s.apply(id, p)
	got := r.Verdict.String()
	switch {
	case r.Invalid != nil:
		got = "invalid"
	case r.NewValues != nil:
		got = fmt.Sprint(r.NewValues.Count())
	case r.Verdict == Baseline:
		got = r.Baseline.String()
	}
	if got != want {
		s.t.Errorf("Next(point at %v) = %s, want %s", time.Duration(p.At-at(0)), got, want)
	}
}

// apply applies and commits a point.
func (s *fakeStore) apply(id Identity, p Point) Result {
	s.t.Helper()
	results, err := s.applyRequest(id, p)
	if err != nil {
		s.t.Fatalf("%+v: %v", p, err)
	}
	return results[0]
}

// applyRequest applies points of one stream in one Session, and commits them together.
func (s *fakeStore) applyRequest(id Identity, points ...Point) ([]Result, error) {
	s.t.Helper()
	for _, p := range points {
		if p.Cumulative && !p.End && !p.Recheck {
			source := Source{id.Sender.ID, p.Replica}
			s.scrapes[source] = s.scrapes[source].Add(p.At, p.At)
		}
	}

	st, err := s.session().Open(id, s.values[id.Key], points[0])
	if err != nil {
		return nil, fmt.Errorf("open: %w", err)
	}
	if !s.omitsSeries {
		st.NameSeries(fakeMetric, fakeNode)
	}

	results := make([]Result, len(points))
	for i, p := range points {
		if results[i], err = st.Next(p); err != nil {
			return nil, fmt.Errorf("next: %w", err)
		}
		st.Accept(results[i])
	}

	c, err := st.Change()
	if err != nil {
		return nil, fmt.Errorf("change: %w", err)
	}
	if c.Sender != nil {
		s.values[c.Sender.Key] = c.Sender.After
	}
	for _, w := range c.Writes {
		wasCorrupt := w.Before != nil && Check(w.Before) != nil // only in FuzzNext
		if !bytes.Equal(s.values[w.Key], w.Before) || w.After != nil && Check(w.After) != nil && !wasCorrupt {
			s.t.Fatalf("Change replaces %x by %x, and the store has %x", w.Before, w.After, s.values[w.Key])
		}
		s.values[w.Key] = w.After
	}
	return results, nil
}

func (s *fakeStore) forget(id Identity) {
	s.t.Helper()
	h, _ := Split(s.values[id.Key])
	session := s.session()
	if err := session.Forget(h.Sender, h.LastMs); err != nil {
		s.t.Fatal(err)
	}
	w := session.SenderWrite(h.Sender)
	s.values[w.Key], s.values[id.Key], s.forgottenMs = w.After, nil, max(s.forgottenMs, h.LastMs)
}

// identityOf returns the identity of a series of one metric name. Its sender has the given
// attributes.
func identityOf(series string, attributes ...uint32) Identity {
	sender := &Sender{ID: 1 + uint64(crc32.ChecksumIEEE(fmt.Append(nil, attributes))), Attributes: attributes}
	id := Identity{Sender: sender, Group: 1, Family: 1 + uint64(crc32.ChecksumIEEE([]byte(series)))}
	copy(id.Key[:], fmt.Sprintf("%x%s", sender.ID, series))
	copy(id.LegacyKey[:], series)
	return id
}

// scrapedIdentity returns the identity of a remote write series.
func scrapedIdentity(series string) Identity {
	id := identityOf(series)
	id.LegacyKey, id.Family = id.Key, 0
	return id
}

func deltaIdentity() Identity {
	id := identityOf("d", 1)
	id.Group = 0
	return id
}

func cumulativePoint(start, seconds float64, counts ...uint64) Point {
	return Point{Start: at(start), At: at(seconds), Cumulative: true, Histogram: withBinCounts(counts...)}
}

func deltaPoint(start, seconds float64, counts ...uint64) Point {
	return Point{Start: at(start), At: at(seconds), Histogram: withBinCounts(counts...)}
}

func TestSession_ClassifiesFirstPointsByTheirTimestamp(t *testing.T) {
	s := newFakeStore(t)
	s.send(identityOf("a", 1), cumulativePoint(0, 60, 5), "5") // the point arrives a day late
	s.send(identityOf("a", 2), cumulativePoint(0, 700, 5), "unknown_age")
	s.send(identityOf("a", 3), cumulativePoint(60, 60, 5), "unknown_age")
	s.send(identityOf("a", 3), cumulativePoint(60, 90, 7), "2")
	instant := cumulativePoint(60, 60, 5)
	instant.CoarseClock = true
	s.send(identityOf("a", 4), instant, "5")
}

func TestSession_CountsNewSeriesButNotOldValues(t *testing.T) {
	s := newFakeStore(t)
	s.send(scrapedIdentity("200"), scrapedBy(1, 0, 100), "unknown_age")
	s.send(scrapedIdentity("404"), scrapedBy(2, 7, 0, 30), "unknown_age") // the other replica's first scrape
	s.send(scrapedIdentity("404"), scrapedBy(1, 0, 0, 30), "late")
	s.send(scrapedIdentity("504"), scrapedBy(1, 15, 0, 0, 50), "50")
	s.send(scrapedIdentity("503"), scrapedBy(2, 400, 0, 0, 0, 9), "9")
	s.send(scrapedIdentity("2xx"), scrapedBy(1, 500, 110), "ambiguous") // relabelled
	s.send(scrapedIdentity("302"), scrapedBy(1, 500, 0, 0, 0, 0, 6001), "ambiguous")
	otherName := scrapedIdentity("new")
	otherName.Group = 2
	s.send(otherName, scrapedBy(1, 500, 1), "ambiguous")
}

func TestSession_DistinguishesNewSeriesByTheirSums(t *testing.T) {
	s := newFakeStore(t)
	s.send(scrapedIdentity("200"), inBuckets(100, 5, 0).scrapedAt(0), "unknown_age")
	s.send(scrapedIdentity("500"), inBuckets(1, 5, 0).withSum(0.3).scrapedAt(15), "1")
	s.send(scrapedIdentity("503"), inBuckets(1, 5, 0).withSum(0.7).scrapedAt(30), "1")
	s.send(scrapedIdentity("5xx"), inBuckets(1, 5, 0).withSum(0.7).scrapedAt(45), "ambiguous")
}

func TestSession_RemovedStreamsAreNotCountedAgain(t *testing.T) {
	s := newFakeStore(t)
	ok, failed, deltas := scrapedIdentity("200"), scrapedIdentity("504"), deltaIdentity()
	s.send(ok, scrapedBy(1, 0, 100), "unknown_age")
	s.send(failed, scrapedBy(1, 15, 0, 5), "5")
	s.send(failed, scrapedBy(1, 30, 0, 8), "3")
	s.send(deltas, deltaPoint(0, 20, 4), "4")
	s.forget(failed)
	s.forget(deltas)

	s.send(failed, scrapedBy(1, 15, 0, 5), "forgotten")
	s.send(failed, scrapedBy(1, 30, 0, 8), "forgotten")
	s.send(failed, scrapedBy(1, 45, 0, 9), "forgotten")
	s.send(failed, scrapedBy(1, 60, 0, 10), "1")
	s.send(deltas, deltaPoint(0, 20, 4), "invalid")
	s.send(deltas, deltaPoint(20, 40, 2), "2")
	s.send(deltas, deltaPoint(0, 20, 4), "conflict")
	s.send(identityOf("a", 2), cumulativePoint(10, 60, 5), "forgotten")
	s.send(identityOf("a", 3), cumulativePoint(31, 60, 5), "5")

	// After a restart, no series can hold values that were counted.
	s.send(ok, scrapedBy(1, 75, 2), "2")
	s.send(scrapedIdentity("503"), scrapedBy(1, 90, 0, 0, 7), "7")
}

func TestSession_FollowsAddedAndRemovedAttributes(t *testing.T) {
	s := newFakeStore(t)
	bare, full, other := identityOf("a", 1), identityOf("a", 1, 2), identityOf("a", 1, 3)
	s.send(full, cumulativePoint(0, 20, 5), "5")
	s.send(other, cumulativePoint(0, 20, 6), "6")
	s.send(bare, cumulativePoint(0, 30, 5, 1), "1")
	s.send(full, cumulativePoint(0, 20, 5), "late")
	s.send(full, cumulativePoint(0, 40, 5, 3), "2")
	if _, n := s.StreamFamily(bare.Family, 0); n != 2 {
		t.Errorf("%d checkpoints, want 2", n)
	}
}

func TestSession_SeparatesOverlappingDeltaJobs(t *testing.T) {
	s := newFakeStore(t)
	id := deltaIdentity()
	s.send(id, deltaPoint(0, 30, 1), "1")
	for _, p := range []Point{deltaPoint(5, 10, 2), deltaPoint(20, 40, 2), deltaPoint(-5, 30, 2)} {
		s.send(id, p, "concurrent")
		s.send(id.SideStream(p.Start), p, "2")
		s.send(id.SideStream(p.Start), p, "repeated")
	}
	s.send(id, deltaPoint(0, 40, 3), "conflict")
	for i := 1.0; i < 100; i++ {
		s.send(id, deltaPoint(30*i, 30*i+30, 1), "1")
	}
	s.send(id, deltaPoint(60, 90, 1), "repeated")
	if n, limit := len(s.values[id.Key]), 100+4*numUnmergedPoints; n > limit {
		t.Errorf("the checkpoint has %d bytes, want at most %d", n, limit)
	}
}

func TestSession_LaterPointRevivesAnEndedStream(t *testing.T) {
	s := newFakeStore(t)
	id := scrapedIdentity("a")
	step := func(p Point, end bool, want string, wantEnded bool) {
		t.Helper()
		p.End = end
		s.send(id, p, want)
		if h, _ := Split(s.values[id.Key]); (h.EndedMs != 0) != wantEnded {
			t.Errorf("after %s: header = %+v, want ended %v", want, h, wantEnded)
		}
	}
	step(scrapedBy(1, 0), true, "unheard", false)
	step(scrapedBy(1, 10, 5), false, "unknown_age", false)
	step(scrapedBy(1, 5), true, "late", false)
	step(scrapedBy(1, 30), true, "ended", true)
	step(scrapedBy(1, 20, 5), false, "repeated", true)
	step(scrapedBy(1, 40, 5), false, "repeated", false)
}

const (
	pinnedCheckpoint = "4107" + "0000000000000001" + "02" + "00000003" + "0000000000000004" + "05" + "12" + "010a" + "0405"
	pinnedSender     = "51" + "0000000000000001" + "02030405" + "0000000600000007"
)

func TestCheckpoint_BytesArePinned(t *testing.T) {
	segments := encodeIngestedIntervals([]ingestedInterval{{interval{0, 10}, true, 0}, {interval{12, 17}, false, 0}})
	checkpoint := Header{Sender: 1, LastMs: 2, Group: 3, Family: 4, EndedMs: 5}.encodeWithBody(nil, segments)
	sender := senderRecord{firstReplicaHash: 1, firstPointAt: 2, watermarkAtCreation: 3, newestEvictedPointAt: 4, lastRestartAt: 5, attributeHashes: []uint32{6, 7}}
	if got := hex.EncodeToString(checkpoint); got != pinnedCheckpoint {
		t.Errorf("checkpoint = %s, want %s", got, pinnedCheckpoint)
	}
	if got := hex.EncodeToString(sender.encode()); got != pinnedSender {
		t.Errorf("sender = %s, want %s", got, pinnedSender)
	}
}

// FuzzCheckpoint checks that headers, delta segments and sender records each have exactly one
// encoding.
func FuzzCheckpoint(f *testing.F) {
	for _, seed := range []string{pinnedCheckpoint, pinnedSender, pinnedEvidence, pinnedHeldSeries} {
		b, err := hex.DecodeString(seed)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		h, evidence, body := splitCheckpoint(b)
		if h.Sender != 0 && !bytes.Equal(h.encodeWithBody(evidence, body), b) {
			t.Errorf("checkpoint %x is also %x", b, h.encodeWithBody(evidence, body))
		}
		if segments, err := decodeIngestedIntervals(body); err == nil && slices.Index(body, deltaSegmentsVersion) == 0 && !bytes.Equal(encodeIngestedIntervals(segments), body) {
			t.Errorf("segments %x are re-encoded as %x", body, encodeIngestedIntervals(segments))
		}
		if e, err := decodeEvidence(evidence); err == nil && !bytes.Equal(e.appendTo(nil), evidence) {
			t.Errorf("evidence %x is also %x", evidence, e.appendTo(nil))
		}
		if s, err := decodeSender(b); err == nil && !bytes.Equal(s.encode(), b) {
			t.Errorf("sender %x is also %x", b, s.encode())
		}
	})
}
