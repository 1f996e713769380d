// Package fleet generates the request latencies of a simulated Kubernetes fleet, as Prometheus
// would scrape them and send them by remote write.
//
// The fleet has one metric name. Every pod has the same routes and statuses, and is replaced by a
// new pod at the end of its lifetime. A series is the cumulative histogram of one route and
// status on one pod. The package uses no clock: its output depends only on the Config and on the
// time range that is scraped.
package fleet

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
)

// SeriesPerPod is the number of series of each pod, one per route and status.
const SeriesPerPod = routeCount * len(statusShares)

const (
	routeCount = 10

	// peakPodRequestsPerSecond is the nominal request rate of the busiest pods. Each service
	// divides this rate by 1, 2, 3 or 4.
	peakPodRequestsPerSecond = 40

	// logLatencyStdDev is the standard deviation of the natural logarithm of a latency.
	logLatencyStdDev = 0.7

	// nativeSchema is the resolution of the native histograms: 8 bins per power of two.
	nativeSchema          = 3
	binsPerNaturalLogUnit = (1 << nativeSchema) / math.Ln2

	// binCount is the number of bins of each simulated histogram. They cover five standard
	// deviations on each side of the median; about one latency in a million lies beyond that, and
	// is clamped. Each bin costs 4 bytes per series.
	binCount = 82

	// rolloutGapSeconds is the time between the replacements of two pods of a service.
	rolloutGapSeconds = 30
)

var statusShares = [...]struct {
	code  string
	share float64
}{{"200", 0.9}, {"304", 0.06}, {"400", 0.009}, {"404", 0.03}, {"500", 0.001}}

// Config describes a fleet. All numbers except Seed must be positive.
type Config struct {
	Name            string `json:"name"`   // metric name
	Series          int    `json:"series"` // total number of series, a multiple of SeriesPerPod
	Pods            int    `json:"pods"`   // number of pods per service
	IntervalSeconds int64  `json:"interval_seconds"`
	LifetimeSeconds int64  `json:"lifetime_seconds"` // time after which a pod is replaced
	Begin           int64  `json:"begin"`            // Unix time of the first scrape
	Seed            uint64 `json:"seed,string"`
	Classic         bool   `json:"classic,omitempty"` // send classic histograms with Kubernetes labels, not native ones

	// EarlierRollouts is the number of generations of pods whose names were used before Begin. It may be 0.
	EarlierRollouts int64 `json:"earlier_rollouts,omitempty"`

	// PastIntervalSeconds is the time between the scrapes of PastDay. It is a multiple of IntervalSeconds that
	// divides a day, or 0 for a sparse past.
	PastIntervalSeconds int64 `json:"past_interval_seconds,omitempty"`
}

// WithNewPods returns a fleet that begins at Unix time begin, and shares no pod with c before Unix time end.
func (c Config) WithNewPods(end, begin int64) Config {
	oldest := end - c.Begin + c.LifetimeSeconds + int64(c.Pods)*rolloutGapSeconds
	c.EarlierRollouts += oldest/c.LifetimeSeconds + 1
	c.Begin = begin
	return c
}

// Service returns the name of a service.
func Service(service int) string { return fmt.Sprintf("svc-%03d", service) }

// Services returns the number of services. The last one may have fewer pods.
func (c Config) Services() int { return (c.Series/SeriesPerPod + c.Pods - 1) / c.Pods }

// Pod returns the name of the pod that runs the given replica of a service at Unix time at.
func (c Config) Pod(service, replica int, at int64) string {
	return podName(service, replica, c.secondsSinceFirstDeploy(service, replica, at)/c.LifetimeSeconds)
}

// podName returns the name of a replica's pod after the given number of roll-outs.
func podName(service, replica int, generation int64) string {
	return fmt.Sprintf("%s-g%d-%d", Service(service), generation, replica)
}

// secondsSinceFirstDeploy returns how long a replica of a service has existed at the given Unix
// time, across all its pods.
func (c Config) secondsSinceFirstDeploy(service, replica int, at int64) int64 {
	// Each service starts at a different fraction of the pod lifetime. Multiples of the golden
	// ratio spread the pod replacements evenly, for any number of services.
	head := math.Mod(0.3+math.Phi*float64(service), 1) * float64(c.LifetimeSeconds)
	return at - c.Begin + c.EarlierRollouts*c.LifetimeSeconds + int64(head) + int64(replica)*rolloutGapSeconds
}

// Totals counts the points and values that a fleet has generated.
type Totals struct {
	Points uint64 `json:"points"`
	// Values excludes the first scrape of each pod, which the receiver treats as a baseline.
	Values uint64 `json:"values"`
}

// Add returns the sum of two Totals.
func (t Totals) Add(other Totals) Totals {
	return Totals{Points: t.Points + other.Points, Values: t.Values + other.Values}
}

// Fleet holds the state of all pods, about 400 bytes per series. It is not safe for concurrent use.
type Fleet struct {
	config          Config
	random          *rand.Rand
	pods            []*pod // an element is nil until that pod's first scrape
	generatedTotals Totals
	shards          [shardCount]remoteWriteEncoder // native histograms use only the first
}

type pod struct {
	name             string
	replacementCount int64
	series           [SeriesPerPod]histogram
}

// New returns a fleet that has not been scraped yet.
func New(c Config) *Fleet {
	return &Fleet{config: c, random: rand.New(rand.NewPCG(c.Seed, 2)), pods: make([]*pod, c.Series/SeriesPerPod)}
}

// Totals returns the totals of all scrapes so far.
func (f *Fleet) Totals() Totals { return f.generatedTotals }

// Scrape simulates the scrapes in the Unix times [from, to), and returns them as compressed remote
// write 1.0 requests. Successive calls must cover consecutive spans, starting at Config.Begin. If
// the span is at most one scrape interval long, no series occurs twice, so the requests may be sent
// in any order.
func (f *Fleet) Scrape(from, to int64) [][]byte {
	interval := f.config.IntervalSeconds
	for at := from; at < to; at++ {
		for i := (at - f.config.Begin) % interval; i < int64(len(f.pods)); i += interval {
			f.scrapePod(int(i), at)
		}
	}
	return f.takeRequests()
}

// takeRequests returns the requests that all shards have built since the last call. The shards take turns, as they
// advance together in Prometheus. Otherwise a slow member would give up on a large scrape before its last shard.
func (f *Fleet) takeRequests() [][]byte {
	var queues [shardCount][][]byte
	longest := 0
	for i := range f.shards {
		queues[i] = f.shards[i].takeRequests()
		longest = max(longest, len(queues[i]))
	}

	var requests [][]byte
	for turn := range longest {
		for _, queue := range queues {
			if turn < len(queue) {
				requests = append(requests, queue[turn])
			}
		}
	}
	return requests
}

func (f *Fleet) scrapePod(i int, at int64) {
	c := f.config
	service, replica := i/c.Pods, i%c.Pods
	deployed := c.secondsSinceFirstDeploy(service, replica, at)
	if f.pods[i] == nil {
		f.pods[i] = &pod{replacementCount: -1}
	}
	p := f.pods[i]
	isNew := p.replacementCount != deployed/c.LifetimeSeconds
	if isNew {
		if c.Classic && p.name != "" {
			f.addClassicScrape(i, at*1000, true)
		}
		*p = pod{name: c.Pod(service, replica, at), replacementCount: deployed / c.LifetimeSeconds}
	}
	id := seriesID{name: c.Name, pod: p.name, service: Service(service)}
	for k := range p.series {
		h, route, status := &p.series[k], k/len(statusShares), k%len(statusShares)
		t := trafficOf(service, replica, route, status)
		before := h.count
		if isNew {
			h.simulatePastRequests(f.random, t, deployed%c.LifetimeSeconds)
		}
		h.observeRequests(f.random, t, c.IntervalSeconds)
		if !isNew {
			f.generatedTotals.Values += h.count - before
		}
		if c.Classic || h.count == 0 {
			continue // omit a native histogram without values, as Prometheus' client libraries do
		}
		id.route, id.status = routeNames[route], statusShares[status].code
		if !isNew && before == 0 {
			// The series first appears in a later scrape of its pod. Some dmt releases would
			// treat this first point as a baseline and not ingest it, so send an empty point
			// before it.
			f.shards[0].addPoint(id, new(histogram), 0, at*1000-1)
			f.generatedTotals.Points++
		}
		f.shards[0].addPoint(id, h, t.firstBinIndex(), at*1000)
		f.generatedTotals.Points++
	}
	if c.Classic {
		f.addClassicScrape(i, at*1000, false)
		f.generatedTotals.Points += uint64(SeriesPerPod)
	}
	f.shards[0].closeRequestIfFull()
}

var routeNames = func() (names [routeCount]string) {
	for i := range names {
		names[i] = fmt.Sprintf("/api/v1/r%d", i)
	}
	return names
}()

// trafficModel describes the requests of one series: Poisson arrivals with lognormal latencies.
type trafficModel struct {
	requestsPerSecond float64
	logMedianSeconds  float64 // natural logarithm of the median latency in seconds
}

// trafficOf returns the traffic of one series. The routes' request rates follow Zipf's law with an
// exponent of 1.5, and the median latencies range from 5 to 270 ms.
func trafficOf(service, replica, route, status int) trafficModel {
	rank := float64(route + 1)
	return trafficModel{
		requestsPerSecond: peakPodRequestsPerSecond / float64(service%4+1) * 0.5 / (rank * math.Sqrt(rank)) * statusShares[status].share,
		logMedianSeconds:  math.Log(0.005) + 0.2*float64((7*service+3*route)%20) + 0.02*float64(replica%10),
	}
}

// firstBinIndex returns the native histogram index of the lowest simulated bin, chosen so that the
// median latency lies in the middle bin. The bin with index i ends at exp(i/binsPerNaturalLogUnit).
func (t trafficModel) firstBinIndex() int {
	return int(math.Ceil(t.logMedianSeconds*binsPerNaturalLogUnit)) - binCount/2
}

type histogram struct {
	count uint64
	sum   float64
	bins  [binCount]uint32

	classicBuckets [len(classicEdges)]uint32 // not cumulative
}

// add records n requests of one latency, which lies in the given bin.
func (h *histogram) add(bin int, seconds float64, n int) {
	bucket, _ := slices.BinarySearch(classicEdges[:], seconds)
	h.bins[bin] += uint32(n)
	h.classicBuckets[bucket] += uint32(n)
	h.sum += float64(n) * seconds
	h.count += uint64(n)
}

// observeRequests simulates the requests of the given number of seconds, one request at a time.
func (h *histogram) observeRequests(r *rand.Rand, t trafficModel, seconds int64) {
	h.drawLatencies(r, t, drawPoisson(r, t.requestsPerSecond*float64(seconds)))
}

// drawLatencies adds the latencies of n requests.
func (h *histogram) drawLatencies(r *rand.Rand, t trafficModel, n int) {
	first := t.firstBinIndex()
	least, most := (float64(first)-0.5)/binsPerNaturalLogUnit, (float64(first+binCount)-1.5)/binsPerNaturalLogUnit
	for range n {
		ln := min(max(t.logMedianSeconds+logLatencyStdDev*r.NormFloat64(), least), most)
		h.add(int(math.Ceil(ln*binsPerNaturalLogUnit))-first, math.Exp(ln), 1)
	}
}

// simulatePastRequests adds the requests of a past period to h. It draws one random count per bin,
// so its cost does not depend on the number of requests.
func (h *histogram) simulatePastRequests(r *rand.Rand, t trafficModel, seconds int64) {
	first := t.firstBinIndex()
	cdf := func(bin int) float64 {
		return math.Erfc((t.logMedianSeconds-float64(bin)/binsPerNaturalLogUnit)/(logLatencyStdDev*math.Sqrt2)) / 2
	}
	lower := cdf(first - 1)
	for i := range h.bins {
		upper := cdf(first + i)
		n := drawPoisson(r, t.requestsPerSecond*float64(seconds)*(upper-lower))
		h.add(i, math.Exp((float64(first+i)-0.5)/binsPerNaturalLogUnit), n)
		lower = upper
	}
}

// drawPoisson draws from a Poisson distribution: by inversion for small means, and from the
// normal approximation for large ones.
func drawPoisson(r *rand.Rand, mean float64) int {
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
