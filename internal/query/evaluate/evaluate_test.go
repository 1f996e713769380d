package evaluate

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/bits"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const precision = sketch.DefaultPrecision

// testRow is one second of one node.
type testRow struct {
	at     int64
	node   int
	values *sketch.Sketch
}

func sketchOf(values ...int64) *sketch.Sketch {
	s := sketch.New(precision)
	for _, v := range values {
		s.AddInt(v)
	}
	return s
}

func rowOf(s *sketch.Sketch) Row {
	acc := sketch.NewAccumulator(precision)
	acc.Merge(s)
	return Row{Sketch: acc.AppendCompact(nil)}
}

type testSource struct{ aborted error }

func (s testSource) Aborted() error { return s.aborted }
func (testSource) RowError(r Row, cause error) error {
	return fmt.Errorf("row %s: %w", r.Metric, cause)
}

// sliceScan is a Scan of rows in memory, sorted by time.
type sliceScan struct {
	rows []testRow
	seen map[uint32]uint64
}

func (s *sliceScan) NextStart() (int64, bool) {
	if len(s.rows) == 0 {
		return 0, false
	}
	return s.rows[0].at, true
}

func (s *sliceScan) ReadUntil(end int64, yield func(int, Row) error) error {
	for s.seen = map[uint32]uint64{}; len(s.rows) > 0 && s.rows[0].at < end; s.rows = s.rows[1:] {
		r := s.rows[0]
		number := uint32(r.node * r.node * r.node * r.node * 40) // several words and pages of the node counter
		s.seen[number/64] |= 1 << (number % 64)
		if err := yield(r.node, rowOf(r.values)); err != nil {
			return err
		}
	}
	return nil
}

func (s *sliceScan) Nodes() (n int, _ iter.Seq2[uint32, uint64]) {
	for _, word := range s.seen {
		n += bits.OnesCount64(word)
	}
	return n, maps.All(s.seen)
}

func rowsIn(rows []testRow, spans ...window.Span) []testRow {
	return slices.DeleteFunc(slices.Clone(rows), func(r testRow) bool {
		return !slices.ContainsFunc(spans, func(s window.Span) bool { return s.Contains(r.at) })
	})
}

var testNodes = []string{"d", "a", "e", "c", "b"}

func drawRows(t *rapid.T) []testRow {
	rows := rapid.SliceOfN(rapid.Custom(func(t *rapid.T) testRow {
		values := rapid.SliceOfN(rapid.Int64Range(-1000, 100_000), 1, 5).Draw(t, "values")
		return testRow{rapid.Int64Range(0, 29).Draw(t, "at"), rapid.IntRange(0, len(testNodes)-1).Draw(t, "node"), sketchOf(values...)}
	}), 0, 80).Draw(t, "rows")
	slices.SortStableFunc(rows, func(a, b testRow) int { return cmp.Compare(a.at, b.at) })
	return rows
}

var anyBatching = rapid.SampledFrom([]Batching{{}, {1, 1, 1}, {7, 5, 40}, {100, 100, 1}})

// mergeByNode merges rows in the simplest way.
func mergeByNode(rows []testRow) (ids []string, sketches []*sketch.Sketch) {
	for node, id := range testNodes {
		acc := sketch.NewAccumulator(precision)
		for _, r := range rows {
			if r.node == node {
				acc.Merge(r.values)
			}
		}
		if acc.Count() > 0 {
			ids, sketches = append(ids, id), append(sketches, acc.Sketch())
		}
	}
	return ids, sketches
}

// expectedResults evaluates each window on its own.
func expectedResults(o Options, rows []testRow, windows []window.Span) (results []window.Result) {
	describe := func(node string, w window.Span, sketches ...*sketch.Sketch) {
		acc := sketch.NewAccumulator(precision)
		for _, s := range sketches {
			acc.Merge(s)
		}
		r := window.Result{Node: node, Span: w, Nodes: len(sketches), Count: acc.Count()}
		if !o.CountsOnly {
			o.Query.Describe(&r, acc)
		}
		results = append(results, r)
	}
	for _, w := range windows {
		switch ids, sketches := mergeByNode(rowsIn(rows, w)); {
		case len(ids) == 0:
		case o.Query.Weighs():
			r := window.Result{Node: window.AllNodes, Span: w}
			o.Query.Weigh(&r, precision, ids, sketches)
			results = append(results, r)
		case o.Query.ByNode:
			for i, id := range ids {
				describe(id, w, sketches[i])
			}
		default:
			describe(window.AllNodes, w, sketches...)
		}
	}
	slices.SortStableFunc(results, func(a, b window.Result) int { return strings.Compare(a.Node, b.Node) })
	return results
}

func TestEvaluation_EqualsEachWindowAlone(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		o := rapid.SampledFrom([]Options{
			{}, {CountsOnly: true}, {Query: window.Query{ByNode: true}}, {Query: window.Query{Vote: window.PerNode}},
		}).Draw(t, "options")
		o.Precision, o.Batching, o.Query.Quantiles = precision, anyBatching.Draw(t, "batching"), []float64{0, 0.5, 0.99}
		o.PartSize = rapid.SampledFrom([]int{0, 1, 5}).Draw(t, "results per part")

		var windows []window.Span
		var passes []Pass
		if step := rapid.SampledFrom([]int64{0, 0, 0, 1, 10}).Draw(t, "step"); step > 0 {
			for from := int64(0); from < 30; from += step {
				windows = append(windows, window.Span{From: from, To: from + step})
			}
			o.Query.Step = time.Duration(step) * time.Second
			passes = []Pass{StepPass(o.Query, window.Span{To: 30}, func(int64) bool { return false })}
		} else {
			w := window.Span{}
			for range rapid.IntRange(1, 20).Draw(t, "windows") { // mostly ascending, with gaps and overlaps
				w.From += rapid.Int64Range(-1, 4).Draw(t, "from")
				w.To = max(w.From+1, w.To+rapid.Int64Range(-1, 6).Draw(t, "to"))
				windows = slices.Compact(append(windows, w))
			}
			passes = WindowPasses(o.Query, windows, rapid.SampledFrom([]int{100, 4, 1}).Draw(t, "subwindows"))
		}

		e := New(testSource{}, o)
		defer e.Close()
		var want []window.Result
		for range 2 { // groups share the buffers
			rows, evaluation := drawRows(t), e.Start(nil, testNodes)
			for _, p := range passes {
				if err := p.Run(&sliceScan{rows: rowsIn(rows, p.Spans()...)}, evaluation); err != nil {
					t.Fatalf("Run: %v", err)
				}
			}
			if err := evaluation.Finish(nil); err != nil {
				t.Fatalf("Finish: %v", err)
			}
			want = append(want, expectedResults(o, rows, windows)...)
		}

		got := slices.Concat(e.Complete(window.Answer{}).All()...)
		if len(got)+len(want) > 0 && !reflect.DeepEqual(got, want) {
			t.Fatalf("Results of %v = %+v, want %+v", windows, got, want)
		}
	})
}

func TestOutliers_RankTheNodesOfAllScans(t *testing.T) {
	e := New(testSource{}, Options{Precision: precision})
	o := e.NewOutliers()
	o.SetNodes([]string{"a", "idle", "b"})
	err := errors.Join(o.Add(0, rowOf(sketchOf(1))), o.Add(2, rowOf(sketchOf(1))), o.Add(0, rowOf(sketchOf(1))), o.End(firstSecond))
	o.SetNodes([]string{"slow"})
	err = errors.Join(err, o.Add(0, rowOf(sketchOf(9, 9, 9, 9))), o.End(firstSecond))
	e.Close()
	ranking, rankErr := o.Rank(window.OutliersQuery{Top: 1}, window.Answer{}, nil)
	got := ranking.WithList()
	if err != nil || rankErr != nil || got.Nodes != 3 || got.Count != 7 || len(got.List) != 1 || got.List[0].Node != "slow" {
		t.Errorf("Rank = %+v, %v, %v; want slow first among 3 nodes with 7 values", got, err, rankErr)
	}
}

var firstSecond = Boundary{Window: window.Span{To: 1}, Nodes: 1}

func TestEvaluation_ReportsErrorsOfItsSource(t *testing.T) {
	f := func(source Source, row Row, want string) {
		t.Helper()
		for _, q := range []window.Query{{}, {ByNode: true}, {Vote: window.PerNode}} {
			e := New(source, Options{Query: q, Precision: precision})
			evaluation := e.Start(nil, testNodes)
			var err error
			for range abortCheckInterval {
				err = cmp.Or(err, evaluation.Add(1, row))
			}
			if err = cmp.Or(err, evaluation.End(firstSecond), evaluation.Finish(nil)); err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("evaluation of %+v = %v, want %q", q, err, want)
			}
			e.Close()
		}
	}
	f(testSource{}, Row{Sketch: []byte{0xff}, Metric: "lat"}, "row lat: ")
	f(testSource{errors.New("stopped")}, rowOf(sketchOf(1)), "stopped")
}

func TestNodeSketches_AreBounded(t *testing.T) {
	s := sketchOf(1, 100, 10_000)
	encoded, _ := s.AppendBinary(nil) // never fails
	e := New(testSource{}, Options{Query: window.Query{Vote: window.PerNode}, Precision: precision})
	defer e.Close()
	for excess := range 2 {
		v, o := e.StartVotes(nil), e.NewOutliers()
		for _, n := range []*nodeSketches{&v.nodeSketches, &o.nodeSketches} {
			n.SetNodes(testNodes)
			n.decodedBytes.Store(n.maxDecodedBytes)
			n.encodedBytes.Store(int64(maxNodeSketchBytes - len(encoded) + excess))
		}
		for _, sink := range []Sink{v, o} {
			err := cmp.Or(sink.Add(0, rowOf(s)), sink.End(firstSecond))
			if in, ok := errors.AsType[*window.InputError](err); excess == 0 && err != nil || excess > 0 && (!ok || in.Field != "nodes") {
				t.Errorf("%T, %d above its limit: %v", sink, excess, err)
			}
		}
	}
}

// A result depends neither on the batches of nodes, nor on how many of their sketches are encoded.
func TestVotes_EncodedBatchesEqualDecodedSketches(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for i := range 200 {
		q := window.Query{Vote: window.PerNode, Quantiles: []float64{0, 0.25, 0.5, 0.99}}
		if i%2 == 0 {
			q.Vote, q.MaxShare = window.PerValue, sketch.Whole/sketch.Billionths(1+random.IntN(10))
		}
		e := New(testSource{}, Options{Query: q, Precision: precision})
		v := e.StartVotes(nil)
		v.maxDecodedBytes = random.Int64N(1000)

		var ids []string
		var parts []*sketch.Sketch
		for node := range 1 + random.IntN(12) {
			s := sketch.New(precision)
			for range 1 + random.IntN(6) {
				s.AddInt(random.Int64N(500) - 50)
			}
			if random.IntN(4) < i%5 { // from no histograms to only those
				edges := []float64{1, float64(10 + 100*random.IntN(3))}
				s, _ = sketch.Explicit{Edges: edges, Counts: []uint64{1, random.Uint64N(5), 0}}.Sketch(precision) // the edges ascend
			}
			ids, parts = append(ids, fmt.Sprint(node)), append(parts, s)

			v.SetNodes(ids[node:])
			if err := cmp.Or(v.Add(0, rowOf(s)), v.End(firstSecond)); err != nil {
				t.Fatal(err)
			}
		}

		want := window.Result{Node: window.AllNodes, Span: firstSecond.Window}
		q.Weigh(&want, precision, ids, parts)
		if err := v.Finish(nil); err != nil || !reflect.DeepEqual(e.Results, []window.Result{want}) {
			t.Fatalf("votes of %+v = %+v, %v, want %+v", q, e.Results, err, want)
		}
		e.Close()
	}
}

func TestEvaluator_LimitsResultsWithoutEstimates(t *testing.T) {
	e := New(nil, Options{Precision: sketch.DefaultPrecision, CountsOnly: true})
	defer e.Close()
	if err := e.checkRoomFor(MaxEstimates+1, "step"); err == nil {
		t.Errorf("checkRoomFor(%d) = nil, want an error", MaxEstimates+1)
	}
}
