package promql

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const slowValues = `sum(increase(pay_count[2m])) - sum(increase(pay_bucket{le="1"}[2m]))`

// storeWithSlowScrape returns a store whose clock is at second 604. The scrape at second 602 has arrived,
// and is the only one with slow values.
func storeWithSlowScrape(t *testing.T, interval int64) *testStore {
	s := newStore(t, window.ForeverTiers())
	s.now = begin + 604
	for at := int64(2); at < 602; at += interval {
		s.scrape("pay", "a", begin+at, uint64(interval), 0)
	}
	s.scrape("pay", "a", begin+602, uint64(interval), 300)
	return s
}

func TestWindowEnd_IncludesAScrapeThatHasArrived(t *testing.T) {
	for _, interval := range []int64{10, 15, 30, 60} {
		s := storeWithSlowScrape(t, interval)

		s.want(slowValues, instant(604), "{} 300")
		s.want(slowValues, instant(602), "{} 300")
		s.want("sum(increase(pay_count[2m]))", instant(604), "{} 420")
		s.want("histogram_quantile(0.99, sum(rate(pay[2m]))) > bool 1", instant(604), "{} 1")
	}
}

func TestWindowEnd_ExcludesScrapesAfterAPastTime(t *testing.T) {
	s := storeWithSlowScrape(t, 60)

	s.want(slowValues, instant(601), "{} 0")
	s.want(slowValues, graph(590, 600, 10), "{} 0 0")
	s.want("sum(increase(pay_count[2m] offset 1m))", instant(604), "{} 120")
}

func TestWindowEnd_OfLongWindowsAndPresenceDoesNotMove(t *testing.T) {
	s := storeWithSlowScrape(t, 60)
	s.scrape("new", "a", begin+602, 1, 0)

	s.want("sum(increase(pay_count[3h]))", instant(604), "{} 600")
	s.want("sum(present_over_time(new_count[1m]))", instant(604), "")
}

func TestWindowEnd_WaitsForEverySelectorOfTheExpression(t *testing.T) {
	s := storeWithSlowScrape(t, 60)
	s.scrapeSteadily("other", "a", 7, 600, 60) // the next scrape is due at second 607

	s.want(slowValues, instant(604), "{} 300")
	s.want(slowValues+" + sum(rate(other_count[2m]))", instant(604), "{} 10")
}

func TestWindowEnd_DoesNotWaitForOtherNodesOrEndedSeries(t *testing.T) {
	s := storeWithSlowScrape(t, 60)
	s.scrapeSteadily("pay", "due", 7, 600, 60)
	const count = `sum(increase(pay_count{instance="a"}[2m]))`

	s.want(count, instant(604), "{} 420")
	s.want(slowValues, instant(604), "{} 120")

	s.pending.Reports = append(s.pending.Reports, storage.SeriesReport{Metric: "pay", Node: "due", At: begin + 550, Ended: true})
	s.want(slowValues, instant(604), "{} 360")
}

func TestWindowEnd_OfOwnClientsDoesNotMove(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.now = begin + 604
	for at := int64(2); at <= 602; at += 60 {
		s.add("own", "a", begin+at, repeat(float64(1+at/600), int(at))...)
	}
	s.commitAsClient()
	s.want("sum(increase(own_count[1m]))", instant(604), "{} 542")

	s.now = begin + 610
	s.want("histogram_quantile(1, sum(rate(own[1m])))", instant(609), "{} 1")
	s.want("sum(increase(own_count[3h]))", instant(609), "{} 2720")

	s.advance(294) // the series is no longer live
	s.want("sum(increase(own_count[310s]))", instant(904), "{} 602")
	s.want("sum(increase(own_count[6m]))", instant(904), "{} 1144")

	s.forgetArrivals()
	s.want("sum(increase(own_count[95m]))", instant(6304), "{} 602")
}

// Each target has its own rate and phase, and each of its two series arrives up to 9 s after the scrape.
func TestWindowEnd_SteadyRateNeverSags(t *testing.T) {
	testenv.Long(t)
	type delivery struct {
		metric, node string
		at, arrival  int64
		count        uint64
	}

	for seed := range uint64(testenv.Rounds(4, 8)) {
		rng, s := rand.New(rand.NewPCG(seed, 0)), newStore(t, window.ForeverTiers())
		intervals := [][]int64{{15}, {60}, {5, 10, 20}, {15, 30, 60}}[seed%4]

		var deliveries []delivery
		var total uint64
		for node := range 1 + rng.IntN(8) {
			interval, rate := intervals[rng.IntN(len(intervals))], uint64(1)<<rng.IntN(8)
			total += 2 * rate
			for at := 300 + rng.Int64N(interval); at < 800; at += interval {
				for _, metric := range []string{`pay{route="a"}`, `pay{route="b"}`} {
					arrival := at + rng.Int64N(min(interval, 10))
					deliveries = append(deliveries, delivery{metric, fmt.Sprint(node), at, arrival, rate * uint64(interval)})
				}
			}
		}
		slices.SortStableFunc(deliveries, func(a, b delivery) int { return int(a.arrival - b.arrival) })

		for now := int64(620); now < 680 && !t.Failed(); now++ {
			for ; deliveries[0].arrival <= now; deliveries = deliveries[1:] {
				d := deliveries[0]
				s.scrape(d.metric, d.node, begin+d.at, d.count, 0)
			}
			s.now = begin + now
			s.want("sum(rate(pay_count[1m]))", instant(now), fmt.Sprint("{} ", total))
			s.want("sum(increase(pay_count[2m]))", instant(now), fmt.Sprint("{} ", 120*total))
		}
	}
}
