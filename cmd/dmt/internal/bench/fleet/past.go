package fleet

import (
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
)

const secondsPerDay = 24 * 60 * 60

// PastDay returns the history of a generation of pods that started daysAgo days before Begin. It is as large
// as the live fleet, and shares no pod with that or with another day. daysAgo must be positive.
//
// Each series begins with an empty scrape and ends with a stale marker. Between them it has a day's requests,
// with a scrape in each PastIntervalSeconds. If that is 0, it has only one scrape with one value.
//
// Each scrape is a round of requests, as Fleet.Scrape returns them, with the points and values that it adds. A round
// must be acknowledged before the next is sent.
func (c Config) PastDay(daysAgo int) iter.Seq2[[][]byte, Totals] {
	return func(yield func([][]byte, Totals) bool) {
		f := New(c)
		f.random = rand.New(rand.NewPCG(c.Seed, 2+uint64(daysAgo)))
		for i := range f.pods {
			// The negative count gives the pod an address that no live pod has.
			f.pods[i] = &pod{name: pastPodName(i/c.Pods, i%c.Pods, daysAgo), replacementCount: -int64(daysAgo)}
		}

		at := c.Begin - int64(daysAgo)*secondsPerDay
		interval := c.IntervalSeconds
		scrapes := int64(1)
		if c.PastIntervalSeconds > 0 {
			interval = c.PastIntervalSeconds
			scrapes = secondsPerDay / interval

			// Send the last scrape of each interval. A graph's window begins one scrape before a step, and
			// must find rows there, as it would if no scrape were left out.
			at -= at%interval + c.IntervalSeconds
		}

		points := uint64(c.Series)
		if !yield(f.encodeAllPods(at, false), Totals{Points: points}) {
			return
		}
		for range scrapes {
			at += interval
			values := f.observePastInterval()
			if !yield(f.encodeAllPods(at, false), Totals{Points: points, Values: values}) {
				return
			}
		}
		yield(f.encodeAllPods(at+c.IntervalSeconds, true), Totals{})
	}
}

func pastPodName(service, replica, daysAgo int) string {
	return fmt.Sprintf("%s-d%d-%d", Service(service), daysAgo, replica)
}

// observePastInterval adds the requests between two scrapes of a past day to all series, and returns their number.
func (f *Fleet) observePastInterval() (values uint64) {
	for i, p := range f.pods {
		for k := range p.series {
			h := &p.series[k]
			before := h.count
			if seconds := f.config.PastIntervalSeconds; seconds > 0 {
				h.simulatePastRequests(f.random, f.trafficOfSeries(i, k), seconds)
			} else {
				h.drawLatencies(f.random, f.trafficOfSeries(i, k), 1)
			}
			values += h.count - before
		}
	}
	return values
}

// trafficOfSeries returns the traffic of series k of the pod at position i.
func (f *Fleet) trafficOfSeries(i, k int) trafficModel {
	return trafficOf(i/f.config.Pods, i%f.config.Pods, k/len(statusShares), k%len(statusShares))
}

// encodeAllPods returns one scrape of every series, or their stale markers if the pods have ended. The pods are
// spread over the scrape interval that begins at Unix time from.
func (f *Fleet) encodeAllPods(from int64, hasEnded bool) [][]byte {
	for i, p := range f.pods {
		at := from + int64(i)%f.config.IntervalSeconds
		if f.config.Classic {
			f.addClassicScrape(i, at*1000, hasEnded)
			continue
		}

		id := seriesID{name: f.config.Name, pod: p.name, service: Service(i / f.config.Pods)}
		for k := range p.series {
			h := &p.series[k]
			if hasEnded {
				h = &histogram{sum: math.Float64frombits(staleMarker)}
			}
			id.route, id.status = routeNames[k/len(statusShares)], statusShares[k%len(statusShares)].code
			f.shards[0].addPoint(id, h, f.trafficOfSeries(i, k).firstBinIndex(), at*1000)
		}
		f.shards[0].closeRequestIfFull()
	}
	return f.takeRequests()
}
