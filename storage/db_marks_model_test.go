package storage

import (
	"context"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// markMachine compares a DB with a map of its marks. It never suspends expiry, so the expiry clock
// is the clock of the last entry.
type markMachine struct {
	fileMachine
	marks   map[MarkKey]modelMark
	clockMs int64
	values  uint64
	entries []*Entry
}

type modelMark struct {
	value     string
	changedMs int64
}

var markKeys = []MarkKey{{1}, {1, 15: 1}, {2}, {255}}

// value returns the expected value of a key.
func (m *markMachine) value(key MarkKey) string {
	k := m.marks[key]
	if time.Duration(m.clockMs-k.changedMs)*time.Millisecond >= MarkMemory {
		return ""
	}
	return k.value
}

func (m *markMachine) append(e *Entry) []Outcome {
	e.Index, e.Term, e.ClockMs = uint64(len(m.entries))+1, 1, m.clockMs
	m.entries = append(m.entries, e)
	out, err := m.db.Apply(e)
	if err != nil {
		m.t.Fatalf("Apply(%d): %v", e.Index, err)
	}
	return out
}

func (m *markMachine) apply() {
	e := &Entry{Kind: KindMarked}
	var want []Status
	m.clockMs += rapid.Int64Range(0, 5000).Draw(m.t, "clock")
	for range rapid.IntRange(1, 3).Draw(m.t, "marked") {
		x, status := Marked{}, Applied
		if rapid.IntRange(0, 3).Draw(m.t, "counts") == 0 {
			x.Deltas = []Delta{newDelta("m", "a", 0, 1)}
		}
		keys := rapid.SliceOfNDistinct(rapid.SampledFrom(markKeys), 0, 3, rapid.ID[MarkKey]).Draw(m.t, "keys")
		for _, key := range keys {
			before := m.value(key)
			if rapid.IntRange(0, 7).Draw(m.t, "wrong") == 0 {
				before += "?"
				status = Moved
			}
			value := rapid.SampledFrom([]string{"", "one", "two", "a longer one"}).Draw(m.t, "value")
			x.Marks = append(x.Marks, Mark{key, MarkHash([]byte(before)), []byte(value)})
		}
		if status == Applied {
			m.values += uint64(len(x.Deltas))
			for _, k := range x.Marks {
				m.marks[k.Key] = modelMark{string(k.Value), m.clockMs}
			}
		}
		e.Marked, want = append(e.Marked, x), append(want, status)
	}
	for i, o := range m.append(e) {
		if o.Status != want[i] {
			m.t.Fatalf("%+v: %v, want %v", e.Marked[i].Marks, o.Status, want[i])
		}
	}
}

// advanceClock advances by days, often to just before or after the expiry of a mark.
func (m *markMachine) advanceClock() {
	m.clockMs += rapid.SampledFrom([]time.Duration{50 * time.Hour, MarkMemory - time.Second, MarkMemory}).Draw(m.t, "time").Milliseconds()
	m.append(&Entry{Kind: KindAcceptClock})
}

// rewindClock rewinds the clock. Marks that have expired stay expired.
func (m *markMachine) rewindClock() {
	ms := m.clockMs - rapid.Int64Range(1, 5*24).Draw(m.t, "hours")*time.Hour.Milliseconds()
	if m.db.CheckSetClock(ms) != nil {
		return
	}
	for _, key := range markKeys {
		if m.value(key) == "" {
			delete(m.marks, key)
		}
	}
	m.append(&Entry{Kind: KindSetClock, SetMs: ms})
	m.clockMs = ms
}

func (m *markMachine) flush() {
	if rapid.Bool().Draw(m.t, "busy") {
		m.db.onFrozen = func() { m.apply(); m.check() }
		m.db.testHookBeforeCommit = m.check
	}
	if err := m.db.Flush(context.Background()); err != nil {
		m.t.Fatalf("Flush: %v", err)
	}
	m.db.onFrozen, m.db.testHookBeforeCommit = nil, nil
}

// crash reopens the file as it is on disk, and replays the log.
func (m *markMachine) crash() {
	path := m.newPath()
	copyFile(m.t, m.db.path, path)
	if err := m.db.Kill(); err != nil {
		m.t.Fatalf("Kill: %v", err)
	}
	m.open(path)
	m.replay(m.entries)
}

func (m *markMachine) restart() {
	if err := m.db.Close(); err != nil {
		m.t.Fatalf("Close: %v", err)
	}
	m.open(m.db.path)
}

func (m *markMachine) check() { m.compare(m.db) }

func (m *markMachine) compare(db *DB) {
	got, err := db.Marks(context.Background(), markKeys)
	if err != nil {
		m.t.Fatalf("Marks: %v", err)
	}
	for i, key := range markKeys {
		if want := m.value(key); string(got[i]) != want || (got[i] == nil) != (want == "") {
			m.t.Fatalf("mark %x = %q, want %q", key, got[i], want)
		}
	}
}

// compareWithReplay compares the DB with a member that applied the whole log without flushing.
func (m *markMachine) compareWithReplay() {
	flushed, _, err := m.db.Hash(context.Background())
	if err != nil {
		m.t.Fatalf("Hash: %v", err)
	}
	if n := m.db.Stats().Values; n != m.values {
		m.t.Fatalf("%d values, want %d", n, m.values)
	}
	if err := m.db.Close(); err != nil {
		m.t.Fatalf("Close: %v", err)
	}
	if _, err := VerifyFile(m.db.path); err != nil {
		m.t.Fatal(err)
	}
	backup, err := OpenReadOnly(m.db.path)
	if err != nil {
		m.t.Fatal(err)
	}
	m.compare(backup)
	if err := backup.Close(); err != nil {
		m.t.Fatal(err)
	}
	m.open(m.newPath())
	m.replay(m.entries)
	m.check()
	if hash, _, err := m.db.Hash(context.Background()); err != nil || hash != flushed {
		m.t.Fatalf("a member that never flushed has the hash %x, %v, want %x", hash, err, flushed)
	}
}

func TestMarks_AnyInterleaving(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	files := 0
	rapid.Check(t, func(rt *rapid.T) {
		m := &markMachine{fileMachine: fileMachine{t: rt, dir: dir, files: files}, marks: make(map[MarkKey]modelMark), clockMs: epoch.UnixMilli()}
		defer func() { files = m.files }()
		m.open(m.newPath())
		defer func() { _ = m.db.Kill() }()
		m.append(&Entry{Kind: KindInit, Cluster: testCluster()})
		rt.Repeat(map[string]func(*rapid.T){
			"apply":   func(*rapid.T) { m.apply() },
			"more":    func(*rapid.T) { m.apply() },
			"pass":    func(*rapid.T) { m.advanceClock() },
			"back":    func(*rapid.T) { m.rewindClock() },
			"flush":   func(*rapid.T) { m.flush() },
			"crash":   func(*rapid.T) { m.crash() },
			"restart": func(*rapid.T) { m.restart() },
			"install": func(*rapid.T) { m.install(m.entries) },
			"":        func(*rapid.T) { m.check() },
		})
		m.compareWithReplay()
	})
}
