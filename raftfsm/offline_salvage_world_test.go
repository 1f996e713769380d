package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// history is a state with its log, if that is kept.
type history struct {
	db    *storage.DB
	logs  *logStore
	late  []*raft.Log // that are not in logs yet
	index uint64
}

// sync writes the log.
func (h *history) sync(t testing.TB) {
	t.Helper()
	if err := h.logs.StoreLogs(h.late); err != nil {
		t.Fatal(err)
	}
	h.late = nil
}

func (h *history) apply(t testing.TB, e storage.Entry) []storage.Outcome {
	t.Helper()
	h.index++
	e.Index, e.Term, e.ClockMs = h.index, 1, 1<<50
	var data []byte
	switch e.Kind {
	case storage.KindInit:
		data = codec.EncodeInit(e.ClockMs, *e.Cluster)
	case storage.KindBatches:
		data = encodeAll(t, e.ClockMs, e.Batches)
	case storage.KindMarked:
		data = encodeMarked(t, e.ClockMs, e.Marked)
	case storage.KindDelete:
		data = codec.EncodeDelete(e.ClockMs, e.Deletion)
	}
	if h.logs != nil {
		h.late = append(h.late, &raft.Log{Index: e.Index, Term: 1, Type: raft.LogCommand, Data: data})
	}
	outcomes, err := h.db.Apply(&e)
	if err != nil {
		t.Fatal(err)
	}
	return outcomes
}

// salvageWorld has the clients of a cluster that forgets. It is the cluster that a
// salvage gives back to, too.
type salvageWorld struct {
	t   *testing.T
	dir string

	mu      sync.Mutex // held by a salvage while it talks to the cluster
	r       *rand.Rand
	old     history // what the stopped member knows
	now     history
	forked  bool
	clients []*salvageClient
	batches int
	quiet   bool // clients have nothing to send any more
}

// salvageClient numbers and repeats batches by the rules of package client.
type salvageClient struct {
	life     *salvageLife
	inFlight []*salvageSent
}

type salvageLife struct {
	id      storage.ProducerID
	next    uint64
	low     uint64
	settled map[uint64]bool
}

type salvageSent struct {
	batch  storage.Batch
	life   *salvageLife
	doubt  bool // a try may have been counted
	second bool // goes out under its second name
}

func newSalvageWorld(t *testing.T, seed uint64) *salvageWorld {
	w := &salvageWorld{t: t, r: rand.New(rand.NewPCG(seed, 1)), dir: tempDir(t)}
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
	if err := (Identity{ID: "m1", UUID: randomHex(16), ClusterID: "c1"}).save(w.dir); err != nil {
		t.Fatal(err)
	}
	w.old = history{db: open(filepath.Join(group, "state.db")), logs: testLog(t, group)}
	w.now = history{db: open(filepath.Join(tempDir(t), "state.db"))}
	t.Cleanup(func() { _ = w.now.db.Kill() }) // only its memory was of interest
	cluster := storage.Cluster{ID: "c1", Precision: 7, Tiers: window.ForeverTiers()}
	for _, h := range []*history{&w.old, &w.now} {
		h.apply(t, storage.Entry{Kind: storage.KindInit, Cluster: &cluster})
	}
	for range 1 + w.r.IntN(3) {
		w.clients = append(w.clients, &salvageClient{life: w.newLife()})
	}
	return w
}

func (w *salvageWorld) newLife() *salvageLife {
	l := &salvageLife{next: 1, settled: make(map[uint64]bool)}
	for i := range l.id {
		l.id[i] = byte(w.r.Uint32())
	}
	return l
}

// ingest is what the clients' cluster does with a batch: both histories until they part,
// then the old one, and in the end the new one.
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

// step lets a client send something.
func (w *salvageWorld) step(fresh bool) {
	c := w.clients[w.r.IntN(len(w.clients))]
	if fresh && c.life.next <= c.life.low+maxClientInFlight && len(c.inFlight) < 4 {
		w.batches++
		b := testBatch(w.t, 0, 1, fmt.Sprint("b", w.batches), 1)
		b.Hash = uint64(w.batches)
		c.number(&salvageSent{batch: b})
	}
	if len(c.inFlight) == 0 {
		return
	}
	w.send(c, w.r.IntN(len(c.inFlight)))
}

func (c *salvageClient) number(s *salvageSent) {
	s.life, s.batch.Producer, s.batch.Seq = c.life, c.life.id, c.life.next
	c.life.next++
	c.inFlight = append(c.inFlight, s)
}

func (w *salvageWorld) send(c *salvageClient, i int) {
	s := c.inFlight[i]
	b := s.batch
	if s.second {
		b.Producer, b.Seq = window.SecondName(b.Producer, b.Seq), 1
	}
	status := w.ingest(b)
	if w.r.IntN(6) == 0 { // the answer is lost
		s.doubt = true
		return
	}
	drop := func() { c.inFlight = append(c.inFlight[:i:i], c.inFlight[i+1:]...) }
	switch {
	case status == storage.Applied, status == storage.Duplicate, status == storage.TooOldToDeduplicate && s.doubt:
		drop()
		for s.life.settled[s.batch.Seq] = true; s.life.settled[s.life.low+1]; s.life.low++ {
		}
	case status == storage.Conflict && s.second:
		s.second = false // a salvage has the other name
	case status == storage.SeqWindow && s.doubt:
		s.second = true
		c.rebirth(w, s)
	case status == storage.SeqWindow:
		drop()
		c.rebirth(w, s)
		c.number(s)
	default:
		w.t.Errorf("batch %d of %v is %v", s.batch.Seq, s.batch.Producer, status)
	}
}

func (c *salvageClient) rebirth(w *salvageWorld, s *salvageSent) {
	if c.life == s.life {
		c.life = w.newLife()
	}
}

// Settled and HandIn make the world a SalvageCluster in which clients go on.
func (w *salvageWorld) Settled(_ context.Context, ids []storage.ProducerID) (SettledBatches, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.busy()
	known, _ := w.now.db.ProducersOf(ids)
	return SettledBatches{ClusterID: "c1", ClockMs: 1 << 50, Producers: known}, nil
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

// salvage runs until nothing kills it.
func (w *salvageWorld) salvage() *Salvage {
	for {
		s, err := OpenSalvage(w.t.Context(), w.dir, nil)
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
			if w.old.sync(t); w.r.IntN(2) == 0 && w.old.index > 10 {
				if err := w.old.logs.DeleteRange(1, w.old.index-uint64(w.r.IntN(10))); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	w.old.sync(t)
	known := content(t, w.old.db)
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
				t.Fatalf("batch %d of %v never gets an answer", c.inFlight[0].batch.Seq, c.inFlight[0].batch.Producer)
			}
			w.send(c, 0)
		}
	}
	w.salvage() // settles the numbers of batches that clients brought under second names
	left := w.salvage()
	got, missing := content(t, w.now.db), uint64(0)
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
		t.Errorf("%d batches are missing, the salvage says %d, and %d in the log", missing, left.Merged, left.Missing)
	}
}
