package explain

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv/dataset"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// labels are the labels of a series or the conditions of a selector. The key "node" stands for the node.
type labels map[string]string

func (l labels) selects(series labels) bool {
	for name, value := range l {
		if series[name] != value {
			return false
		}
	}
	return true
}

func conditionsOf(c window.Cause) labels {
	l := labels{}
	for _, label := range c.Labels {
		l[label.Name] = label.Value
	}
	if c.Node != "" {
		l["node"] = c.Node
	}
	return l
}

type rawSeries struct {
	labels labels
	values []float64
}

// windowOf summarises series in sketches, or in classic buckets if there are edges.
func windowOf(t testing.TB, list []rawSeries, edges []float64) Window {
	t.Helper()
	w := Window{ComparedWindow: window.ComparedWindow{Metric: "m{*}"}}
	for _, s := range list {
		var pairs []window.Label
		for name, value := range s.labels {
			if name != "node" {
				pairs = append(pairs, window.Label{Name: name, Value: value})
			}
		}
		metric, err := window.NewMetric("m", pairs...)
		values, h := sketch.New(sketch.DefaultPrecision), sketch.Explicit{Edges: edges, Counts: make([]uint64, len(edges)+1)}
		for _, v := range s.values {
			h.Counts[sort.SearchFloat64s(edges, v)]++
			if edges == nil {
				err = cmp.Or(err, values.Add(v))
			}
		}
		if err == nil && edges != nil {
			values, err = h.Sketch(sketch.DefaultPrecision)
		}
		if err != nil {
			t.Fatal(err)
		}
		encoded, _ := values.MarshalBinary()
		if len(s.values) > 0 {
			w.Series = append(w.Series, Series{Metric: metric, Node: cmp.Or(s.labels["node"], "n"), Sketch: encoded})
		}
	}
	return w
}

func explainRaw(t testing.TB, q float64, raw [2][]rawSeries, edges []float64) window.Explanation {
	t.Helper()
	e, err := Explain(t.Context(), window.Query{Quantiles: []float64{q}}, windowOf(t, raw[base], edges), windowOf(t, raw[current], edges))
	if err != nil {
		t.Fatal(err)
	}
	return e
}

// exactQuantile interpolates the sorted values of the series that a function selects.
func exactQuantile(list []rawSeries, q float64, selects func(labels) bool) (quantile float64, count int) {
	var values []float64
	for _, s := range list {
		if selects(s.labels) {
			values = append(values, s.values...)
		}
	}
	slices.Sort(values)
	if len(values) == 0 {
		return math.NaN(), 0
	}
	at, fraction := math.Modf(q * float64(len(values)-1))
	return values[int(at)] + fraction*(values[min(int(at)+1, len(values)-1)]-values[int(at)]), len(values)
}

// measurements are real values, in the order of time.
type measurements struct {
	all    []float64
	byNode [][]float64 // the nodes with many values
	edges  []float64   // classic buckets in steps of 1, 2.5 and 5, as in Prometheus' clients
}

func measurementsOf(set *dataset.Set) (m measurements) {
	byNode := make(map[string][]float64)
	for _, r := range set.Rows {
		m.all, byNode[r.Node] = append(m.all, r.Value), append(byNode[r.Node], r.Value)
	}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		if len(byNode[node]) >= 50 {
			m.byNode = append(m.byNode, byNode[node])
		}
	}
	for power := -2; power < 11; power++ {
		for _, step := range []float64{1, 2.5, 5} {
			m.edges = append(m.edges, step*math.Pow10(power))
		}
	}
	return m
}

// A sampling is a way to deal real values to the series of a pod.
type sampling string

const (
	alikePods    sampling = "alike"    // at random from all values
	unequalPods  sampling = "unequal"  // at random from the values of one real node
	driftingPods sampling = "drifting" // consecutive stretches of one real node, with its drift and bursts
	realFleet    sampling = "fleet"    // like driftingPods, but a pod for each real node, all at the same time
)

// incident is a simulated service in two windows. A roll-out replaces some of its pods, and its traffic changes.
type incident struct {
	q       float64
	raw     [2][]rawSeries
	planted []labels
	// without has the same values as raw, but for the planted change.
	without [2][]rawSeries
}

var incidentKinds = []string{
	"node", "route", "zone", "route and zone", "three labels", "version", "timeouts", "busier", "quieter", "two causes", "everything",
	"some nodes",
}

// newIncident plants a kind of incident, or nothing for the kind "".
func newIncident(rng *rand.Rand, m measurements, how sampling, kind string) incident {
	between := func(low, high float64) float64 { return low * math.Pow(high/low, rng.Float64()) }
	in := incident{q: []float64{0.99, 0.99, 0.95, 0.9, 0.5}[rng.IntN(5)]}
	pods, routes, perPod := 6+3*rng.IntN(9), 3+rng.IntN(8), between(500, 2000)
	when := rng.Float64()
	if how == realFleet {
		pods, perPod = min(len(m.byNode), 99), between(200, 1000)
	}
	replaced, spread := []int{0, pods / 3, pods / 3, pods}[rng.IntN(4)], []float64{1.01, 2, 4}[rng.IntN(3)]
	switch kind {
	case "version":
		replaced = pods / 3
	case "busier", "quieter":
		spread = 6
	}
	scales, shares := make([]float64, routes), make([]float64, routes)
	for i := range scales {
		scales[i], shares[i] = between(1, spread), 1/float64(i+1)/math.Log(float64(routes+1))
	}
	podLabels := func(w, pod int) labels {
		l := labels{"node": fmt.Sprint("old-", pod), "version": "v1", "zone": fmt.Sprint("z", pod%3), "site": fmt.Sprint("s", pod%3)}
		if w == current && pod < replaced {
			l["node"], l["version"] = fmt.Sprint("new-", pod), "v2"
		}
		return l
	}
	route, zone, node := fmt.Sprint("/r", rng.IntN(routes)), fmt.Sprint("z", rng.IntN(3)), podLabels(current, rng.IntN(pods))["node"]
	in.planted = map[string][]labels{
		"node": {{"node": node}}, "route": {{"route": route}}, "zone": {{"zone": zone}}, "version": {{"version": "v2"}},
		"route and zone": {{"route": route, "zone": zone}}, "three labels": {{"route": route, "zone": zone, "method": "GET"}},
		"timeouts":   {[]labels{{"route": route}, {"node": node}, {"route": route, "zone": zone}}[rng.IntN(3)]},
		"busier":     {{"route": fmt.Sprint("/r", slices.Index(scales, slices.Max(scales)))}},
		"quieter":    {{"route": fmt.Sprint("/r", slices.Index(scales, slices.Min(scales)))}},
		"two causes": {{"route": route}, []labels{{"node": node}, {"zone": zone}}[rng.IntN(2)]}, "everything": {{}},
	}[kind]
	for i := 0; kind == "some nodes" && i < 2+pods/12; i++ {
		in.planted = append(in.planted, labels{"node": podLabels(current, rng.IntN(pods))["node"]})
	}
	factor, growth := between(1.5, 5), between(0.5, 2)
	for pod := range pods {
		source := m.all
		if how != alikePods {
			source = m.byNode[rng.IntN(len(m.byNode))]
		}
		at := rng.IntN(len(source))
		if how == realFleet {
			source = m.byNode[pod]
			at = int(when * float64(len(source)-2*min(int(perPod), len(source)/2)))
		}
		for w := range in.raw {
			stretch := source
			n := min(int(perPod), len(source)/2)
			if how == driftingPods || how == realFleet {
				stretch, at = slices.Concat(source[at:], source[:at])[:n], (at+n)%len(source)
			}
			for i := range 2 * routes {
				l := podLabels(w, pod)
				l["route"], l["method"] = fmt.Sprint("/r", i/2), []string{"GET", "POST"}[i%2]
				count := perPod * shares[i/2] / 2 * between(0.75, 1.33) * math.Pow(growth, float64(w))
				draw := func(count float64) (values []float64) {
					for range int(count + rng.Float64()) {
						values = append(values, stretch[rng.IntN(len(stretch))]*scales[i/2])
					}
					return values
				}
				plain := draw(count)
				values := slices.Clone(plain)
				for _, cause := range in.planted {
					switch {
					case w == base || !cause.selects(l):
					case kind == "busier":
						values = append(values, draw(count*2*factor)...)
					case kind == "quieter":
						values = values[:len(values)/10]
					default:
						for k, v := range values {
							if kind != "timeouts" {
								values[k] += math.Abs(v) * (factor - 1)
							} else if rng.IntN(10) == 0 {
								values[k] += 10 * factor * math.Abs(v)
							}
						}
					}
				}
				in.raw[w], in.without[w] = append(in.raw[w], rawSeries{l, values}), append(in.without[w], rawSeries{l, plain})
			}
		}
	}
	if rng.IntN(3) == 0 { // the incident ends
		slices.Reverse(in.raw[:])
		slices.Reverse(in.without[:])
	}
	return in
}

// isPlanted reports whether a cause selects the same series as a planted one.
func (in incident) isPlanted(c window.Cause) bool {
	found := conditionsOf(c)
	return slices.ContainsFunc(in.planted, func(planted labels) bool {
		return !slices.ContainsFunc(slices.Concat(in.raw[:]...), func(s rawSeries) bool {
			return len(s.values) > 0 && planted.selects(s.labels) != found.selects(s.labels)
		})
	})
}

// hasMoved reports whether the intervals prove a change of 10 %.
func hasMoved(c window.Comparison) bool {
	exceeds := func(a, b sketch.Estimate) bool {
		return a.Lower.Float64() > b.Upper.Float64()+0.1*math.Abs(b.Upper.Float64())
	}
	return exceeds(c.Base.Quantile, c.Current.Quantile) || exceeds(c.Current.Quantile, c.Base.Quantile)
}

// checkFigures compares the counts and intervals of an explanation with the raw values.
func (in incident) checkFigures(t *testing.T, e window.Explanation) {
	t.Helper()
	check := func(name string, c window.Comparison, selects func(labels) bool) {
		for w, got := range []window.Portion{c.Base, c.Current} {
			want, count := exactQuantile(in.raw[w], in.q, selects)
			if slack := 1e-12 * math.Abs(want); got.Count != uint64(count) ||
				count > 0 && (got.Quantile.Lower.Float64() > want+slack || got.Quantile.Upper.Float64() < want-slack) {
				t.Errorf("%s in window %d: %+v, want %d values with the quantile %v", name, w, got, count, want)
			}
		}
	}
	selectors := lists.Map(e.Causes, conditionsOf)
	for i, c := range e.Causes {
		check("selected", c.Selected, selectors[i].selects)
		check("others", c.Others, func(l labels) bool { return !selectors[i].selects(l) })
	}
	check("remainder", e.Remainder, func(l labels) bool {
		return !slices.ContainsFunc(selectors, func(s labels) bool { return s.selects(l) })
	})
}

// isDemonstrable reports whether the intervals prove a change of 10 %, and the planted change has made one.
func (in incident) isDemonstrable(e window.Explanation) bool {
	for w := 0; w < 2 && hasMoved(e.All); w++ {
		with, _ := exactQuantile(in.raw[w], in.q, labels{}.selects)
		if plain, _ := exactQuantile(in.without[w], in.q, labels{}.selects); math.Abs(with-plain) > 0.1*min(math.Abs(with), math.Abs(plain)) {
			return true
		}
	}
	return false
}

type tally struct{ hits, tries int }

func (t *tally) add(isHit bool) {
	t.tries++
	if isHit {
		t.hits++
	}
}

func (t tally) String() string { return fmt.Sprintf("%d of %d", t.hits, t.tries) }

var incidents = flag.Int("dmt.incidents", 1, "number of incidents of each kind, for each data set and sampling")

// With drifting pods, the quantile moves for real reasons that were not planted, so the test only logs their rates.
func TestExplain_PlantedIncidents(t *testing.T) {
	testenv.Long(t)
	var mu sync.Mutex
	var right, named tally
	t.Cleanup(func() {
		t.Logf("without drift: right %v, named without an incident %v", right, named)
		if 10*right.hits < 9*right.tries || 50*named.hits > named.tries {
			t.Error("want at least 90 % right, and at most 2 % named without an incident")
		}
	})
	samplings := []sampling{alikePods, unequalPods, driftingPods, realFleet}
	if *incidents == 1 {
		samplings = samplings[1:2]
	}
	dataset.Each(t, func(t *testing.T, set *dataset.Set) {
		if set.Name == "nab_system" {
			t.Skip("its nodes measure different things")
		}
		m := measurementsOf(set)
		for _, how := range samplings {
			var rightIn, namedIn [2]tally // for sketches and for classic buckets
			for k, kind := range append(incidentKinds, "", "", "", "") {
				for i := range *incidents {
					in := newIncident(rand.New(rand.NewPCG(uint64(1000*len(set.Name)+i), uint64(k))), m, how, kind)
					for form, edges := range [][]float64{nil, m.edges} {
						e := explainRaw(t, in.q, in.raw, edges)
						if i == 0 && k%2 == form {
							in.checkFigures(t, e)
						}
						if kind == "" {
							namedIn[form].add(len(e.Causes) > 0)
						} else if in.isDemonstrable(e) {
							isRight := len(e.Causes) > 0 && in.isPlanted(e.Causes[0]) || kind == "everything" && e.Verdict == window.Everywhere
							rightIn[form].add(isRight)
						}
					}
				}
			}
			t.Logf("%s: right %v, named without an incident %v", how, rightIn, namedIn)
			mu.Lock()
			for form := 0; form < 2 && (how == alikePods || how == unequalPods); form++ {
				right = tally{right.hits + rightIn[form].hits, right.tries + rightIn[form].tries}
				named = tally{named.hits + namedIn[form].hits, named.tries + namedIn[form].tries}
			}
			mu.Unlock()
		}
	})
}

// The windows are consecutive stretches of real round-trip times as they were measured, with their bursts. The test
// only adds labels, and renames some nodes.
func TestExplain_RealLatenciesWithoutAnIncident(t *testing.T) {
	testenv.Long(t)
	dataset.Each(t, func(t *testing.T, set *dataset.Set) {
		if set.Name != "seattle_rtt" {
			return
		}
		const perRound, rounds = 99 * 98, 43 // every node measures every other
		rng, named := rand.New(rand.NewPCG(3, 4)), tally{}
		for range 10 * *incidents {
			length := 1 + rng.IntN(6)
			rows := set.Rows[min(perRound*rng.IntN(rounds+1-2*length), len(set.Rows)-2*length*perRound):]
			var raw [2][]rawSeries
			ids := make(map[string]int)
			for w := range raw {
				raw[w] = make([]rawSeries, 8*99)
				for _, r := range rows[w*length*perRound:][:length*perRound] {
					if _, known := ids[r.Node]; !known {
						ids[r.Node] = len(ids)
					}
					id, route := ids[r.Node], rng.IntN(1+rng.IntN(8))
					s := &raw[w][8*id+route]
					s.values = append(s.values, r.Value)
					if s.labels != nil {
						continue
					}
					s.labels = labels{"node": r.Node, "route": fmt.Sprint(route), "zone": fmt.Sprint(id % 3), "version": "v1"}
					if w == current && id%10 < 3 {
						s.labels["node"], s.labels["version"] = r.Node+"-new", "v2"
					}
				}
			}
			named.add(len(explainRaw(t, []float64{0.99, 0.99, 0.95, 0.9, 0.5}[rng.IntN(5)], raw, nil).Causes) > 0)
		}
		t.Logf("named %v", named)
		if named.hits > max(1, named.tries/50) {
			t.Errorf("%v comparisons name a cause, want at most 2 %%", named)
		}
	})
}
