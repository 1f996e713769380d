package storage

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var neverSubtract = subtractionPolicy{minKeptRows: math.MaxInt}

type subtractionCounts = [subtractionOutcomeCount]int

// scanResult is everything about a query that subtracting must leave unchanged.
type scanResult struct {
	queryOutcome
	partials []evaluate.Partial
	series   []string // as text, because numbers may be NaN
}

// runWithPolicy runs a request. With exportsSketches, the result has the bytes of the merged sketches.
func runWithPolicy(ctx context.Context, db *DB, req queryRequest, exportsSketches bool, policy subtractionPolicy) (s scanResult, counts subtractionCounts, _ error) {
	if req.numbers != nil {
		req.numbers.OnSeries = func(series evaluate.Series) error {
			s.series = append(s.series, fmt.Sprint(series))
			return nil
		}
	}

	parts, err := db.runQuery(ctx, req, func(r *queryRun) error {
		r.subtraction = policy
		defer func() { s.rowsRead, counts = r.scanner.rowsRead, r.scanner.subtractionOutcomes }()

		switch {
		case req.numbers != nil:
			return r.evaluateNumbers(new(WindowsQuery), db.queryBatching)
		case exportsSketches:
			r.evaluator.ExportPartials(sketch.MaxPrecision, func(list []evaluate.Partial) error {
				s.partials = append(s.partials, list...)
				return nil
			})
			return r.evaluate(math.MaxInt, r.evaluator.FlushPartials)
		}
		return r.evaluateAll()
	})

	slices.SortFunc(s.partials, evaluate.ComparePartials(req.query))
	s.answer, s.err = parts.Answer, fmt.Sprint(err)
	return s, counts, err
}

// sameWithSubtraction compares a policy with the plain scan, and returns the number of buckets with each outcome.
func sameWithSubtraction(t *testing.T, db *DB, req queryRequest, policy subtractionPolicy) (counts subtractionCounts, err error) {
	t.Helper()
	for _, exportsSketches := range []bool{false, true} {
		var got scanResult
		got, counts, err = runWithPolicy(ctx, db, req, exportsSketches, policy)
		want, plain, _ := runWithPolicy(ctx, db, req, exportsSketches, neverSubtract)
		if !reflect.DeepEqual(got, want) || plain[bucketSubtracted] > 0 {
			t.Fatalf("query %+v with %+v and outcomes %v\n got %+v\nwant %+v", req.query, policy, counts, got, want)
		}
	}
	return counts, err
}

// randomFleet writes a random history of some nodes.
type randomFleet struct {
	*rand.Rand
	t         *testing.T
	db        *DB
	precision int
	nodes     int

	index, seq uint64
	now        int64
}

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func (f *randomFleet) apply(e *Entry) {
	f.index++
	e.Index, e.Term, e.ClockMs = f.index, 1, f.now*1000
	mustApply(f.t, f.db, e)
}

func (f *randomFleet) drawNode() string { return fmt.Sprint("n", f.IntN(f.nodes)) }

func (f *randomFleet) drawSpan(width window.Width) window.Span {
	age := oneOf[int64](f.Rand, 100, 1000, 10_000, 50_000)
	from := f.now - f.Int64N(age)
	return window.Span{From: from, To: from + 1 + f.Int64N(2*age)}.Outward(width)
}

// drawPlainSketch returns integers or floats of any sign, at the cluster's precision.
func (f *randomFleet) drawPlainSketch(hasFloats bool) *sketch.Sketch {
	s, factor := sketch.New(f.precision), oneOf(f.Rand, 1, 1000, 1000, 1000, -1000, 1e12)
	for range oneOf(f.Rand, 1, 2, 10, 100) {
		v := factor * math.Exp(f.NormFloat64())
		if !hasFloats {
			v = math.Floor(v)
		}
		if err := s.AddN(v, oneOf[uint64](f.Rand, 1, 1, 1, 5000)); err != nil {
			f.t.Fatal(err)
		}
	}
	return s
}

// drawUnusualSketch returns a sketch that may change the scale, layers or flags of a fleet row.
func (f *randomFleet) drawUnusualSketch() *sketch.Sketch {
	s := sketch.New(f.precision)
	var err error
	switch f.IntN(6) {
	case 0: // it fits alone, but coarsens a merge
		for i := range sketch.MaxBins - 5 {
			err = errors.Join(err, s.Add(math.Exp2(-float64(i)/20)))
		}
	case 1: // from a client with a lower precision
		s = f.drawPlainSketch(false)
		s.Coarsen(sketch.MinPrecision)
		s.Refine(f.precision)
	case 2, 3: // its extremes are only bounds
		h := sketch.Exponential{Scale: oneOf(f.Rand, 3, 8), Positive: []sketch.ExponentialBin{{Index: f.Int32N(200), Count: 3}}}
		if s, err = h.Sketch(f.precision); err == nil && f.IntN(2) == 0 {
			s, err = s.Flatten()
		}
	case 4:
		s, err = (&sketch.Explicit{Edges: []float64{1, 500}, Counts: []uint64{1, 2, 3}}).Sketch(f.precision)
	default:
		s = f.drawPlainSketch(true)
	}
	if err != nil {
		f.t.Fatal(err)
	}
	return s
}

// ingest sends a current or late bucket of most nodes, or a backlog that they have merged into a wide bucket.
func (f *randomFleet) ingest() {
	width := oneOf[window.Width](f.Rand, 10, 10, 10, 10, 600)
	start := width.Floor(f.now - f.Int64N(oneOf[int64](f.Rand, 20, 20, 500, 20_000)))
	if width > 10 {
		f.apply(&Entry{Kind: KindCoarse, Coarse: []Coarse{{Name: "m", Width: width, Span: window.Span{From: start, To: start + int64(width)}}}})
	}

	metric, hasFloats := oneOf(f.Rand, `m{a="1"}`, `m{a="1"}`, `m{a="2"}`), f.IntN(5) == 0
	deltas := []Delta{deltaOf(metric, f.drawNode(), start, f.drawPlainSketch(false))}
	for n, percent := 0, oneOf(f.Rand, 10, 90, 100); n < f.nodes; n++ {
		if f.IntN(100) < percent {
			deltas = append(deltas, deltaOf(metric, fmt.Sprint("n", n), start, f.drawPlainSketch(hasFloats)))
		}
	}
	if f.IntN(4) == 0 {
		deltas = append(deltas, deltaOf(metric, oneOf(f.Rand, "n0", f.drawNode()), start, f.drawUnusualSketch()))
	}

	f.seq++
	b := Batch{Producer: producerID(1), Seq: f.seq, SeenMs: f.now * 1000, Hash: f.seq, Deltas: deltas}
	f.apply(&Entry{Kind: KindBatches, Batches: []Batch{b}})
}

// remove applies a delete, quarantine or release. The next query finishes it.
func (f *randomFleet) remove() {
	d := Deletion{Metric: `m{a="1"}`, Nodes: []string{oneOf(f.Rand, "n0", "n1*", f.drawNode())}, Span: allTime}
	if f.IntN(3) > 0 {
		d.Span = f.drawSpan(oneOf[window.Width](f.Rand, 10, 600, 3600))
	}

	if f.IntN(3) == 0 {
		f.apply(&Entry{Kind: KindDelete, Deletion: &d})
	} else {
		f.apply(&Entry{Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: d, Release: f.IntN(2) == 0}})
	}
}

func (f *randomFleet) drawRequest() queryRequest {
	q := window.Query{
		Metric: "m{*}", Quantiles: []float64{0, 0.01, 0.5, 0.99, 1}, GroupBy: oneOf(f.Rand, nil, []string{"a"}),
		Exclude: oneOf(f.Rand, []string{"n0"}, []string{"n0", f.drawNode()}, []string{"n1*"}, []string{"n*[0-5]"}, []string{"nobody"}),
		Stats:   []window.Stat{{Kind: window.Sum}, {Kind: window.Mean}}, Counts: []window.Range{window.AtMost(sketch.Int(1000).Real())},
		Quarantined: f.IntN(8) == 0,
	}
	if f.IntN(3) > 0 {
		q.Span = f.drawSpan(10)
	}

	switch f.IntN(10) {
	case 0:
		q.ByNode = true
	case 1:
		q.Vote, q.Stats, q.Counts = window.PerNode, nil, nil
	case 2, 3:
		q.Step = oneOf(f.Rand, time.Minute, time.Hour)
	case 4:
		q.Step, q.Range = 10*time.Minute, time.Hour
	case 5, 6: // as PromQL asks
		q.Quarantined = false
		req, err := WindowsQuery{Name: "m", Query: q, Windows: []window.Span{f.drawSpan(10), f.drawSpan(10)}}.request(f.db.Cluster())
		if err != nil {
			f.t.Fatal(err)
		}
		req.numbers = &evaluate.Numbers{Bound: oneOf(f.Rand, evaluate.Estimate, evaluate.Lower, evaluate.Upper), Extremes: true}
		return req
	}
	return queryRequest{query: checkedQuery(f.t, q)}
}

// compareBothWays writes and queries one history, and adds the outcomes of its buckets to sum.
func compareBothWays(t *testing.T, r *rand.Rand, sum *subtractionCounts) {
	f := &randomFleet{Rand: r, t: t, precision: 5 + r.IntN(4), nodes: oneOf(r, 3, 12, 40), now: epoch.Unix()}
	f.db = mustOpen(t, filepath.Join(testenv.MemoryDir(t), "state.db"), manualFlush(t))
	cluster := Cluster{ID: "test", Precision: f.precision, Tiers: oneOf(r, tierSets...), Format: oneOf(r, ClusterFormat3, latestClusterFormat)}
	f.apply(&Entry{Kind: KindInit, Cluster: &cluster})

	for range 25 {
		f.ingest()
		for range oneOf(r, 1, 1, 1, 5) {
			f.now += oneOf[int64](r, 10, 10, 100, 3000)
			f.apply(&Entry{Kind: KindTick})
		}
		if r.IntN(5) == 0 {
			f.remove()
		}
		if r.IntN(2) == 0 {
			f.db.maintenanceRowsPerTx = oneOf(r, 3, defaultRowsPerTx) // few rows leave rollups unfinished
			mustFlush(t, f.db)
		}

		// The first query finishes any removal, so that both ways read the same file.
		req := f.drawRequest()
		if _, err := f.db.Query(ctx, checkedQuery(t, window.Query{Metric: "m{*}"})); err != nil && !errors.Is(err, window.ErrUnknownMetric) {
			t.Fatal(err)
		}

		policy := oneOf(r, subtractionPolicy{}, subtractionPolicy{}, subtractionPolicy{minKeptRows: 3, minRatio: 2}, defaultSubtractionPolicy)
		counts, err := sameWithSubtraction(t, f.db, req, policy)
		if err != nil && !errors.Is(err, window.ErrUnknownMetric) || counts[rowsUnusable] > 0 {
			t.Fatalf("query %+v: %v, and %d fleet rows contradict their node rows; want none", req.query, err, counts[rowsUnusable])
		}
		for outcome, n := range counts {
			sum[outcome] += n
		}
	}
}

func TestSubtraction_NeverChangesResults(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))

	// Only damage makes rows unusable; TestSubtraction_FallsBackOnDamage reaches that outcome.
	var sum subtractionCounts
	for round := 0; round < testenv.Rounds(12, 500) || slices.Contains(sum[:rowsUnusable], 0); round++ {
		if round == 600 {
			t.Fatalf("buckets by outcome: %v, want some of each", sum)
		}
		if !t.Run(fmt.Sprint(round), func(t *testing.T) { compareBothWays(t, r, &sum) }) {
			return
		}
	}
	t.Logf("buckets by outcome: %v", sum)
}

// subtractionDB returns a flushed DB in which the nodes n0, n1 and so on have a sketch in each of some buckets.
func subtractionDB(t testing.TB, nodes, buckets int, sketchOf func(node int) *sketch.Sketch) *DB {
	db := newDB(t)
	var deltas []Delta
	for node := range nodes {
		d := deltaOf("m", fmt.Sprint("n", node), 0, sketchOf(node))
		for bucket := range buckets {
			d.Start = int64(bucket) * 10
			deltas = append(deltas, d)
		}
	}
	mustApply(t, db, batches(2, 1000, batch(1, 2, 1000, deltas...)))
	mustFlush(t, db)
	return db
}

// firstIntegers returns a sketch of the integers from 1 to n.
func firstIntegers(n int) *sketch.Sketch {
	s := sketch.New(testPrecision)
	for v := range n {
		s.AddInt(int64(v + 1))
	}
	return s
}

func tenValues(int) *sketch.Sketch { return firstIntegers(10) }

func requestWithout(t testing.TB, nodes ...string) queryRequest {
	return queryRequest{query: checkedQuery(t, window.Query{Metric: "m", Exclude: nodes})}
}

func TestSubtraction_DefaultPolicy(t *testing.T) {
	withFirst := func(first *sketch.Sketch) func(int) *sketch.Sketch {
		return func(node int) *sketch.Sketch {
			if node == 0 {
				return first
			}
			return tenValues(node)
		}
	}
	coarse := firstIntegers(10)
	coarse.Coarsen(sketch.MinPrecision)
	coarse.Refine(testPrecision)
	largeFirstTen := func(node int) *sketch.Sketch { return firstIntegers(oneIf(node < 10)*150 + 1) }

	for _, c := range []struct {
		name     string
		nodes    int
		sketchOf func(int) *sketch.Sketch
		exclude  string
		want     subtractionOutcome
	}{
		{"one of many", 100, tenValues, "n0", bucketSubtracted},
		{"a twentieth", 200, tenValues, "n?", bucketSubtracted},
		{"an absent node", 100, tenValues, "other", bucketSubtracted},
		{"a small fleet", 20, tenValues, "n0", tooFewKeptRows},
		{"a fifth", 100, tenValues, "n*[01]", tooManyExcludedRows},
		{"nearly all, which the size of the node set shows first", 1000, withFirst(coarse), "n???", tooManyExcludedRows},
		{"a large fleet row", 40, func(node int) *sketch.Sketch { return firstIntegers(oneIf(node == 1)*5000 + 1) }, "n0", tooFewKeptBytes},
		{"large excluded rows", 300, largeFirstTen, "n?", tooFewKeptBytes},
		{"an excluded histogram", 100, withFirst(classicSketch(1)), "n0", fleetRowLayered},
		{"an excluded coarse sketch", 100, withFirst(coarse), "n0", fleetRowCoarsened},
	} {
		db := subtractionDB(t, c.nodes, 1, c.sketchOf)
		counts, err := sameWithSubtraction(t, db, requestWithout(t, c.exclude), db.subtractionPolicy)
		if err != nil || counts[c.want] != 1 {
			t.Errorf("%s: buckets by outcome: %v (%v), want outcome %d", c.name, counts, err, c.want)
		}
	}
}

func oneIf(b bool) int {
	if b {
		return 1
	}
	return 0
}

func TestSubtraction_ServesOnlyQueriesThatMergeBins(t *testing.T) {
	db := subtractionDB(t, 100, 1, tenValues)
	numbers, err := WindowsQuery{
		Name: "m", Node: func(id string) bool { return id != "n0" }, Windows: []window.Span{{To: 10}},
		Query: window.Query{Quantiles: []float64{0.5}},
	}.request(db.Cluster())
	if err != nil {
		t.Fatal(err)
	}
	numbers.numbers = new(evaluate.Numbers)

	byNode, vote, counts := requestWithout(t, "n0"), requestWithout(t, "n0"), requestWithout(t, "n0")
	byNode.query.ByNode = true
	vote.query.Vote = window.PerNode
	counts.countsOnly = true

	for i, req := range []queryRequest{numbers, byNode, vote, counts} {
		if got, err := sameWithSubtraction(t, db, req, subtractionPolicy{}); err != nil || got[bucketSubtracted] != oneIf(i == 0) {
			t.Errorf("request %d: buckets by outcome: %v (%v), want %d subtracted", i, got, err, oneIf(i == 0))
		}
	}
}

func TestSubtraction_FallsBackOnDamage(t *testing.T) {
	const excluded, kept = 0, 50
	outdated, err := sketch.AppendCompact(nil, encode(1, 2, 3))
	if err != nil {
		t.Fatal(err)
	}

	for _, node := range []uint32{excluded, kept, fleetRowNodeNumber} {
		for name, row := range map[string][]byte{"outdated": outdated, "malformed": {0x41, 0xff, 0xff}, "missing": nil} {
			if node == fleetRowNodeNumber && row == nil {
				continue // neither way finds the bucket
			}
			db := subtractionDB(t, 100, 1, tenValues)
			if err := db.Close(); err != nil {
				t.Fatal(err)
			}
			editRow(t, db.path, rows.Key{Node: node}, row)
			db = mustOpen(t, db.path, manualFlush(t))

			counts, err := sameWithSubtraction(t, db, requestWithout(t, "n0"), db.subtractionPolicy)
			mustFail := node == kept && name != "outdated"
			if counts[rowsUnusable] != 1 || errors.As(err, new(*DamagedError)) != mustFail {
				t.Errorf("%s row of node %d: buckets by outcome: %v (%v), want it unusable, and failure %v", name, node, counts, err, mustFail)
			}
		}
	}
}

func TestSubtraction_ObservesTheLimitsOfAQuery(t *testing.T) {
	db := subtractionDB(t, 3*contextCheckInterval, 2, tenValues)
	req := requestWithout(t, "n0")
	req.query.Span = window.Span{To: 20}

	peakBytes := func(policy subtractionPolicy) (int64, scanResult) {
		ctx, account := querymem.New(querymem.Limits{}, nil).Open(ctx)
		result, _, err := runWithPolicy(ctx, db, req, false, policy)
		if err != nil {
			t.Fatal(err)
		}
		return account.PeakBytes(), result
	}
	got, result := peakBytes(db.subtractionPolicy)
	if plain, _ := peakBytes(neverSubtract); got > plain {
		t.Errorf("the query declares %d bytes, want at most the %d of the plain scan", got, plain)
	}

	// A limit within the second bucket must stop its subtraction.
	for _, c := range []struct{ maxRows, subtracted int }{{result.rowsRead, 2}, {result.rowsRead - 1, 1}} {
		db.queryLimits.maxRows = c.maxRows
		counts, err := sameWithSubtraction(t, db, req, db.subtractionPolicy)
		if counts[bucketSubtracted] != c.subtracted || (err == nil) != (c.maxRows == result.rowsRead) {
			t.Errorf("with a limit of %d of %d rows: buckets by outcome: %v (%v), want %d subtracted", c.maxRows, result.rowsRead, counts, err, c.subtracted)
		}
	}
}

// BenchmarkSubtraction compares the default policy with the plain scan, also where it can gain nothing.
func BenchmarkSubtraction(b *testing.B) {
	for _, nodes := range []int{40, 200, 2000} {
		for _, values := range []int{1, 30, 3000} {
			r := rand.New(rand.NewPCG(1, 0))
			db := subtractionDB(b, nodes, 30, func(int) *sketch.Sketch {
				s := sketch.New(testPrecision)
				for range values {
					s.AddInt(int64(1000 * math.Exp(r.NormFloat64())))
				}
				return s
			})

			for name, exclude := range map[string]string{"one": "n0", "tenth": "n*0", "half": "n*[0-4]"} {
				req := requestWithout(b, exclude)
				req.query.Step = 10 * time.Second
				b.Run(fmt.Sprintf("nodes=%d/values=%d/%s", nodes, values, name), func(b *testing.B) {
					var spent [2]time.Duration
					for b.Loop() {
						for i, policy := range []subtractionPolicy{defaultSubtractionPolicy, neverSubtract} {
							began := testenv.CPUTime()
							if _, _, err := runWithPolicy(ctx, db, req, false, policy); err != nil {
								b.Fatal(err)
							}
							spent[i] += testenv.CPUTime() - began
						}
					}
					b.ReportMetric(float64(spent[0])/float64(spent[1]), "of-plain-cpu")
				})
			}
			_ = db.Kill()
		}
	}
}
