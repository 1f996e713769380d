package streamtest

import (
	"fmt"
	"math"
	"time"
)

// trouble continues the history of a service for some minutes.
type trouble func(*service)

// conflictEnd is the time by which a conflict ends, if it does. settledAt is ten minutes later.
const (
	conflictEnd = 20 * time.Minute
	settledAt   = 30 * time.Minute
)

// These are the parts of combined histories.
var (
	healthyTroubles = []trouble{heavyTails, onAndOff, regularBatches, failedScrapes, trafficRises, cachedPage}
	honestTroubles  = []trouble{crashes(1), crashes(20), restartIntoBacklog, restartIntoTimeouts, burstOfTimeouts}
	partialFalls    = []trouble{workerExits, workerIsMissing, resumeFromCopy, loseOneBucket}
	conflicts       = []func(*service, time.Duration){workersAtRandom(4), replicasAtRandom, connectionMoves(2), connectionMoves(4)}
)

// afterCalm returns the generator of a kind with one trouble, in a process of an age between two limits.
func afterCalm(minAge, maxAge time.Duration, t trouble) func(*generator) History {
	return func(g *generator) History {
		s := g.newService(g.between(minAge, maxAge+time.Second))
		s.serveFor(g.between(time.Minute, 20*time.Minute), 1)
		t(s)
		s.serveFor(max(5*time.Minute, time.Hour-s.now), 1)
		return s.history
	}
}

// anyOf returns a trouble that consists of one from each list, at most five minutes apart.
func anyOf(lists ...[]trouble) trouble {
	return func(s *service) {
		for _, i := range s.Perm(len(lists)) {
			lists[i][s.IntN(len(lists[i]))](s)
			s.serveFor(s.between(0, 5*time.Minute), 1)
		}
	}
}

func calm(*service) {}

func heavyTails(s *service) {
	for end := s.now + 30*time.Minute; s.now < end; {
		s.serve(math.Exp(1.5 * s.NormFloat64()))
	}
}

// onAndOff has traffic for about two of twelve minutes.
func onAndOff(s *service) {
	for end := s.now + 30*time.Minute; s.now < end; {
		s.serveFor(time.Duration(s.ExpFloat64()*float64(5*time.Minute)), 0)
		s.serveFor(s.between(time.Second, 4*time.Minute), s.logUniform(0.3, 1))
	}
}

// regularBatches adds 1/48 of the total, or at least 2,000 values, every 15 minutes.
func regularBatches(s *service) {
	size := min(max(2000, float64(s.bins.Total())/48), 100_000)
	for range 3 {
		s.measure(&s.counter, size, shares)
		s.serveFor(15*time.Minute, 1)
	}
}

// hourlyBatches has batches that make up nearly all values of the process.
func hourlyBatches(g *generator) History {
	size := g.logUniform(2000, 100_000)
	s := &service{generator: g, counter: g.oldCounter(48 * time.Hour)}
	s.add(g.draw(48*size, shares))
	s.scrape()

	for range 4 {
		s.serveFor(30*time.Minute, 1)
		s.measure(&s.counter, size, shares)
		s.serveFor(30*time.Minute, 1)
	}
	return s.history
}

// failedScrapes loses a fifth of the scrapes, and then all for 20 minutes.
func failedScrapes(s *service) {
	for end := s.now + 10*time.Minute; s.now < end; {
		s.measure(&s.counter, s.perScrape(), shares)
		if s.IntN(5) == 0 {
			s.failScrape()
		} else {
			s.scrape()
		}
	}

	for end := s.now + 20*time.Minute; s.now < end; s.now += s.interval {
		s.measure(&s.counter, s.perScrape(), shares)
	}
	s.serve(1)
}

func trafficRises(s *service) { s.serveFor(15*time.Minute, s.logUniform(500, 20_000)/s.rate) }

func idleThenBusy(g *generator) History {
	g.interval = 5 * time.Second
	g.rate = minRate
	s := g.newService(3 * time.Hour)
	s.serveFor(5*time.Minute, 1)
	s.serveFor(g.between(time.Second, 30*time.Second), 0)

	// In some histories, no step resembles the average.
	factor, swing := g.logUniform(500, 20_000)/s.rate, float64(1+2*g.IntN(2))
	for range 30 {
		s.serve(factor)
		s.serve(factor / swing)
	}
	return s.history
}

// cachedPage shows new values only every five minutes.
func cachedPage(s *service) {
	for range 5 {
		s.serveFor(5*time.Minute-s.interval, 0)
		s.serve(5 * 60 / s.interval.Seconds())
	}
}

// crashes returns a loop of ten crashes in a multiple of the usual traffic. The first values of each
// process are slow.
func crashes(factor float64) trouble {
	return func(s *service) {
		for range 10 {
			s.restart()
			if s.IntN(2) == 0 {
				s.failScrape()
			} else {
				s.measure(&s.counter, factor*s.perScrape()*s.Float64(), timeouts)
				s.scrape()
			}
			s.serveFor(s.between(s.interval, 8*s.interval), factor)
		}
	}
}

// equalRuns restarts a process that measures the same number of values in each interval, always after
// the same time.
func equalRuns(s *service) {
	values, scrapes := uint64(1+s.logUniform(1, 20)*s.perScrape()), 2+s.IntN(6)
	for range 10 {
		s.restart()
		for range scrapes {
			s.add(counter{bins: Bins{values}, sum: float64(values) * (1.4 + 0.2*s.Float64())})
			s.newValues = values
			s.scrape()
		}
	}
}

// replayedRuns restarts a process that measures the same values in each run, as a seeded load test does.
func replayedRuns(s *service) {
	steps := make([]counter, 4+s.IntN(5))
	for i := range steps {
		steps[i] = s.draw(max(100, s.perScrape()), shares)
	}

	for range 10 {
		s.restart()
		for _, step := range steps {
			s.add(step)
			s.newValues = step.bins.Total()
			s.scrape()
		}
	}
}

// batchesBetweenDeploys has light traffic, a batch every ten minutes, and a restart after one to three.
func batchesBetweenDeploys(g *generator) History {
	g.rate = g.logUniform(minRate, 1)
	s, size := g.newService(time.Hour), g.logUniform(2000, 20_000)
	for range 6 {
		s.restart()
		s.failScrape()
		for range 1 + g.IntN(3) {
			s.serveFor(5*time.Minute, 1)
			s.measure(&s.counter, size, shares)
			s.serveFor(5*time.Minute, 1)
		}
	}
	return s.history
}

// burstsBetweenDeploys has a series that appears with its first burst, long after each restart.
func burstsBetweenDeploys(g *generator) History {
	s, size := g.newService(time.Hour), g.logUniform(40, 500)
	for range 4 {
		s.restart()
		for end := s.now + 10*time.Minute; s.now < end; {
			s.failScrape()
		}
		for range 2 + g.IntN(4) {
			s.measure(&s.counter, size, shares)
			s.serveFor(10*time.Minute, 0)
		}
	}
	return s.history
}

// warmUps returns the generator of a quiet service that fills a cache at each start, and is deployed
// about hourly. The warm-up has between a tenth and two thirds of a process's values.
func warmUps(failsScrape bool) func(*generator) History {
	return func(g *generator) History {
		g.rate = g.logUniform(minRate, 2)
		size := g.logUniform(0.15, 1.5) * g.rate * time.Hour.Seconds()
		s := &service{generator: g, counter: g.oldCounter(time.Hour)}
		s.add(g.draw(size, shares))
		s.scrape()

		for range 4 {
			s.serveFor(g.between(45*time.Minute, 65*time.Minute), 1)
			if failsScrape {
				s.failScrape()
			}
			s.restart()
			s.measure(&s.counter, size, shares)
		}
		s.serveFor(10*time.Minute, 1)
		return s.history
	}
}

// replacedRuns shows the histogram of a job until its next run replaces it, as a Pushgateway does.
func replacedRuns(g *generator) History {
	size, period := g.logUniform(10, 5000), g.between(9*time.Minute, 13*time.Minute)
	s := &service{generator: g, counter: g.draw(size, shares)}
	s.start = -time.Hour
	for range 6 {
		s.serveFor(period, 0)
		s.restart()
		s.measure(&s.counter, size, shares)
	}
	s.scrape()
	return s.history
}

func restartIntoBacklog(s *service) {
	s.restart()
	s.failScrape()
	s.serveFor(time.Minute, 30)
}

func restartIntoTimeouts(s *service) {
	s.restart()
	s.measure(&s.counter, 40*s.perScrape()+1500, timeouts)
	s.serve(1)
}

func burstOfTimeouts(s *service) {
	s.measure(&s.counter, 20_000, timeouts)
	s.serve(1)
}

// workerExits lowers a sum of two to eight workers by one of them.
func workerExits(s *service) {
	s.split(1 / float64(2+s.IntN(7)))
	s.serve(1)
}

// workerExitsAtFailedScrape removes one of two to four workers, whose end makes a scrape fail.
func workerExitsAtFailedScrape(s *service) {
	s.split(1 / float64(2+s.IntN(3)))
	s.failScrape()
	s.serve(1)
}

// workersAreRecycled replaces one of eight workers every ten minutes.
func workersAreRecycled(s *service) {
	for range 4 {
		s.split(1.0 / 8)
		s.serveFor(10*time.Minute, 1)
	}
}

// workerExitsInOutage lowers the sum while all new values are time-outs.
func workerExitsInOutage(s *service) {
	for i := range 20 {
		if i == 10 {
			s.split(1.0 / 6)
		}
		s.measure(&s.counter, s.perScrape(), timeouts)
		s.scrape()
	}
}

// workerIsMissing leaves one of eight workers out of the sum, for one scrape or up to five minutes.
func workerIsMissing(s *service) {
	worker := s.split(1.0 / 8)
	for end := s.now + time.Duration(s.logUniform(10, 300))*time.Second; s.now < end; {
		s.measure(&worker, s.perScrape()/8, shares)
		s.serve(7.0 / 8)
	}

	s.add(worker)
	s.serve(1)
}

// resumeFromCopy restarts the process with the counts that it saved five minutes before.
func resumeFromCopy(s *service) {
	saved := s.counter
	s.serveFor(5*time.Minute, 1)

	s.counter = saved
	s.failScrape()
	s.serve(1)
}

func loseOneBucket(s *service) {
	s.bins[0] = 0
	s.serve(1)
}

// share lets the service and further processes share their labels. Each scrape shows the process
// that pick returns, and the last one shown remains.
func (s *service) share(until time.Duration, others []counter, pick func(previous, n int) int) {
	processes := append(others, s.counter)
	shown := len(others)
	for s.now < until {
		for i := range processes {
			s.measure(&processes[i], s.perScrape(), shares)
		}
		shown = pick(shown, len(processes))
		s.show(processes[shown])
	}
	s.counter = processes[shown]
}

func (s *service) pickAtRandom(_, n int) int { return s.IntN(n) }

// unrelatedCounters returns processes with ages of one hour to one day. If their values differ, one
// of them has mostly time-outs.
func (s *service) unrelatedCounters(n int, valuesDiffer bool) (processes []counter) {
	for range n {
		processes = append(processes, s.oldCounter(s.between(time.Hour, 25*time.Hour)))
	}
	if valuesDiffer {
		processes[0] = s.draw(float64(processes[0].bins.Total()), timeouts)
	}
	return processes
}

// workersAtRandom returns a conflict of n processes with similar totals.
func workersAtRandom(n int) func(*service, time.Duration) {
	return func(s *service, until time.Duration) {
		var others []counter
		for range n - 1 {
			others = append(others, s.draw(float64(s.bins.Total())*s.logUniform(0.8, 1.25), shares))
		}
		s.share(until, others, s.pickAtRandom)
	}
}

func replicasAtRandom(s *service, until time.Duration) {
	s.share(until, s.unrelatedCounters(2, false), s.pickAtRandom)
}

func unlikeReplicasAtRandom(s *service, until time.Duration) {
	s.share(until, s.unrelatedCounters(2, true), s.pickAtRandom)
}

func replicasInTurn(s *service, until time.Duration) {
	s.share(until, s.unrelatedCounters(2, false), func(previous, n int) int { return (previous + 1) % n })
}

// connectionMoves returns a conflict of n processes, in which the scraper's connection stays with
// one of them for about five minutes.
func connectionMoves(n int) func(*service, time.Duration) {
	return func(s *service, until time.Duration) {
		s.share(until, s.unrelatedCounters(n-1, false), s.keepConnection)
	}
}

func connectionMovesToYoungProcess(s *service, until time.Duration) {
	s.share(until, []counter{s.oldCounter(s.between(time.Minute, 30*time.Minute))}, s.keepConnection)
}

func (s *service) keepConnection(previous, n int) int {
	if s.Float64() < s.interval.Minutes()/5 {
		return (previous + 1 + s.IntN(n-1)) % n
	}
	return previous
}

// lastingConflict returns the generator of a kind whose conflict lasts from the first scrape.
func lastingConflict(conflict func(*service, time.Duration)) func(*generator) History {
	return func(g *generator) History {
		s := g.newService(g.between(6*time.Hour, 25*time.Hour))
		conflict(s, time.Hour)
		return s.history
	}
}

// conflictAfterTrouble begins a conflict within five minutes after another trouble.
func conflictAfterTrouble(g *generator) History {
	s := g.newService(g.between(6*time.Hour, 25*time.Hour))
	anyOf([]trouble{restartIntoBacklog, restartIntoTimeouts, burstOfTimeouts, workerExits, resumeFromCopy})(s)
	s.share(time.Hour, s.unrelatedCounters(2, false), s.pickAtRandom)
	return s.history
}

// afterConflict returns the generator of a kind whose trouble begins ten minutes after a conflict.
func afterConflict(t trouble) func(*generator) History {
	return func(g *generator) History {
		s := g.newService(g.between(time.Hour, 25*time.Hour))
		conflicts[g.IntN(len(conflicts))](s, conflictEnd)
		s.serveFor(settledAt+s.interval-s.now, 1)
		t(s)
		s.serveFor(max(5*time.Minute, time.Hour-s.now), 1)
		return s.history
	}
}

// crashLoopEndsConflict lets the remaining process crash under the traffic of the others.
func crashLoopEndsConflict(g *generator) History {
	s := g.newService(g.between(time.Hour, 25*time.Hour))
	replicasAtRandom(s, conflictEnd-5*time.Minute)
	for s.now < time.Hour {
		crashes(20)(s)
	}
	return s.history
}

func restartsEveryFiveMinutes(s *service) {
	for range 4 {
		s.restart()
		s.serveFor(5*time.Minute, 1)
	}
}

// nameAppearsInNewPod shows another metric at once, and its own with its first value.
func nameAppearsInNewPod(g *generator) History {
	s := &service{generator: g}
	series := []lazySeries{otherMetric(g, -time.Second), {counter: counter{start: -time.Second}, route: "ok", share: 1}}
	for s.now < 10*time.Minute {
		s.serveLazily(series)
	}
	return s.history
}

// deploysWithLazyLabels restarts a process twice. Its rarer routes appear long after each start.
func deploysWithLazyLabels(g *generator) History {
	s := &service{generator: g}
	var series []lazySeries
	for i := range 6 {
		l := lazySeries{route: fmt.Sprint(i), share: 1 / math.Pow(float64(1+2*i), 2)}
		l.counter = g.draw(l.share*g.rate*3600, shares)
		l.start = -time.Hour
		series = append(series, l)
	}

	for s.now < time.Hour {
		if s.now > 0 && s.now%(20*time.Minute) == 0 {
			for i := range series {
				series[i].counter = counter{start: s.now - s.interval + time.Second}
			}
		}
		s.serveLazily(series)
	}
	return s.history
}

// idleSeriesExpires has a sparse series that its exporter removes after two idle minutes.
func idleSeriesExpires(g *generator) History {
	s := &service{generator: g}
	busy := lazySeries{counter: g.draw(10_000, shares), route: "busy", share: 10 / g.perScrape()}
	idle := lazySeries{counter: g.draw(50, shares), route: "ok", share: g.logUniform(0.003, 0.01) / g.rate}
	busy.start, idle.start = -time.Hour, -time.Hour

	series := []lazySeries{busy, idle}
	for s.now < time.Hour {
		if l := &series[1]; s.now-l.grewAt > 2*time.Minute {
			l.counter = counter{start: s.now - time.Second}
		}
		s.serveLazily(series)
	}
	return s.history
}
