package salvage

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/commandid"
	"github.com/distributed-median-tracker/dmt/internal/base/producerid"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// clusterFork is the state of one fork of a cluster, optionally with its log.
type clusterFork struct {
	db       *storage.DB
	logs     *raftlog.Store
	unsynced []*raft.Log // entries not yet written to logs
	index    uint64
	clockMs  int64
}

// sync writes the pending entries to the log.
func (h *clusterFork) sync(t testing.TB) {
	t.Helper()
	if err := h.logs.StoreLogs(h.unsynced); err != nil {
		t.Fatal(err)
	}
	h.unsynced = nil
}

func (h *clusterFork) apply(t testing.TB, e storage.Entry) []storage.Outcome {
	t.Helper()
	h.index++
	e.Index, e.Term, e.ClockMs = h.index, 1, h.clockMs
	var data []byte
	switch e.Kind {
	case storage.KindInit:
		data = codec.EncodeInit(e.ClockMs, *e.Cluster)
	case storage.KindBatches:
		data = encodeAll(t, e.ClockMs, e.Batches)
	case storage.KindMarked:
		data = encodeMarked(t, e.ClockMs, e.Marked)
	case storage.KindDelete, storage.KindQuarantine:
		data = codec.EncodeRemoval(e.ClockMs, &e, commandid.None)
	case storage.KindErase:
		data = codec.EncodeErase(e.ClockMs, e.WriterTerm, e.Erased)
	case storage.KindFormat:
		data = codec.EncodeFormat(e.ClockMs, e.Format)
	case storage.KindRetention:
		data = codec.EncodeRetention(e.ClockMs, e.Tiers)
	case storage.KindAcceptClock:
		data = codec.EncodeAcceptClock(e.ClockMs)
	case storage.KindToken:
		data = codec.EncodeToken(e.ClockMs, e.Token)
	case storage.KindPending:
		data = codec.EncodePending(e.ClockMs, e.WriterTerm, e.Pending)
	}
	if h.logs != nil {
		h.unsynced = append(h.unsynced, &raft.Log{Index: e.Index, Term: 1, Type: raft.LogCommand, Data: data})
	}
	outcomes, err := h.db.Apply(&e)
	if err != nil {
		t.Fatal(err)
	}
	return outcomes
}

// salvageWorld simulates a cluster that loses writes, and its clients. It implements
// Cluster.
type salvageWorld struct {
	t   *testing.T
	dir string

	mu      sync.Mutex // held during each call from a salvage
	r       *rand.Rand
	old     clusterFork // fork of the stopped member
	now     clusterFork
	forked  bool
	clients []*salvageClient
	batches int
	quiet   bool // clients send no new batches
}

// salvageClient numbers and retries batches by the rules of package client.
type salvageClient struct {
	producer *salvageProducer
	inFlight []*salvageSent
}

type salvageProducer struct {
	id       storage.ProducerID
	next     uint64
	low      uint64
	resolved map[uint64]bool
}

type salvageSent struct {
	batch       storage.Batch
	producer    *salvageProducer
	inDoubt     bool // an earlier attempt may have been ingested
	useFallback bool // the batch is sent under its derived producer ID
}

func newSalvageWorld(t *testing.T, seed uint64) *salvageWorld {
	return newSalvageWorldAt(t, seed, 1<<50)
}

func newSalvageWorldAt(t *testing.T, seed uint64, clockMs int64) *salvageWorld {
	w := &salvageWorld{t: t, r: rand.New(rand.NewPCG(seed, 1)), dir: testenv.MemoryDir(t)}
	open := func(path string) *storage.DB {
		db, err := storage.Open(path, storage.Options{FlushEvery: -1})
		if err != nil {
			t.Fatal(err)
		}
		return db
	}
	group := filepath.Join(w.dir, "group-0")
	if err := os.Mkdir(group, 0o700); err != nil {
		t.Fatal(err)
	}
	file, err := datadir.OpenMemberFile(w.dir, "m1", storage.FlushedState{})
	if err != nil {
		t.Fatal(err)
	}
	if err := file.BindToCluster("c1", ""); err != nil {
		t.Fatal(err)
	}
	w.old = clusterFork{db: open(filepath.Join(group, "state.db")), logs: testLog(t, group)}
	w.now = clusterFork{db: open(filepath.Join(testenv.MemoryDir(t), "state.db"))}
	t.Cleanup(func() { _ = w.now.db.Kill() }) // only its memory was of interest
	cluster := storage.Cluster{ID: "c1", Precision: 7, Tiers: window.ForeverTiers()}
	for _, h := range []*clusterFork{&w.old, &w.now} {
		h.clockMs = clockMs
		h.apply(t, storage.Entry{Kind: storage.KindInit, Cluster: &cluster})
	}
	for range 1 + w.r.IntN(3) {
		w.clients = append(w.clients, &salvageClient{producer: w.newProducer()})
	}
	return w
}

func (w *salvageWorld) newProducer() *salvageProducer {
	l := &salvageProducer{next: 1, resolved: make(map[uint64]bool)}
	for i := range l.id {
		l.id[i] = byte(w.r.Uint32())
	}
	return l
}

// ingest applies a client's batch: to both forks before they split, then to the old fork, and once
// that has stopped to the new fork.
func (w *salvageWorld) ingest(b storage.Batch) storage.Status {
	e := storage.Entry{Kind: storage.KindBatches, Batches: []storage.Batch{b}}
	if w.old.db == nil {
		return w.now.apply(w.t, e)[0].Status
	}
	if !w.forked {
		w.now.apply(w.t, e)
	}
	return w.old.apply(w.t, e)[0].Status
}

// step makes a random client send or retry a batch.
func (w *salvageWorld) step(fresh bool) {
	c := w.clients[w.r.IntN(len(w.clients))]
	if fresh && c.producer.next <= c.producer.low+maxClientInFlight && len(c.inFlight) < 4 {
		w.batches++
		b := storage.Batch{SeenMs: 1 << 50, Hash: uint64(w.batches), Deltas: oneValue(fmt.Sprint("b", w.batches))}
		c.number(&salvageSent{batch: b})
	}
	if len(c.inFlight) == 0 {
		return
	}
	w.send(c, w.r.IntN(len(c.inFlight)))
}

func (c *salvageClient) number(s *salvageSent) {
	s.producer, s.batch.Producer, s.batch.Seq = c.producer, c.producer.id, c.producer.next
	c.producer.next++
	c.inFlight = append(c.inFlight, s)
}

func (w *salvageWorld) send(c *salvageClient, i int) {
	s := c.inFlight[i]
	b := s.batch
	if s.useFallback {
		b.Producer, b.Seq = producerid.Derive(b.Producer, b.Seq), 1
	}
	status := w.ingest(b)
	if w.r.IntN(6) == 0 { // the response is lost
		s.inDoubt = true
		return
	}
	drop := func() { c.inFlight = append(c.inFlight[:i:i], c.inFlight[i+1:]...) }
	switch {
	case status == storage.Applied, status == storage.Duplicate, status == storage.TooOldToDeduplicate && s.inDoubt:
		drop()
		for s.producer.resolved[s.batch.Seq] = true; s.producer.resolved[s.producer.low+1]; s.producer.low++ {
		}
	case status == storage.Conflict && s.useFallback:
		s.useFallback = false // a salvage has claimed the derived producer ID
	case status == storage.SeqWindow && s.inDoubt:
		s.useFallback = true
		c.nextIncarnation(w, s)
	case status == storage.SeqWindow:
		drop()
		c.nextIncarnation(w, s)
		c.number(s)
	default:
		w.t.Errorf("batch %d of %v is %v", s.batch.Seq, s.batch.Producer, status)
	}
}

func (c *salvageClient) nextIncarnation(w *salvageWorld, s *salvageSent) {
	if c.producer == s.producer {
		c.producer = w.newProducer()
	}
}

// Settled implements Cluster. Clients keep sending during the call, as in HandIn.
func (w *salvageWorld) Settled(_ context.Context, ids []storage.ProducerID) (SettledBatches, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.busy()
	known, _ := w.now.db.ProducersOf(ids)
	return SettledBatches{ClusterID: "c1", ClockMs: w.now.clockMs, Producers: known}, nil
}

var errSalvageKilled = errors.New("killed")

func (w *salvageWorld) HandIn(_ context.Context, b *storage.Batch) (map[int]string, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.busy()
	if w.r.IntN(60) == 0 {
		return nil, errSalvageKilled
	}
	status := w.now.apply(w.t, storage.Entry{Kind: storage.KindBatches, Batches: []storage.Batch{*b}})[0].Status
	if w.r.IntN(60) == 0 {
		return nil, errSalvageKilled
	}
	if status != storage.Applied && status != storage.Duplicate {
		return nil, &BatchRefusedError{Reason: status.String(), Message: "refused"}
	}
	return nil, nil
}

func (w *salvageWorld) busy() {
	for range w.r.IntN(3) {
		if !w.quiet {
			w.step(w.r.IntN(3) == 0)
		}
	}
}

// salvage repeats the salvage until a run completes without being killed.
func (w *salvageWorld) salvage() *Salvage {
	for {
		s, err := Open(w.t.Context(), w.dir, nil)
		if err != nil {
			w.t.Fatal(err)
		}
		if err := s.Compare(w.t.Context(), w); err != nil {
			w.t.Fatal(err)
		}
		done, err := s.HandIn(w.t.Context(), w, HandInOptions{Keep: filepath.Join(w.dir, "refused.db")})
		if err := s.Close(); err != nil {
			w.t.Fatal(err)
		}
		switch {
		case errors.Is(err, errSalvageKilled):
		case err != nil || len(done.Refused) > 0 || len(s.Unreadable) > 0:
			w.t.Fatalf("HandIn = %+v, %v, unreadable %v", done, err, s.Unreadable)
		default:
			return s
		}
	}
}

func (w *salvageWorld) run(t *testing.T) {
	for range w.r.IntN(200) {
		w.step(true)
	}
	w.forked = true
	for range w.r.IntN(600) {
		w.step(true)
		if w.r.IntN(300) == 0 {
			if err := w.old.db.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
			w.old.sync(t)
			if w.r.IntN(2) == 0 && w.old.index > 10 {
				if err := w.old.logs.DeleteRange(1, w.old.index-uint64(w.r.IntN(10))); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	w.old.sync(t)
	known := countsByNode(t, w.old.db)
	if err := errors.Join(w.old.db.Kill(), w.old.logs.Close()); err != nil {
		t.Fatal(err)
	}
	w.old.db = nil
	for range w.r.IntN(300) {
		w.step(true)
	}
	w.salvage()
	for range w.r.IntN(300) {
		w.step(true)
	}
	w.salvage()
	w.quiet = true
	for _, c := range w.clients {
		for tries := 0; len(c.inFlight) > 0; tries++ {
			if tries > 1000 {
				t.Fatalf("batch %d of %v never gets a response", c.inFlight[0].batch.Seq, c.inFlight[0].batch.Producer)
			}
			w.send(c, 0)
		}
	}
	left := w.salvage()
	remains := w.remains(w)
	got, missing := countsByNode(t, w.now.db), uint64(0)
	for i := range w.batches {
		node := fmt.Sprint("b", i+1)
		switch n := got[node]; {
		case n == 0 && known[node] == 1:
			missing++
		case n != 1:
			t.Errorf("batch %s is counted %d times", node, n)
		}
	}
	if missing != left.Merged || left.Missing > 0 {
		t.Errorf("%d batches are missing, the salvage reports %d, and %d in the log", missing, left.Merged, left.Missing)
	}
	if (remains == "") != (missing == 0) {
		t.Errorf("%d batches are missing, and the proof finds %q", missing, remains)
	}
}

// testStart is the start of the current bucket. An old bucket would already be rolled up or
// expired.
var testStart = time.Now().Unix() / 10 * 10

// oneValue returns the deltas of a batch with one value of a node.
func oneValue(node string) []storage.Delta {
	s := sketch.New(7)
	s.AddInt(1)
	encoded, _ := s.AppendBinary(nil) // encoding never fails
	return []storage.Delta{{Metric: "m", Node: node, Start: testStart, Sketch: encoded, Count: 1}}
}

// countsByNode returns the number of values per node in the stored rows, excluding quarantined
// values.
func countsByNode(t testing.TB, db *storage.DB) map[string]uint64 {
	t.Helper()
	counts := make(map[string]uint64)
	_, err := db.Walk(context.Background(), func(r storage.Row) error {
		h, err := sketch.Check(r.Sketch)
		if err == nil && !r.Quarantined {
			counts[r.Node] += h.Count
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return counts
}

func encodeAll(t testing.TB, clockMs int64, batches []storage.Batch) []byte {
	t.Helper()
	p, err := codec.BatchPayload(batches)
	if err != nil {
		t.Fatalf("BatchPayload = %v", err)
	}
	return codec.EncodePayloads(clockMs, &p)
}

func encodeMarked(t testing.TB, clockMs int64, list []storage.Marked) []byte {
	t.Helper()
	p, err := codec.MarkedPayload(list)
	if err != nil {
		t.Fatalf("MarkedPayload = %v", err)
	}
	return codec.EncodePayloads(clockMs, &p)
}

func testLog(t *testing.T, dir string) *raftlog.Store {
	t.Helper()
	log, err := raftlog.Open(dir, raftlog.Options{})
	if err != nil {
		t.Fatal(err)
	}
	return log
}
