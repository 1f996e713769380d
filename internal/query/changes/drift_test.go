package changes

import (
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv/dataset"
)

// driftSource returns the steps of a metric with real drift, by minute.
type driftSource func(rng *rand.Rand) func(minute int) Step

// readNodes returns the values of each node of a data set, in groups of equal time.
func readNodes(b *testing.B, name string) (nodes [][][]float64) {
	byNode := make(map[string][][]float64)
	newest := make(map[string]int64)
	for _, r := range dataset.Real(b, name).Rows {
		groups := byNode[r.Node]
		if groups == nil || newest[r.Node] != r.Unix {
			groups = append(groups, nil)
		}
		groups[len(groups)-1] = append(groups[len(groups)-1], r.Value)
		byNode[r.Node] = groups
		newest[r.Node] = r.Unix
	}

	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		nodes = append(nodes, byNode[node])
	}
	return nodes
}

// roundTrips gives a metric the round trips of one node, with one measurement of all its peers in each step. There are
// only 43 measurements, so later steps repeat them.
func roundTrips(b *testing.B) driftSource {
	var nodes [][]Step
	for _, groups := range readNodes(b, "seattle_rtt") {
		var steps []Step
		for _, values := range groups {
			steps = append(steps, stepOf(values))
		}
		nodes = append(nodes, steps)
	}

	return func(rng *rand.Rand) func(int) Step {
		steps := nodes[rng.IntN(len(nodes))]
		offset := rng.IntN(len(steps)) + historyMinutes
		return func(minute int) Step { return steps[(offset+minute)%len(steps)] }
	}
}

// systemMetrics gives a metric log-normal values whose median follows a stretch of a recorded series, one point for
// each step. The recordings have real incidents, so it uses only stretches whose highest point is less than maxRatio
// times the lowest.
func systemMetrics(b *testing.B, maxRatio float64, valuesPerStep ...int) driftSource {
	const length = historyMinutes + windowMinutes
	var stretches [][]float64
	for _, groups := range readNodes(b, "nab_system") {
		points := slices.Concat(groups...)
		for start := 0; start+length <= len(points); start += 10 {
			s := points[start : start+length]
			if slices.Min(s) > 0 && slices.Max(s) < maxRatio*slices.Min(s) {
				stretches = append(stretches, s)
			}
		}
	}

	var pools [][]Step
	for _, values := range valuesPerStep {
		pools = append(pools, sampleSteps(rand.New(rand.NewPCG(1, 2)), 2000, values, 0.5))
	}

	return func(rng *rand.Rand) func(int) Step {
		points := stretches[rng.IntN(len(stretches))]
		pool := pools[rng.IntN(len(pools))]
		return func(minute int) Step { return pool[rng.IntN(len(pool))].times(points[historyMinutes+minute]) }
	}
}

// BenchmarkDetect_RealDrift doubles three of 300 metrics at a random minute. An iteration is a trial, which succeeds
// if the three rank first, each with its time within two steps.
func BenchmarkDetect_RealDrift(b *testing.B) {
	const names, doubled = 300, 3
	for _, c := range []struct {
		name    string
		draw    driftSource
		history int // minutes
	}{
		{"round trips", roundTrips(b), historyMinutes},
		{"systems within 2x", systemMetrics(b, 2, 30, 120, 600), historyMinutes},
		{"systems within 2x, few values", systemMetrics(b, 2, 5), historyMinutes},
		{"systems within 3x", systemMetrics(b, 3, 30, 120, 600), historyMinutes},
		{"systems with incidents", systemMetrics(b, math.Inf(1), 30, 120, 600), historyMinutes},
		{"young systems within 2x", systemMetrics(b, 2, 30, 120, 600), windowMinutes},
		{"young systems with incidents", systemMetrics(b, math.Inf(1), 30, 120, 600), windowMinutes},
	} {
		b.Run(c.name, func(b *testing.B) {
			type row struct {
				Shift
				isRight bool
			}
			rng := rand.New(rand.NewPCG(1, 2))
			var successes, found, others float64

			for b.Loop() {
				var rows []row
				for i := range names {
					at, since := c.draw(rng), windowMinutes
					if i < doubled {
						since = 5 + rng.IntN(50)
					}

					shifts := detectAsRead(stepsFrom(-c.history, func(m int) Step {
						return at(m).times(during(m, since, windowMinutes, 2))
					}))
					if len(shifts) == 0 {
						continue
					}

					late := int(shifts[0].After.From/60) - since
					r := row{shifts[0], i < doubled && max(late, -late) <= 2}
					rows = append(rows, r)
					if r.isRight {
						found++
					} else if i >= doubled {
						others++
					}
				}

				slices.SortFunc(rows, func(a, b row) int { return Compare(a.Shift, b.Shift) })
				if len(rows) >= doubled && !slices.ContainsFunc(rows[:doubled], func(r row) bool { return !r.isRight }) {
					successes++
				}
			}

			b.ReportMetric(100*successes/float64(b.N), "%ranked-first")
			b.ReportMetric(100*found/doubled/float64(b.N), "%found")
			b.ReportMetric(others/float64(b.N), "others-listed")
		})
	}
}
