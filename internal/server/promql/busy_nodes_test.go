package promql

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// scrapeIdleNodes adds the nodes n00 to n11. Each has one value in about a third of its scrapes. Those of n01
// are in step with a call of scrapeSteadily from second 3.
func (s *testStore) scrapeIdleNodes(metric string, interval int64) {
	rng := rand.New(rand.NewPCG(1, 0))
	for node := range 12 {
		for at := -1500 + int64(3*node*node)%interval; at < 610; at += interval {
			if rng.IntN(3) == 0 {
				s.scrape(metric, fmt.Sprintf("n%02d", node), begin+at, 1, 0)
			}
		}
	}
}

// wantNear checks that an expression has one series, which is within 5 % of a value at every step.
func (s *testStore) wantNear(expression string, at Instants, want float64) {
	s.t.Helper()
	r := s.mustEval(expression, at)
	m := matrixOf(r)
	isNear := len(m) == 1 && len(m[0].Floats) == at.Len()
	for i := 0; isNear && i < at.Len(); i++ {
		isNear = math.Abs(m[0].Floats[i].F-want) <= want/20
	}
	if !isNear {
		s.t.Errorf("%s = %s, want about %g", expression, textOf(r), want)
	}
}

func TestBusyNodes_ShowTheirIntervalWhateverTheirName(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for _, interval := range []int64{15, 30, 45, 60, 120} {
		for _, busy := range []int{0, 1, 5, 11} {
			metric := fmt.Sprintf("every%d_%d", interval, busy)
			s.scrapeIdleNodes(metric, interval)
			s.scrapeSteadily(metric, fmt.Sprintf("n%02d-busy", busy), -1497, 610, interval)

			length := lcm(interval, 10) + interval/2
			s.wantNear(fmt.Sprintf("sum(rate(%s_count[%ds]))", metric, length), graph(300, 600, 10), 10+4/float64(interval))
		}
	}
}

func TestBusyNodes_AreFoundInAnyJob(t *testing.T) {
	const ofAll, ofBusy = "sum(rate(pay_count[75s]))", `max(sum by (instance) (rate(pay_count[75s])))`
	for name, c := range map[string]struct {
		add        func(s *testStore)
		expression string
		at         Instants
	}{
		"a larger burst on another node": {func(s *testStore) {
			s.scrapeSteadily(`pay{job="j"}`, "z", -1497, 610, 30)
			s.scrape(`pay{job="j"}`, "n01", begin+13, 50_000, 0)
		}, ofAll, graph(300, 600, 10)},
		"the lease moves": {func(s *testStore) {
			s.scrapeSteadily(`pay{job="j"}`, "y", -1497, 540, 30)
			s.scrapeSteadily(`pay{job="j"}`, "z", 543, 610, 30)
		}, ofAll, graph(300, 600, 10)},
		"the traffic has just begun": {func(s *testStore) {
			s.scrapeSteadily(`pay{job="j"}`, "n01", 423, 610, 30)
		}, ofAll, graph(500, 600, 10)},
		"the traffic has ended": {func(s *testStore) {
			s.scrapeSteadily(`pay{job="j"}`, "n01", -297, 0, 30)
		}, fmt.Sprintf("%s and vector(time()) <= %d", ofAll, begin), graph(-200, 600, 10)},
		"evenly staggered nodes": {func(s *testStore) {
			for i := range int64(3) {
				s.scrapeSteadily(`pay{job="j"}`, fmt.Sprint("z", i), -1497+10*i, 610, 30)
			}
		}, ofBusy, graph(300, 600, 10)},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, window.ForeverTiers())
			s.scrapeIdleNodes(`pay{job="j"}`, 30)
			c.add(s)

			r := s.mustEval(c.expression, c.at)
			for _, p := range matrixOf(r)[0].Floats {
				if math.Abs(p.F-10) > 0.5 {
					t.Fatalf("%s = %s, want about 10", c.expression, textOf(r))
				}
			}
		})
	}
}

// The sample has only regular nodes of a larger job, whose interval is shorter.
func TestBusyNodes_OfASmallerJob(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for i := range 50 {
		s.scrapeSteadily(`pay{job="web"}`, fmt.Sprint("a", i), -1497, 610, 10)
	}
	s.scrapeIdleNodes(`pay{job="queue"}`, 60)
	s.scrapeSteadily(`pay{job="queue"}`, "z", -1497, 610, 60)

	s.wantNear("min(sum by (job) (rate(pay_count[90s])))", graph(300, 600, 10), 10)
}

// In both cases, a fit to 120 s would drop the burst from the last window.
func TestBusyNodes_PeriodicTrafficIsNoInterval(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for at := int64(-1440); at < 610; at += 120 {
		s.add("own", "z", begin+at, repeat(1, 3000)...)
	}
	s.commitAsClient()
	s.scrapeIdleNodes("own", 30)

	s.scrapeIdleNodes("pay", 30)
	s.scrapeSteadily("pay", "z", -1497, 610, 30)
	for at := int64(-1437); at < 610; at += 120 {
		s.scrape("pay", "z", begin+at, 2700, 0)
	}

	s.wantNear("sum(rate(own_count[5m]))", instant(530), 30)
	s.wantNear("sum(rate(pay_count[5m]))", instant(530), 37)
}

// searchCounter counts the queries that read the values of every node.
type searchCounter struct {
	Source
	searches int
}

func (c *searchCounter) QueryNumbers(ctx context.Context, q storage.WindowsQuery, n evaluate.Numbers) (storage.WindowsPart, error) {
	if q.Query.ByNode && len(q.Query.Nodes) == 0 {
		c.searches++
	}
	return c.Source.QueryNumbers(ctx, q, n)
}

func TestBusyNodes_AreNotSearchedAmongRareErrors(t *testing.T) {
	for valuesInPoint, want := range map[uint64]int{3: 0, 30: 1} {
		s := newStore(t, window.ForeverTiers())
		rng := rand.New(rand.NewPCG(1, 0))
		for node := range int64(5) {
			for at := -1500 + 6*node; at < 610; at += 30 {
				if rng.IntN(3) == 0 {
					s.scrape("errors", fmt.Sprint("n", node), begin+at, valuesInPoint, 0)
				}
			}
		}
		s.commit()

		source := &searchCounter{Source: s.db}
		evaluator := Evaluator{Source: source, Now: time.Unix(s.now, 0), Tiers: s.tiers}
		_, err := evaluator.Eval(t.Context(), "sum(rate(errors_count[5m]))", instant(600))
		if err != nil || source.searches != want {
			t.Errorf("%d values in a point: %d searches, error %v; want %d", valuesInPoint, source.searches, err, want)
		}
	}
}
