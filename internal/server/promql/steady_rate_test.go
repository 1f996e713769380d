package promql

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// scrapeSteadily adds a target with 9 fast values and one slow value a second, between two seconds since begin.
func (s *testStore) scrapeSteadily(metric, node string, from, to, interval int64) {
	for at := from; at < to; at += interval {
		s.scrape(metric, node, begin+at, 9*uint64(interval), uint64(interval))
	}
}

// wantSteady checks that an expression has one series, with the given value at every step.
func (s *testStore) wantSteady(expression string, at Instants, want float64) {
	s.t.Helper()
	s.wantNoted(expression, at, "{}"+strings.Repeat(fmt.Sprintf(" %.6g", want), at.Len()), "")
}

func TestSteadyRate_InEveryWindowOfTwoScrapes(t *testing.T) {
	testenv.Long(t)
	for _, interval := range []int64{5, 10, 15, 20, 30, 45, 60, 120, 300} {
		t.Run(fmt.Sprint(interval), func(t *testing.T) {
			s := newStore(t, window.ForeverTiers())
			s.scrapeSteadily("pay", "a", -7797, 610, interval)

			for _, length := range []int64{25, 40, 50, 75, 90, 135, 150, 315, 615, 915, 7215} {
				if length >= 2*interval {
					s.wantSteady(fmt.Sprintf("sum(rate(pay_count[%ds]))", length), graph(200, 600, 10), 10)
				}
			}
		})
	}
}

func TestSteadyRate_AppliesToEveryKindOfCount(t *testing.T) {
	s, at := newStore(t, window.ForeverTiers()), graph(300, 600, 10)
	s.scrapeSteadily("pay", "a", 3, 610, 60)

	s.wantSteady(`sum(rate(pay_sum[135s]))`, at, 9.5)
	s.wantSteady(`histogram_count(sum(rate(pay[135s] offset 17s)))`, at, 10)
	s.wantSteady(`max_over_time(sum(rate(pay_count[135s]))[2m:10s])`, at, 10)
	if got := textOf(s.mustEval(`sum(rate(pay_bucket{le="1"}[135s]))`, graph(300, 320, 10))); got != "{} 9 9 9" {
		t.Errorf("rate of a bucket = %s, want {} 9 9 9", got)
	}
	for _, h := range s.mustEval(`sum(rate(pay[135s]))`, at).HeatMaps[0].Histograms {
		if h.Count != 10 {
			t.Errorf("heat map at %d has the count %v, want 10", h.T, h.Count)
		}
	}
}

func TestSteadyRate_LeavesOtherResultsAlone(t *testing.T) {
	s, at := newStore(t, window.ForeverTiers()), graph(540, 570, 10)
	for second := int64(3); second < 610; second += 60 {
		s.add("own", "a", begin+second, repeat(1, 600)...)
	}
	s.add("mixed", "own", begin+423, 1)
	for _, second := range []int64{3, 73, 113, 253, 423, 443, 563} {
		s.add("rare", "a", begin+second, repeat(1, 135)...)
	}
	s.commitAsClient()
	s.scrapeSteadily("pay", "a", 3, 610, 60)
	s.scrapeSteadily("mixed", "a", 3, 610, 60)
	for second := int64(3); second < 610; second += 10 {
		s.scrape("rising", "a", begin+second, uint64(second), 0)
	}
	for second := int64(3); second < 610; second += 30 { // the traffic has a cycle of its own
		s.scrape("waves", "a", begin+second, 90+3*uint64(second%60-3), 0)
	}

	s.wantNoted("sum(increase(pay_count[135s]))", at, "{} 1200 1800 1500 1200", "ripple")
	s.wantNoted("sum(rate(own_count[135s]))", at, "{} 8.88889 13.3333 11.1111 8.88889", "ripple")
	s.wantNoted("sum(rate(own_count[135s])) - sum(rate(pay_count[135s]))", at, "{} -1.11111 3.33333 1.11111 -1.11111", "own_count")
	s.wantNoted("sum(rate(mixed_count[135s]))", at, "{} 8.8963 13.3407 11.1148 8.88889", "ripple")
	s.wantNoted("sum(rate(rare_count[135s]))", at, "{} 2 2 1.5 2", "")
	s.wantNoted("sum(rate(rising_count[25s]))", instant(600), "{} 58.5", "")
	s.wantNoted("sum(rate(pay_count[50s]))", at, "{} 0 12 12 12", "ripple")
	s.wantNoted("sum(rate(waves_count[90s]))", at, "{} 5 4 4 4", "")

	s.forgetArrivals()
	s.wantNoted("sum(rate(own_count[135s]))", at, "{} 8.88889 13.3333 11.1111 8.88889", "ripple")
	s.wantNoted("sum(rate(waves_count[90s]))", at, "{} 5 4 4 4", "")
}

// The burst lies in the oldest minute of the window, which a fit to 120 s would drop.
func TestSteadyRate_KeepsABurstOfExactValues(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for second := int64(-900); second < 600; second += 10 {
		s.add("own", "web", begin+second, 1, 1)
		if second%120 == 0 {
			s.add("own", "cron", begin+second, 1)
		}
	}
	s.add("own", "web", begin+320, repeat(1, 3000)...)
	s.add("both", "unsampled", begin+320, repeat(1, 3000)...)
	s.commitAsClient()
	s.scrapeSteadily("pay", "a", -897, 610, 120)
	for i := range numSampledNodes {
		s.scrapeSteadily(`both{job="j"}`, fmt.Sprint("n", i), -897, 610, 120)
	}

	s.want("sum(rate(own_count[5m]))", instant(600), "{} 10.2067")
	s.want("sum by (instance) (rate(own_count[5m])) > 1", instant(600), `{instance="web"} 10.2`)
	s.want(`sum(rate(own_count{instance="web"}[5m])) + sum(rate(pay_count[5m]))`, instant(600), "{} 20.2")
	s.want("sum(rate(both_count[5m]))", instant(600), "{} 58")
}

func TestSteadyRate_DoesNotTakeRareTrafficForAnInterval(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for second := int64(-897); second < 610; second += 60 {
		if (second+897)%180 == 0 {
			s.scrape("pay", "a", begin+second, 300, 0)
		} else {
			s.add("pay", "a", begin+second)
		}
		s.commit()
	}

	s.want("sum(rate(pay_count[5m]))", graph(480, 600, 60), "{} 2 1 2")
	s.want("sum(rate(pay_count[200s]))", graph(480, 600, 60), "{} 1.5 1.5 1.5")
	s.wantNoted("sum(increase(pay_count[200s]))", instant(600), "{} 300", "")
}

func TestSteadyRate_NotesTheCycleOfSendersOutsideTheSample(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for i := range numSampledNodes {
		s.scrapeSteadily("pay", fmt.Sprint("n", i), 3, 610, 15)
	}
	s.scrapeSteadily("pay", "z", 3, 610, 45)

	const want = "use a multiple of 1m30s as the window"
	if got := s.mustEval("sum(increase(pay_count[100s]))", instant(600)).Infos; !strings.Contains(fmt.Sprint(got), want) {
		t.Errorf("infos = %q, want %q", got, want)
	}
}

func TestSteadyRate_NotesTheIntervalAtTheEndOfTheGraph(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.scrapeSteadily("pay", "a", -7797, -900, 60)
	s.scrapeSteadily("pay", "a", -897, 610, 15)

	for second, want := range map[int64]string{-6000: "arrive every 1m,", -900: "arrive every 1m,", 600: "arrive every 15s,"} {
		if got := s.mustEval("sum(increase(pay_count[100s]))", instant(second)).Infos; !strings.Contains(fmt.Sprint(got), want) {
			t.Errorf("infos at %d = %q, want %q", second, got, want)
		}
	}
}

func TestSteadyRate_OfImportsThatLookLikeOwnValues(t *testing.T) {
	bins := []sketch.ExponentialBin{{Index: 0, Count: 600}}
	for name, h := range map[string]sketch.Exponential{
		"fine, with a sum and extremes": {Scale: 8, Positive: bins, Sum: new(600.9), Min: new(1.001), Max: new(1.002)},
		"fine, with neither":            {Scale: 8, Positive: bins},
		"coarse, with only extremes":    {Scale: 3, Positive: bins, Min: new(1.001), Max: new(1.002)},
	} {
		t.Run(name, func(t *testing.T) {
			k, err := h.Sketch(sketch.DefaultPrecision)
			if err != nil {
				t.Fatal(err)
			}
			s := newStore(t, window.ForeverTiers())
			for second := int64(0); second < 610; second += 60 {
				s.addSketch("pay", "a", begin+second, k)
			}

			s.wantSteady("sum(rate(pay_count[135s]))", graph(300, 600, 10), 10)
		})
	}
}

func TestSteadyRate_RecognisesOldImportsByTheirValues(t *testing.T) {
	for name, h := range map[string]sketch.Explicit{
		"wide, with extremes":      {Edges: []float64{1, 10}, Counts: []uint64{0, 600, 0}, Min: new(2.0), Max: new(9.0)},
		"narrow, without extremes": {Edges: []float64{1, 1.001}, Counts: []uint64{0, 600, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, window.ForeverTiers())
			for second := int64(0); second < 610; second += 60 {
				s.addExplicit("pay", begin+second, h)
			}
			s.forgetArrivals()

			s.wantSteady("sum(rate(pay_count[135s]))", graph(300, 600, 10), 10)
		})
	}
}

func TestSteadyRate_NotesACycleThatDoesNotFit(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.scrapeSteadily("pay", "a", 3, 610, 15)
	s.scrapeSteadily("pay", "b", 3, 610, 20)

	s.wantNoted("sum(rate(pay_count[45s]))", instant(600), "{} 17.5", "ripple")
}

func TestSteadyRate_IgnoresCyclesLongerThanTheWindow(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.scrapeSteadily("pay", "a", 3, 610, 30)
	s.scrapeSteadily("slow", "a", 3, 610, 120)

	s.want("sum(rate(pay_count[100s])) or sum(rate(slow_count[100s]))", graph(570, 600, 10), "{} 10 10 10 10")
}

// forgetArrivals lets the series leave storage's index of recent series.
func (s *testStore) forgetArrivals() {
	for range 3 {
		s.advance(1800)
	}
}

func TestSteadyRate_FitsBothSidesOfARatio(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.scrapeSteadily(`pay{code="200"}`, "a", 3, 610, 60)
	s.scrape(`pay{code="500"}`, "a", begin+483, 300, 0) // too rare to show an interval

	for range 2 {
		s.want(`sum(rate(pay_count{code="500"}[135s])) / sum(rate(pay_count[135s]))`, graph(490, 570, 40), "{} 0.2 0.2 0.2")
		s.forgetArrivals()
	}
}

func TestSteadyRate_WithSlowerSendersBeyondTheSample(t *testing.T) {
	for _, slow := range []string{"a-slow", "z-slow"} {
		s := newStore(t, window.ForeverTiers())
		s.scrapeSteadily("pay", "a-slow", 3, 610, map[bool]int64{true: 60, false: 15}[slow == "a-slow"])
		for i := range 2 * numSampledNodes {
			s.scrapeSteadily("pay", fmt.Sprint("n", i), 1+2*int64(i), 610, 15)
		}
		s.scrapeSteadily("pay", "z-slow", 3, 610, map[bool]int64{true: 60, false: 15}[slow == "z-slow"])

		for range 2 {
			s.wantSteady("sum(rate(pay_count[150s]))", graph(300, 600, 10), 10*(2*numSampledNodes+2))
			s.wantSteady("sum(rate(pay_count[165s]))", graph(300, 600, 10), 10*(2*numSampledNodes+2))
			s.forgetArrivals()
		}
	}
}

// A pod that has just started looks like a slower sender.
func TestSteadyRate_DuringARollOut(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.scrapeSteadily("pay", "a", 3, 610, 15)
	s.scrapeSteadily("pay", "old", 7, 577, 15)
	s.scrapeSteadily("pay", "new", 577, 610, 15)

	s.want("sum(rate(pay_count[50s]))", graph(540, 600, 10), "{} 20 20 20 20 20 20 20")
}

func TestSteadyRate_AfterTheSendersHaveStoppedOrTheirRowsExpired(t *testing.T) {
	for _, wait := range []int64{7200, 2 * 86400} {
		s := newStore(t, window.StandardTiers())
		s.scrapeSteadily("pay", "a", 3, 610, 60)
		s.scrapeSteadily("pay", "b", 33, 610, 60)
		s.scrapeSteadily("pay", "c", 35, 610, 60)
		for range wait / 1800 {
			s.advance(1800)
		}

		points := matrixOf(s.mustEval("sum(rate(pay_count[150s]))", graph(300, 3600, 10)))[0].Floats
		for _, p := range points[:30] {
			if p.F != 30 {
				t.Fatalf("after %d s: rate at %d = %v, want 30", wait, p.T/1000-begin, p.F)
			}
		}
	}
}

func TestSteadyRate_BoundsHoldForBothWindows(t *testing.T) {
	rng, s := rand.New(rand.NewPCG(1, 0)), newStore(t, window.ForeverTiers())
	var countAt [610]float64
	for second := int64(3); second < 610; second += 60 {
		count := 1 + rng.Uint64N(1000)
		countAt[second] = float64(count)
		s.scrape("pay", "a", begin+second, count, 0)
	}
	rateOver := func(end, length int64) (rate float64) {
		for _, count := range countAt[end-length : min(end, 610)] {
			rate += count / float64(length)
		}
		return rate
	}

	for _, factor := range []float64{1, -2} {
		for bound, pick := range map[string]func(a, b float64) float64{"lower": math.Min, "upper": math.Max} {
			expression := fmt.Sprintf(`sum(%v * rate(pay_count{dmt_bound=%q}[150s]))`, factor, bound)
			for _, p := range matrixOf(s.mustEval(expression, graph(200, 600, 10)))[0].Floats {
				end := p.T/1000 - begin
				want := factor * pick(rateOver(end, 150), rateOver(end, 120))
				if math.Abs(p.F-want) > 1e-9 {
					t.Errorf("%s at %d = %v, want %v", expression, end, p.F, want)
				}
			}
		}
	}
}

func TestSteadyRate_LowerBoundIsZeroIfOnlyTheOldestPartHasValues(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.scrapeSteadily("pay", "a", 3, 610, 60)
	s.scrapeSteadily("pay", "gone", 3, 430, 60)

	s.want(`rate(pay_count{dmt_bound="lower"}[150s]) < 1`, instant(560), `{instance="gone"} 0`)
}
