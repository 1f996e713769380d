package promql

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestFindCycle(t *testing.T) {
	for _, c := range []struct {
		name, nodeCounts string
		buckets, points  int
	}{
		{"no points", "0000", 0, 0},
		{"every bucket", "001111", 1, 1},
		{"three buckets", "111", 0, 0},
		{"nearly every bucket", "1111101111011", 1, 1},
		{"most buckets", "1101110011111", 0, 0},
		{"every 15 s", "110110110110", 3, 2},
		{"two points", "1000001000000", 0, 0},
		{"three points, between silences", "000000001000001000001000000000000", 6, 1},
		{"a missed scrape", "100100100000100100100", 3, 1},
		{"a change of the phase", "1001001001000100100100", 3, 1},
		{"three points of an uncommon cycle", "10001000100", 0, 0},
		{"four points of an uncommon cycle", "10001000100010", 4, 1},
		{"one slower node among many", strings.Repeat("990890", 5), 6, 4},
	} {
		var counts []int
		for _, digit := range c.nodeCounts {
			counts = append(counts, int(digit-'0'))
		}
		if buckets, points := findCycle(counts, 10); buckets != c.buckets || points != c.points {
			t.Errorf("%s: findCycle(%s) = %d, %d; want %d, %d", c.name, c.nodeCounts, buckets, points, c.buckets, c.points)
		}
	}
}

// Each node has its own rate and phase, and one is replaced. The live index has forgotten them all.
func TestSchedule_FitsFleetsOfAnyInterval(t *testing.T) {
	rng, s := rand.New(rand.NewPCG(1, 0)), newStore(t, window.ForeverTiers())
	totalByInterval := make(map[int64]uint64)
	for _, interval := range []int64{5, 10, 15, 30, 45, 60, 90, 120, 300} {
		for node := range 6 {
			rate := 1 + rng.Uint64N(20)
			totalByInterval[interval] += rate
			for at := -1500 + rng.Int64N(interval); at < 610; at += interval {
				s.scrape(fmt.Sprint("every", interval), fmt.Sprint(node, node == 0 && at > 500), begin+at, rate*uint64(interval), 0)
			}
		}
	}
	s.forgetArrivals()

	for interval, total := range totalByInterval {
		expression := fmt.Sprintf("sum(rate(every%d_count[%ds]))", interval, 2*lcm(interval, 10)+interval/2)
		s.wantSteady(expression, graph(300, 600, 10), float64(total))
	}
}

// The number of nodes is the same in every bucket, so only single nodes show the interval.
func TestSchedule_OfEvenlyStaggeredNodes(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for at := int64(3); at < 610; at += 10 {
		node := at / 10 % 6
		s.scrape("pay", fmt.Sprint(node), begin+at, 60*uint64(node+1), 0)
	}

	s.wantSteady("sum(rate(pay_count[135s]))", graph(300, 600, 10), 21)
}

func TestSchedule_WithNarrowBuckets(t *testing.T) {
	for _, base := range []window.Width{1, 5} {
		s := newStore(t, window.Tiers{{Width: base}, {Width: window.Minute}})
		for _, interval := range []int64{60, 90, 180, 300} {
			s.scrapeSteadily(fmt.Sprint("every", interval), "a", -1497, 610, interval)
			s.wantSteady(fmt.Sprintf("sum(rate(every%d_count[%ds]))", interval, 2*interval+15), graph(300, 600, 10), 10)
		}
	}
}

func TestSchedule_CountsTheBaselineAsAPoint(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.add("pay", "a", begin+443)
	s.commit()
	s.scrapeSteadily("pay", "a", 503, 610, 60)

	s.wantSteady("sum(rate(pay_count[135s]))", graph(570, 600, 10), 10)
}

func TestSchedule_OfASlowJobOutsideTheSample(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for i := range 2 * numSampledNodes {
		s.scrapeSteadily(`pay{job="fast"}`, fmt.Sprint("n", i), -897, 610, 15)
	}
	s.scrapeSteadily(`pay{job="slow"}`, "z", -897, 610, 120)

	s.wantSteady("sum(rate(pay_count[5m]))", graph(300, 600, 10), 10*(2*numSampledNodes+1))
}

func TestSchedule_OfSendersWithSilences(t *testing.T) {
	t.Run("a short history is regular", func(t *testing.T) {
		s := newStore(t, window.Tiers{{Width: window.Minute}, {Width: window.Hour}})
		s.scrapeSteadily("pay", "a", -8997, 610, 300)

		s.wantSteady("sum(rate(pay_count[7m]))", graph(300, 600, 60), 10)
	})

	t.Run("the job is outside the sample", func(t *testing.T) {
		s := newStore(t, window.ForeverTiers())
		for i := range 7 {
			s.scrapeSteadily(`pay{job="fast"}`, fmt.Sprint("n", i), -1497, 610, 10)
		}
		s.scrapeSteadily(`pay{job="slow"}`, "z", -1497, 610, 240)

		s.wantSteady("sum(rate(pay_count[5m]))", graph(300, 600, 10), 80)
	})

	t.Run("the rows of nodes have expired", func(t *testing.T) {
		tiers, err := window.ParseTiers("10s node=10m fleet=7d\n1m node=2d fleet=forever")
		if err != nil {
			t.Fatal(err)
		}
		s := newStore(t, tiers)
		s.scrapeSteadily("every180", "a", -1497, 610, 180)
		s.scrapeSteadily("every300", "a", -1497, 610, 300)

		s.wantSteady("sum(rate(every180_count[5m]))", graph(400, 600, 10), 10)
		s.wantSteady("sum(rate(every300_count[400s]))", graph(400, 600, 10), 10)
	})
}

func TestSchedule_AtTheEarliestTime(t *testing.T) {
	for _, base := range []window.Width{10, window.Hour} {
		s := newStore(t, window.Tiers{{Width: base}, {Width: window.Day}})
		s.scrapeSteadily("pay", "a", 3, 610, 120)

		for _, seconds := range []int64{0, 10, 600, 7200, 200_000} {
			s.want(fmt.Sprintf("rate(pay_count[5m] @ %d)", window.MinTime+seconds), instant(600), "")
		}
		s.want("rate(pay_count[5m] @ -62135596800)", instant(600), "")
	}
}

func TestSchedule_FindsNoCycleInRandomTraffic(t *testing.T) {
	testenv.Long(t)
	const numMetrics = 60
	rng, s := rand.New(rand.NewPCG(1, 0)), newStore(t, window.ForeverTiers())
	for metric := range numMetrics {
		share := []float64{0.15, 0.3, 0.5}[metric%3]
		for at := int64(-900); at < 610; at += 10 {
			if rng.Float64() < share {
				s.add(fmt.Sprint("m", metric), "a", begin+at, 1)
			}
		}
	}
	s.commitAsClient()

	for metric := range numMetrics {
		for end := int64(300); end <= 600; end += 100 {
			if r := s.mustEval(fmt.Sprintf("sum(increase(m%d_count[310s]))", metric), instant(end)); len(r.Infos) > 0 {
				t.Errorf("metric %d at %d has the infos %q, want none", metric, end, r.Infos)
			}
		}
	}
}

func TestSchedule_DoesNotTrustAFewRegularValuesAfterIrregularOnes(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for _, second := range []int64{-800, -730, -610, -420, -390, -100, 50, 130, 440, 500, 560} {
		s.add("own", "a", begin+second, 1)
	}
	s.commitAsClient()

	s.wantNoted("sum(increase(own_count[135s]))", instant(600), "{} 2", "")
}

// reversedNodes finds nodes in the opposite order, as a member with another archive may.
type reversedNodes struct{ *storage.DB }

func (r reversedNodes) SomeNodeIDs(ctx context.Context, f storage.Filter, limit int) ([]string, error) {
	ids, err := r.NodeIDs(ctx, f)
	slices.Reverse(ids)
	return ids[:min(len(ids), limit)], err
}

func TestSchedule_DoesNotDependOnTheOrderOfNodes(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for i := range 2 * numSampledNodes {
		s.scrapeSteadily("pay", fmt.Sprint("n", i), 3, 610, 15)
	}
	s.scrapeSteadily("pay", "z", -1497, 610, 300) // only a sampled node can show this interval

	const expression = "sum(rate(pay_count[7m]))"
	want := textOf(s.mustEval(expression, graph(450, 600, 30)))
	other := Evaluator{Source: reversedNodes{s.db}, Now: time.Unix(s.now, 0), Tiers: s.tiers}
	r, err := other.Eval(t.Context(), expression, graph(450, 600, 30))
	if err != nil {
		t.Fatal(err)
	}
	if got := textOf(r); got != want {
		t.Errorf("%s = %s with the nodes in reverse order, want %s", expression, got, want)
	}
}

// liveSource returns one group, even without spans, as a gateway passes on any row. It records the earliest time that it was asked for.
type liveSource struct {
	Source
	live     spanset.Set
	earliest int64
	requests int
}

func (s *liveSource) LiveGroups(_ context.Context, f storage.Filter, _ []string, _ bool) ([]storage.LiveGroup, error) {
	s.requests++
	s.earliest = min(s.earliest, f.Span.From)
	return []storage.LiveGroup{{Spans: spanset.Intersect(s.live, spanset.Set{f.Span})}}, nil
}

func TestLastLiveTime_StopsAtTheNewestMatch(t *testing.T) {
	const start, end = 1000, 1000 + 30*86400
	for _, want := range []int64{end, end - firstSearchSeconds, end - 3*86400, start + 10, start} {
		source := &liveSource{live: spanset.Set{{From: 10, To: want}}, earliest: end}
		v := &evaluation{Evaluator: Evaluator{Source: source, Tiers: window.ForeverTiers()}, ctx: t.Context()}
		got, err := v.lastLiveTime(&resolvedSelector{}, window.Span{From: start, To: end})

		limit := max(start, end-4*(end-want)-firstSearchSeconds)
		if got != want || err != nil || source.earliest < limit {
			t.Errorf("lastLiveTime = %d, %v after a search from %d, want %d from %d or later", got, err, source.earliest, want, limit)
		}
	}
}

func TestLastLiveTime_TakesOneRoundTripInAGateway(t *testing.T) {
	source := &liveSource{live: spanset.Set{{From: 10, To: 2000}}}
	remote := struct{ Remote }{}
	v := &evaluation{Evaluator: Evaluator{Source: source, Remote: remote, Tiers: window.ForeverTiers()}, ctx: t.Context()}
	if got, err := v.lastLiveTime(&resolvedSelector{}, window.Span{From: 1000, To: 30 * 86400}); got != 2000 || err != nil || source.requests != 1 {
		t.Errorf("lastLiveTime = %d, %v after %d requests, want 2000 after 1", got, err, source.requests)
	}
}
