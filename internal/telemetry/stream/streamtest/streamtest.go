// Package streamtest generates the scrapes of senders in trouble, together with the values that
// each scrape really adds. Tests compare the counts of dmt with them. A seed determines a history.
package streamtest

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// Bins holds the counts of the bins (1, 2], (2, 4], and so on.
type Bins [8]uint64

// Total returns the number of values.
func (b Bins) Total() (n uint64) {
	for _, count := range b {
		n += count
	}
	return n
}

// Sample is one series in one scrape. Its times count from the beginning of the history.
type Sample struct {
	Name  string // empty, except in a series of another metric name, which is not measured
	Route string // label that tells the series of a sender apart
	At    time.Duration
	Start time.Duration // start of the process; negative if it is older than the history

	Bins    Bins
	Sum     float64
	IsStale bool // the sample is a stale marker, and has no values

	// NewValues is the number of values that no earlier sample has shown. It is 0 for the values
	// that a process measured before its first scrape, if it is older than the history.
	NewValues uint64
	// MayBePartial marks a restart that cannot be told from a fall that keeps old values.
	MayBePartial bool
}

// History holds the samples that arrive under the labels of one sender, in time order.
type History []Sample

// Measured returns the samples of the metric name that the history is about.
func (h History) Measured() History {
	return slices.DeleteFunc(slices.Clone(h), func(s Sample) bool { return s.Name != "" })
}

// NewValues returns the true number of new values, which is the upper bound of a count.
func (h History) NewValues() (n uint64) {
	for _, s := range h.Measured() {
		n += s.NewValues
	}
	return n
}

// ByResetRule returns the count by Prometheus' rule for resets: a histogram in which any count has
// fallen counts in full, and any other by its increase. The counts of a classic histogram are
// cumulative. Unlike Prometheus, it also counts the first sample of a series that appears later.
func (h History) ByResetRule(isClassic bool) (n uint64) {
	previous := make(map[string]Bins)
	for _, s := range h {
		if s.IsStale || s.Name != "" {
			continue
		}

		before := previous[s.Route]
		previous[s.Route] = s.Bins
		if hasFallen(before, s.Bins, isClassic) {
			before = Bins{}
		}
		if s.At > h[0].At {
			n += s.Bins.Total() - before.Total()
		}
	}
	return n
}

// LeastCount returns the lower bound for the count of an honest sender. It is 99 % of ByResetRule,
// without the samples that are marked as MayBePartial.
func (h History) LeastCount(isClassic bool) uint64 {
	n := h.ByResetRule(isClassic)
	for _, s := range h {
		if s.MayBePartial {
			n -= min(n, s.Bins.Total())
		}
	}
	return n * 99 / 100
}

func hasFallen(before, after Bins, isCumulative bool) bool {
	for i := range before {
		if isCumulative && i > 0 {
			before[i] += before[i-1]
			after[i] += after[i-1]
		}
		if after[i] < before[i] {
			return true
		}
	}
	return false
}

// span is a half-open interval of time.
type span struct{ from, to time.Duration }

// traffic is a steady flow of values into one series.
type traffic struct {
	span
	route string
	rate  float64 // values per second
}

// target describes a service, and how it is scraped.
type target struct {
	lives    []span // the processes, one after the other
	traffic  []traffic
	scraped  span // the first scrape is at scraped.from
	interval time.Duration
	hasStale bool // a series that disappears gets a stale marker
}

// shares is the distribution of the values over the bins.
var shares = distribution{0.1, 0.35, 0.3, 0.15, 0.07, 0.025, 0.004, 0.001}

// scrape returns the samples of the target.
func (t target) scrape(random *rand.Rand) (h History) {
	var series []Sample // of the running process, as of the previous scrape
	var process span
	var observedUntil time.Duration

	for at := t.scraped.from; at < t.scraped.to; at += t.interval {
		previous := series
		i := slices.IndexFunc(t.lives, func(life span) bool { return life.from < at && at < life.to })
		if i < 0 {
			series = nil
		} else {
			if t.lives[i] != process {
				process = t.lives[i]
				series = nil
				observedUntil = process.from
			}
			series = t.observe(random, series, span{observedUntil, at})
			observedUntil = at
		}

		for _, s := range series {
			s.At, s.Start = at, process.from
			if at == t.scraped.from && process.from < 0 {
				s.NewValues = 0
			}
			h = append(h, s)
		}
		for _, s := range previous {
			if t.hasStale && indexOfRoute(series, s.Route) < 0 {
				h = append(h, Sample{Route: s.Route, At: at, Start: s.Start, IsStale: true})
			}
		}
	}
	return h
}

// observe returns a copy of the series, with the traffic of a span added. The first route exists
// from the start of a process, and any other from its first value.
func (t target) observe(random *rand.Rand, series []Sample, during span) []Sample {
	series = slices.Clone(series)
	if series == nil {
		series = []Sample{{Route: t.traffic[0].route}}
	}
	for i := range series {
		series[i].NewValues = 0
	}

	for _, flow := range t.traffic {
		seconds := (min(flow.to, during.to) - max(flow.from, during.from)).Seconds()
		for bin, share := range shares {
			n := poisson(random, max(0, seconds)*flow.rate*share)
			if n == 0 {
				continue
			}
			if indexOfRoute(series, flow.route) < 0 {
				series = append(series, Sample{Route: flow.route})
			}

			s := &series[indexOfRoute(series, flow.route)]
			s.Bins[bin] += n
			s.NewValues += n
			s.Sum += float64(n) * math.Ldexp(1.4+0.2*random.Float64(), bin)
		}
	}
	return series
}

func indexOfRoute(series []Sample, route string) int {
	return slices.IndexFunc(series, func(s Sample) bool { return s.Route == route })
}

// poisson returns a random count with the given mean.
func poisson(random *rand.Rand, mean float64) (n uint64) {
	if mean > 30 {
		return uint64(max(0, math.Round(mean+random.NormFloat64()*math.Sqrt(mean))))
	}
	for sum := random.ExpFloat64(); sum < mean; sum += random.ExpFloat64() {
		n++
	}
	return n
}

// interleave merges histories that arrive under the same labels.
func interleave(histories ...History) History {
	h := slices.Concat(histories...)
	slices.SortStableFunc(h, func(a, b Sample) int { return cmp.Compare(a.At, b.At) })
	return h
}
