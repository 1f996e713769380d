package storage

import (
	"errors"
	"fmt"
	"hash/fnv"
	"maps"
	"math"
	"math/big"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv/dataset"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// observation is a row of the real data, as one of several labelled metrics.
type observation struct {
	second int64
	node   string
	metric string
	number sketch.Number
}

// spreadOverLabelSets spreads the values of a file over six metrics, by node and by second.
func spreadOverLabelSets(second int64, node string) string {
	h := fnv.New32a()
	h.Write([]byte(node))
	return [3][2]string{
		{`v{shard="a",turn="0"}`, `v{shard="a",turn="1"}`},
		{`v{shard="b",turn="0"}`, `v{shard="b",turn="1"}`},
		{`v{turn="0"}`, `v{turn="1"}`},
	}[h.Sum32()%3][second/60%2]
}

// observedSeries holds the observations of one metric and node, in order of time.
type observedSeries struct {
	metric, node string
	seconds      []int64
	numbers      []sketch.Number
}

func groupBySeries(all []observation) (list []*observedSeries) {
	byName := map[[2]string]*observedSeries{}
	for _, o := range all {
		name := [2]string{o.metric, o.node}
		s := byName[name]
		if s == nil {
			s = &observedSeries{metric: o.metric, node: o.node}
			byName[name], list = s, append(list, s)
		}
		s.seconds, s.numbers = append(s.seconds, o.second), append(s.numbers, o.number)
	}
	return list
}

// within returns the values in a span. The caller must not modify them.
func (s *observedSeries) within(span window.Span) []sketch.Number {
	from, _ := slices.BinarySearch(s.seconds, span.From)
	n, _ := slices.BinarySearch(s.seconds[from:], span.To)
	return s.numbers[from : from+n]
}

func observationsOf(t *testing.T, rows []dataset.Row) []observation {
	t.Helper()
	all := make([]observation, len(rows))
	for i, row := range rows {
		n, err := sketch.Float(row.Value)
		if err != nil {
			t.Fatal(err)
		}
		all[i] = observation{row.Unix, row.Node, spreadOverLabelSets(row.Unix, row.Node), n}
	}
	return all
}

// loadAll returns a DB of the observations: the first nine tenths in the file and
// rolled up as far as the log clock allows, the last in the head.
func loadAll(t *testing.T, all []observation) *DB {
	t.Helper()
	db := newDB(t)
	index, producer := uint64(1), 0
	ship := func(from, to int) {
		sketches := make(map[rowID]*sketch.Sketch)
		var ids []rowID
		for _, o := range all[from:to] {
			id := rowID{o.metric, o.node, window.TenSeconds.Floor(o.second)}
			if sketches[id] == nil {
				sketches[id] = sketch.New(testPrecision)
				ids = append(ids, id)
			}
			if i, whole := o.number.Int64(); whole {
				sketches[id].AddInt(i)
			} else if err := sketches[id].Add(o.number.Float64()); err != nil {
				t.Fatal(err)
			}
		}
		var deltas []Delta
		for _, id := range ids {
			b, err := sketches[id].MarshalBinary()
			if err != nil {
				t.Fatal(err)
			}
			deltas = append(deltas, Delta{Metric: id.metric, Node: id.node, Start: id.start, Sketch: b, Count: sketches[id].Count()})
		}
		index, producer = index+1, producer+1
		mustApply(t, db, batches(index, all[to-1].second*1000, Batch{Producer: producerID(producer), Seq: 1, SeenMs: db.ClockMs(), Hash: 1, Deltas: deltas}))
	}
	const parts = 20
	for i := range parts {
		ship(i*len(all)/parts, (i+1)*len(all)/parts)
		if i < parts*9/10 {
			mustFlush(t, db)
		}
	}
	return db
}

// A selector that matches nothing has an empty result as long as its name has values.
func TestSelect_UnknownOnceItsNameIsDeleted(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 0, batch(1, 1, 0, newDelta("m", "b", 0, 7))))
	q := checkedQuery(t, window.Query{Metric: `m{a="1",*}`})
	if a, err := db.Query(ctx, q); err != nil || len(a.Results) != 0 {
		t.Errorf("a name with values: %+v, %v", a, err)
	}
	mustApply(t, db, deletion(3, 0, "m", allTime, "b"))
	mustFlush(t, db)
	if a, err := db.Query(ctx, q); !errors.Is(err, window.ErrUnknownMetric) {
		t.Errorf("a name without values: %+v, %v, want unknown metric", a, err)
	}
}

func TestSelect_UnknownLabelSetOfAKnownName(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 0, batch(1, 1, 0, newDelta(`m{a="1"}`, "b", 0, 7), newDelta("mm", "b", 0, 7))))

	for _, metric := range []window.Metric{"m{only}", "x", `m{a="2",only}`} {
		_, err := db.Query(ctx, checkedQuery(t, window.Query{Metric: metric}))
		want := UnknownMetricError{Cause: fmt.Sprintf("%q", metric)}
		if !errors.Is(err, window.ErrUnknownMetric) || !errors.Is(err, want) {
			t.Errorf("Query(%s) = %v, want %v", metric, err, want)
		}
	}
}

// Every result is compared with the sorted raw values. For random windows, the steps must add up,
// and overlapping windows must equal single queries bit for bit. The queries with votes share the
// database, which is slow to load.
func TestSelect_RealData(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	eachFile(t, 1, math.MaxInt, func(c *selectChecker) {
		c.run("windows", 1, testenv.Rounds(15, 200), (*selectChecker).checkWindow)
		c.run("votes", 2, testenv.Rounds(8, 60), (*selectChecker).checkVotes)
	})
}

// eachFile loads a bounded number of values from each file of real data.
func eachFile(t *testing.T, seed uint64, most int, check func(c *selectChecker)) {
	if testing.Short() {
		t.Skip("real data take their time")
	}
	dataset.Each(t, func(t *testing.T, set *dataset.Set) {
		all := observationsOf(t, set.Rows[:min(len(set.Rows), most)])
		random := rand.New(rand.NewPCG(seed, uint64(len(all))))
		check(&selectChecker{T: t, db: loadAll(t, all), all: all, series: groupBySeries(all), random: random})
	})
}

// selectChecker checks queries against the data of one file.
type selectChecker struct {
	*testing.T
	db     *DB
	all    []observation     // queries are drawn from these
	series []*observedSeries // results are compared with these
	random *rand.Rand
}

// run repeats a check in a subtest with its own seed.
func (c *selectChecker) run(name string, seed uint64, rounds int, check func(*selectChecker)) {
	c.Run(name, func(t *testing.T) {
		sub := *c
		sub.T, sub.random = t, rand.New(rand.NewPCG(seed, uint64(len(c.all))))
		for range rounds {
			check(&sub)
		}
	})
}

// matching returns the series whose metric and node q selects.
func (c *selectChecker) matching(q window.Query) (list []*observedSeries) {
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		c.Fatal(err)
	}
	match, err := q.NodeMatcher()
	if err != nil {
		c.Fatal(err)
	}
	for _, s := range c.series {
		if match.Match(s.node) && sel.Match(window.Metric(s.metric)) {
			list = append(list, s)
		}
	}
	return list
}

// draw returns a random query without steps.
func (c *selectChecker) draw() window.Query {
	pick := func(from ...string) string { return from[c.random.IntN(len(from))] }
	q := window.Query{Quantiles: []float64{0.5, 0, 0.9, 1}}
	q.Metric = window.Metric(pick("v{*}", "v{*}", `v{turn="0",*}`, `v{shard="a",*}`, `v{shard!="a"}`, `v{shard=~"a|b",turn!~"[1-9]"}`, `v{shard="c",*}`))
	first, last := c.all[0].second, c.all[len(c.all)-1].second
	from := first - 100 + c.random.Int64N(last-first+200)
	q.Span = window.Between(time.Unix(from, 0), time.Unix(from+1+c.random.Int64N(1+(last-first)>>c.random.IntN(10)), 0))
	some := func() []string {
		var ids []string
		for range 1 + c.random.IntN(3) {
			id := c.all[c.random.IntN(len(c.all))].node
			ids = append(ids, pick(id, id, id[:1]+"*", "*"+id[len(id)-1:]))
		}
		return ids
	}
	if c.random.IntN(3) == 0 {
		q.Nodes = some()
	}
	if c.random.IntN(2) == 0 {
		q.Exclude = some()
	}
	if c.random.IntN(3) == 0 {
		q.GroupBy = []string{pick("shard", "turn", "none")}
	}
	q.ByNode = c.random.IntN(4) == 0
	return q
}

// checkWindow runs all checks on a random window.
func (c *selectChecker) checkWindow() {
	q := checkedQuery(c, c.draw())
	a := mustQuery(c, c.db, q)
	c.checkExact(q, a)
	if a.Completeness != nil {
		c.checkCompleteness(q, a)
	}
	step := q
	step.Step = 10 * time.Second * time.Duration(1+a.Span.Seconds()/10/(1+c.random.Int64N(20)))
	steps := mustQuery(c, c.db, step)
	sameStreamed(c, c.db, checkedQuery(c, step), steps)
	if steps.Count() != a.Count() {
		c.Fatalf("%+v: the steps count %d, the window %d", step, steps.Count(), a.Count())
	}
	step.Range = 10 * time.Second * time.Duration(1+c.random.Int64N(1+int64(3*step.Step/(10*time.Second))))
	c.checkRolling(step)
}

// checkRolling compares each result of overlapping windows with a query of that window alone.
func (c *selectChecker) checkRolling(q window.Query) {
	a := mustQuery(c, c.db, q)
	var want []window.Result
	single := q
	single.Step, single.Range = 0, 0
	q.Steps(nil).Windows(q.Span.Outward(10), q.Range, func(w window.Span) bool {
		single.Span = w
		want = append(want, mustQuery(c, c.db, single).Results...)
		return true
	})
	key := func(r window.Result) string { return fmt.Sprintf("%v/%s", r.Labels, r.Node) }
	slices.SortStableFunc(want, func(x, y window.Result) int { return strings.Compare(key(x), key(y)) })
	got := slices.Clone(a.Results)
	slices.SortStableFunc(got, func(x, y window.Result) int { return strings.Compare(key(x), key(y)) })
	if !slices.EqualFunc(got, want, func(x, y window.Result) bool { return reflect.DeepEqual(x, y) }) {
		c.Fatalf("%+v\n got %+v\nwant %+v", q, got, want)
	}
}

// checkExact compares a result without steps with the sorted values.
func (c *selectChecker) checkExact(q window.Query, a window.Answer) {
	values, nodes := map[string][]sketch.Number{}, map[string]map[string]bool{}
	for _, s := range c.matching(q) {
		inside := s.within(a.Span)
		if len(inside) == 0 {
			continue
		}
		key := fmt.Sprint(window.Metric(s.metric).Group(q.GroupBy))
		if q.ByNode {
			key += s.node
		} else {
			key += window.AllNodes
		}
		values[key] = append(values[key], inside...)
		if nodes[key] == nil {
			nodes[key] = map[string]bool{}
		}
		nodes[key][s.node] = true
	}
	if len(a.Results) != len(values) {
		c.Fatalf("%+v: %d results, want %d", q, len(a.Results), len(values))
	}
	for _, r := range a.Results {
		key := fmt.Sprint(r.Labels) + r.Node
		vs := values[key]
		slices.SortFunc(vs, sketch.Number.Cmp)
		n := len(vs)
		if int(r.Count) != n || r.Nodes != len(nodes[key]) || r.Min != vs[0] || r.Max != vs[n-1] {
			c.Fatalf("%+v, %s: count %d nodes %d min %v max %v, want %d %d %v %v", q, key, r.Count, r.Nodes, r.Min, r.Max, n, len(nodes[key]), vs[0], vs[n-1])
		}
		for _, e := range r.Estimates {
			at := float64(e.Q * float64(n-1)) // the conversion prevents a fused multiply-add
			truth := interpolate(vs[int(at)], vs[min(int(at)+1, n-1)], at-math.Floor(at))
			if !inInterval(truth, e.Lower, e.Upper) {
				c.Fatalf("%+v, %s: quantile %v is %v, not in [%v, %v]", q, key, e.Q, truth, e.Lower, e.Upper)
			}
		}
	}
}

// interpolate returns low + part·(high-low) exactly. In float64 the terms can
// cancel, which leaves a result near zero without a correct digit.
func interpolate(low, high sketch.Number, part float64) *big.Rat {
	x := new(big.Rat).Sub(ratOf(high), ratOf(low))
	x.Mul(x, new(big.Rat).SetFloat64(part))
	return x.Add(x, ratOf(low))
}

func inInterval(x *big.Rat, lower, upper sketch.Number) bool {
	return ratOf(lower).Cmp(x) <= 0 && x.Cmp(ratOf(upper)) <= 0
}

func ratOf(n sketch.Number) *big.Rat {
	r, _ := bigOf(n).Rat(nil) // exact for finite numbers
	return r
}

// checkCompleteness compares the missing nodes, and their possible effect, with the sorted values.
func (c *selectChecker) checkCompleteness(q window.Query, a window.Answer) {
	var there []sketch.Number
	reported, expected, last := map[string]bool{}, map[string]uint64{}, map[string]int64{}
	for _, s := range c.matching(q) {
		last[s.node] = max(last[s.node], window.TenSeconds.Floor(s.seconds[len(s.seconds)-1])+10)
		if inside := s.within(a.Span); len(inside) > 0 {
			reported[s.node] = true
			there = append(there, inside...)
		}
		if before := s.within(a.Completeness.Before); len(before) > 0 {
			expected[s.node] += uint64(len(before))
		}
	}
	want := window.Completeness{Before: a.Completeness.Before, Reported: len(reported), Expected: len(expected)}
	for _, node := range slices.Sorted(maps.Keys(expected)) {
		if reported[node] {
			continue
		}
		want.Missing++
		want.Estimated += expected[node]
		if len(want.MissingNodes) < window.MaxMissingNamed {
			want.MissingNodes = append(want.MissingNodes, window.MissingNode{Node: node, LastSeen: last[node]})
		}
	}
	got := *a.Completeness
	if want.Missing > maxSampledMissingNodes { // the count is estimated from a sample
		want.Estimated = got.Estimated
	}
	want.Bounded, want.Lower, want.Upper = want.Estimated < uint64(len(there)), got.Lower, got.Upper
	if !reflect.DeepEqual(got, want) {
		c.Fatalf("%+v\n got %+v\nwant %+v", q, got, want)
	}
	if !got.Bounded {
		return
	}
	// Try both extremes: all missing values below the others, or all above.
	slices.SortFunc(there, sketch.Number.Cmp)
	n, k := len(there), int(got.Estimated)
	least := sketch.Mean(there[(n-1-k)/2], there[(n-k)/2])
	most := sketch.Mean(there[(n-1+k)/2], there[(n+k)/2])
	if got.Lower.Cmp(least.Upper) > 0 || got.Upper.Cmp(most.Lower) < 0 {
		c.Fatalf("%+v: the median may be from %+v to %+v, not %v to %v", q, least, most, got.Lower, got.Upper)
	}
}
