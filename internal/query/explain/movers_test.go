package explain

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

var prometheusEdges = []float64{5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000}

func moverConditions(m window.Mover) labels {
	return conditionsOf(window.Cause{Labels: m.Labels, Node: m.Node})
}

func moversOf(e window.Explanation) string {
	var words []string
	for _, m := range e.Movers {
		conditions := fmt.Sprint(map[string]string(moverConditions(m)))
		words = append(words, strings.TrimPrefix(conditions, "map"), string(m.Change))
	}
	return strings.Join(words, " ")
}

// convertValues replaces each value of both windows.
func convertValues(raw [2][]rawSeries, convert func(float64) float64) [2][]rawSeries {
	for _, s := range slices.Concat(raw[:]...) {
		for i, v := range s.values {
			s.values[i] = convert(v)
		}
	}
	return raw
}

func TestMovers_Scenarios(t *testing.T) {
	pay := labels{"route": "/pay"}
	list := labels{"route": "/list"}
	zoneB := labels{"zone": "b"}
	n5 := labels{"node": "n5"}
	someRollOut := rollOut("n0", "n1", "n5", "n6")

	upgradeInPlace := func(s *source) {
		s.labels["version"] = "v1"
		if s.isCurrent && s.labels["zone"] == "b" && s.labels["node"] != "n1" {
			s.labels["version"] = "v2"
		}
	}
	newRoute := in(labels{"node": "n2", "route": "/pay"}, func(s *source) {
		s.labels["route"] = "/report"
		s.median = 5000
	})
	podsWithoutNodes := func(s *source) {
		s.labels["pod"] = s.labels["node"]
		without("node", "version")(s)
	}
	addedN5 := before(in(n5, traffic(0)))
	unequalNodes := func(s *source) {
		if s.labels["zone"] == "c" {
			s.median *= 4
		}
		delete(s.labels, "zone")
	}
	payOfN5 := labels{"node": "n5", "route": "/pay"}
	firstPayOfN5 := all(in(payOfN5, times(1e4)), before(in(payOfN5, traffic(0))))

	for _, c := range []struct {
		name   string
		change func(*source)
		want   string
	}{
		{"nothing", all(), ""},
		{"drift", in(pay, times(1.4)), ""},
		{"a route", in(pay, times(2)), "[route:/pay] slower"},
		{"a node", in(n5, times(2)), "[node:n5] slower"},
		{"a zone, without its nodes", in(zoneB, times(2)), "[zone:b] slower"},
		{"a node, without its zone", in(n5, times(50)), "[node:n5] slower"},
		{"two, by their factors", all(in(pay, times(3)), in(n5, times(9))), "[node:n5] slower [route:/pay] slower"},
		{"a rare route", all(always(pay, traffic(0.03)), in(pay, times(20))), "[route:/pay] slower"},
		{"a few values", all(always(n5, traffic(0.004)), in(n5, times(2))), ""},
		{"a busier route", in(pay, traffic(6)), ""},
		{"a route that stops", in(pay, traffic(0)), ""},

		{"a recovery", before(in(zoneB, times(3))), "[zone:b] faster"},
		{"the end of a small burst", before(in(zoneB, times(2))), ""},
		{"a rise beside a larger fall", all(in(pay, times(3)), in(list, times(0.2))), "[route:/pay] slower [route:/list] faster"},

		{"all slower", in(nil, times(5)), ""},
		{"all faster", in(nil, times(0.1)), ""},
		{"all slower, beside a node with few values", all(without("route", "zone"), in(nil, times(5)), onlyTwoNodes), ""},
		{"all but one faster", all(in(nil, times(0.5)), in(n5, times(2))), ""},
		{"a zone on top of all", all(in(nil, times(3)), in(zoneB, times(3))), "[zone:b] slower"},
		{"the only series", all(without("node", "zone", "route"), in(nil, times(5))), ""},

		{"a roll-out", rollOut(), ""},
		{"a roll-out that replaces a slow pod", all(always(n5, times(5)), someRollOut), ""},
		{"a slow new pod", all(someRollOut, in(labels{"node": "n5-new"}, times(3))), "[node:n5-new] slower"},
		{"a slow version", all(someRollOut, in(labels{"version": "v2"}, times(2))), "[version:v2] slower"},
		{"a slow version on old nodes", all(upgradeInPlace, in(labels{"version": "v2"}, times(8))), "[version:v2] slower"},
		{"a route during a roll-out", all(rollOut(), in(pay, times(2))), "[route:/pay] slower"},
		{"a slow new pod in a label", all(someRollOut, in(labels{"node": "n5-new"}, times(3)), podsWithoutNodes), "[pod:n5-new] slower"},
		{"a slow new pod beside a slower zone", all(always(zoneB, times(30)), someRollOut, in(labels{"node": "n5-new"}, times(3))),
			"[node:n5-new] slower"},
		{"a slow added node", all(in(n5, times(3)), addedN5), "[node:n5] slower"},
		{"an added node like some others", all(unequalNodes, addedN5), ""},
		{"a rare node that the base lacks", all(in(n5, all(traffic(0.02), times(100))), addedN5), ""},
		{"a route that the base lacks", newRoute, ""},
		{"a combination that the base lacks", firstPayOfN5, ""},
	} {
		if got := moversOf(explainRaw(t, 0.5, service(1, c.change), nil)); got != c.want {
			t.Errorf("%s: movers = %s, want %s", c.name, got, c.want)
		}
	}
}

// onlyTwoNodes merges all nodes but one, which keeps a few values that happen not to change.
func onlyTwoNodes(s *source) {
	if s.labels["node"] != "n0" {
		s.labels["node"] = "n1"
		return
	}
	s.count *= 0.004
	if s.isCurrent {
		s.median /= 2
	}
}

func TestMovers_AreTheSameForEveryVerdictAndAlone(t *testing.T) {
	raw := service(1, all(always(labels{"route": "/pay"}, traffic(0.1)), in(labels{"route": "/pay"}, times(30))))

	for q, verdict := range map[float64]window.Verdict{0.5: window.Unchanged, 0.99: window.Localised, 0.99999: window.Undecided} {
		e := explainRaw(t, q, raw, nil)
		if got, want := moversOf(e), "[route:/pay] slower"; got != want || e.Verdict != verdict {
			t.Fatalf("quantile %v: Explain = %s with the movers %s, want %s with %s", q, e.Verdict, got, verdict, want)
		}
	}
}

func TestShift_IgnoresOthersThatAreARoundingError(t *testing.T) {
	s := shift{weight: 1000, sum: 2000}
	whole := shift{weight: math.Nextafter(1000, 2000), sum: 2000}

	if got := s.leastSize(whole); got != 0 {
		t.Errorf("leastSize of all series = %v, want 0", got)
	}
}

func TestMovers_NeedBothWindows(t *testing.T) {
	full := windowOf(t, service(1, all())[base], nil)
	for _, windows := range [][2]Window{{full, {}}, {{}, full}, {}} {
		e, err := Explain(t.Context(), window.Query{Quantiles: []float64{0.5}}, windows[base], windows[current])
		if e.Movers != nil || err != nil {
			t.Errorf("Movers with an empty window = %v, %v, want none", e.Movers, err)
		}
	}
}

func TestMovers_ReportAliasesOnce(t *testing.T) {
	copies := func(s *source) { s.labels["pod"] = "pod-" + s.labels["node"] }
	e := explainRaw(t, 0.5, service(1, all(copies, in(labels{"node": "n5"}, times(3)))), nil)

	if got, want := moversOf(e), "[node:n5] slower"; got != want {
		t.Fatalf("movers = %s, want %s", got, want)
	}
	if got, want := fmt.Sprint(e.Movers[0].Aliases), "[{pod pod-n5}]"; got != want {
		t.Errorf("aliases = %s, want %s", got, want)
	}
}

func TestMovers_AreFew(t *testing.T) {
	half := func(s *source) {
		if s.isCurrent && s.labels["zone"] != "a" {
			s.median *= 50
		}
	}
	e := explainRaw(t, 0.5, service(1, all(half, without("zone"))), nil)
	if len(e.Movers) != maxMovers {
		t.Errorf("movers of 8 slow nodes = %s, want %d", moversOf(e), maxMovers)
	}
}

func TestMovers_EstimateTheFactor(t *testing.T) {
	for name, c := range map[string]struct {
		convert     func(float64) float64
		least, most float64
	}{
		"ordinary":      {func(v float64) float64 { return v }, 3.8, 4.2},
		"tiny":          {func(v float64) float64 { return v * 1e-300 }, 3.8, 4.2},
		"huge":          {func(v float64) float64 { return v * 1e304 }, 3.8, 4.2},
		"often zero":    {func(v float64) float64 { return math.Floor(v / 20) }, 2, 4.2},
		"negative":      {func(v float64) float64 { return -1 / v }, 0, 0},
		"of both signs": {func(v float64) float64 { return v - 30 }, 0, 0},
	} {
		raw := convertValues(service(1, in(labels{"route": "/"}, times(4))), c.convert)
		e := explainRaw(t, 0.5, raw, nil)

		if got, want := moversOf(e), "[route:/] slower"; got != want {
			t.Errorf("%s: movers = %s, want %s", name, got, want)
		} else if factor := e.Movers[0].Factor; factor < c.least || factor > c.most {
			t.Errorf("%s: factor = %v, want %v to %v", name, factor, c.least, c.most)
		}
	}
}

func TestMovers_ClassicBuckets(t *testing.T) {
	steady := func(before, after float64) [2][]rawSeries {
		series := func(route string, value float64) rawSeries {
			return rawSeries{labels{"route": route}, slices.Repeat([]float64{value}, 1000)}
		}
		return [2][]rawSeries{{series("/a", before), series("/b", 30)}, {series("/a", after), series("/b", 30)}}
	}

	for _, c := range []struct {
		name string
		raw  [2][]rawSeries
		want string
	}{
		{"a tripling", service(1, in(labels{"route": "/pay"}, times(3))), "[route:/pay] slower"},
		{"a small step across an edge", steady(99, 101), ""},
		{"a step across a bucket", steady(99, 251), "[route:/a] slower"},
		{"out of the first bucket", steady(1, 30), "[route:/a] slower"},
		{"into the last bucket", steady(30, 1e6), "[route:/a] slower"},
	} {
		if got := moversOf(explainRaw(t, 0.5, c.raw, prometheusEdges)); got != c.want {
			t.Errorf("%s: movers = %s, want %s", c.name, got, c.want)
		}
	}
}

func TestMovers_WeightNodes(t *testing.T) {
	// The route is slow on every node but the busy one.
	busy := labels{"node": "n0"}
	raw := service(1, all(without("zone"), always(busy, traffic(50)), func(s *source) {
		if s.isCurrent && s.labels["route"] == "/pay" && !busy.selects(s.labels) {
			s.median *= 3
		}
	}))

	for vote, want := range map[window.Vote]string{window.PerValue: "", window.PerNode: "[route:/pay] slower"} {
		q := window.Query{Quantiles: []float64{0.5}, Vote: vote}
		e, err := Explain(t.Context(), q, windowOf(t, raw[base], nil), windowOf(t, raw[current], nil))
		if got := moversOf(e); err != nil || got != want {
			t.Errorf("vote %v: movers = %s, %v, want %s", vote, got, err, want)
		}
	}
}

func TestExplain_OtherQuantiles(t *testing.T) {
	timeouts := in(nil, func(s *source) { s.timeout = 5000 })
	fastest := in(labels{"route": "/"}, times(3))
	busyNode := labels{"node": "n0"}

	for _, c := range []struct {
		name   string
		q      float64
		vote   window.Vote
		change func(*source)
		edges  []float64
		want   []float64
	}{
		{name: "nothing", q: 0.5, change: all()},
		{name: "timeouts", q: 0.5, change: timeouts, want: []float64{0.99, 0.999}},
		{name: "timeouts in buckets", q: 0.5, change: timeouts, edges: prometheusEdges, want: []float64{0.99, 0.999}},
		{name: "the end of timeouts", q: 0.5, change: before(timeouts), want: []float64{0.99, 0.999}},
		{name: "timeouts that the quantile shows", q: 0.99, change: timeouts},
		{name: "timeouts among few values", q: 0.5, change: all(traffic(0.02), timeouts)},
		{name: "only the median", q: 0.99, change: fastest, want: []float64{0.5}},
		{name: "all alike", q: 0.5, change: in(nil, times(4))},
		{name: "opposite ways", q: 0.5, change: all(in(nil, times(0.01)), timeouts), want: []float64{0.99, 0.999}},
		{name: "too few values for the quantile", q: 0.99999, change: all(traffic(0.3), in(nil, times(4))), want: []float64{0.5, 0.9, 0.99}},
		{
			name: "a busy node with one vote", q: 0.99, vote: window.PerNode,
			change: all(always(busyNode, traffic(30)), in(busyNode, fastest)),
		},
	} {
		raw := service(1, c.change)
		q := window.Query{Quantiles: []float64{c.q}, Vote: c.vote}
		e, err := Explain(t.Context(), q, windowOf(t, raw[base], c.edges), windowOf(t, raw[current], c.edges))

		var got []float64
		for _, other := range e.OtherQuantiles {
			got = append(got, other.Q)
		}
		if len(got) > 2 {
			slices.Sort(got) // they have moved alike
		}
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: other quantiles = %v, %v, want %v", c.name, got, err, c.want)
		}
	}
}

func TestExplain_ReportsTheStatedUnit(t *testing.T) {
	unit := func(name string) func(*source) {
		return func(s *source) { s.labels[window.UnitLabel] = name }
	}

	e := explainRaw(t, 0.5, service(1, unit("ms")), nil)
	if e.Unit != "ms" || len(e.AllUnits) != 1 {
		t.Errorf("one unit: Unit = %q, AllUnits = %v, want only ms", e.Unit, e.AllUnits)
	}

	e = explainRaw(t, 0.5, service(1, all(unit("ms"), in(nil, unit("s")))), nil)
	if e.Unit != "" || len(e.AllUnits) != 2 {
		t.Errorf("two units: Unit = %q, AllUnits = %v, want both in Units", e.Unit, e.AllUnits)
	}
}
