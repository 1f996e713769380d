package promql

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// begin is the Unix time, at midnight, at which the tests' data begins.
const begin int64 = 1_790_035_200

// testStore is a real store whose clock the test controls.
type testStore struct {
	t     testing.TB
	db    *storage.DB
	tiers window.Tiers
	now   int64
	index uint64

	pending  storage.Marked
	upstream Upstream
	coverage *coverage.Cache

	senderNodeLabel string
}

// newStore returns a store whose clock is a little more than ten minutes after begin.
func newStore(t testing.TB, tiers window.Tiers) *testStore {
	t.Helper()
	return newStoreWithOptions(t, tiers, storage.Options{FlushEvery: -1})
}

func newStoreWithOptions(t testing.TB, tiers window.Tiers, o storage.Options) *testStore {
	t.Helper()
	db, err := storage.Open(filepath.Join(t.TempDir(), "state.db"), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Kill() })
	s := &testStore{t: t, db: db, tiers: tiers, now: begin + 615}
	s.apply(&storage.Entry{Kind: storage.KindInit, Cluster: &storage.Cluster{
		ID: "test", Precision: sketch.DefaultPrecision, Tiers: tiers, Format: storage.LatestClusterFormat(),
	}})
	return s
}

func (s *testStore) apply(e *storage.Entry) {
	s.t.Helper()
	s.index++
	e.Index, e.Term, e.ClockMs = s.index, 1, s.now*1000
	outcomes, err := s.db.Apply(e)
	if err != nil || slices.ContainsFunc(outcomes, func(o storage.Outcome) bool { return o.Status != storage.Applied }) {
		s.t.Fatalf("Apply = %v, %v", outcomes, err)
	}
}

// add stores values of a series, or a liveness report if there are no values.
func (s *testStore) add(metric, node string, at int64, values ...float64) {
	s.t.Helper()
	m, err := window.ParseMetric(metric)
	if err != nil {
		s.t.Fatal(err)
	}
	start := s.tiers.Base().Floor(at)
	if len(values) == 0 {
		s.pending.Reports = append(s.pending.Reports, storage.SeriesReport{Metric: string(m), Node: node, At: start})
		return
	}
	k := sketch.New(sketch.DefaultPrecision)
	for _, v := range values {
		if err := k.Add(v); err != nil {
			s.t.Fatal(err)
		}
	}
	s.addSketch(m, node, start, k)
}

func (s *testStore) addSketch(metric window.Metric, node string, start int64, k *sketch.Sketch) {
	encoded, _ := k.MarshalBinary() // encoding a sketch never fails
	delta := storage.Delta{Metric: string(metric), Node: node, Start: start, Sketch: encoded, Count: k.Count()}
	s.pending.Deltas = append(s.pending.Deltas, delta)
}

// scrape stores a classic histogram with the edges 1 and 10, and the given counts.
func (s *testStore) scrape(metric, node string, at int64, upTo1, upTo10 uint64) {
	s.t.Helper()
	sum := 0.5*float64(upTo1) + 5*float64(upTo10)
	h := sketch.Explicit{Edges: []float64{1, 10}, Counts: []uint64{upTo1, upTo10, 0}, Sum: &sum}
	s.addExplicitOf(window.Metric(metric), node, s.tiers.Base().Floor(at), h)
}

// commitAsClient commits the pending values as a batch of dmt's own clients, not as imported points.
func (s *testStore) commitAsClient() {
	batch := storage.Batch{Producer: storage.ProducerID{1}, Seq: s.index, SeenMs: s.now * 1000, Deltas: s.pending.Deltas}
	s.apply(&storage.Entry{Kind: storage.KindBatches, Batches: []storage.Batch{batch}})
	s.pending = storage.Marked{}
}

func (s *testStore) commit() {
	if len(s.pending.Deltas)+len(s.pending.Reports) > 0 {
		s.apply(&storage.Entry{Kind: storage.KindMarked, Marked: []storage.Marked{s.pending}})
		s.pending = storage.Marked{}
	}
}

// advance moves the clock forward, which expires old buckets.
func (s *testStore) advance(seconds int64) {
	s.commit()
	s.now += seconds
	s.apply(&storage.Entry{Kind: storage.KindAcceptClock})
}

func (s *testStore) eval(expression string, at Instants) (*Result, error) {
	s.commit()
	return Evaluator{
		Source: s.db, Upstream: s.upstream, Coverage: s.coverage, Now: time.Unix(s.now, 0), Tiers: s.tiers, SenderNodeLabel: s.senderNodeLabel,
	}.Eval(context.Background(), expression, at)
}

func (s *testStore) mustEval(expression string, at Instants) *Result {
	s.t.Helper()
	r, err := s.eval(expression, at)
	if err == nil && r.Raw != nil {
		var series []prom.Series
		series, err = decodeSeries(r.Raw, at)
		r.Value = prom.Matrix(series)
	}
	if err != nil {
		s.t.Fatalf("%.200s: %v", expression, err)
	}
	return r
}

// instant returns the Instants of an instant query. Like graph, it takes seconds since begin.
func instant(t int64) Instants { return graph(t, t, 0) }

func graph(from, to, step int64) Instants {
	return Instants{From: (begin + from) * 1000, To: (begin + to) * 1000, Step: step * 1000}
}

// matrixOf converts a scalar, vector or matrix result to a matrix.
func matrixOf(r *Result) (m prom.Matrix) {
	switch value := r.Value.(type) {
	case prom.Scalar:
		m = append(m, prom.Series{Floats: []prom.FPoint{{T: value.T, F: value.V}}})
	case prom.Vector:
		for _, s := range value {
			m = append(m, prom.Series{Metric: s.Metric, Floats: []prom.FPoint{{T: s.T, F: s.F}}})
		}
	case prom.Matrix:
		m = value
	}
	return m
}

// textOf returns a result as `{a="b"} 1 2; {a="c"} 3 4`, sorted.
func textOf(r *Result) string {
	var lines []string
	for _, s := range matrixOf(r) {
		line := strings.ReplaceAll(s.Metric.String(), ", ", ",")
		for _, p := range s.Floats {
			line += fmt.Sprintf(" %.6g", p.F)
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return strings.Join(lines, "; ")
}

// want checks the result of an expression, formatted by textOf. It returns the result's notes,
// except for those about missing nodes.
func (s *testStore) want(expression string, at Instants, want string) (notes string) {
	s.t.Helper()
	r := s.mustEval(expression, at)
	if got := textOf(r); got != want {
		s.t.Errorf("%.200s = %s, want %s", expression, got, want)
	}
	return strings.Join(slices.DeleteFunc(append(r.Warnings, r.Infos...), func(n string) bool { return strings.Contains(n, "nodes are missing") }), "\n")
}

// wantNoted checks the result of an expression, and that its notes contain note. If note is empty,
// there must be no notes.
func (s *testStore) wantNoted(expression string, at Instants, want, note string) {
	s.t.Helper()
	if notes := s.want(expression, at, want); !strings.Contains(notes, note) || note == "" && notes != "" {
		s.t.Errorf("%.200s has the notes %q, want %q", expression, notes, note)
	}
}

func repeat(value float64, n int) []float64 { return slices.Repeat([]float64{value}, n) }
