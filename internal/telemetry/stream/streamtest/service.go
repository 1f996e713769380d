package streamtest

import (
	"math"
	"time"
)

// distribution holds the share of the values in each bin.
type distribution = [len(Bins{})]float64

// timeouts is the distribution of the values in an outage.
var timeouts = distribution{0.001, 0.004, 0.025, 0.07, 0.15, 0.3, 0.35, 0.1}

// counter is one cumulative histogram in a process.
type counter struct {
	bins  Bins
	sum   float64
	start time.Duration
}

func (c *counter) add(o counter) {
	for i, n := range o.bins {
		c.bins[i] += n
	}
	c.sum += o.sum
}

// service builds a history scrape by scrape, so that one trouble can follow another.
type service struct {
	*generator
	now     time.Duration // time of the next scrape
	history History

	counter          // the histogram that a scrape shows
	newValues uint64 // values that no scrape has shown yet
}

// newService returns a service that has run for the given time, and was scraped once.
func (g *generator) newService(age time.Duration) *service {
	s := &service{generator: g, counter: g.oldCounter(age)}
	s.scrape()
	return s
}

func (g *generator) oldCounter(age time.Duration) counter {
	c := g.draw(g.rate*age.Seconds(), shares)
	c.start = -age
	return c
}

// draw returns about mean random values.
func (g *generator) draw(mean float64, d distribution) (c counter) {
	for bin, share := range d {
		c.bins[bin] = poisson(g.Rand, mean*share)
		c.sum += float64(c.bins[bin]) * math.Ldexp(1.4+0.2*g.Float64(), bin)
	}
	return c
}

// perScrape returns the mean number of values between two scrapes.
func (g *generator) perScrape() float64 { return g.rate * g.interval.Seconds() }

// measure adds about mean new values to a counter.
func (s *service) measure(c *counter, mean float64, d distribution) {
	values := s.draw(mean, d)
	c.add(values)
	s.newValues += values.bins.Total()
}

// show records a scrape of a counter.
func (s *service) show(c counter) {
	s.history = append(s.history, Sample{Route: "ok", At: s.now, Start: c.start, Bins: c.bins, Sum: c.sum, NewValues: s.newValues})
	s.newValues = 0
	s.now += s.interval
}

func (s *service) scrape() { s.show(s.counter) }

func (s *service) failScrape() {
	if last := s.history[len(s.history)-1]; !last.IsStale {
		s.history = append(s.history, Sample{Route: "ok", At: s.now, Start: last.Start, IsStale: true})
	}
	s.now += s.interval
}

// serve measures a multiple of the usual traffic of one interval, and scrapes the service.
func (s *service) serve(factor float64) {
	s.measure(&s.counter, factor*s.perScrape(), shares)
	s.scrape()
}

// serveFor repeats serve for a time.
func (s *service) serveFor(d time.Duration, factor float64) {
	for end := s.now + d; s.now < end; {
		s.serve(factor)
	}
}

// restart replaces the process. The values since its last scrape are lost to every reader.
func (s *service) restart() {
	s.counter = counter{start: s.now - s.interval + time.Second}
	s.newValues = 0
}

// split removes about the given share of the values from the service's counter, and returns them.
func (s *service) split(share float64) (part counter) {
	total := s.bins.Total()
	for i, n := range s.bins {
		mean := share * float64(n)
		part.bins[i] = uint64(min(float64(n), max(0, math.Round(mean+s.NormFloat64()*math.Sqrt(mean*(1-share))))))
		s.bins[i] -= part.bins[i]
	}

	part.sum = s.sum * float64(part.bins.Total()) / float64(max(1, total))
	s.sum -= part.sum
	return part
}

// lazySeries is a series that a process shows only once it has values.
type lazySeries struct {
	counter
	name, route string
	share       float64 // of the service's traffic
	isShown     bool
	grewAt      time.Duration
}

// serveLazily measures one interval of traffic in each series, and scrapes them.
func (s *service) serveLazily(series []lazySeries) {
	for i := range series {
		l := &series[i]
		if s.now > 0 {
			s.measure(&l.counter, l.share*s.perScrape(), shares)
		}
		if s.newValues > 0 {
			l.grewAt = s.now
		}

		sample := Sample{Name: l.name, Route: l.route, At: s.now, Start: l.start, Bins: l.bins, Sum: l.sum, NewValues: s.newValues}
		sample.IsStale = l.bins.Total() == 0
		if !sample.IsStale || l.isShown {
			s.history = append(s.history, sample)
		}
		l.isShown = !sample.IsStale
		s.newValues = 0
	}
	s.now += s.interval
}

// otherMetric returns the series of another metric name, which shows that the sender is scraped.
func otherMetric(g *generator, start time.Duration) lazySeries {
	l := lazySeries{counter: g.draw(20, shares), name: "other", route: "ok", share: 3 / g.perScrape()}
	l.start = start
	return l
}
