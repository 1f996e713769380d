package fleet

import (
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
)

const secondsPerDay = 24 * 60 * 60

// PastDayTotals returns the number of points and values in one call of PastDay.
func (c Config) PastDayTotals() Totals {
	return Totals{Points: 2 * uint64(c.Series), Values: uint64(c.Series)}
}

// PastDay returns the sparse history of a generation of pods that ran daysAgo days before Begin. It is as large
// as the live fleet, and shares no pod with that or with another day. daysAgo must be positive.
//
// Each series has an empty scrape, a scrape with one value, and a stale marker. These are three rounds of
// requests, as Fleet.Scrape returns them. A round must be acknowledged before the next is sent.
func (c Config) PastDay(daysAgo int) iter.Seq[[][]byte] {
	return func(yield func([][]byte) bool) {
		f := New(c)
		f.random = rand.New(rand.NewPCG(c.Seed, 2+uint64(daysAgo)))
		for i := range f.pods {
			// The negative count gives the pod an address that no live pod has.
			f.pods[i] = &pod{name: fmt.Sprintf("%s-d%d-%d", Service(i/c.Pods), daysAgo, i%c.Pods), replacementCount: -int64(daysAgo)}
		}

		at := c.Begin - int64(daysAgo)*secondsPerDay
		if !yield(f.encodeAllPods(at, false)) {
			return
		}

		for i, p := range f.pods {
			for k := range p.series {
				p.series[k].drawLatencies(f.random, f.trafficOfSeries(i, k), 1)
			}
		}
		if yield(f.encodeAllPods(at+c.IntervalSeconds, false)) {
			yield(f.encodeAllPods(at+2*c.IntervalSeconds, true))
		}
	}
}

// trafficOfSeries returns the traffic of series k of the pod at position i.
func (f *Fleet) trafficOfSeries(i, k int) trafficModel {
	return trafficOf(i/f.config.Pods, i%f.config.Pods, k/len(statusShares), k%len(statusShares))
}

// encodeAllPods returns one scrape of every series at Unix time at, or their stale markers if the pods have ended.
func (f *Fleet) encodeAllPods(at int64, hasEnded bool) [][]byte {
	for i, p := range f.pods {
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
