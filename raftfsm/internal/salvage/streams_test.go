package salvage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// streamWorld is a salvageWorld whose clients send metric streams, as OpenTelemetry exporters do.
type streamWorld struct {
	*salvageWorld
	senders []*streamSender
	clock   time.Time // wall clock of the senders
}

// streamSender is a process that records values and exports them. It restarts at random.
type streamSender struct {
	node       string
	cumulative bool
	start      int64 // start time of the process if cumulative, otherwise of the next point
	counts     []sketch.ExponentialBin
	recorded   uint64         // values recorded across all restarts
	unacked    []stream.Point // unacknowledged points, which are sent again
}

func newStreamWorld(t *testing.T, seed uint64, senders int) *streamWorld {
	w := &streamWorld{salvageWorld: newSalvageWorldAt(t, seed, testStart*1000), clock: time.Unix(testStart, 0)}
	w.quiet = true
	for i := range senders {
		w.senders = append(w.senders, &streamSender{node: fmt.Sprint("n", i), cumulative: i%2 == 0, start: w.clock.UnixNano()})
	}
	return w
}

// export records values and sends them.
func (w *streamWorld) export(s *streamSender) {
	w.clock = w.clock.Add(time.Second)
	now := w.clock.UnixNano()
	if s.cumulative && w.r.IntN(8) == 0 {
		s.start, s.counts = now-1, nil
	}
	for range w.r.IntN(4) {
		s.counts = append(s.counts, sketch.ExponentialBin{Index: int32(w.r.IntN(40)), Count: 1})
		s.recorded++
	}
	s.unacked = append(s.unacked, stream.Point{Start: s.start, At: now, Cumulative: s.cumulative, Histogram: sketch.Exponential{Scale: 3, Positive: s.counts}})
	if !s.cumulative {
		s.start, s.counts = now, nil
	}
	w.send(s)
}

// send sends all unacknowledged points, and ingests them as a leader would.
func (w *streamWorld) send(s *streamSender) {
	to := []*clusterFork{&w.now}
	if w.old.db != nil {
		to = []*clusterFork{&w.old, &w.now}
		if w.forked {
			to = to[:1]
		}
	}
	for _, p := range s.unacked {
		for _, h := range to {
			key := storage.MarkKey{}
			copy(key[:], s.node)
			if p.Cumulative { // each process has its own stream
				binary.BigEndian.PutUint64(key[8:], uint64(p.Start))
			}
			marks, err := h.db.Marks(w.t.Context(), []storage.MarkKey{key})
			if err != nil {
				w.t.Fatal(err)
			}
			adds, next, desc, err := applyPoint(key, marks[0], p)
			if err != nil || desc == stream.Conflict {
				w.t.Fatalf("a point of %s is a %s, %v", s.node, desc, err)
			}
			m := storage.Marked{Marks: []storage.Mark{{Key: key, Before: storage.MarkHash(marks[0]), Value: next}}}
			if adds != nil {
				adds.Coarsen(7)
				bytes, err := adds.MarshalBinary()
				if err != nil {
					w.t.Fatal(err)
				}
				m.Deltas = []storage.Delta{{Metric: "m", Node: s.node, Start: testStart, Sketch: bytes, Count: adds.Count()}}
			}
			if string(next) != string(marks[0]) {
				h.apply(w.t, storage.Entry{Kind: storage.KindMarked, Marked: []storage.Marked{m}})
			}
		}
	}
	if w.r.IntN(6) > 0 || w.done() {
		s.unacked = nil
	}
}

// emptyStreamStore is a cluster that knows no other streams, and no senders.
type emptyStreamStore struct{ stream.Store }

func (emptyStreamStore) Read(keys []stream.Key) ([][]byte, error) {
	return make([][]byte, len(keys)), nil
}
func (emptyStreamStore) ForgottenMs() int64 { return 0 }

// applyPoint returns the new values of a point, and the next checkpoint of its stream.
func applyPoint(key stream.Key, checkpoint []byte, p stream.Point) (*sketch.Sketch, []byte, stream.Verdict, error) {
	session := stream.NewSession(emptyStreamStore{}, time.Unix(0, p.At), nil)
	st, err := session.Open(stream.Identity{Key: key, LegacyKey: key, Sender: &stream.Sender{ID: 1}}, checkpoint, p)
	if err != nil {
		return nil, nil, 0, err
	}
	r, err := st.Next(p)
	if err != nil {
		return nil, nil, 0, err
	}
	st.Accept(r)

	change, err := st.Change()
	if len(change.Writes) > 0 {
		checkpoint = change.Writes[0].After
	}
	return r.NewValues, checkpoint, r.Verdict, errors.Join(err, r.Invalid)
}

func (w *streamWorld) done() bool { return w.clock.IsZero() }

func (w *streamWorld) exports(n int) {
	for range n {
		w.export(w.senders[w.r.IntN(len(w.senders))])
	}
}

// stop stops the member that has the lost writes.
func (w *streamWorld) stop() {
	w.old.sync(w.t)
	if err := errors.Join(w.old.db.Kill(), w.old.logs.Close()); err != nil {
		w.t.Fatal(err)
	}
	w.old.db = nil
}

// HandInMarked implements StreamCluster. Senders keep exporting during the call, which fails at
// random to simulate a killed salvage.
func (w *streamWorld) HandInMarked(_ context.Context, list []storage.Marked) (a MarkedAnswers, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.exports(w.r.IntN(3))
	for _, m := range list {
		var answer MarkedAnswer
		if len(m.Marks[0].Value) > 0 {
			if w.r.IntN(60) == 0 {
				return a, errSalvageKilled
			}
			answer.Counted = w.now.apply(w.t, storage.Entry{Kind: storage.KindMarked, Marked: []storage.Marked{m}})[0].Status == storage.Applied
		}
		if !answer.Counted {
			marks, err := w.now.db.Marks(w.t.Context(), []storage.MarkKey{m.Marks[0].Key})
			if err != nil {
				return a, err
			}
			answer.Mark = marks[0]
		}
		a.Answers = append(a.Answers, answer)
	}
	if w.r.IntN(30) == 0 {
		return a, errSalvageKilled
	}
	a.KnownFromMs = w.now.db.MarksKnownFrom()
	return a, nil
}

func (w *streamWorld) salvage(c Cluster) (*Salvage, HandedIn) {
	w.t.Helper()
	for {
		s, err := Open(w.t.Context(), w.dir, nil)
		if err != nil {
			w.t.Fatal(err)
		}
		var done HandedIn
		if err = s.Compare(w.t.Context(), c); err == nil {
			done, err = s.HandIn(w.t.Context(), c, HandInOptions{Keep: filepath.Join(w.dir, "refused.db")})
		}
		if err := s.Close(); err != nil {
			w.t.Fatal(err)
		}
		if !errors.Is(err, errSalvageKilled) {
			if err != nil {
				w.t.Fatal(err)
			}
			return s, done
		}
	}
}

// TestSalvage_CountsStreamsOnce forks a cluster. Senders export to the first fork, then restart or
// continue with the second. Meanwhile the first is salvaged repeatedly, with kills and lost
// responses. In the end every recorded value must be present exactly once.
func TestSalvage_CountsStreamsOnce(t *testing.T) {
	t.Parallel()
	first := testenv.Seed(t)
	handedIn := uint64(0)
	for seed := first; seed < first+4; seed++ {
		w := newStreamWorld(t, seed, 6)
		w.exports(w.r.IntN(40))
		if w.r.IntN(2) == 0 {
			if err := w.old.db.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		w.forked = true
		w.exports(w.r.IntN(80))
		w.stop()
		w.exports(w.r.IntN(40))
		s, done := w.salvage(w)
		handedIn += done.Values
		if len(s.seriesWithoutReceipt)+len(done.Refused) > 0 {
			t.Errorf("unclear %v, rejected %v, want neither", s.seriesWithoutReceipt, done.Refused)
		}
		w.exports(w.r.IntN(40))
		w.clock = time.Time{} // no more responses are lost
		for _, s := range w.senders {
			w.send(s)
		}
		got := countsByNode(t, w.now.db)
		for _, s := range w.senders {
			if got[s.node] != s.recorded {
				t.Errorf("%s has %d values, want %d", s.node, got[s.node], s.recorded)
			}
		}
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
	if handedIn == 0 {
		t.Error("no salvage had anything to hand in")
	}
}

// Values that may or may not have been ingested are reported as unclear and not resubmitted.
func TestSalvage_ReportsUnclearStreams(t *testing.T) {
	t.Parallel()
	f := func(desc string, cluster func(*streamWorld) Cluster, change func(*streamWorld, *streamSender), want int) {
		t.Helper()
		w := newStreamWorld(t, 1, 1)
		s := w.senders[0]
		w.forked = true
		for s.recorded == 0 {
			w.export(s)
		}
		recorded := s.recorded
		w.stop()
		change(w, s)
		before := countsByNode(t, w.now.db)[s.node]
		found, done := w.salvage(cluster(w))
		if len(found.seriesWithoutReceipt) != want || done.Values != uint64(1-want)*recorded {
			t.Errorf("%s: unclear %v, handed in %+v, recorded %d", desc, found.seriesWithoutReceipt, done, recorded)
		}
		if got := countsByNode(t, w.now.db)[s.node]; got != before+done.Values {
			t.Errorf("%s: %d values, and %d before the salvage", desc, got, before)
		}
	}
	quiet := func(w *streamWorld) Cluster { return quietStreams{w, 0} }
	f("it ended", quiet, func(*streamWorld, *streamSender) {}, 0)
	f("the cluster came to know it too late", quiet, func(w *streamWorld, s *streamSender) {
		w.clock = w.clock.Add(time.Hour)
		s.unacked = []stream.Point{{Start: s.start, At: w.clock.UnixNano(), Cumulative: true, Histogram: sketch.Exponential{Scale: 3, Positive: s.counts}}}
		w.send(s)
	}, 1)
	f("the cluster may have forgotten it", func(w *streamWorld) Cluster { return quietStreams{w, 1 << 50} },
		func(*streamWorld, *streamSender) {}, 1)
	f("a cluster that takes no streams", func(w *streamWorld) Cluster { return w.salvageWorld }, func(*streamWorld, *streamSender) {}, 1)
}

// Streams with values in the truncated part of the log remain behind. The values
// still in the log are resubmitted.
func TestSalvage_CountsTruncatedStreams(t *testing.T) {
	t.Parallel()
	w := newStreamWorld(t, 1, 3)
	w.forked = true
	lost, kept, whole := w.senders[0], w.senders[1], w.senders[2]
	record := func(s *streamSender) {
		for before := s.recorded; s.recorded == before; {
			w.export(s)
		}
	}
	record(lost)
	record(kept)
	w.old.sync(t)
	if err := errors.Join(w.old.db.Flush(t.Context()), w.old.logs.DeleteRange(1, w.old.index)); err != nil {
		t.Fatal(err)
	}
	record(kept) // the checkpoint before this point was truncated
	first := kept.recorded
	record(kept)
	record(whole)
	w.stop()
	_, done := w.salvage(quietStreams{w, 0})
	if got, want := w.remains(quietStreams{w, 0}), fmt.Sprintf("lacking %d, lacking %d", lost.recorded, first); got != want {
		t.Errorf("%q remains, want %q", got, want)
	}
	got := countsByNode(t, w.now.db)
	if got[lost.node] != 0 || got[kept.node] != kept.recorded-first || got[whole.node] != whole.recorded || done.Values != got[kept.node]+got[whole.node] {
		t.Errorf("%v, handed in %+v; recorded %d, %d and %d", got, done, lost.recorded, kept.recorded, whole.recorded)
	}
}

// A later point of a cumulative stream brings the lost values, though in another bucket.
func TestProve_AcceptsARepairedStream(t *testing.T) {
	t.Parallel()
	w := newStreamWorld(t, 1, 1)
	s := w.senders[0]
	point := func(seconds time.Duration, count uint64) {
		s.unacked = []stream.Point{{
			Start: s.start, At: s.start + int64(seconds*time.Second), Cumulative: true,
			Histogram: sketch.Exponential{Scale: 3, Positive: []sketch.ExponentialBin{{Count: count}}},
		}}
		w.send(s)
	}
	point(1, 1)
	w.forked = true
	point(21, 3)
	w.stop()
	if got := w.remains(quietStreams{w, 0}); got != "missing 1" {
		t.Errorf("%q remains before the next point, want one update", got)
	}

	point(41, 7)
	if got := w.remains(quietStreams{w, 0}); got != "" {
		t.Errorf("%q remains, want nothing", got)
	}
}

// quietStreams is a StreamCluster whose senders export nothing during the salvage.
type quietStreams struct {
	*streamWorld
	knownFromMs int64
}

func (w quietStreams) HandInMarked(ctx context.Context, list []storage.Marked) (MarkedAnswers, error) {
	senders := w.senders
	w.senders = []*streamSender{{node: "other", start: w.clock.UnixNano()}}
	defer func() { w.senders = senders }()
	a, err := w.streamWorld.HandInMarked(ctx, list)
	a.KnownFromMs = max(a.KnownFromMs, w.knownFromMs)
	return a, err
}
