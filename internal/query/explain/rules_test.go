package explain

import (
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// Each test has a scenario that only its rule explains correctly, and a similar one that the rule must leave alone.

// wantExplained checks the causes of a change of the quantile q, in any order.
func wantExplained(t *testing.T, q float64, scenario string, change func(*source), want ...string) {
	t.Helper()
	for seed := range uint64(3) {
		e := explainRaw(t, q, service(seed, change), nil)

		var got []string
		for _, c := range e.Causes {
			got = append(got, summaryOf(window.Explanation{Causes: []window.Cause{c}})[1:])
		}
		slices.Sort(got)

		if !slices.Equal(got, want) {
			t.Errorf("%s, seed %d: Explain = %s, want the causes %v", scenario, seed, summaryOf(e), want)
		}
	}
}

// This tests holdsAcrossNodes.
func TestExplain_NamesAZoneOnlyIfItsNodesAgree(t *testing.T) {
	zoneB := []string{"n0", "n1", "n2", "n3", "n4"}
	slowNodes := func(n int) func(*source) {
		return func(s *source) {
			s.median = 20
			s.labels["zone"] = "a"
			if slices.Contains(zoneB, s.labels["node"]) {
				s.labels["zone"] = "b"
			}
			if s.isCurrent && slices.Contains(zoneB[:n], s.labels["node"]) {
				s.median *= 3
			}
		}
	}

	wantExplained(t, 0.5, "three of five nodes", slowNodes(3), "[node:n0] slower", "[node:n1] slower", "[node:n2] slower")
	wantExplained(t, 0.5, "five of five nodes", slowNodes(5), "[zone:b] slower")
}

// This tests needsEachCondition. The zone has the same latencies as the others, so its traffic moves no quantile.
func TestExplain_NamesOnlyTheConditionsThatTrafficNeeds(t *testing.T) {
	busierZone := in(labels{"zone": "b"}, traffic(8))
	busierRoute := in(labels{"route": "/pay"}, traffic(4))
	busierRouteInZone := in(labels{"route": "/pay", "zone": "b"}, traffic(16))

	wantExplained(t, 0.5, "a route beside a zone", all(busierRoute, busierZone), "[route:/pay] busier")
	wantExplained(t, 0.5, "a route in a zone", busierRouteInZone, "[route:/pay zone:b] busier")
}

// This tests withoutOverlaps. In both scenarios, the search finds the overlap first.
func TestExplain_NamesAnOverlapOnlyIfItExceedsTheWiderCauses(t *testing.T) {
	causes := all(in(labels{"zone": "b"}, times(1.5)), in(labels{"route": "/list"}, times(1.5)))
	overlap := func(factor float64) func(*source) {
		return in(labels{"route": "/list", "zone": "b"}, times(factor))
	}

	wantExplained(t, 0.9, "about their sum", all(causes, overlap(1.3)), "[route:/list] slower", "[zone:b] slower")
	wantExplained(t, 0.9, "far more than their sum", all(causes, overlap(5)),
		"[route:/list zone:b] slower", "[route:/list] slower", "[zone:b] slower")
}
