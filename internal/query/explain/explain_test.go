package explain

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// source describes the log-normal values of one series in one window.
type source struct {
	labels
	isCurrent      bool
	count, median  float64
	delay, timeout float64 // added to all values, and to one in twenty
}

// service returns the series of 12 pods with 4 routes in both windows, after a function has changed them.
func service(seed uint64, change func(*source)) (raw [2][]rawSeries) {
	rng := rand.New(rand.NewPCG(seed, 0))
	for w := range raw {
		index := make(map[string]int)
		for i := range 12 * 4 {
			pod, route := i/4, i%4
			s := source{isCurrent: w == current, count: 400 / float64(1+route), median: 20 * float64(1+route), labels: labels{
				"node": fmt.Sprint("n", pod), "zone": string(rune('a' + pod%3)), "route": []string{"/", "/list", "/cart", "/pay"}[route],
			}}
			change(&s)
			if _, ok := index[fmt.Sprint(s.labels)]; !ok {
				index[fmt.Sprint(s.labels)], raw[w] = len(raw[w]), append(raw[w], rawSeries{labels: s.labels})
			}
			values := &raw[w][index[fmt.Sprint(s.labels)]].values
			for range int(s.count * (0.9 + 0.2*rng.Float64())) {
				v := s.median*math.Exp(0.4*rng.NormFloat64()) + s.delay
				if rng.IntN(20) == 0 {
					v += s.timeout
				}
				*values = append(*values, v)
			}
		}
	}
	return raw
}

// in returns a change of the current series that a selector selects.
func in(selector labels, change func(*source)) func(*source) {
	return func(s *source) {
		if s.isCurrent && selector.selects(s.labels) {
			change(s)
		}
	}
}

func before(change func(*source)) func(*source) {
	return func(s *source) {
		s.isCurrent = !s.isCurrent
		change(s)
	}
}

func all(changes ...func(*source)) func(*source) {
	return func(s *source) {
		for _, change := range changes {
			change(s)
		}
	}
}

func times(factor float64) func(*source)   { return func(s *source) { s.median *= factor } }
func traffic(factor float64) func(*source) { return func(s *source) { s.count *= factor } }

func without(names ...string) func(*source) {
	return func(s *source) {
		maps.DeleteFunc(s.labels, func(name, _ string) bool { return slices.Contains(names, name) })
	}
}

// rollOut replaces the pods whose names match by pods of the version v2.
func rollOut(pods ...string) func(*source) {
	return func(s *source) {
		s.labels["version"] = "v1"
		if s.isCurrent && (pods == nil || slices.Contains(pods, s.labels["node"])) {
			s.labels["node"], s.labels["version"] = s.labels["node"]+"-new", "v2"
		}
	}
}

func always(selector labels, change func(*source)) func(*source) {
	return all(in(selector, change), before(in(selector, change)), func(s *source) { s.isCurrent = !s.isCurrent })
}

func summaryOf(e window.Explanation) string {
	words := []string{string(e.Verdict) + string(e.Doubt)}
	for _, c := range e.Causes {
		words = append(words, strings.TrimPrefix(fmt.Sprint(map[string]string(conditionsOf(c)), " ", c.Change), "map"))
	}
	return strings.Join(words, " ")
}

func TestExplain_Scenarios(t *testing.T) {
	testenv.Long(t)
	pay, zoneB, n5 := labels{"route": "/pay"}, labels{"zone": "b"}, labels{"node": "n5"}
	someRollOut, v2 := rollOut("n0", "n1", "n5", "n6"), labels{"version": "v2"}
	newVersion := func(s *source) {
		s.labels["version"] = map[bool]string{false: "v1", true: "v2"}[s.labels["node"] < "n2"]
	}
	rareRoute := before(in(labels{"node": "n2", "route": "/"}, func(s *source) { s.labels["route"], s.count = "/favicon.ico", 2 }))
	twoRoutes := func(s *source) {
		if s.labels["route"] != "/pay" {
			s.labels["route"], s.median = "/", 20
		}
	}
	for _, c := range []struct {
		name   string
		change func(*source)
		want   string
	}{
		{"nothing", all(), "unchanged"},
		{"more traffic", in(nil, traffic(3)), "unchanged"},
		{"a roll-out", rollOut(), "unchanged"},
		{"a roll-out that replaces a slow pod", all(always(n5, times(3)), someRollOut), "unchanged"},
		{"a change that the quantile does not see", in(labels{"route": "/"}, times(1.5)), "unchanged"},
		{"few values", all(traffic(0.01), in(pay, times(3))), "undecidedfew_values"},

		{"all slower", in(nil, times(1.5)), "everywhere"},
		{"all faster", in(nil, times(0.5)), "everywhere"},
		{"all delayed", in(nil, func(s *source) { s.delay = 60 }), "everywhere"},
		{"timeouts in all", in(nil, func(s *source) { s.timeout = 1000 }), "everywhere"},
		{"all replaced and slower", all(rollOut(), in(nil, times(2))), "everywhere"},
		{"the only series slower", all(without("node", "zone", "route"), in(nil, times(2))), "everywhere"},

		{"a route", in(pay, times(2)), "localised [route:/pay] slower"},
		{"the fastest route", in(labels{"route": "/"}, times(8)), "localised [route:/] slower"},
		{"a zone", in(zoneB, times(2)), "localised [zone:b] slower"},
		{"a node", in(n5, times(3)), "localised [node:n5] slower"},
		{"a route in a zone", in(labels{"route": "/pay", "zone": "b"}, times(2)), "localised [route:/pay zone:b] slower"},
		{"a route on a node", in(labels{"route": "/list", "node": "n5"}, times(9)), "localised [node:n5 route:/list] slower"},
		{"timeouts of a route", in(labels{"route": "/list"}, func(s *source) { s.timeout = 900 }), "localised [route:/list] slower"},
		{"timeouts of a zone beside drift", all(in(nil, times(1.05)), in(zoneB, func(s *source) { s.timeout = 300 })),
			"localised [zone:b] slower"},
		{"a slower route beside a faster one", all(in(labels{"route": "/"}, times(9)), in(pay, times(0.3))), "localised [route:/] slower"},
		{"nodes without labels", all(without("zone", "route"), in(n5, times(3))), "localised [node:n5] slower"},
		{"routes of one node", all(without("zone", "node"), in(pay, times(2))), "localised [route:/pay] slower"},
		{"a series without the label", all(always(zoneB, without("zone")), in(labels{"zone": ""}, times(2))), "localised [zone:] slower"},
		{"a recovery", before(in(zoneB, times(2))), "localised [zone:b] faster"},
		{"a zone on top of all", all(in(nil, times(1.2)), in(zoneB, times(3))), "localised [zone:b] slower"},
		{"a zone beside a faster route", all(in(labels{"route": "/"}, times(0.5)), in(zoneB, times(2))), "localised [zone:b] slower"},
		{"two causes", all(in(zoneB, times(2)), in(labels{"node": "n0"}, times(3))), "localised [zone:b] slower [node:n0] slower"},
		{"two that overlap", all(in(zoneB, times(2)), in(pay, times(2))), "localised [zone:b] slower [route:/pay] slower"},
		{"a large and a small cause", all(in(n5, times(20)), in(pay, times(1.3))), "localised [node:n5] slower [route:/pay] slower"},

		{"a busier route", in(pay, traffic(6)), "localised [route:/pay] busier"},
		{"a busier slow node", all(always(n5, times(2)), in(n5, traffic(8)), rollOut("n0", "n1")), "localised [node:n5] busier"},
		{"a route that stops", in(pay, traffic(0)), "localised [route:/pay] quieter"},
		{"a route that starts", before(in(pay, traffic(0))), "localised [route:/pay] slower"},
		{"a slow node that stops", all(always(n5, times(3)), in(n5, traffic(0))), "localised [node:n5] quieter"},
		{"a slow node that starts", all(always(n5, times(3)), before(in(n5, traffic(0)))), "localised [node:n5] slower"},

		{"a slow version", all(someRollOut, in(v2, times(2))), "localised [version:v2] slower"},
		{"a route of a version", all(someRollOut, in(labels{"version": "v2", "route": "/pay"}, times(2))),
			"localised [route:/pay version:v2] slower"},
		{"a fast version", all(rollOut("n0", "n1", "n2", "n3", "n4", "n5", "n6", "n7"), in(v2, times(0.3))), "localised [version:v2] faster"},
		{"a roll-back", before(all(someRollOut, in(v2, times(2)))), "localised [version:v2] faster"},
		{"a slow new pod", all(someRollOut, in(labels{"node": "n5-new"}, times(3))), "localised [node:n5-new] slower"},
		{"a route during a roll-out", all(always(n5, times(2)), someRollOut, in(pay, times(2))), "localised [route:/pay] slower"},
		{"a route beside a roll-out and a rare route", all(rollOut(), in(labels{"route": "/cart"}, times(3)), rareRoute),
			"localised [route:/cart] slower"},
		{"a busier route beside both", all(someRollOut, in(pay, traffic(6)), rareRoute), "localised [route:/pay] busier"},
		{"a zone beside a version that spreads", all(in(zoneB, times(1.5)), newVersion, before(in(v2, traffic(0.05)))),
			"localised [zone:b] slower"},
		{"a quieter route beside a roll-out", all(someRollOut, in(nil, traffic(0.3)), in(pay, traffic(0.05))), "localised [route:/pay] quieter"},
		{"a route both slower and busier", in(pay, all(times(2), traffic(3))), "localised [route:/pay] slower"},
		{"one of two routes busier", all(twoRoutes, in(pay, traffic(8))), "localised [route:/pay] busier"},
		{"more timeouts", all(twoRoutes, always(pay, all(times(50), traffic(0.015))), in(pay, traffic(10))), "localised [route:/pay] busier"},
		{"a slow version that spreads", all(newVersion, always(v2, times(2)), before(in(v2, traffic(0.05)))), "localised [version:v2] busier"},
	} {
		t.Run(c.name, func(t *testing.T) {
			for seed := range uint64(testenv.Rounds(1, 3)) {
				if got := summaryOf(explainRaw(t, 0.99, service(seed, c.change), nil)); got != c.want {
					t.Errorf("seed %d: Explain = %s, want %s", seed, got, c.want)
				}
			}
		})
	}
}

func TestExplain_ClassicBuckets(t *testing.T) {
	usual, slow := []float64{5, 10, 25, 50, 100, 250, 500, 1000}, in(labels{"route": "/pay", "zone": "b"}, times(4))
	for _, c := range []struct {
		name          string
		change        func(*source)
		edges, others []float64 // of the base and of the window
		want          string
	}{
		{"a cause", slow, usual, usual, "localised [route:/pay zone:b] slower"},
		{"a cause beyond the last edge", slow, usual[:6], usual[:6], "localised [route:/pay zone:b] slower"},
		{"a zone whose fast routes stay in one bucket", in(labels{"zone": "b"}, times(2)), usual[4:], usual[4:], "localised [zone:b] slower"},
		{"everywhere, but visible only in slow routes", in(nil, times(2)), usual[4:], usual[4:], "everywhere"},
		{"a cause that leaves the quantile in its bucket", in(labels{"route": "/pay", "node": "n5"}, times(3)), usual, usual,
			"localised [node:n5 route:/pay] slower"},
		{"everywhere", in(nil, times(3)), usual, usual, "everywhere"},
		{"nothing", all(), usual, usual, "undecidedwide_buckets"},
		{"a change within one bucket", slow, []float64{1, 1e4}, []float64{1, 1e4}, "undecidedwide_buckets"},
		{"both in the last bucket", slow, usual[:3], usual[:3], "undecidedwide_buckets"},
		{"other edges", all(), usual, []float64{4, 40, 400, 4000}, "undecidedwide_buckets"},
		{"from buckets to sketches", all(), usual, nil, "undecidedwide_buckets"},
	} {
		raw, q := service(1, c.change), window.Query{Quantiles: []float64{0.99}}
		e, err := Explain(t.Context(), q, windowOf(t, raw[base], c.edges), windowOf(t, raw[current], c.others))
		if got := summaryOf(e); err != nil || got != c.want {
			t.Errorf("%s: Explain = %s, %v, want %s", c.name, got, err, c.want)
		}
	}
}

func TestExplain_ValuesOfAnyMagnitude(t *testing.T) {
	for name, convert := range map[string]func(float64) float64{
		"tiny": func(v float64) float64 { return v * 1e-300 }, "huge": func(v float64) float64 { return v * 1e304 },
		"negative": func(v float64) float64 { return -1 / v }, "of both signs": func(v float64) float64 { return v - 60 },
		"small integers": func(v float64) float64 { return math.Floor(v / 50) },
	} {
		raw := service(1, in(labels{"zone": "b"}, times(3)))
		for _, s := range slices.Concat(raw[:]...) {
			for i, v := range s.values {
				s.values[i] = convert(v)
			}
		}
		if got, want := summaryOf(explainRaw(t, 0.95, raw, nil)), "localised [zone:b] slower"; got != want {
			t.Errorf("%s: Explain = %s, want %s", name, got, want)
		}
	}
}

func TestExplain_ReportsEqualLabelsOnce(t *testing.T) {
	copies := func(s *source) { s.labels["pod"], s.labels["zone_id"] = s.labels["node"], "id-"+s.labels["zone"] }
	e := explainRaw(t, 0.99, service(1, all(in(labels{"zone": "b"}, times(2)), in(labels{"node": "n0"}, times(3)), copies)), nil)
	if got, want := summaryOf(e), "localised [zone:b] slower [node:n0] slower"; got != want {
		t.Fatalf("Explain = %s, want %s", got, want)
	}
	if got, want := fmt.Sprint(e.Causes[0].Aliases, e.Causes[1].Aliases), "[{zone_id id-b}] [{pod n0}]"; got != want {
		t.Errorf("aliases = %s, want %s", got, want)
	}
}

func TestExplain_NarrowsTheSearchAmongManyLabels(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	flags := make(map[string]uint32)
	addFlags := func(s *source) {
		key := s.labels["node"] + s.labels["route"]
		if flags[key] == 0 {
			flags[key] = rng.Uint32()
		}
		for i := range 28 {
			s.labels[fmt.Sprint("flag", i)] = fmt.Sprint(flags[key] >> i & 1)
		}
	}
	change := in(labels{"zone": "b"}, times(2))
	if e := explainRaw(t, 0.99, service(1, change), nil); e.Narrowed {
		t.Errorf("the search among %d candidates was narrowed", e.Candidates)
	}
	e := explainRaw(t, 0.99, service(1, all(addFlags, change)), nil)
	if got, want := summaryOf(e), "localised [zone:b] slower"; got != want || !e.Narrowed {
		t.Errorf("Explain = %s, narrowed: %v, want %s, narrowed", got, e.Narrowed, want)
	}
}

func TestExplain_SearchesOnlyTheMostCommonLabels(t *testing.T) {
	ownLabels := func(s *source) {
		for i := range 10 {
			s.labels[fmt.Sprint(s.labels["node"], "_", i)] = "x"
		}
	}
	e := explainRaw(t, 0.99, service(1, all(ownLabels, in(labels{"zone": "b"}, times(2)))), nil)
	if got, want := summaryOf(e), "localised [zone:b] slower"; got != want || !e.Narrowed {
		t.Errorf("Explain = %s, narrowed: %v, want %s, narrowed", got, e.Narrowed, want)
	}
}

// Few series with few distinct values reach the divisions by zero and the empty lists.
func TestExplain_SmallRandomInputs(t *testing.T) {
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for range testenv.Rounds(100, 1500) {
		in := incident{q: []float64{0.5, 0.9, 0.1, rng.Float64()}[rng.IntN(4)]}
		for w := range in.raw {
			for i := range 8 {
				s := rawSeries{labels: labels{"node": fmt.Sprint(i / 2), "route": fmt.Sprint(i % 2)}}
				for range rng.IntN(3) {
					value := []float64{0, 1, 2, 2.5, -1, 1e3, 1e-300, 1e300}[rng.IntN(8)]
					s.values = append(s.values, slices.Repeat([]float64{value}, 1+rng.IntN(1+rng.IntN(100)))...)
				}
				in.raw[w] = append(in.raw[w], s)
			}
		}
		edges := [][]float64{nil, nil, {1}, {-1, 0, 2, 100}}[rng.IntN(4)]
		e := explainRaw(t, in.q, in.raw, edges)
		in.checkFigures(t, e)
		isProven := e.All.Base.Count > 0 && e.All.Current.Count > 0 && hasMoved(e.All) &&
			isRelevant(e.All.Base.Quantile.Float64(), e.All.Current.Quantile.Float64())
		if (e.Verdict == window.Localised) != (len(e.Causes) > 0) || (e.Verdict == window.Undecided) != (e.Doubt != "") ||
			e.Verdict == "" || e.Verdict == window.Unchanged && isProven {
			t.Fatalf("Explain = %+v, which contradicts itself", e)
		}
	}
}

func TestExplain_WeightsNodes(t *testing.T) {
	// The busy node n0 hides the slow zone, unless its weight is limited.
	raw := service(1, all(always(labels{"node": "n0"}, traffic(200)), in(labels{"zone": "b"}, times(3))))
	for _, c := range []struct {
		q    window.Query
		want string
	}{
		{window.Query{}, "unchanged"},
		{window.Query{Vote: window.PerNode}, "localised [zone:b] slower"},
		{window.Query{MaxShare: sketch.Whole / 5}, "localised [zone:b] slower"},
		{window.Query{MaxShare: sketch.Whole / 100}, "localised [zone:b] slower"},
	} {
		c.q.Quantiles = []float64{0.5}
		e, err := Explain(t.Context(), c.q, windowOf(t, raw[base], nil), windowOf(t, raw[current], nil))
		if got := summaryOf(e); err != nil || got != c.want {
			t.Errorf("vote %v, share %v: Explain = %s, %v, want %s", c.q.Vote, c.q.MaxShare, got, err, c.want)
		}
	}
}

func TestExplain_DoesNotDependOnTheOrderOfSeries(t *testing.T) {
	raw := service(1, all(rollOut("n0", "n1"), in(labels{"zone": "b"}, times(2)), in(labels{"node": "n3"}, times(3))))
	want := explainRaw(t, 0.99, raw, nil)
	slices.Reverse(raw[base])
	slices.Reverse(raw[current])
	if got := explainRaw(t, 0.99, raw, nil); !reflect.DeepEqual(got, want) {
		t.Errorf("Explain of the reversed series = %+v, want %+v", got, want)
	}
}

func TestExplain_Errors(t *testing.T) {
	raw, q := service(1, in(nil, times(2))), window.Query{Quantiles: []float64{0.5}}
	before, after := windowOf(t, raw[base], nil), windowOf(t, raw[current], nil)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Explain(ctx, q, before, after); !errors.Is(err, context.Canceled) {
		t.Errorf("Explain after a cancellation: %v, want %v", err, context.Canceled)
	}
	after.Series[3].Sketch[5] ^= 1
	if _, err := Explain(t.Context(), q, before, after); !errors.Is(err, sketch.ErrCorrupt) {
		t.Errorf("Explain of a corrupt sketch: %v, want %v", err, sketch.ErrCorrupt)
	}
}

func TestNarrow(t *testing.T) {
	for _, c := range []struct{ selector, name, value, want string }{
		{`m{*}`, "zone", `a"\`, `m{zone="a\"\\",*}`},
		{`m{*}`, "zone", "", `m{zone="",*}`},
		{`m{route=~"/a.*"}`, "route", "/ab", `m{route="/ab",route=~"/a.*"}`},
		{`m{route="/a"}`, "job", "cart", `m{job="cart",route="/a",*}`},
		{`m{route="/a",only}`, "job", "cart", `m{job="cart",route="/a",only}`},
		{`m{only}`, "job", "", `m{__res_job="",only}`},
	} {
		if got := narrow(window.Metric(c.selector), []window.Label{{Name: c.name, Value: c.value}}); string(got) != c.want {
			t.Errorf("narrow(%s, %s=%q) = %s, want %s", c.selector, c.name, c.value, got, c.want)
		}
	}
}
