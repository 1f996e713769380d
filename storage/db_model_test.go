package storage

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window"
)

var epoch = time.Date(2026, 11, 23, 10, 0, 0, 0, time.UTC)

// rowID names a base row of the model.
type rowID struct {
	metric, node string
	start        int64
}

// model holds the expected state: every acknowledged value, uncompressed.
type model struct {
	rows    map[rowID][]int64
	settled map[ProducerID]map[uint64]Batch
	entries []*Entry // the log
	index   uint64
	clockMs int64
}

func newModel() *model {
	return &model{rows: make(map[rowID][]int64), settled: make(map[ProducerID]map[uint64]Batch)}
}

// expect returns the expected outcome of a batch, computed independently of the implementation.
func (m *model) expect(b Batch) Status {
	resolved := m.settled[b.Producer]
	low := uint64(0)
	for resolved[low+1].Seq != 0 {
		low++
	}
	if old, ok := resolved[b.Seq]; ok {
		switch {
		case b.Seq+recentRecordsPerProducer <= low:
			return TooOldToDeduplicate
		case old.Hash != b.Hash:
			return Conflict
		}
		return Duplicate
	}
	if b.Seq > low+WindowSize {
		return SeqWindow
	}
	return Applied
}

// apply adds an applied batch. values holds the raw values of its deltas.
func (m *model) apply(b Batch, values [][]int64) {
	if m.settled[b.Producer] == nil {
		m.settled[b.Producer] = make(map[uint64]Batch)
	}
	m.settled[b.Producer][b.Seq] = b
	for i, d := range b.Deltas {
		id := rowID{d.Metric, d.Node, d.Start}
		m.rows[id] = append(m.rows[id], values[i]...)
	}
}

// fileMachine is a DB that can be reopened on a new file.
type fileMachine struct {
	t     *rapid.T
	dir   string
	db    *DB
	files int
}

func (m *fileMachine) open(path string) {
	db, err := Open(path, Options{FlushEvery: -1, OnFatal: func(err error) { m.t.Errorf("fatal: %v", err) }})
	if err != nil {
		m.t.Fatalf("Open: %v", err)
	}
	db.totalsPolicy = eagerTotals
	m.db = db
}

func (m *fileMachine) newPath() string {
	m.files++
	return filepath.Join(m.dir, fmt.Sprintf("state-%d.db", m.files))
}

// install streams the file into a new one, which replaces the DB's own, and replays the log.
func (m *fileMachine) install(entries []*Entry) {
	path := streamTo(m.t, m.db)
	if f, err := VerifyFile(path); err != nil {
		m.t.Fatalf("VerifyFile: %v", err)
	} else if f.Index == 0 {
		return // nothing was flushed, so the file is not initialised
	}
	if err := m.db.Replace(path); err != nil {
		m.t.Fatalf("Replace: %v", err)
	}
	m.replay(entries)
}

func (m *fileMachine) replay(entries []*Entry) {
	for _, e := range entries {
		before, _ := m.db.Cluster()
		_, err := m.db.Apply(e)
		if err == nil && e.Kind == KindFormat && e.Format > before.Format {
			err = awaitBackgroundFlush(m.db, e.Index) // otherwise it could come between two queries
		}
		if err != nil {
			m.t.Fatalf("replay %d: %v", e.Index, err)
		}
	}
}

// machine runs a DB alongside its model.
type machine struct {
	fileMachine
	model *model
}

var (
	genMetric = rapid.SampledFrom([]string{"latency_us", `latency_us{route="/cart"}`, "size"})
	genNode   = rapid.SampledFrom([]string{"a", "b", "c", "node-1", "node-2", "ü"})
	genStart  = rapid.Custom(func(t *rapid.T) int64 {
		return rapid.SampledFrom([]int64{-20, 0, 1_000_000}).Draw(t, "era") + 10*rapid.Int64Range(0, 5).Draw(t, "bucket")
	})
	genValues = rapid.SliceOfN(rapid.Int64Range(-1000, 100_000), 1, 5)
)

// append puts an entry into the log and applies it.
func (m *machine) append(e *Entry) []Outcome {
	m.model.index += rapid.Uint64Range(1, 3).Draw(m.t, "gap")
	m.model.clockMs += rapid.Int64Range(-500, 5000).Draw(m.t, "clock")
	e.Index, e.Term, e.ClockMs = m.model.index, 1, m.model.clockMs
	m.model.entries = append(m.model.entries, e)
	out, err := m.db.Apply(e)
	if err != nil {
		m.t.Fatalf("Apply(%d): %v", e.Index, err)
	}
	return out
}

// apply applies one entry of random batches: new ones in and out of order, ones beyond the window,
// retries and conflicts.
func (m *machine) apply() {
	e := &Entry{Kind: KindBatches}
	var want []Status
	for range rapid.IntRange(1, 3).Draw(m.t, "batches") {
		id := rapid.IntRange(0, 2).Draw(m.t, "producer")
		seq := rapid.OneOf(rapid.Uint64Range(1, 12), rapid.Uint64Range(1, 80)).Draw(m.t, "seq")
		old, known := m.model.settled[producerID(id)][seq]
		b := old
		var values [][]int64
		if !known || rapid.IntRange(0, 3).Draw(m.t, "retry") == 0 {
			var deltas []Delta
			for range rapid.IntRange(0, 4).Draw(m.t, "deltas") {
				vs := genValues.Draw(m.t, "values")
				values = append(values, vs)
				deltas = append(deltas, newDelta(genMetric.Draw(m.t, "metric"), genNode.Draw(m.t, "node"), genStart.Draw(m.t, "start"), vs...))
			}
			b = batch(id, seq, m.model.clockMs, deltas...)
		}
		status := m.model.expect(b)
		if status == Applied {
			m.model.apply(b, values)
		}
		e.Batches, want = append(e.Batches, b), append(want, status)
	}
	out := m.append(e)
	for i, o := range out {
		if o.Status != want[i] {
			m.t.Fatalf("batch %d of producer %v: %v, want %v", e.Batches[i].Seq, e.Batches[i].Producer, o.Status, want[i])
		}
	}
}

func (m *machine) flush() {
	if rapid.Bool().Draw(m.t, "busy") {
		m.db.onFrozen = m.apply // the head is frozen, the next one is being filled
	}
	if err := m.db.Flush(context.Background()); err != nil {
		m.t.Fatalf("Flush: %v", err)
	}
	m.db.onFrozen = nil
}

// crash reopens the file as it is on disk, and replays the log.
func (m *machine) crash() {
	path := m.newPath()
	copyFile(m.t, m.db.path, path)
	if err := m.db.Kill(); err != nil {
		m.t.Fatalf("Kill: %v", err)
	}
	m.open(path)
	f, _ := m.db.FlushedState()
	// Raft may replay entries that the file already contains.
	from := f.Index
	if from > 0 {
		from -= rapid.Uint64Range(0, from).Draw(m.t, "overlap")
	}
	for _, e := range m.model.entries {
		if e.Index <= from {
			continue
		}
		out, err := m.db.Apply(e)
		if err != nil {
			m.t.Fatalf("replay %d: %v", e.Index, err)
		}
		if e.Index <= f.Index && out != nil {
			m.t.Fatalf("replay %d: outcomes for an entry that the file holds, up to %d", e.Index, f.Index)
		}
	}
}

// restart closes the DB, which flushes it, and reopens it.
func (m *machine) restart() {
	if err := m.db.Close(); err != nil {
		m.t.Fatalf("Close: %v", err)
	}
	m.open(m.db.path)
	if i, _ := m.db.Applied(); i != m.model.index {
		m.t.Fatalf("after a restart index %d is applied, want %d", i, m.model.index)
	}
}

// check compares the producers, and every row byte for byte. tierMachine covers queries, listings
// and hashes.
func (m *machine) check() {
	m.checkRows()
	got := make(map[ProducerID]ProducerState)
	m.db.Books().Producers(func(id ProducerID, s ProducerState) { got[id] = s })
	for id, resolved := range m.model.settled {
		s := got[id]
		numbers := slices.Sorted(maps.Keys(resolved))
		if want := append(upTo(s.Low), s.Ahead...); !slices.Equal(numbers, want) {
			m.t.Fatalf("producer %v has applied %v, want %v", id, want, numbers)
		}
	}
}

func upTo(n uint64) []uint64 {
	numbers := make([]uint64, n)
	for i := range numbers {
		numbers[i] = uint64(i) + 1
	}
	return numbers
}

func (m *machine) checkRows() {
	want := make(map[rowID][]int64)
	nodes := make(map[rowID]map[string]bool)
	for id, values := range m.model.rows {
		want[id] = values
		fleet := rowID{id.metric, window.AllNodes, id.start}
		want[fleet] = append(want[fleet], values...)
		if nodes[fleet] == nil {
			nodes[fleet] = make(map[string]bool)
		}
		nodes[fleet][id.node] = true
	}
	got := make(map[rowID]bool)
	var wrong string
	index, err := m.db.Walk(context.Background(), func(r Row) error {
		id := rowID{string(r.Metric), r.Node, r.Bucket.Start}
		if b := encode(want[id]...); string(b) != string(r.Sketch) || r.Bucket.Width != 10 || got[id] {
			wrong = fmt.Sprintf("%v: %x, want the sketch of %v, once", id, r.Sketch, want[id])
		}
		if sorted := slices.Sorted(slices.Values(r.Nodes)); !slices.Equal(sorted, slices.Sorted(maps.Keys(nodes[id]))) {
			wrong = fmt.Sprintf("%v: nodes %v, want %v", id, sorted, nodes[id])
		}
		got[id] = true
		return nil
	})
	switch {
	case err != nil:
		m.t.Fatalf("Walk: %v", err)
	case wrong != "":
		m.t.Fatalf("Walk: %s", wrong)
	case len(got) != len(want):
		m.t.Fatalf("Walk: %d rows, want %d", len(got), len(want))
	case index != m.model.index:
		m.t.Fatalf("Walk: index %d, want %d", index, m.model.index)
	}
}

// run checks random interleavings of everything.
func (m *machine) run() {
	m.open(m.newPath())
	defer func() { _ = m.db.Kill() }()
	m.append(&Entry{Kind: KindInit, Cluster: testCluster()})
	m.t.Repeat(map[string]func(*rapid.T){
		"apply":   func(*rapid.T) { m.apply() },
		"more":    func(*rapid.T) { m.apply() },
		"tick":    func(*rapid.T) { m.append(&Entry{Kind: KindTick}) },
		"flush":   func(*rapid.T) { m.flush() },
		"crash":   func(*rapid.T) { m.crash() },
		"restart": func(*rapid.T) { m.restart() },
		"install": func(*rapid.T) { m.install(m.model.entries) },
		"":        func(*rapid.T) {},
	})
	m.check()
}

func TestModel_AnyInterleaving(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	files := 0
	rapid.Check(t, func(rt *rapid.T) {
		m := &machine{fileMachine{t: rt, dir: dir, files: files}, newModel()}
		defer func() { files = m.files }()
		m.run()
	})
}
