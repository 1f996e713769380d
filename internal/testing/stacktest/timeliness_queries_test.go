//go:build stack && linux

package stacktest

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// indicator is an expression whose exact value follows from the requests in its window.
type indicator struct {
	name      string
	template  string // with the placeholders JOB and WINDOW
	threshold float64
	compute   func(requests []fleetRequest, window time.Duration) float64 // needs at least one request
}

const rateTemplate = `sum(rate(request_seconds_count{JOB}[WINDOW]))`

var rateIndicator = &indicator{
	name:      "rate",
	template:  rateTemplate,
	threshold: 20,
	compute: func(requests []fleetRequest, window time.Duration) float64 {
		return float64(len(requests)) / window.Seconds()
	},
}

var p99Indicator = &indicator{
	name:      "p99",
	template:  `histogram_quantile(0.99, sum by (le) (rate(request_seconds_bucket{JOB}[WINDOW])))`,
	threshold: 1,
	compute: func(requests []fleetRequest, _ time.Duration) float64 {
		values := make([]float64, len(requests))
		for i, r := range requests {
			values[i] = r.seconds
		}
		slices.Sort(values)
		return values[int(math.Ceil(0.99*float64(len(values))))-1]
	},
}

var burnIndicator = &indicator{
	name:      "burn",
	template:  `1 - sum(rate(request_seconds_bucket{JOB,le="0.5"}[WINDOW])) / ` + rateTemplate,
	threshold: 0.05,
	compute: func(requests []fleetRequest, _ time.Duration) float64 {
		return shareOfRequests(requests, func(r fleetRequest) bool { return r.seconds > 0.5 })
	},
}

var errorsIndicator = &indicator{
	name:      "errors",
	template:  `sum(rate(request_seconds_count{JOB,code="500"}[WINDOW])) / ` + rateTemplate,
	threshold: 0.03,
	compute: func(requests []fleetRequest, _ time.Duration) float64 {
		return shareOfRequests(requests, func(r fleetRequest) bool { return r.hasFailed })
	},
}

// boundsIndicator is the distance by which dmt's rate lies outside its own bounds. It is a single
// expression, because a scrape may arrive between two queries.
var boundsIndicator = &indicator{
	name: "bounds",
	template: `clamp_min(sum(rate(request_seconds_count{JOB,dmt_bound="lower"}[WINDOW])) - ` + rateTemplate + `, 0) + ` +
		`clamp_min(` + rateTemplate + ` - sum(rate(request_seconds_count{JOB,dmt_bound="upper"}[WINDOW])), 0)`,
	compute: func([]fleetRequest, time.Duration) float64 { return 0 },
}

func shareOfRequests(requests []fleetRequest, matches func(fleetRequest) bool) float64 {
	n := 0
	for _, r := range requests {
		if matches(r) {
			n++
		}
	}
	return float64(n) / float64(len(requests))
}

// fleetQuery is an indicator of one job over one window.
type fleetQuery struct {
	*indicator
	job    *fleetJob
	window time.Duration
}

// listFleetQueries returns the queries of a job that is scraped every 15 or 60 s.
func listFleetQueries(job *fleetJob) (queries []fleetQuery) {
	indicators := []*indicator{rateIndicator, p99Indicator, burnIndicator, errorsIndicator, boundsIndicator}
	windowsByInterval := map[float64][]time.Duration{15: {60, 300}, 60: {120, 300}} // in seconds
	if job.isSteady {
		// Only the first window is a multiple of both the interval and the 10 s of a bucket.
		indicators = []*indicator{rateIndicator, boundsIndicator}
		windowsByInterval = map[float64][]time.Duration{15: {60, 50, 75}, 60: {120, 135, 150}}
	}

	for _, seconds := range windowsByInterval[job.interval.Seconds()] {
		for _, i := range indicators {
			queries = append(queries, fleetQuery{i, job, seconds * time.Second})
		}
	}
	return queries
}

func (q fleetQuery) String() string {
	return fmt.Sprintf("%s[%.0fs] %s", q.job.name, q.window.Seconds(), q.name)
}

func (q fleetQuery) expression() string {
	job, window := fmt.Sprintf("job=%q", q.job.name), fmt.Sprintf("%.0fs", q.window.Seconds())
	return strings.NewReplacer("JOB", job, "WINDOW", window).Replace(q.template)
}

// firstStep returns the time from which the query is scored. A steady job has traffic before its first
// scrape, so its windows must begin after that scrape, even if a system moves them back.
func (q fleetQuery) firstStep() time.Duration {
	if q.job.isSteady {
		return max(warmUp, q.job.interval+q.window+40*time.Second)
	}
	return warmUp
}

// truth returns the exact value for the window that ends at the given time, or 0 if it has no requests.
// It includes requests that no scrape sees.
func (q fleetQuery) truth(at time.Duration) float64 {
	requests := q.job.requestsIn(timeSpan{at - q.window, at})
	if len(requests) == 0 {
		return 0
	}
	return q.compute(requests, q.window)
}
