package promql

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// addAfterGap stores values that were measured between two times.
func (s *testStore) addAfterGap(metric, node string, from, to int64, values ...float64) {
	s.add(metric, node, to-1, values...)
	d := &s.pending.Deltas[len(s.pending.Deltas)-1]
	d.GapSeconds = uint32(d.Start + 10 - from)
}

// steadyFleet returns 16 routes on the nodes a, b and c, each with the values 1 and 3 every second.
// The given nodes are not scraped between the seconds 603 and 1803.
func steadyFleet(t *testing.T, interval int64, silent ...string) *testStore {
	s := newStore(t, window.StandardTiers())
	s.advance(2000)
	for route := range 16 {
		for _, node := range []string{"a", "b", "c"} {
			for at := int64(3); at < 2500; at += interval {
				metric := fmt.Sprintf(`x{route="%d"}`, route)
				switch {
				case at <= 603 || at > 1803 || !slices.Contains(silent, node):
					s.add(metric, node, begin+at, slices.Repeat([]float64{1, 3}, int(interval))...)
				case at == 1803:
					s.addAfterGap(metric, node, begin+603, begin+at, slices.Repeat([]float64{1, 3}, 1200)...)
				}
			}
		}
	}
	return s
}

func TestGaps_RatesStaySteady(t *testing.T) {
	for interval, silent := range map[int64][]string{15: {"a", "b", "c"}, 30: {"a"}, 60: {"a", "b", "c"}} {
		s, at := steadyFleet(t, interval, silent...), graph(400, 2400, 10)
		for range 2 { // from the head, then from the file
			for expression, want := range map[string]float64{
				`sum(rate(x_count[1m]))`:                             96,
				`sum(irate(x_count[5m]))`:                            96,
				`sum by (route) (increase(x_count[5m]))`:             1800,
				`sum by (instance) (rate(x_sum[1m]))`:                64,
				`rate(x_bucket{route="1",instance!="b",le="2"}[1m])`: 1,
				`sum(rate(x_count{instance="b"}[1m] offset 1m))`:     32,
				`histogram_count(sum(rate(x[2m])))`:                  96,
				`histogram_avg(sum(rate(x[1m])))`:                    2,
				`histogram_fraction(0, 2, sum(rate(x[1m])))`:         0.5,
			} {
				m := matrixOf(s.mustEval(expression, at))
				if len(m) == 0 {
					t.Errorf("%s has no series", expression)
				}
				for _, series := range m {
					for _, p := range series.Floats {
						if len(series.Floats) != at.Len() || !(math.Abs(p.F/want-1) < 1e-9) {
							t.Fatalf("every %d s: %s = %v of %d points, want %d times %v", interval, expression, p, len(series.Floats), at.Len(), want)
						}
					}
				}
			}
			if err := s.db.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestGaps_AreNotedOnlyWhereCut(t *testing.T) {
	s := steadyFleet(t, 60, "a")
	for _, bound := range []string{"", `dmt_bound="lower"`, `dmt_bound="upper"`} {
		s.wantNoted(`sum(increase(x_count{`+bound+`}[30m]))`, instant(2100), "{} 172800", "")
	}
	s.wantNoted(`sum(increase(x_count{instance="b"}[1m]))`, instant(1200), "{} 1920", "")
	s.wantNoted(`sum(increase(x_count{dmt_bound="lower"}[1m]))`, instant(1810), "{} 3840", "after a gap")
	s.wantNoted(`sum(increase(x_count{dmt_bound="upper"}[1m]))`, instant(1200), "{} 42240", "after a gap")
	s.wantNoted(`histogram_quantile(1, sum(rate(x[1m])))`, instant(1810), "{} 3", "after a gap")
	s.wantNoted(`present_over_time(x{instance="a"}[1m])`, instant(1200), "", "")
}

func TestGaps_FillHeatMaps(t *testing.T) {
	s := steadyFleet(t, 60, "a", "b", "c")
	for _, at := range []Instants{graph(900, 1200, 60), graph(300, 2400, 60)} {
		r := s.mustEval(`sum(rate(x[2m]))`, at)
		if len(r.HeatMaps) != 1 || len(r.HeatMaps[0].Histograms) != at.Len() {
			t.Fatalf("heat maps = %v, want one with %d steps", r.HeatMaps, at.Len())
		}
		for _, h := range r.HeatMaps[0].Histograms {
			if len(h.Bins) != 2 || math.Abs(h.Count-96)+math.Abs(h.Sum-192)+math.Abs(h.Bins[0].Count-48) > 1e-6 {
				t.Errorf("histogram = %+v, want two bins of 48", h)
			}
		}
	}
}

func TestGaps_BoundsCoverEveryPlacement(t *testing.T) {
	sum := func(v []float64) (total float64) {
		for _, x := range v {
			total += x
		}
		return total
	}
	below := func(v []float64) float64 {
		n, _ := slices.BinarySearch(v, 50)
		return float64(n)
	}
	exact := map[string]func(sorted []float64) float64{
		`sum(increase(x_count{%s}[5m]))`:                     func(v []float64) float64 { return float64(len(v)) },
		`sum(increase(x_sum{%s}[5m]))`:                       sum,
		`sum(increase(x_bucket{le="50",%s}[5m]))`:            below,
		`histogram_avg(sum(rate(x{%s}[5m])))`:                func(v []float64) float64 { return sum(v) / float64(len(v)) },
		`histogram_fraction(-Inf, 50, sum(rate(x{%s}[5m])))`: func(v []float64) float64 { return below(v) / float64(len(v)) },
	}
	for _, q := range []float64{0, 0.1, 0.5, 0.9, 1} {
		exact[fmt.Sprintf(`histogram_quantile(%v, sum(rate(x{%%s}[5m])))`, q)] = func(v []float64) float64 {
			rank, part := math.Modf(q * float64(len(v)-1))
			return v[int(rank)]*(1-part) + v[min(len(v)-1, int(rank)+1)]*part
		}
	}
	for seed := range uint64(testenv.Rounds(6, 24)) {
		rng, s := rand.New(rand.NewPCG(seed, 0)), newStore(t, window.Tiers{
			{Width: window.TenSeconds, KeepNode: 7200, KeepFleet: 7200}, {Width: window.Minute},
		})
		s.advance(2000)
		var valuesAt [1500][]float64
		for range rng.IntN(400) {
			at, v := rng.Int64N(1500), 100*rng.Float64()
			valuesAt[at] = append(valuesAt[at], v)
			s.add("x", "steady", begin+at, v)
		}
		for node := range 3 {
			from, length, centre := rng.Int64N(700), 200+rng.Int64N(500), 300*rng.Float64()-100
			values := make([]float64, 1+rng.IntN(1<<rng.IntN(8)))
			for i := range values {
				values[i] = centre + 20*rng.NormFloat64()
				at := from + []int64{0, length - 1, rng.Int64N(length)}[node]
				valuesAt[at] = append(valuesAt[at], values[i])
			}
			s.addAfterGap("x", fmt.Sprint(node), begin+from, begin+from+length, values...)
		}
		s.advance(int64(seed%2) * 10_000) // only buckets of a minute are left
		for expression, compute := range exact {
			for bound, sign := range map[string]float64{"lower": 1, "upper": -1} {
				text, got := fmt.Sprintf(expression, `dmt_bound="`+bound+`"`), make(map[int64]float64)
				for _, p := range matrixOf(s.mustEval(text, graph(300, 1500, 20)))[0].Floats {
					got[p.T/1000-begin] = p.F
				}
				for end := int64(300); end <= 1500; end += 20 {
					values := slices.Sorted(slices.Values(slices.Concat(valuesAt[end-300 : end]...)))
					if b, ok := got[end]; len(values) > 0 && !(ok && sign*(compute(values)-b) > -1e-9) {
						t.Fatalf("seed %d: %s at %d = %v, %v, but the exact result is %v", seed, text, end, b, ok, compute(values))
					}
				}
			}
		}
	}
}

// The senders have different edges, so that counts at the others' edges are estimated.
func TestGaps_EstimatesLieWithinTheirBounds(t *testing.T) {
	testenv.Long(t)
	expressions := []string{
		`sum(increase(x_bucket{le="3",%s}[5m]))`,
		`sum(increase(x_bucket{le="9.5",%s}[1m]))`,
		`sum(rate(x_bucket{le="4.2",%s}[135s]))`,
		`sum(rate(x_sum{%s}[135s]))`,
		`histogram_avg(sum(rate(x{%s}[5m])))`,
		`histogram_fraction(2, 7, sum(rate(x{%s}[5m])))`,
		`histogram_quantile(0.5, sum(rate(x{%s}[5m])))`,
		`histogram_fraction(2, 7, sum(rate(x{dmt_bound="upper"}[5m]))) * 0 + histogram_fraction(2, 7, sum(rate(x{%s}[5m])))`,
		`-sum(-2 * rate(x_bucket{le="4.2",%s}[135s]))`,
	}

	for _, seed := range []uint64{0, 1, 442, 36, 153, 163} { // the last three need clampToBounds
		s := storeWithRandomGaps(t, seed)
		for _, expression := range expressions {
			valuesOf := func(bound string) map[int64]float64 {
				values := make(map[int64]float64)
				for _, p := range matrixOf(s.mustEval(fmt.Sprintf(expression, bound), graph(800, 1200, 20)))[0].Floats {
					values[p.T] = p.F
				}
				return values
			}

			lower, upper := valuesOf(`dmt_bound="lower"`), valuesOf(`dmt_bound="upper"`)
			for at, estimate := range valuesOf("") {
				if estimate < lower[at] || estimate > upper[at] {
					t.Errorf("seed %d: %s at %d = %v, want %v to %v", seed, expression, at/1000-begin, estimate, lower[at], upper[at])
					break
				}
			}
		}
	}
}

func TestGaps_ANegativeFactorDoesNotSwapTheBoundsOfAFraction(t *testing.T) {
	s, at := storeWithRandomGaps(t, 153), graph(800, 1200, 20)
	want := textOf(s.mustEval(`histogram_fraction(2, 7, sum(rate(x[5m])))`, at))

	s.want(`histogram_fraction(2, 7, sum(-1 * rate(x[5m])))`, at, want)
}

// randomHistogram returns a few values between 1 and 16, in classic or native buckets of the given layout.
func randomHistogram(t *testing.T, rng *rand.Rand, layout int) *sketch.Sketch {
	edges := [][]float64{{1, 10, 16}, {1, 2, 5, 16}, {1, 4, 8, 16}, {1, 2, 4, 8, 16}}[layout]
	classic := sketch.Explicit{Edges: edges, Counts: make([]uint64, len(edges)+1)}
	var native sketch.Exponential
	var sum float64
	for range 1 + rng.IntN(1<<rng.IntN(5)) {
		bin := 1 + rng.IntN(len(edges)-1)
		classic.Counts[bin]++
		native.Positive = append(native.Positive, sketch.ExponentialBin{Index: int32(bin - 1), Count: 1})
		sum += edges[bin] - (edges[bin]-edges[bin-1])*rng.Float64()
	}
	if rng.IntN(2) == 0 {
		classic.Sum, native.Sum = &sum, &sum
	}

	convert := classic.Sketch
	if layout == 3 {
		convert = native.Sketch
	}
	k, err := convert(sketch.DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// storeWithRandomGaps returns senders whose gaps begin at different times, and end together.
func storeWithRandomGaps(t *testing.T, seed uint64) *testStore {
	rng := rand.New(rand.NewPCG(seed, 0))
	s := newStore(t, window.Tiers{{Width: window.TenSeconds, KeepNode: 7200, KeepFleet: 7200}, {Width: window.Minute}})
	s.advance(2000)

	const end = 900
	for node := range 1 + rng.IntN(5) {
		layout, from := rng.IntN(4), 60*rng.Int64N(12)
		for at := int64(0); at < 1200; at += 60 {
			if from < at && at < end || at != end && rng.IntN(2) == 0 {
				continue
			}
			s.addSketch("x", fmt.Sprint(node), begin+at, randomHistogram(t, rng, layout))
			if at == end {
				s.pending.Deltas[len(s.pending.Deltas)-1].GapSeconds = uint32(end + 10 - from)
			}
		}
	}

	s.advance(int64(seed%2) * 10_000) // only buckets of a minute are left
	return s
}

// The window cuts the gap of route 0 before its first missed scrape, which needs no note. The other gap does.
func TestGaps_AreNotedWhicheverIsFoundFirst(t *testing.T) {
	s := newStore(t, window.StandardTiers())
	s.advance(2000)
	for route, gap := range []window.Span{{From: 1143, To: 1803}, {From: 603, To: 1803}} {
		metric := fmt.Sprintf(`x{route="%d"}`, route)
		for at := int64(3); at < 2500; at += 60 {
			if at == gap.To {
				s.addAfterGap(metric, "a", begin+gap.From, begin+at, 1)
			} else if at <= gap.From || at > gap.To {
				s.add(metric, "a", begin+at, 1)
			}
		}
	}

	s.wantNoted(`histogram_quantile(1, sum(irate(x[5m])))`, instant(1170), "{} 1", "after a gap")
}
