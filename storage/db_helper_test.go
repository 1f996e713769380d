package storage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const testPrecision = 7

// The limits of deduplication, as DESIGN.md gives them.
const (
	producerTTL              = SeenHorizon + time.Hour
	recentRecordsPerProducer = 8
)

// eventTimeout is how long a test waits in real time for an event that must happen. It only turns a
// hang into a failure.
const eventTimeout = 2 * time.Minute

var ctx = context.Background()

// testCluster is the cluster of all tests.
func testCluster() *Cluster {
	return &Cluster{ID: "test", Precision: testPrecision, Tiers: window.ForeverTiers()}
}

// manualFlush returns options that disable background flushes, and fail the test on a fatal error.
func manualFlush(t testing.TB) Options {
	return Options{FlushEvery: -1, OnFatal: func(err error) { t.Errorf("fatal: %v", err) }}
}

// mustOpen opens a DB that is closed at the end of the test.
func mustOpen(t testing.TB, path string, o Options) *DB {
	t.Helper()
	db, err := Open(path, o)
	if err != nil {
		t.Fatalf("Open: %v", err)
	}
	t.Cleanup(func() { _ = db.Kill() })
	return db
}

// newDB returns an initialised DB at index 1 in a directory of its own.
func newDB(t testing.TB) *DB {
	t.Helper()
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t))
	mustApply(t, db, initEntry())
	return db
}

func initEntry() *Entry {
	return &Entry{Index: 1, Term: 1, ClockMs: 1000, Kind: KindInit, Cluster: testCluster()}
}

func mustApply(t testing.TB, db *DB, e *Entry) []Outcome {
	t.Helper()
	before, _ := db.Cluster()
	out, err := db.Apply(e)
	if err != nil {
		t.Fatalf("Apply(%d): %v", e.Index, err)
	}

	if e.Kind == KindFormat && e.Format > before.Format {
		if err := awaitBackgroundFlush(db, e.Index); err != nil {
			t.Fatalf("wait for the flush of entry %d: %v", e.Index, err)
		}
	}
	return out
}

// awaitBackgroundFlush waits for the end of the flush that a new cluster format starts, even with
// manualFlush. That flush reads the hooks and limits that tests set without a lock.
func awaitBackgroundFlush(db *DB, index uint64) error {
	if err := db.waitUntil(ctx, func(db *DB) bool { return db.flushedState.index >= index }); err != nil {
		return err
	}
	return db.Flush(ctx) // returns only after the other flush has ended
}

func mustFlush(t testing.TB, db *DB) {
	t.Helper()
	if err := db.Flush(ctx); err != nil {
		t.Fatalf("Flush: %v", err)
	}
}

// encode returns the sketch of some values.
func encode(values ...int64) []byte {
	s := sketch.New(testPrecision)
	for _, v := range values {
		s.AddInt(v)
	}
	b, _ := s.MarshalBinary()
	return b
}

// classicSketch returns some values as a classic histogram. Its long edges make even two rows worth a dictionary.
func classicSketch(values ...int64) *sketch.Sketch {
	h := sketch.Explicit{Edges: []float64{-1e4 / 3, 1.0 / 3, 100.0 / 3, 5000, 1e6 / 3}, Counts: make([]uint64, 6), Sum: new(0.0)}
	for _, v := range values {
		at, _ := slices.BinarySearch(h.Edges, float64(v))
		h.Counts[at]++
		*h.Sum += float64(v)
	}
	s, _ := h.Sketch(testPrecision) // the edges are valid
	return s
}

func deltaOf(metric, node string, start int64, s *sketch.Sketch) Delta {
	encoded, _ := s.MarshalBinary() // never fails
	return Delta{Metric: metric, Node: node, Start: start, Sketch: encoded, Count: s.Count()}
}

// newDelta returns a delta of some values.
func newDelta(metric, node string, start int64, values ...int64) Delta {
	return Delta{Metric: metric, Node: node, Start: start, Sketch: encode(values...), Count: uint64(len(values))}
}

// producerID returns the id of a small number.
func producerID(n int) (id ProducerID) {
	binary.BigEndian.PutUint64(id[8:], uint64(n)+1)
	return id
}

// batch returns a batch whose hash is that of its content.
func batch(producer int, seq uint64, seenMs int64, deltas ...Delta) Batch {
	h := fnv.New64a()
	for _, d := range deltas {
		fmt.Fprintf(h, "%s/%s/%d/%x;", d.Metric, d.Node, d.Start, d.Sketch)
	}
	return Batch{Producer: producerID(producer), Seq: seq, SeenMs: seenMs, Hash: h.Sum64(), Deltas: deltas, Sums: sumsOf(seq, deltas)}
}

// sumsOf returns the merges that a leader may attach to a batch. It does so for every second batch,
// and for buckets with any number of deltas.
func sumsOf(seq uint64, deltas []Delta) (sums []Sum) {
	if seq%2 == 0 {
		return nil
	}
	for i := range deltas {
		first := &deltas[i]
		if slices.ContainsFunc(sums, func(s Sum) bool { return s.Metric == first.Metric && s.Start == first.Start }) {
			continue
		}
		acc := sketch.NewAccumulator(testPrecision)
		s := Sum{Metric: first.Metric, Start: first.Start}
		for _, d := range deltas {
			if d.Metric != s.Metric || d.Start != s.Start {
				continue
			}
			if acc.MergeBinary(d.Sketch) != nil {
				return nil // the test uses an invalid sketch on purpose
			}
			s.Deltas++
		}
		s.Sketch, _ = acc.AppendBinary(nil) // never fails
		sums = append(sums, s)
	}
	return sums
}

func batches(index uint64, clockMs int64, bs ...Batch) *Entry {
	return &Entry{Index: index, Term: 1, ClockMs: clockMs, Kind: KindBatches, Batches: bs}
}

// checkedQuery returns a validated query.
func checkedQuery(t testing.TB, q window.Query) window.Query {
	t.Helper()
	checked, err := q.Check(epoch, window.TenSeconds)
	if err != nil {
		t.Fatalf("Check(%+v): %v", q, err)
	}
	return checked
}

func mustQuery(t testing.TB, db *DB, q window.Query) window.Answer {
	t.Helper()
	a, err := db.Query(ctx, checkedQuery(t, q))
	if err != nil {
		t.Fatalf("Query(%+v): %v", q, err)
	}
	return a
}

// failer is a *testing.T or a *rapid.T.
type failer interface {
	Helper()
	Fatal(...any)
}

// copyFile copies a file in its current state, as a crash would leave it.
func copyFile(t failer, from, to string) {
	t.Helper()
	in, err := os.Open(from)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	out, err := os.Create(to)
	if err != nil {
		t.Fatal(err)
	}
	info, err := in.Stat()
	if err != nil {
		t.Fatal(err)
	}
	_, err = io.Copy(out, io.NewSectionReader(in, 0, dataEnd(in, info.Size())))
	if err := errors.Join(err, out.Truncate(info.Size()), out.Close()); err != nil {
		t.Fatal(err)
	}
}

// dataEnd returns the offset of the hole at the end of f, or size if it finds none. bbolt
// grows a file by 16 MiB at a time, so a small database is mostly such a hole.
func dataEnd(f *os.File, size int64) int64 {
	if runtime.GOOS != "linux" {
		return size
	}
	const seekData, seekHole = 3, 4 // see lseek(2)
	for end := int64(0); ; {
		start, err := f.Seek(end, seekData)
		if errors.Is(err, syscall.ENXIO) {
			return end
		}
		if err == nil {
			end, err = f.Seek(start, seekHole)
		}
		if err != nil {
			return size
		}
	}
}

// hashOf returns the hash of the logical content.
func hashOf(t testing.TB, db *DB) [32]byte {
	t.Helper()
	h, _, err := db.Hash(ctx)
	if err != nil {
		t.Fatalf("Hash: %v", err)
	}
	return h
}

// writeSnapshot copies the state file to w.
func writeSnapshot(db *DB, w io.Writer) (int64, error) {
	r, _, _, err := db.OpenStream(ctx)
	if err != nil {
		return 0, err
	}
	n, err := io.CopyBuffer(w, r, make([]byte, 1<<20))
	return n, errors.Join(err, r.Close())
}

// visibleMetrics is like VisibleNames, but decides for each label set.
func visibleMetrics(ctx context.Context, match func(window.Metric) bool) context.Context {
	return context.WithValue(ctx, metricVisibilityContextKey{}, metricVisibility{isVisible: match})
}

func (db *DB) hasArchive() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.catalogue.archiveVersion > 0
}
