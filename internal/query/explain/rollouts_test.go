package explain

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

const deployedPods = 12

// deployment replaces the version v1 by v2 on one pod after another. The base lasts from the time 0 to 1, and the current
// window from 1 to 2.
type deployment struct {
	first, last float64 // the times of the first and the last pod
	renamesPods bool
	hasCanary   bool // the first pod has v2 throughout
}

// newDeployment returns a roll-out that gives v2 at most 40 % of the base, and at least 60 % of the current window.
func newDeployment(rng *rand.Rand) deployment {
	middle := 0.65 + 0.65*rng.Float64()
	length := []float64{0, 0.02, 0.2, 0.6}[rng.IntN(4)]
	return deployment{first: middle - length/2, last: middle + length/2, renamesPods: rng.IntN(2) == 0, hasCanary: rng.IntN(4) == 0}
}

// run returns the series of both windows. factor scales the values of a series, whose label "slot" has the number of its pod.
func (d deployment) run(rng *rand.Rand, factor func(labels) float64) (raw [2][]rawSeries) {
	for pod := range deployedPods {
		at := d.first + (d.last-d.first)*float64(pod)/(deployedPods-1)
		if d.hasCanary && pod == 0 {
			at = 0
		}

		for w := range raw {
			old := min(max(at-float64(w), 0), 1)
			for i, duration := range []float64{old, 1 - old} {
				for r, route := range []string{"/", "/list", "/cart", "/pay"} {
					l := labels{"node": fmt.Sprint("n", pod), "route": route, "version": fmt.Sprint("v", 1+i)}
					if d.renamesPods {
						l["node"] += "-" + l["version"]
					}
					withSlot := maps.Clone(l)
					withSlot["slot"] = fmt.Sprint(pod)

					values := make([]float64, int(duration*300*(0.9+0.2*rng.Float64())))
					median := 20 * float64(1+r) * factor(withSlot)
					for k := range values {
						values[k] = median * math.Exp(0.3*rng.NormFloat64())
					}
					raw[w] = append(raw[w], rawSeries{l, values})
				}
			}
		}
	}
	return raw
}

// scaled returns a function for deployment.run that multiplies the values of the series of a selector.
func scaled(selector labels, factor float64) func(labels) float64 {
	return func(l labels) float64 {
		if selector.selects(l) {
			return factor
		}
		return 1
	}
}

// Each kind of incident must be explained correctly in 95 % of the roll-outs, wherever they lie in the windows.
func TestExplain_RollOuts(t *testing.T) {
	namesRoute := func(l labels) bool { return l["route"] == "/pay" && l["node"] == "" }
	slowRoute := scaled(labels{"version": "v2", "route": "/pay"}, 2.5)
	slowerRoute := scaled(labels{"version": "v2", "route": "/pay"}, 4)

	for k, c := range []struct {
		name    string
		q       float64
		factor  func(labels) float64
		slowPod float64 // the factor of one pod in both versions
		isRight func(window.Explanation) bool
	}{
		// The quantile lies at the gap below the slowest series, so the drift of traffic moves it.
		{"nothing, beside a slow pod", 0.98, scaled(nil, 1), 4, func(e window.Explanation) bool {
			return len(e.Movers) == 0 && !slices.ContainsFunc(e.Causes, func(c window.Cause) bool {
				return c.Change == window.Slower || c.Change == window.Faster || conditionsOf(c)["version"] != ""
			})
		}},
		{"a route", 0.99, slowRoute, 1, func(e window.Explanation) bool {
			return len(e.Causes) > 0 && namesRoute(conditionsOf(e.Causes[0])) && e.Causes[0].Change == window.Slower
		}},
		{"a route, beside a slow pod", 0.95, slowRoute, 2, func(e window.Explanation) bool {
			return len(e.Causes) > 0 && namesRoute(conditionsOf(e.Causes[0]))
		}},
		{"a route that the quantile does not see", 0.25, slowerRoute, 2, func(e window.Explanation) bool {
			return len(e.Movers) == 1 && namesRoute(moverConditions(e.Movers[0]))
		}},
		{"the whole version", 0.9, scaled(labels{"version": "v2"}, 2), 1, func(e window.Explanation) bool {
			return e.Verdict == window.Everywhere || len(e.Causes) > 0 && conditionsOf(e.Causes[0])["version"] != ""
		}},
	} {
		var right tally
		var wrong []string
		for seed := range uint64(20 * *incidents) {
			rng := rand.New(rand.NewPCG(seed, uint64(k)))
			d := newDeployment(rng)
			slowPod := scaled(labels{"slot": fmt.Sprint(1 + rng.IntN(deployedPods-1))}, c.slowPod)
			e := explainRaw(t, c.q, d.run(rng, func(l labels) float64 { return c.factor(l) * slowPod(l) }), nil)

			right.add(c.isRight(e))
			if !c.isRight(e) {
				wrong = append(wrong, fmt.Sprintf("\n%+v: %s, movers %s", d, summaryOf(e), moversOf(e)))
			}
			if r := e.Replacement; r == nil || r.OldMetric != `m{version="v1",*}` || r.NewMetric != `m{version="v2",*}` {
				t.Errorf("%s, %+v: Replacement = %+v, want v1 and v2", c.name, d, r)
			}
		}

		t.Logf("%s: right %v", c.name, right)
		if 20*right.hits < 19*right.tries {
			t.Errorf("%s: right %v, want 95 %%: %v", c.name, right, wrong)
		}
	}
}

func TestExplain_UnusualRollOuts(t *testing.T) {
	route := scaled(labels{"version": "v2", "route": "/pay"}, 4)
	pod := scaled(labels{"slot": "2"}, 4)
	newPod := scaled(labels{"slot": "0", "version": "v2"}, 4)

	for _, c := range []struct {
		name            string
		deployment      deployment
		factor          func(labels) float64
		summary, movers string
	}{
		{"in the middle of the base", deployment{first: 0.5, last: 0.5}, route, "localised [route:/pay] slower", ""},
		{"from a canary to a few nodes", deployment{first: 1, last: 4, hasCanary: true}, pod, "unchanged", ""},
		{"of a few pods in each window", deployment{first: 0.2, last: 7, renamesPods: true}, pod, "unchanged", ""},
		{"of a slow pod whose first seconds are in the base", deployment{first: 0.99, last: 1.1, renamesPods: true}, newPod,
			"localised [node:n0-v2] busier", "[node:n0-v2] slower"},
	} {
		e := explainRaw(t, 0.95, c.deployment.run(rand.New(rand.NewPCG(1, 1)), c.factor), nil)
		if summaryOf(e) != c.summary || moversOf(e) != c.movers {
			t.Errorf("a roll-out %s: Explain = %s with the movers %q, want %s with %q",
				c.name, summaryOf(e), moversOf(e), c.summary, c.movers)
		}
		if e.Replacement == nil {
			t.Errorf("a roll-out %s: no Replacement, want the version", c.name)
		}
		for _, m := range e.Movers {
			if !m.IsNew {
				t.Errorf("a roll-out %s: mover %+v, want a new one", c.name, m)
			}
		}
	}
}

// Traffic that moves to a zone or a route which was always slow makes it busier, and not slower.
func TestExplain_MovedTrafficIsNoSlowdown(t *testing.T) {
	zoneA, zoneB, zoneC := labels{"zone": "a"}, labels{"zone": "b"}, labels{"zone": "c"}
	slowZone := always(zoneB, times(3))
	standby := all(slowZone, always(zoneB, traffic(0.1)), in(zoneB, traffic(25)))
	addedNodes := before(func(s *source) {
		if s.isCurrent && zoneB.selects(s.labels) && s.labels["node"] != "n1" {
			s.count = 0
		}
	})

	for _, c := range []struct {
		name       string
		change     func(*source)
		want       string
		isReplaced bool
	}{
		{"a failover", all(standby, in(zoneA, traffic(0.1)), in(zoneC, traffic(0.1))), "[zone:b] busier", false},
		{"a complete failover", all(standby, in(zoneA, traffic(0)), in(zoneC, traffic(0))), "[zone:b] busier", true},
		{"a drained zone", all(slowZone, in(zoneB, traffic(2)), in(zoneA, traffic(0))), "[zone:b] busier", true},
		{"a drained zone beside a far slower one", all(always(zoneB, times(30)), in(zoneB, traffic(2)), in(zoneA, traffic(0))),
			"[zone:b] busier", true},
		{"a failover to new pods", all(slowZone, in(zoneB, traffic(5)), rollOut(), without("version")),
			"[zone:b] busier", false},
		{"nodes added to a zone", all(slowZone, addedNodes), "[zone:b] busier", false},
		{"a route that takes over from another", all(in(labels{"route": "/cart"}, traffic(0)), in(labels{"route": "/pay"}, traffic(4))),
			"[route:/pay] busier", false},
		{"a busier route on new pods", all(rollOut(), without("version"), in(labels{"route": "/pay"}, traffic(8))),
			"[route:/pay] busier", false},
	} {
		for seed := range uint64(3) {
			e := explainRaw(t, 0.9, service(seed, c.change), nil)
			e.Causes = e.Causes[:min(1, len(e.Causes))]

			if got := summaryOf(e); got != "localised "+c.want || len(e.Movers) > 0 {
				t.Errorf("%s, seed %d: Explain = %s with the movers %q, want %s without movers", c.name, seed, got, moversOf(e), c.want)
			}
			if e.Replacement != nil && !c.isReplaced {
				t.Errorf("%s, seed %d: Replacement = %+v, want none", c.name, seed, e.Replacement)
			}
		}
	}
}

func TestExplain_ASlowPodMayHaveMoreTrafficThanItsPredecessor(t *testing.T) {
	change := all(always(labels{"node": "n5"}, times(8)), in(labels{"node": "n5"}, traffic(1.2)), rollOut(), without("zone"))
	if e := explainRaw(t, 0.9, service(1, change), nil); strings.Contains(summaryOf(e), "slower") || len(e.Movers) > 0 {
		t.Errorf("Explain = %s with the movers %q, want nothing slower", summaryOf(e), moversOf(e))
	}
}

// The old version is a successor in the base, but its pods that continue have replaced nothing.
func TestPairSeries_ComparesAPodThatContinuesOnlyWithItself(t *testing.T) {
	raw := service(1, all(rollOut("n0", "n1", "n2", "n3", "n4", "n5"), in(labels{"node": "n8"}, traffic(0.8))))
	table := newTable(window.Query{Quantiles: []float64{0.5}}, windowOf(t, raw[base], nil).Series, windowOf(t, raw[current], nil).Series)
	whole, err := table.mergeByCauses(nil)
	if err != nil {
		t.Fatal(err)
	}
	_, pooled := whole.describe(everyPart)
	if err := table.summarise(t.Context(), pooled, forCauses); err != nil {
		t.Fatal(err)
	}
	table.findRollOuts()
	table.assignStrata(table.isReplaced)

	pairs, _ := table.compare(table.newRamp(), base, 1)
	for _, p := range pairs {
		if p.in[current].count > 0 && p.inherited > 0 {
			t.Errorf("the series %v inherits %v of its expectation, want nothing", p.values, p.inherited)
		}
	}
}

func TestExplain_OnePodInAnotherZoneIsNoReplacement(t *testing.T) {
	moved := in(labels{"node": "n0"}, func(s *source) { s.labels["node"], s.labels["zone"] = "n12", "b" })
	if r := explainRaw(t, 0.5, service(1, moved), nil).Replacement; r != nil {
		t.Errorf("Replacement = %+v, want none", r)
	}
}

func TestExplain_ReportsTheVersionAndNotThePodsAsReplaced(t *testing.T) {
	podLabel := func(s *source) { s.labels["pod"] = s.labels["node"] }

	if r := explainRaw(t, 0.5, service(1, all(rollOut(), podLabel, without("version"))), nil).Replacement; r != nil {
		t.Errorf("Replacement without a version = %+v, want none", r)
	}

	r := explainRaw(t, 0.5, service(1, all(rollOut("n0", "n1", "n2"), podLabel)), nil).Replacement
	if r == nil || r.Label != "version" || r.OldValue != "v1" || r.NewValue != "v2" {
		t.Fatalf("Replacement = %+v, want the version v1 by v2", r)
	}
	if r.Old.Base.Share != 1 || r.New.Base.Count != 0 || math.Abs(r.New.Current.Share-0.25) > 0.02 {
		t.Errorf("Replacement = %+v, want v2 to grow from nothing to a quarter", r)
	}
}
