package streamtest

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// MaxDuration bounds the time of any sample.
const MaxDuration = 5 * time.Hour

// Kind is a family of histories.
type Kind struct {
	Name     string
	generate func(*generator) History
}

// History returns the member of the family for a seed. It usually has 0.1 to 5,000 values a second,
// and a scrape every 15 to 60 s.
func (k Kind) History(seed uint64) History {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 59))}
	g.rate = g.logUniform(minRate, maxRate)
	g.interval = []time.Duration{15, 20, 30, 60}[g.IntN(4)] * time.Second
	g.hasStale = g.IntN(2) == 0
	return k.generate(g)
}

// Healthy lists honest senders that must not cause a warning.
var Healthy = []Kind{
	{"steady traffic", atAnyInterval(afterCalm(10*time.Minute, 240*time.Hour, calm))},
	{"heavy tails", afterCalm(day, day, heavyTails)},
	{"traffic on and off", atAnyInterval(afterCalm(150*time.Minute, day, onAndOff))},
	{"regular batches", afterCalm(4*day, 8*day, regularBatches)},
	{"hourly batches", hourlyBatches},
	{"failed scrapes", afterCalm(day, day, failedScrapes)},
	{"traffic rises", atAnyInterval(afterCalm(3*time.Hour, 3*time.Hour, trafficRises))},
	{"idle, then busy, at 5 s", idleThenBusy},
	{"cached page", afterCalm(day, day, cachedPage)},
	{"name appears in a new pod", nameAppearsInNewPod},
	{"deploys with lazy labels", deploysWithLazyLabels},
	{"any two of these", afterCalm(4*day, 8*day, anyOf(healthyTroubles, healthyTroubles))},
}

// Honest lists single senders that report the truth.
var Honest = []Kind{
	{"crash loop", func(g *generator) History { return g.scrape(g.crashLoop(g.healthyTime(), quickRestart)) }},
	{"crash loop with back-off", func(g *generator) History { return g.scrape(g.crashLoop(g.healthyTime(), backOff)) }},
	{"crash loop from the first scrape", func(g *generator) History { return g.scrape(g.crashLoop(time.Second, quickRestart)) }},
	{"crash loop in higher traffic", likePartialFalls((*generator).crashLoopInHigherTraffic)},
	{"restart into higher traffic", func(g *generator) History { return g.restartIntoTraffic(time.Hour) }},
	{"restart into one burst", likePartialFalls(func(g *generator) History { return g.restartIntoTraffic(10 * time.Second) })},
	{"burst under new labels", (*generator).burstUnderNewLabels},
	{"last burst before silence", (*generator).lastBurst},
	{"series returns after hours", (*generator).returningSeries},
	{"machine returns after hours", (*generator).returningMachine},
	{"idle series expires", idleSeriesExpires},
	{"crash loop with slow starts", afterCalm(day, day, crashes(1))},
	{"the same in 20 times the traffic", afterCalm(day, day, crashes(20))},
	{"restart into a backlog", afterCalm(day, day, restartIntoBacklog)},
	{"restart into time-outs", afterCalm(10*time.Minute, day, restartIntoTimeouts)},
	{"burst of time-outs", afterCalm(10*time.Minute, day, burstOfTimeouts)},
	{"crash loop in one bucket", inOneBucket(func(g *generator) History { return g.scrape(g.crashLoop(g.healthyTime(), quickRestart)) })},
	{"quick crashes in far higher traffic", likePartialFalls((*generator).quickCrashesInHigherTraffic)},
	{"sparse crash loop in one bucket", inOneBucket(sparse(afterCalm(time.Hour, day, crashes(1))))},
	{"runs of equal length", inOneBucket(afterCalm(time.Hour, day, equalRuns))},
	{"runs replay the same values", afterCalm(time.Hour, day, replayedRuns)},
	{"batches between deploys", batchesBetweenDeploys},
	{"equal bursts between deploys", likePartialFalls(inOneBucket(burstsBetweenDeploys))},
	{"runs replace each other", likePartialFalls(replacedRuns)},
	{"warm-up after a failed scrape", withOtherHistogram(5, 500, likePartialFalls(warmUps(true)))},
	{"warm-up without a failed scrape", withOtherHistogram(5, 500, likePartialFalls(warmUps(false)))},
	{"warm-up in the only histogram", likePartialFalls(warmUps(true))},
	{"any three troubles", likePartialFalls(afterCalm(time.Hour, day, anyOf(healthyTroubles, honestTroubles, honestTroubles)))},
}

// Partial lists senders whose total falls, but keeps old values.
var Partial = []Kind{
	{"summed worker exits", afterCalm(time.Hour, 4*time.Hour, workerExits)},
	{"the same at other intervals", atAnyInterval(afterCalm(4*time.Hour, day, workerExits))},
	{"summed worker exits in an outage", afterCalm(time.Hour, 4*time.Hour, workerExitsInOutage)},
	{"summed worker exits at a failed scrape", afterCalm(time.Hour, 4*time.Hour, workerExitsAtFailedScrape)},
	{"the same beside a sparse histogram", withOtherHistogram(0.02, 5, afterCalm(time.Hour, 4*time.Hour, workerExitsAtFailedScrape))},
	{"summed workers are recycled", afterCalm(time.Hour, 4*time.Hour, workersAreRecycled)},
	{"summed worker is missing", afterCalm(time.Hour, 4*time.Hour, workerIsMissing)},
	{"counts resume from a copy", afterCalm(time.Hour, 4*time.Hour, resumeFromCopy)},
	{"one bucket is lost", afterCalm(time.Hour, 4*time.Hour, loseOneBucket)},
	{"summed worker of a sparse series exits", sparse(afterCalm(day, 4*day, workerExits))},
	{"summed worker exits in one bucket", inOneBucket(afterCalm(time.Hour, 4*time.Hour, workerExits))},
	{"any two partial falls", afterCalm(time.Hour, day, anyOf(partialFalls, partialFalls))},
	{"any fall and two troubles", afterCalm(time.Hour, day, anyOf(partialFalls, healthyTroubles, honestTroubles))},
}

// Shared lists old processes that share their labels, of which each scrape reaches one.
var Shared = []Kind{
	{"four workers at random", lastingConflict(workersAtRandom(4))},
	{"three replicas at random", lastingConflict(replicasAtRandom)},
	{"three unlike replicas at random", lastingConflict(unlikeReplicasAtRandom)},
	{"three replicas in turn", lastingConflict(replicasInTurn)},
	{"three replicas in one bucket", inOneBucket(lastingConflict(replicasAtRandom))},
	{"connection moves between two", lastingConflict(connectionMoves(2))},
	{"connection moves to a young process", lastingConflict(connectionMovesToYoungProcess)},
	{"connection moves between four", lastingConflict(connectionMoves(4))},
	{"conflict after any trouble", conflictAfterTrouble},
}

// Mended lists senders that remain after a conflict.
var Mended = []Kind{
	{"steady traffic after a conflict", afterConflict(calm)},
	{"restarts after a conflict", afterConflict(restartsEveryFiveMinutes)},
	{"any honest trouble after a conflict", afterConflict(anyOf(honestTroubles))},
	{"crash loop from the end of a conflict", crashLoopEndsConflict},
	{"any healthy trouble after a conflict", afterConflict(anyOf(healthyTroubles))},
}

// Misconfigured lists senders whose old values can be told from new ones.
var Misconfigured = []Kind{
	{"racing scrapers", (*generator).racingScrapers},
	{"racing scrapers of a new process", (*generator).racingScrapersAfterRestart},
	{"two old processes", func(g *generator) History { return g.sharedLabels(g.interval, g.oldProcesses(2)) }},
	{"four old processes, 15 s", func(g *generator) History { return g.sharedLabels(15*time.Second, g.oldProcesses(4)) }},
	{"old process joins", func(g *generator) History { return g.join(g.oldProcesses(2)) }},
	{"new process joins", func(g *generator) History { return g.join(append(g.oldProcesses(1), span{joinTime, forever})) }},
	{"the oldest of three processes restarts", (*generator).oldestRestarts},
	{"one reading too low", (*generator).lowReading},
	{"filter removed", (*generator).removedFilter},
}

// Ambiguous lists misconfigured senders that look like honest ones, at least for a while.
var Ambiguous = []Kind{
	{"two new processes", func(g *generator) History { return g.sharedLabels(g.interval, g.youngProcesses(2, time.Second)) }},
	{"two or three young processes", func(g *generator) History {
		return g.sharedLabels(g.interval, g.youngProcesses(2+g.IntN(2), time.Hour))
	}},
	{"four old processes, 60 s", func(g *generator) History { return g.sharedLabels(time.Minute, g.oldProcesses(4)) }},
	{"two nearly idle processes", sparse(func(g *generator) History { return g.sharedLabels(g.interval, g.youngProcesses(2, 3*time.Hour)) })},
	{"sixteen workers at random", lastingConflict(workersAtRandom(16))},
	{"switch to another old process", (*generator).switchOver},
}

const (
	minRate, maxRate = 0.1, 5000

	forever  = 100_000 * time.Hour
	day      = 24 * time.Hour
	joinTime = 5 * time.Minute
)

// generator holds the random choices that all kinds share.
type generator struct {
	*rand.Rand
	rate     float64
	interval time.Duration
	hasStale bool
}

func (g *generator) logUniform(low, high float64) float64 {
	return low * math.Pow(high/low, g.Float64())
}

func (g *generator) between(low, high time.Duration) time.Duration {
	return (low + time.Duration(g.Int64N(int64(high-low)))).Truncate(time.Millisecond)
}

// atAnyInterval lets a kind also have scrapes every 5 s, and every 5 minutes.
func atAnyInterval(generate func(*generator) History) func(*generator) History {
	return func(g *generator) History {
		g.interval = []time.Duration{5 * time.Second, g.interval, g.interval, 5 * time.Minute}[g.IntN(4)]
		return generate(g)
	}
}

// likePartialFalls marks the falls of a kind that keep over a tenth of the total, unless the next
// sample grows by half as much. If that sample ends just above the former total, it marks that one,
// because a missing worker may have returned.
func likePartialFalls(generate func(*generator) History) func(*generator) History {
	return func(g *generator) History {
		h := generate(g)
		var before Bins
		for i, s := range h {
			if s.IsStale {
				continue
			}

			former, total := before.Total(), s.Bins.Total()
			var next uint64
			if i+1 < len(h) {
				next = h[i+1].Bins.Total()
			}

			switch {
			case !hasFallen(before, s.Bins, false) || total <= former/10:
			case next < total+total/2:
				h[i].MayBePartial = true
			case former <= next && next <= former+former/10:
				h[i+1].MayBePartial = true
			}
			before = s.Bins
		}
		return h
	}
}

// withOtherHistogram adds a histogram of another name to each scrape of a kind, with a number of values per
// scrape between two limits. It restarts with the process, and shares any other fall.
func withOtherHistogram(least, most float64, generate func(*generator) History) func(*generator) History {
	return func(g *generator) (h History) {
		own := generate(g)
		perScrape := g.logUniform(least, most)
		other := &service{generator: g, counter: g.draw(perScrape*float64(time.Hour/g.interval), shares)}

		before := own[0]
		for _, s := range own {
			if !s.IsStale {
				if s.Start != before.Start {
					other.counter = counter{}
				} else if s.Bins.Total() < before.Bins.Total() {
					other.split(1 - float64(s.Bins.Total())/float64(before.Bins.Total()))
				}
				other.add(g.draw(perScrape, shares))
				before = s
			}

			h = append(h, s, Sample{Name: "other", Route: s.Route, At: s.At, Start: s.Start, Bins: other.bins, Sum: other.sum, IsStale: s.IsStale})
		}
		return h
	}
}

// sparse lowers the traffic of a kind to between 0.003 and 0.1 values a second.
func sparse(generate func(*generator) History) func(*generator) History {
	return func(g *generator) History {
		g.rate = g.logUniform(0.003, minRate)
		return generate(g)
	}
}

// inOneBucket moves all values of a kind into one bucket, so that their distribution tells nothing.
func inOneBucket(generate func(*generator) History) func(*generator) History {
	return func(g *generator) History {
		h := generate(g)
		for i := range h {
			h[i].Bins = Bins{h[i].Bins.Total()}
		}
		return h
	}
}

func (g *generator) healthyTime() time.Duration { return g.between(3*time.Minute, 10*time.Minute) }

func (g *generator) scrape(t target) History { return t.scrape(g.Rand) }

// steady returns a target with steady traffic, which is scraped from time 0.
func (g *generator) steady(until time.Duration, lives ...span) target {
	return target{
		lives:    lives,
		traffic:  []traffic{{span{-forever, forever}, "ok", g.rate}},
		scraped:  span{0, until},
		interval: g.interval,
		hasStale: g.hasStale,
	}
}

// earlierStart returns the start of a process that is running when the history begins.
func (g *generator) earlierStart() time.Duration {
	return -time.Duration(g.logUniform(11, 3000)) * time.Minute
}

func quickRestart(int) time.Duration { return 2 * time.Second }

// backOff is the pause that Kubernetes makes before a restart.
func backOff(crashes int) time.Duration { return min(10*time.Second<<crashes, 5*time.Minute) }

// crashLoop returns a target that crashes a dozen times, and then recovers. The lifetimes are
// nearly equal in some loops, and differ widely in others.
func (g *generator) crashLoop(firstCrash time.Duration, pause func(crashes int) time.Duration) target {
	typical := g.logUniform(20, 180)
	spread := g.logUniform(1.02, 2)

	lives := []span{{g.earlierStart(), firstCrash}}
	for crashes := range 12 {
		start := lives[crashes].to + pause(crashes)
		seconds := g.logUniform(typical/spread, typical*spread)
		lives = append(lives, span{start, start + time.Duration(seconds*1000)*time.Millisecond})
	}

	last := &lives[len(lives)-1]
	last.to = forever
	return g.steady(last.from+5*time.Minute, lives...)
}

func (g *generator) crashLoopInHigherTraffic() History {
	crash := g.healthyTime()
	t := g.crashLoop(crash, quickRestart)
	t.traffic = append(t.traffic, traffic{span{crash, forever}, "ok", g.logUniform(g.rate, maxRate)})
	return g.scrape(t)
}

// quickCrashesInHigherTraffic has processes that live for one or two scrapes, in which they measure
// as much as their healthy predecessor did in its whole life.
func (g *generator) quickCrashesInHigherTraffic() History {
	crash := g.healthyTime()
	lives := []span{{-11 * time.Minute, crash}}
	for i := range 20 {
		lives = append(lives, span{lives[i].to, lives[i].to + g.between(g.interval, 3*g.interval)})
	}

	t := g.steady(lives[len(lives)-1].to, lives...)
	t.traffic = append(t.traffic, traffic{span{crash, forever}, "ok", min(maxRate, g.logUniform(30, 300)*g.rate)})
	return g.scrape(t)
}

func (g *generator) restartIntoTraffic(duration time.Duration) History {
	crash := g.healthyTime()
	t := g.steady(crash+10*time.Minute, span{g.earlierStart(), crash}, span{crash, forever})
	t.traffic = append(t.traffic, traffic{span{crash, crash + duration}, "ok", g.logUniform(g.rate, maxRate)})
	return g.scrape(t)
}

// burstUnderNewLabels has either one burst of up to three times the traffic, or a lasting flow at
// any rate.
func (g *generator) burstUnderNewLabels() History {
	outage := g.between(11*time.Minute, 15*time.Minute)
	errors := traffic{span{outage, outage + 15*time.Second}, "error", max(300, 3*g.rate) * g.Float64()}
	if g.IntN(2) == 0 {
		errors = traffic{span{outage, forever}, "error", g.logUniform(minRate, maxRate)}
	}

	t := g.steady(outage+5*time.Minute, span{g.earlierStart(), forever})
	t.traffic = append(t.traffic, errors)
	return g.scrape(t)
}

func (g *generator) lastBurst() History {
	lastScrape := g.healthyTime().Truncate(g.interval)
	t := g.steady(lastScrape+2*g.interval, span{g.earlierStart(), lastScrape + time.Second})
	t.traffic = append(t.traffic, traffic{span{lastScrape - 15*time.Second, forever}, "ok", g.logUniform(g.rate, maxRate)})
	return g.scrape(t)
}

// returningSeries has errors before a restart, and again hours later.
func (g *generator) returningSeries() History {
	crash := g.healthyTime()
	outage := crash + g.between(time.Hour, 2*time.Hour)

	t := g.steady(outage+5*time.Minute, span{g.earlierStart(), crash}, span{crash, forever})
	t.traffic = append(t.traffic,
		traffic{span{-time.Minute, crash}, "error", g.logUniform(minRate, 10)},
		traffic{span{outage, outage + 15*time.Second}, "error", g.logUniform(1, 300)})
	return g.scrape(t)
}

func (g *generator) returningMachine() History {
	off := g.healthyTime()
	on := off + g.between(time.Hour, 4*time.Hour)
	return g.scrape(g.steady(on+5*time.Minute, span{g.earlierStart(), off}, span{on, forever}))
}

// oldProcesses returns the lives of processes whose totals, and the distances between them, are
// far more than the traffic of a scrape: at least three hours, and 30,000 values.
func (g *generator) oldProcesses(n int) (lives []span) {
	seconds := max(3*3600, 30_000/g.rate) * g.logUniform(1, 10)
	for _, rank := range g.Perm(n) {
		age := time.Duration(seconds*math.Pow(3, float64(rank))) * time.Second
		lives = append(lives, span{-age, forever})
	}
	return lives
}

func (g *generator) youngProcesses(n int, maxAge time.Duration) (lives []span) {
	for range n {
		lives = append(lives, span{-g.between(time.Millisecond, maxAge), forever})
	}
	return lives
}

// otherProcess returns a target with other traffic, which is scraped at another offset.
func (g *generator) otherProcess(life span, from time.Duration) target {
	t := g.steady(30*time.Minute, life)
	t.scraped.from = from + g.between(time.Second, g.interval-time.Second)
	t.traffic[0].rate *= g.logUniform(0.8, 1.25)
	return t
}

// racingScrapers has a second scraper whose samples are a little later, but sometimes lack a value.
func (g *generator) racingScrapers() History {
	return g.addRacingScraper(g.scrape(g.steady(30*time.Minute, g.oldProcesses(1)[0])))
}

func (g *generator) racingScrapersAfterRestart() History {
	crash := g.healthyTime()
	return g.addRacingScraper(g.scrape(g.steady(30*time.Minute, span{g.earlierStart(), crash}, span{crash, forever})))
}

func (g *generator) addRacingScraper(first History) History {
	second := slices.Clone(first)
	for i := range second {
		s := &second[i]
		s.At += g.between(time.Millisecond, 300*time.Millisecond)
		s.NewValues = 0
		if i > 0 && i < len(second)-1 && s.Bins[1] > first[i-1].Bins[1] && g.IntN(3) == 0 {
			s.Bins[1]--
			s.Sum -= 3
		}
	}
	return interleave(first, second)
}

func (g *generator) sharedLabels(interval time.Duration, lives []span) History {
	g.interval = interval
	var histories []History
	for _, life := range lives {
		histories = append(histories, g.scrape(g.otherProcess(life, 0)))
	}
	return interleave(histories...)
}

func (g *generator) join(lives []span) History {
	first := g.steady(30*time.Minute, lives[0])
	return interleave(g.scrape(first), g.scrape(g.otherProcess(lives[1], joinTime)))
}

// oldestRestarts leaves a conflict without its highest counter.
func (g *generator) oldestRestarts() History {
	g.interval = 15 * time.Second
	lives := g.oldProcesses(3)
	slices.SortFunc(lives, func(a, b span) int { return cmp.Compare(a.from, b.from) })
	lives[0].to = g.healthyTime()

	oldest := g.otherProcess(lives[0], 0)
	oldest.lives = append(oldest.lives, span{lives[0].to, forever})
	return interleave(g.scrape(oldest), g.scrape(g.otherProcess(lives[1], 0)), g.scrape(g.otherProcess(lives[2], 0)))
}

func (g *generator) switchOver() History {
	lives := g.oldProcesses(2)
	first := g.steady(10*time.Minute, lives[0])
	second := g.steady(30*time.Minute, lives[1])
	second.scraped.from = 10 * time.Minute
	return interleave(g.scrape(first), g.scrape(second))
}

// lowReading has a sample that shows either nothing, or half of the values.
func (g *generator) lowReading() History {
	h := g.scrape(g.steady(30*time.Minute, g.oldProcesses(1)[0]))

	s := &h[len(h)/2]
	halves := g.Uint64N(2)
	s.Sum *= float64(halves) / 2
	for i := range s.Bins {
		s.Bins[i] = s.Bins[i] * halves / 2
	}
	return h
}

// removedFilter has an old series that is hidden for the first minutes.
func (g *generator) removedFilter() History {
	t := g.steady(30*time.Minute, g.oldProcesses(1)[0])
	t.traffic = append(t.traffic, traffic{span{-forever, forever}, "hidden", g.rate})

	const removal = 12 * time.Minute
	h := slices.DeleteFunc(g.scrape(t), func(s Sample) bool { return s.Route == "hidden" && s.At < removal })
	h[indexOfRoute(h, "hidden")].NewValues = 0
	return h
}
