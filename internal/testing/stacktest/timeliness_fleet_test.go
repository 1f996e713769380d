//go:build stack && linux

package stacktest

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"time"
)

// All times of a fleet are offsets from the start of Prometheus.
const (
	// trafficStart follows the first scrape of every target, so that no system misses the first requests.
	trafficStart = 70 * time.Second
	// warmUp ends once every target has been scraped twice.
	warmUp = 135 * time.Second

	replacementPeriod = 2 * time.Minute
	// incidentPeriod lets a window of 5 minutes recover between two incidents of the same kind.
	incidentPeriod = 7 * time.Minute
	incidentLength = 90 * time.Second

	steadyRate = 10 // requests a second

	endOfTime = time.Duration(math.MaxInt64)
)

// timeSpan is the half-open interval [from, to).
type timeSpan struct{ from, to time.Duration }

func (s timeSpan) contains(at time.Duration) bool { return s.from <= at && at < s.to }

type fleetRequest struct {
	at        time.Duration
	seconds   float64
	hasFailed bool
	pod       *fleetPod
}

type fleetPod struct {
	instance string
	listed   timeSpan   // in service discovery
	outages  []timeSpan // in order; the counters start from zero after each
}

func (p *fleetPod) isDown(at time.Duration) bool {
	return slices.ContainsFunc(p.outages, func(s timeSpan) bool { return s.contains(at) })
}

// processStart returns the time since which the pod has been counting.
func (p *fleetPod) processStart(at time.Duration) time.Duration {
	start := p.listed.from
	for _, outage := range p.outages {
		if outage.to <= at {
			start = outage.to
		}
	}
	return start
}

// fleetJob is a scrape job with all its pods and requests. It does not change after it is generated.
type fleetJob struct {
	name     string
	interval time.Duration
	isSteady bool
	pods     []*fleetPod
	requests []fleetRequest // in order of time
}

// requestsIn returns the requests in the span.
func (j *fleetJob) requestsIn(s timeSpan) []fleetRequest {
	search := func(at time.Duration) int {
		return sort.Search(len(j.requests), func(i int) bool { return j.requests[i].at >= at })
	}
	return j.requests[search(s.from):search(s.to)]
}

// generateSteadyJob returns a job whose only pod serves evenly spaced requests.
func generateSteadyJob(interval, end time.Duration) *fleetJob {
	j := &fleetJob{name: fmt.Sprintf("steady%.0f", interval.Seconds()), interval: interval, isSteady: true}
	pod := j.addPod(timeSpan{0, endOfTime})
	for at := time.Duration(0); at < end; at += time.Second / steadyRate {
		j.requests = append(j.requests, fleetRequest{at: at, seconds: 0.08, pod: pod})
	}
	return j
}

// generateBurstyJob returns a job with six pods at any time. Two keep their names and have outages, at
// fixed shares of the run. The other four are replaced in turn.
func generateBurstyJob(random *rand.Rand, interval, end time.Duration) *fleetJob {
	j := &fleetJob{name: fmt.Sprintf("bursty%.0f", interval.Seconds()), interval: interval}

	percent := func(n time.Duration) time.Duration { return warmUp + (end-warmUp)*n/100 }
	restart := func(at time.Duration) timeSpan { return timeSpan{at, at + 5*time.Second} }
	j.addPod(timeSpan{0, endOfTime}).outages = []timeSpan{restart(percent(12)), restart(percent(58)), restart(percent(83))}
	j.addPod(timeSpan{0, endOfTime}).outages = []timeSpan{{percent(35), percent(50)}, restart(percent(71))}

	const replacedPods = 4
	first := warmUp + randomDuration(random, replacementPeriod)
	for at := first; at < end+replacedPods*replacementPeriod; at += replacementPeriod {
		from := at - replacedPods*replacementPeriod
		if from < first {
			from = 0
		}
		j.addPod(timeSpan{from, at})
	}

	j.generateRequests(random, end)
	return j
}

func (j *fleetJob) addPod(listed timeSpan) *fleetPod {
	pod := &fleetPod{instance: fmt.Sprintf("%s-%d", j.name, len(j.pods)), listed: listed}
	j.pods = append(j.pods, pod)
	return pod
}

// generateRequests adds Poisson arrivals at a rate that changes every 30 to 150 s.
func (j *fleetJob) generateRequests(random *rand.Rand, end time.Duration) {
	isSlow := generateIncidents(random, warmUp+110*time.Second, end)
	isFailing := generateIncidents(random, warmUp+150*time.Second, end)

	var rate float64
	var burstEnd time.Duration
	for at := trafficStart; at < end; at += time.Duration(random.ExpFloat64() / rate * float64(time.Second)) {
		if at >= burstEnd {
			rate = 1 + 39*random.Float64()
			burstEnd = at + 30*time.Second + randomDuration(random, 2*time.Minute)
		}

		median, failureShare := 0.08, 0.002
		if isSlow(at) && random.Float64() < 0.4 {
			median = 2
		}
		if isFailing(at) {
			failureShare = 0.25
		}

		serving := slices.DeleteFunc(slices.Clone(j.pods), func(p *fleetPod) bool { return !p.listed.contains(at) || p.isDown(at) })
		j.requests = append(j.requests, fleetRequest{
			at:        at,
			seconds:   median * math.Exp(0.4*random.NormFloat64()),
			hasFailed: random.Float64() < failureShare,
			pod:       serving[random.IntN(len(serving))],
		})
	}
}

// generateIncidents returns a function that reports whether a time lies in an incident.
func generateIncidents(random *rand.Rand, first, end time.Duration) func(time.Duration) bool {
	var incidents []timeSpan
	for at := first; at < end; at += incidentPeriod {
		from := at + randomDuration(random, 20*time.Second) // varies the phase against scrapes and buckets
		incidents = append(incidents, timeSpan{from, from + incidentLength})
	}

	return func(at time.Duration) bool {
		return slices.ContainsFunc(incidents, func(s timeSpan) bool { return s.contains(at) })
	}
}

func randomDuration(random *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(random.Int64N(int64(limit)))
}
