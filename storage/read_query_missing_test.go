package storage

import (
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// completeness computes the expected completeness of q from all deltas. The model has fewer than
// maxSampledMissingNodes nodes, so no sampling occurs.
func (m *tierModel) completeness(q window.Query, covered window.Span, match window.NodeMatcher) *window.Completeness {
	length := covered.To - covered.From
	if q.Span.IsAll() || q.ByNode || q.MaxShare != 0 || len(q.GroupBy) > 0 || q.Step != 0 || covered.Empty() || covered.From-length < window.MinTime {
		return nil
	}
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		panic(err)
	}
	about := func(f modelDelta) bool { return selects(sel, q, f.metric) && match.Match(f.node) }
	fleet := match.All() && !q.Weighs()
	before := window.Span{From: covered.From - length, To: covered.From}
	seen, counted := m.outward(before, m.cutoffs(fleet), m.finestOf(q, fleet)), m.tiers.Kept(before, m.kept.nodeRows)
	if seen.Empty() {
		return nil
	}
	held := sketch.New(testPrecision)
	reported, expected, last := map[string]bool{}, map[string]bool{}, map[string]int64{}
	for _, f := range m.facts {
		if !about(f) {
			continue
		}
		if covered.Contains(f.start) {
			reported[f.node] = true
			held.Merge(f.sketch())
		}
		if seen.Contains(f.start) {
			expected[f.node] = true
		}
		if at, ok := last[f.node]; !ok || f.start > at {
			last[f.node] = f.start
		}
	}
	c := &window.Completeness{Before: seen, Reported: len(reported), Expected: len(expected)}
	missing := map[string]bool{}
	for node := range expected {
		if !reported[node] && (q.Quarantined || m.isSilent(sel, node, seen, covered)) {
			missing[node] = true
			c.MissingNodes = append(c.MissingNodes, window.MissingNode{Node: node, LastSeen: last[node] + 10})
		}
	}
	c.Missing = len(missing)
	slices.SortFunc(c.MissingNodes, func(a, b window.MissingNode) int { return strings.Compare(a.Node, b.Node) })
	c.MissingNodes = c.MissingNodes[:min(len(c.MissingNodes), 100)]
	if q.Vote == window.PerNode && c.Reported > 0 {
		c.BoundVotes(mixtureOf(q, m.facts, covered, about))
	}
	if c.Unknown = len(missing) > 0 && counted.Empty(); c.Unknown {
		return c
	}
	k := new(big.Rat)
	for _, f := range m.facts {
		if about(f) && missing[f.node] && counted.Contains(f.start) {
			k.Add(k, big.NewRat(int64(len(f.values))*length, counted.To-counted.From))
		}
	}
	up := new(big.Int).Add(k.Num(), new(big.Int).Sub(k.Denom(), big.NewInt(1)))
	c.Estimated = up.Quo(up, k.Denom()).Uint64()
	if n := held.Count(); c.Estimated < n && q.Vote == window.PerValue {
		c.Bounded = true
		c.Lower, c.Upper = held.AtHalf(n-1-c.Estimated).Lower, held.AtHalf(n-1+c.Estimated).Upper
	}
	return c
}

// sameLastSeen accepts a last-seen time that is known only to a bucket of the finest remaining
// tier, as it is after a delete.
func (m *tierMachine) sameLastSeen(q window.Query, got, want *window.Completeness) {
	if got == nil || want == nil || len(got.MissingNodes) != len(want.MissingNodes) {
		return
	}
	// The model knows no successors, which read_query_replaced_test.go covers. A crowd is rarely taken for one.
	got.Replaced, got.NotReplaced = want.Replaced, want.NotReplaced

	finest, oldest := m.finestOf(q, true), m.kept.fleetRows[len(m.tiers)-1]
	for i := range want.MissingNodes {
		g, w := got.MissingNodes[i].LastSeen-10, want.MissingNodes[i].LastSeen-10
		width := m.tiers[finest(w)].Width
		if width.Floor(g) == width.Floor(w) || g < oldest && w < oldest {
			got.MissingNodes[i].LastSeen = want.MissingNodes[i].LastSeen
		}
	}
}

// spanOf returns the span between two Unix times.
func spanOf(from, to int64) window.Span {
	return window.Between(time.Unix(from, 0), time.Unix(to, 0))
}

// completenessOf queries all nodes of m over a span, and returns the completeness.
func completenessOf(t testing.TB, db *DB, q window.Query) window.Completeness {
	t.Helper()
	a := mustQuery(t, db, q)
	if a.Completeness == nil {
		t.Fatalf("Query(%v): no completeness", q.Span)
	}
	return *a.Completeness
}

func TestCompleteness_NamesMissingNodes(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 0, batch(1, 1, 0,
		newDelta("m", "gone", 100, 1, 2, 3), newDelta("m", "back", 100, 4), newDelta("m", "here", 100, 5),
		newDelta("m", "here", 110, 10, 20, 30, 40, 50, 60, 70), newDelta("m", "new", 110, 35),
		newDelta("m", "back", 300, 9))))
	f := func(want window.Completeness, q window.Query) {
		t.Helper()
		q.Metric = "m"
		if got := completenessOf(t, db, q); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("completeness of %v %v\n got %+v\nwant %+v", q.Span, q.Nodes, got, want)
		}
	}
	missing := []window.MissingNode{{Node: "back", LastSeen: 310}, {Node: "gone", LastSeen: 110}}
	check := func() {
		t.Helper()
		// With eight values and four missing, the median lies between positions 1.5 and 5.5.
		f(window.Completeness{
			Before: spanOf(100, 110), Reported: 2, Expected: 3, Missing: 2, MissingNodes: missing,
			Estimated: 4, Bounded: true, Lower: sketch.Int(25), Upper: sketch.Int(55),
		}, window.Query{Span: spanOf(110, 120)})
		// Select only some nodes.
		f(window.Completeness{
			Before: spanOf(100, 110), Reported: 1, Expected: 2, Missing: 1, MissingNodes: missing[1:],
			Estimated: 3, Bounded: true, Lower: sketch.Int(25), Upper: sketch.Int(55),
		}, window.Query{Span: spanOf(110, 120), Nodes: []string{"gone", "here"}})
		// Check an empty previous window, and an empty current one.
		f(window.Completeness{Before: spanOf(90, 100), Reported: 3, Bounded: true, Lower: sketch.Int(3), Upper: sketch.Int(3)},
			window.Query{Span: spanOf(100, 110)})
		f(window.Completeness{
			Before: spanOf(110, 120), Expected: 2, Missing: 2,
			MissingNodes: []window.MissingNode{{Node: "here", LastSeen: 120}, {Node: "new", LastSeen: 120}}, Estimated: 8,
		}, window.Query{Span: spanOf(120, 130)})
	}
	check()
	mustFlush(t, db)
	check()
	for _, q := range []window.Query{{}, {Span: spanOf(110, 120), ByNode: true}, {Span: spanOf(110, 130), Step: 10 * time.Second}, {Span: window.Span{From: window.MinTime, To: 200}}} {
		q.Metric = "m"
		if a := mustQuery(t, db, q); a.Completeness != nil {
			t.Errorf("Query(%+v) returns completeness %+v", q, a.Completeness)
		}
	}
}

// If more than maxSampledMissingNodes nodes are missing, their values are estimated from a sample,
// and only the first are named.
func TestCompleteness_ManyMissing(t *testing.T) {
	db := newDB(t)
	b := batch(1, 1, 0, newDelta("m", "here", 110, 1, 2, 3))
	const n = 3 * maxSampledMissingNodes
	for i := range n {
		b.Deltas = append(b.Deltas, newDelta("m", fmt.Sprintf("node-%04d", n-i), 100, 7, 8))
	}
	mustApply(t, db, batches(2, 0, b))
	c := completenessOf(t, db, window.Query{Metric: "m", Span: spanOf(110, 120)})
	if c.Missing != n || c.Expected != n || c.Reported != 1 || c.Estimated != 2*n || c.Bounded {
		t.Errorf("completeness %+v, want %d missing nodes of 2 values each", c, n)
	}
	if len(c.MissingNodes) != window.MaxMissingNamed || c.MissingNodes[0].Node != "node-0001" || c.MissingNodes[99].Node != "node-0100" {
		t.Errorf("%d named, from %v, want the first %d by name", len(c.MissingNodes), c.MissingNodes[0], window.MaxMissingNamed)
	}
}

// If the missing nodes have the estimated number of values, the overall median lies in the
// interval, whatever those values are.
func TestCompleteness_IntervalContainsTheTrueMedian(t *testing.T) {
	value := rapid.OneOf(rapid.Int64(), rapid.Int64Range(-5, 5), rapid.Int64Range(1000, 2000))
	rapid.Check(t, func(t *rapid.T) {
		there := rapid.SliceOfN(value, 1, 40).Draw(t, "there")
		k := rapid.IntRange(0, len(there)+2).Draw(t, "missing")
		missing := rapid.SliceOfN(value, k, k).Draw(t, "what they hold")
		c := window.Completeness{Estimated: uint64(k)}
		s := sketch.New(testPrecision)
		for _, v := range there {
			s.AddInt(v)
		}
		c.Bound(s)
		if c.Bounded != (k < len(there)) {
			t.Fatalf("%d there, %d missing: bounded is %v", len(there), k, c.Bounded)
		}
		if !c.Bounded {
			return
		}
		all := slices.Concat(there, missing)
		slices.Sort(all)
		truth := new(big.Float).SetInt64(all[(len(all)-1)/2])
		truth.Add(truth, new(big.Float).SetInt64(all[len(all)/2])).Quo(truth, big.NewFloat(2))
		if bigOf(c.Lower).Cmp(truth) > 0 || bigOf(c.Upper).Cmp(truth) < 0 {
			t.Fatalf("%v and missing %v: median %v outside [%v, %v]", there, missing, truth, c.Lower, c.Upper)
		}
	})
}

func bigOf(n sketch.Number) *big.Float {
	if v, ok := n.Int64(); ok {
		return new(big.Float).SetPrec(200).SetInt64(v)
	}
	return new(big.Float).SetPrec(200).SetFloat64(n.Float64())
}

// A corrupt record is reported even if only the completeness needs it.
func TestCompleteness_ReportsDamage(t *testing.T) {
	q := window.Query{Metric: "m", Span: spanOf(20, 40)} // the previous window is [0, 20)
	f := func(table string, key []byte, change func([]byte) []byte, words string) {
		t.Helper()
		path := damageFixture(t)
		edit(t, path, table, key, change)
		db := mustOpen(t, path, manualFlush(t))
		_, err := db.Query(ctx, checkedQuery(t, q))
		var damaged *DamagedError
		if !errors.As(err, &damaged) || damaged.Table != table || !strings.Contains(err.Error(), words) {
			t.Errorf("Query = %v, want a DamagedError in %s that names %s", err, table, words)
		}
	}
	block := rows.Key{Start: 10, Metric: 0, Node: 3}.Append(nil)
	f("fleet/10s", rows.Key{}.Append(nil), flipBit, `metric "m", node "*", bucket 10s@1970-01-01T00:00:00Z`)
	f("nodes/10s", block, flipBit, `metric "m", node "node-0", bucket 10s@1970-01-01T00:00:10Z`)
	f("nodes/10s", block, removeValue, `metric "m", node "node-0", bucket 10s@1970-01-01T00:00:10Z: the block that should hold the record is missing`)
	f("catalogue/series", rows.Key{Start: 0, Node: 3}.Append(nil), flipBit, `metric "m", node "node-0"`)
}

func TestWindowBefore(t *testing.T) {
	f := func(asked, covered, want window.Span) {
		t.Helper()
		if got, ok := windowBefore(window.Query{Span: asked}, covered); got != want || ok == want.Empty() {
			t.Errorf("for a query of %v, windowBefore(%v) = %v, %v, want %v", asked, covered, got, ok, want)
		}
	}
	hour := window.Span{From: 7200, To: 10800}
	earliest := window.Span{From: window.MinTime + 10, To: window.MinTime + 30}

	f(hour, hour, window.Span{From: 3600, To: 7200})
	f(window.Span{From: window.MinTime, To: window.MaxTime}, hour, window.Span{})
	f(hour, window.Span{From: 7200, To: 7200}, window.Span{})
	f(earliest, earliest, window.Span{})
}
