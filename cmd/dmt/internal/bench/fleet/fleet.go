// Package fleet generates the request latencies of a simulated Kubernetes fleet, as
// Prometheus would scrape them and send them by remote write.
//
// There is one metric name. Each service has the same routes and statuses on each of its
// pods, and each pod is replaced once in its lifetime. A series is a cumulative native
// histogram of one route and status on one pod. The package uses no clock: its output
// depends only on the Config and on the seconds that are scraped.
package fleet

import (
	"fmt"
	"math"
	"math/rand/v2"
)

// SeriesPerPod is the number of label sets of a service.
const SeriesPerPod = routes * len(statuses)

const (
	routes = 10

	// busiestPod is the nominal number of requests a second to a pod of every fourth
	// service. The three services in between get a half, a third and a quarter of it.
	busiestPod = 40

	// spread is the standard deviation of the logarithm of a latency.
	spread = 0.7

	// schema has 8 bins for each power of two.
	schema    = 3
	binsPerLn = (1 << schema) / math.Ln2

	// binCount covers five standard deviations on both sides of the median; the one
	// latency in a million beyond that is clamped. Each bin costs 4 bytes a series.
	binCount = 82

	// rolloutGapSeconds is the time between the replacements of two pods of a service.
	rolloutGapSeconds = 30
)

var statuses = [...]struct {
	code  string
	share float64
}{{"200", 0.9}, {"304", 0.06}, {"400", 0.009}, {"404", 0.03}, {"500", 0.001}}

// Config describes a fleet. All numbers but Seed must be positive.
type Config struct {
	Name            string `json:"name"`   // of the metric
	Series          int    `json:"series"` // a multiple of SeriesPerPod
	Pods            int    `json:"pods"`   // of a service
	IntervalSeconds int64  `json:"interval_seconds"`
	LifetimeSeconds int64  `json:"lifetime_seconds"` // of a pod
	Begin           int64  `json:"begin"`            // Unix time of the first scrape
	Seed            uint64 `json:"seed,string"`
}

// Service returns the name of a service.
func Service(service int) string { return fmt.Sprintf("svc-%03d", service) }

// Services returns the number of services. The last one may have fewer pods.
func (c Config) Services() int { return (c.Series/SeriesPerPod + c.Pods - 1) / c.Pods }

// Pod returns the name of the pod that runs as a replica of a service at a Unix time.
func (c Config) Pod(service, replica int, at int64) string {
	return fmt.Sprintf("%s-g%d-%d", Service(service), c.deployedFor(service, replica, at)/c.LifetimeSeconds, replica)
}

// deployedFor returns the seconds since the first generation of a replica started. Steps
// of the golden ratio spread the roll-outs of any number of services evenly over a lifetime.
func (c Config) deployedFor(service, replica int, at int64) int64 {
	head := math.Mod(0.3+math.Phi*float64(service), 1) * float64(c.LifetimeSeconds)
	return at - c.Begin + int64(head) + int64(replica)*rolloutGapSeconds
}

// Totals counts the output of a fleet.
type Totals struct {
	Points uint64 `json:"points"`
	// Values leaves out the first scrape of each pod, which a receiver takes as a baseline.
	Values uint64 `json:"values"`
}

// Fleet is the state of all pods, about 350 bytes a series. It is not safe for concurrent use.
type Fleet struct {
	config  Config
	random  *rand.Rand
	pods    []*pod // nil before the first scrape
	totals  Totals
	encoder encoder
}

type pod struct {
	name       string
	generation int64
	series     [SeriesPerPod]histogram
}

// New returns a fleet before its first scrape.
func New(c Config) *Fleet {
	return &Fleet{config: c, random: rand.New(rand.NewPCG(c.Seed, 2)), pods: make([]*pod, c.Series/SeriesPerPod)}
}

// Totals returns the totals of all scrapes so far.
func (f *Fleet) Totals() Totals { return f.totals }

// Scrape returns the compressed remote write 1.0 requests for the Unix times [from, to).
// Calls must cover consecutive spans from Config.Begin on. The requests of a span no longer
// than the interval have no series in common, so they may be sent in any order.
func (f *Fleet) Scrape(from, to int64) [][]byte {
	interval := f.config.IntervalSeconds
	for at := from; at < to; at++ {
		for i := (at - f.config.Begin) % interval; i < int64(len(f.pods)); i += interval {
			f.scrapePod(int(i), at)
		}
	}
	return f.encoder.drain()
}

func (f *Fleet) scrapePod(i int, at int64) {
	c := f.config
	service, replica := i/c.Pods, i%c.Pods
	deployed := c.deployedFor(service, replica, at)
	if f.pods[i] == nil {
		f.pods[i] = &pod{generation: -1}
	}
	p := f.pods[i]
	isNew := p.generation != deployed/c.LifetimeSeconds
	if isNew {
		*p = pod{name: c.Pod(service, replica, at), generation: deployed / c.LifetimeSeconds}
	}
	id := seriesID{name: c.Name, pod: p.name, service: Service(service)}
	for k := range p.series {
		h, route, status := &p.series[k], k/len(statuses), k%len(statuses)
		t := trafficOf(service, replica, route, status)
		before := h.count
		if isNew {
			h.prefill(f.random, t, deployed%c.LifetimeSeconds)
		}
		h.observe(f.random, t, c.IntervalSeconds)
		if h.count == 0 {
			continue // client libraries create a series with its first value
		}
		id.route, id.status = routeNames[route], statuses[status].code
		if !isNew {
			f.totals.Values += h.count - before
			if before == 0 {
				// Releases differ on whether the first point of a series that is born
				// later counts. After an empty point it counts in all of them.
				f.encoder.add(id, new(histogram), 0, at*1000-1)
				f.totals.Points++
			}
		}
		f.encoder.add(id, h, t.firstBin(), at*1000)
		f.totals.Points++
	}
	f.encoder.endPod()
}

var routeNames = func() (names [routes]string) {
	for i := range names {
		names[i] = fmt.Sprintf("/api/v1/r%d", i)
	}
	return names
}()

// traffic describes the requests of one series: Poisson arrivals with lognormal latencies.
type traffic struct {
	perSecond float64
	lnMedian  float64 // of seconds
}

// trafficOf gives routes Zipf's law with an exponent of 1.5, and medians from 5 to 270 ms.
func trafficOf(service, replica, route, status int) traffic {
	rank := float64(route + 1)
	return traffic{
		perSecond: busiestPod / float64(service%4+1) * 0.5 / (rank * math.Sqrt(rank)) * statuses[status].share,
		lnMedian:  math.Log(0.005) + 0.2*float64((7*service+3*route)%20) + 0.02*float64(replica%10),
	}
}

// firstBin returns the index of histogram.bins[0]. Bin i ends at exp(i/binsPerLn).
func (t traffic) firstBin() int { return int(math.Ceil(t.lnMedian*binsPerLn)) - binCount/2 }

type histogram struct {
	count uint64
	sum   float64
	bins  [binCount]uint32
}

// observe adds the requests of some seconds one by one.
func (h *histogram) observe(r *rand.Rand, t traffic, seconds int64) {
	first := t.firstBin()
	least, most := (float64(first)-0.5)/binsPerLn, (float64(first+binCount)-1.5)/binsPerLn
	for range poisson(r, t.perSecond*float64(seconds)) {
		ln := min(max(t.lnMedian+spread*r.NormFloat64(), least), most)
		h.bins[int(math.Ceil(ln*binsPerLn))-first]++
		h.sum += math.Exp(ln)
		h.count++
	}
}

// prefill adds the requests of some seconds bin by bin, in a time independent of their number.
func (h *histogram) prefill(r *rand.Rand, t traffic, seconds int64) {
	first := t.firstBin()
	cdf := func(bin int) float64 {
		return math.Erfc((t.lnMedian-float64(bin)/binsPerLn)/(spread*math.Sqrt2)) / 2
	}
	lower := cdf(first - 1)
	for i := range h.bins {
		upper := cdf(first + i)
		n := poisson(r, t.perSecond*float64(seconds)*(upper-lower))
		h.bins[i] += uint32(n)
		h.sum += float64(n) * math.Exp((float64(first+i)-0.5)/binsPerLn)
		h.count += uint64(n)
		lower = upper
	}
}

// poisson draws from a Poisson distribution: by inversion for small means, and from the
// normal approximation for large ones.
func poisson(r *rand.Rand, mean float64) int {
	if mean > 40 {
		return int(max(0, math.Round(mean+r.NormFloat64()*math.Sqrt(mean))))
	}
	n, mass := 0, math.Exp(-mean)
	for u := r.Float64(); u > mass && mass > 0; mass *= mean / float64(n) {
		u -= mass
		n++
	}
	return n
}
