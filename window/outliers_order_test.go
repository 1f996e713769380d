package window

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// nodeGroup describes generated nodes with log-normal latencies.
type nodeGroup struct {
	nodes, values int
	median        float64
	isOutlier     bool
}

// measurement turns the latencies of a node into its sketch.
type measurement func(t *testing.T, values []float64) *sketch.Sketch

func measureInSteps(step float64) measurement {
	return func(_ *testing.T, values []float64) *sketch.Sketch {
		s := sketch.New(sketch.DefaultPrecision)
		for _, v := range values {
			s.AddInt(int64(v / step))
		}
		return s
	}
}

func measureInBuckets(edges ...float64) measurement {
	return func(t *testing.T, values []float64) *sketch.Sketch {
		h := sketch.Explicit{Edges: edges, Counts: make([]uint64, len(edges)+1), Sum: new(0.0)}
		for _, v := range values {
			i, _ := slices.BinarySearch(edges, v)
			h.Counts[i]++
			*h.Sum += v
		}

		s, err := h.Sketch(sketch.DefaultPrecision)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
}

// checkOutliersLead generates fleets with random names, and expects that their outliers fill the top of the list. The
// medians of a group differ by up to 5 %, and sigma is the spread of each node's latencies.
func checkOutliersLead(t *testing.T, measure measurement, sigma float64, groups []nodeGroup) {
	t.Helper()
	for seed := range uint64(10) {
		random := rand.New(rand.NewPCG(seed, 1))
		var names, want []string
		var parts []*sketch.Sketch
		for _, g := range groups {
			for range g.nodes {
				median := g.median * (1 + 0.05*random.Float64())
				values := make([]float64, g.values)
				for i := range values {
					values[i] = median * math.Exp(sigma*random.NormFloat64())
				}

				name := fmt.Sprintf("%x", random.Uint64())
				names = append(names, name)
				parts = append(parts, measure(t, values))
				if g.isOutlier {
					want = append(want, name)
				}
			}
		}

		for i, n := range findOutliers(OutliersQuery{Top: len(want)}, sketch.DefaultPrecision, names, parts).List {
			if !slices.Contains(want, n.Node) {
				t.Errorf("seed %d: place %d has a healthy node with %d values, median %v and gap %v", seed, i+1, n.Count, n.Median, n.Gap)
			}
		}
	}
}

func TestRankOutliers_OutliersComeFirst(t *testing.T) {
	healthy := nodeGroup{30, 1000, 20, false}
	fleets := map[string][]nodeGroup{
		"one slow":          {healthy, {1, 1000, 200, true}},
		"slow and quiet":    {healthy, {1, 5, 200, true}},
		"slow and dominant": {{10, 100, 20, false}, {1, 10_000, 200, true}},
		"fast":              {healthy, {1, 100, 2, true}},
		"several":           {healthy, {2, 1000, 60, true}, {2, 20, 200, true}, {1, 100, 2, true}},
		"half":              {{5, 1000, 20, false}, {5, 1000, 200, true}},
		"two nodes":         {{1, 1000, 20, false}, {1, 1000, 200, true}},
		"three nodes":       {{2, 1000, 20, false}, {1, 10, 200, true}},
		"busy among idle":   {{5, 1, 20, false}, {2, 1000, 400, true}},
		"two values":        {healthy, {1, 2, 2000, true}},
		"one value each":    {{30, 1, 20, false}, {1, 1, 400, true}},
	}
	measurements := map[string]measurement{
		"microseconds":   measureInSteps(0.001),
		"milliseconds":   measureInSteps(1),
		"tens":           measureInSteps(10),
		"usual buckets":  measureInBuckets(5, 10, 25, 50, 100, 250, 500, 1000),
		"coarse buckets": measureInBuckets(10, 100),
		"one bucket":     measureInBuckets(10_000),
		"above the edge": measureInBuckets(0.1),
	}

	for fleet, groups := range fleets {
		for name, measure := range measurements {
			t.Run(fleet+"/"+name, func(t *testing.T) { checkOutliersLead(t, measure, 0.4, groups) })
		}
	}
}

// Many nodes with few values have higher medians by chance than the node that is really slow.
func TestRankOutliers_AllowsForChance(t *testing.T) {
	for _, values := range []int{1, 2, 3, 4, 10} {
		slow := nodeGroup{1, 2000, 300, true}
		checkOutliersLead(t, measureInSteps(1), 1, []nodeGroup{{10, 1000, 200, false}, {300, values, 200, false}, slow})
	}
}

// Most nodes have only answered one health check.
func TestRankOutliers_IdleNodesAreNotTypical(t *testing.T) {
	checkOutliersLead(t, measureInSteps(0.001), 0.2, []nodeGroup{{12, 1, 1, false}, {10, 1000, 100, false}, {1, 1000, 3, true}})
}

// The nodes differ a little, so most have a gap. That of a node must not vanish because only some of its values are slow.
func TestRankOutliers_FindsPartlyHungNodes(t *testing.T) {
	for _, hung := range []struct{ slow, fast int }{{58, 42}, {3, 1}, {2, 0}} {
		names := []string{"hung"}
		parts := []*sketch.Sketch{measureInSteps(1)(t, append(slices.Repeat([]float64{30_000}, hung.slow), slices.Repeat([]float64{100}, hung.fast)...))}
		for i := range 30 {
			names = append(names, fmt.Sprint("a", i))
			parts = append(parts, measureInSteps(1)(t, slices.Repeat([]float64{100 + float64(i)}, 100)))
		}

		if first := findOutliers(OutliersQuery{Top: 1}, sketch.DefaultPrecision, names, parts).List[0]; first.Node != "hung" {
			t.Errorf("with %d slow and %d fast values, the first node is %s, want hung", hung.slow, hung.fast, first.Node)
		}
	}
}

func TestRankOutliers_Gap(t *testing.T) {
	repeat := func(v float64, n int) []float64 { return slices.Repeat([]float64{v}, n) }
	names := []string{"slow", "fast", "pair", "single", "same", "typical"}
	var parts []*sketch.Sketch
	for _, values := range [][]float64{repeat(100, 20), repeat(10, 20), repeat(120, 2), {60}, repeat(50, 100), repeat(50, 100)} {
		parts = append(parts, measureInSteps(1)(t, values))
	}

	var got []string
	for _, n := range findOutliers(OutliersQuery{Top: 10}, sketch.DefaultPrecision, names, parts).List {
		got = append(got, fmt.Sprint(n.Node, " ", math.Round(n.Gap)))
	}
	// The pair counts only from the slow node's values on, which are too many of the others to be rare.
	if want := []string{"slow 50", "fast -40", "pair 20", "single 0", "same 0", "typical 0"}; !slices.Equal(got, want) {
		t.Errorf("nodes and gaps = %q, want %q", got, want)
	}
}
