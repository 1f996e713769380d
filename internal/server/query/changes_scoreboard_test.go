package query

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	scoreboardPath = "testdata/disruptions.txt"

	// The rules are tuned on the seeds from 0 on, and never on these.
	firstReportedSeed = 1_000_000
	searchesPerKind   = 100
)

var (
	update    = flag.Bool("update", false, "rewrite the scoreboard of disruptions")
	firstSeed = flag.Uint64("dmt.first-search", firstReportedSeed, "seed of the first search of each kind in the scoreboard of disruptions")
)

// scene is a fleet of four steady services, of which a kind changes the first.
type scene struct {
	*fleet
	*service
	r *rand.Rand

	// The disruption that must be found, if any, and how far its time may be off.
	want         window.DisruptionKind
	since, until int64
	tolerance    int64
}

func (s *scene) between(low, high int64) int64 { return low + s.r.Int64N(high-low+1) }

func (s *scene) logBetween(low, high float64) float64 { return low * math.Pow(high/low, s.r.Float64()) }

func pick[T any](s *scene, choices ...T) T { return choices[s.r.IntN(len(choices))] }

// newScene draws the time, and the rates, failures, ages and intervals of the services.
func newScene(seed uint64) *scene {
	s := &scene{fleet: &fleet{window: hour}, r: rand.New(rand.NewPCG(seed, 1)), tolerance: 3 * minute}
	s.now = monday + s.r.Int64N(week)

	for _, job := range []string{"a", "b", "c", "d"} {
		s.services = append(s.services, &service{
			name: "latency", job: job, seed: s.r.Uint64(),
			born:     s.now - pick(s, 100*minute, 3*day, 30*day),
			rate:     constant(s.logBetween(1, 100)),
			failing:  constant(pick(s, 0, 0, 0.001, 0.01, 0.03)),
			noise:    0.25 * s.r.Float64(),
			interval: pick[int64](s, 10, 15, 30, 60),
			phase:    s.r.Int64N(60),
			lag:      s.r.Int64N(20),
		})
	}
	s.service = s.services[0]
	return s
}

// lasting plans a disruption that has lasted five minutes or more. Half of them are shorter than seven.
func (s *scene) lasting(kind window.DisruptionKind) {
	s.want = kind
	s.since = s.now - s.between(5*minute, pick(s, 7*minute, 55*minute))
	s.until = window.MaxTime
}

// ended plans a disruption of 5 to 20 minutes that is over.
func (s *scene) ended(kind window.DisruptionKind) {
	s.want = kind
	s.until = s.now - s.between(5*minute, 35*minute)
	s.since = s.until - s.between(5*minute, pick(s, 7*minute, 20*minute))
}

func (s *scene) fallTo(share float64) { s.rate = s.rate.during(s.since, s.until, share) }

func (s *scene) failWith(share float64) { s.failing = s.failing.setTo(s.since, s.until, share) }

func (s *scene) die() {
	s.lasting(window.DisruptionStopped)
	s.fallTo(0)
}

func (s *scene) makeOld() { s.born = s.now - 30*day }

// keepOfficeHours confines the traffic to the working days from about 08:00 to 18:00, except for a remainder.
func (s *scene) keepOfficeHours() {
	s.makeOld()
	remainder, ramp, seed := pick(s, 0, 0.01, 0.05), pick(s, 1.0, 1200, 3600), s.seed
	s.rate = s.rate.times(func(t int64) float64 {
		if (t-monday+100*week)%week >= 5*day {
			return remainder
		}
		closing := 18*hour + int64(mix(seed, t/day)*float64(20*minute))
		return max(remainder, min(1, float64(t%day-8*hour)/ramp, float64(closing-t%day)/ramp))
	})
}

// searchOnWeekday moves the search to a time of a working day.
func (s *scene) searchOnWeekday(from, to int64) {
	now := monday + s.r.Int64N(5)*day + s.between(from, to)
	for _, other := range s.services {
		other.born += now - s.now
	}
	s.now = now
}

// runJob confines the traffic to a share of each period. The length of each run varies by a fraction.
func (s *scene) runJob(period int64, share, variation float64) {
	offset, seed := s.r.Int64N(period), s.seed
	s.rate = s.rate.times(func(t int64) float64 {
		length := share * float64(period) * (1 + variation*(2*mix(seed, (t+offset)/period)-1))
		if float64((t+offset)%period) < length {
			return 1
		}
		return 0
	})
}

// replace moves the traffic to a new service within the last hour.
func (s *scene) replace(name, job string) {
	at := s.now - s.between(5*minute, 55*minute)
	successor := *s.service
	successor.name, successor.job = name, job
	successor.born = at - s.r.Int64N(3*minute)
	s.rate = s.rate.during(at, window.MaxTime, 0)
	s.services = append(s.services, &successor)
}

func dieInWindow(length int64) func(*scene) {
	return func(s *scene) {
		s.makeOld()
		s.die()
		s.window = length
	}
}

// repeatOutage plans a third outage that lasts, in a window that has only that one. Each takes 8 to 25 minutes.
func (s *scene) repeatOutage(kind window.DisruptionKind, apply func()) {
	s.makeOld()
	since := s.now - s.between(8*minute, 25*minute)
	s.since = since
	for range 2 {
		s.until = s.since - s.between(20*minute, 90*minute)
		s.since = s.until - s.between(8*minute, 25*minute)
		apply()
	}

	s.want, s.window = kind, 15*minute
	s.since, s.until = since, window.MaxTime
	apply()
}

// runOnNodes gives the service its own name, no job, and ten nodes.
func (s *scene) runOnNodes() {
	s.name, s.job = "own", ""
	s.nodes = constant(10)
}

// loseNodes silences 6 to 8 of ten nodes from s.since on, with their requests.
func (s *scene) loseNodes() {
	s.runOnNodes()
	left := float64(s.between(2, 4))
	s.nodes = s.nodes.setTo(s.since, window.MaxTime, left)
	s.rate = s.rate.during(s.since, window.MaxTime, left/10)
}

// scaleWith multiplies the traffic by a load, which the number of nodes follows after a delay.
func (s *scene) scaleWith(load curve, delay int64) {
	s.runOnNodes()
	s.rate = s.rate.times(load)
	s.nodes = func(t int64) float64 { return 10 * max(load(t), load(t-delay)) }
}

type sceneKind struct {
	name    string
	arrange func(*scene)
}

var disruptedKinds = []sceneKind{
	{"dies", (*scene).die},
	{"dies, with one request a second", func(s *scene) { s.rate = constant(1); s.die() }},
	{"dies, with its own name", func(s *scene) { s.name = "own"; s.die() }},
	{"dies, without a job", func(s *scene) { s.name, s.job = "own", ""; s.die() }},
	{"dies in office hours", func(s *scene) { s.searchOnWeekday(10*hour, 17*hour); s.keepOfficeHours(); s.die() }},
	{"dies soon after all were started", func(s *scene) {
		s.die()
		started := s.since - s.between(7*minute, 20*minute)
		for _, other := range s.services {
			other.born = started + s.r.Int64N(minute)
		}
	}},
	{"dies after a burst", func(s *scene) { s.die(); s.rate = s.rate.during(s.since-s.between(minute, 10*minute), s.since, 10) }},
	{"dies after an earlier outage", func(s *scene) {
		s.makeOld()
		s.die()
		earlier := s.now - pick(s, s.between(90*minute, 4*hour), day+10*minute, week+10*minute)
		s.rate = s.rate.during(earlier, earlier+s.between(5*minute, 25*minute), 0)
	}},
	{"died 1 to 5 hours ago", func(s *scene) {
		s.makeOld()
		s.lasting(window.DisruptionStopped)
		s.since -= s.between(hour, 4*hour)
		s.fallTo(0)
	}},
	{"dies, in a window of 15m", dieInWindow(15 * minute)},
	{"dies, in a window of 1d", dieInWindow(day)},
	{"dies, in a window of 30d", dieInWindow(30 * day)},
	{"falls to 1 to 10 %", func(s *scene) { s.lasting(window.DisruptionStopped); s.fallTo(s.logBetween(0.01, 0.1)) }},
	{"stops and returns", func(s *scene) { s.ended(window.DisruptionStopped); s.fallTo(0) }},
	{"all senders fall silent", func(s *scene) {
		s.lasting(window.DisruptionSilent)
		s.services[3].name = "own"
		for _, other := range s.services {
			other.rate = other.rate.during(s.since, s.until, 0)
		}
	}},
	{"fails every request", func(s *scene) { s.lasting(window.DisruptionFailing); s.failWith(1) }},
	{"fails 15 to 60 %", func(s *scene) { s.lasting(window.DisruptionFailing); s.failWith(s.logBetween(0.15, 0.6)) }},
	{"fails 20 %, with one request a second", func(s *scene) { s.rate = constant(1); s.lasting(window.DisruptionFailing); s.failWith(0.2) }},
	{"fails 5 % after none", func(s *scene) { s.failing = constant(0); s.lasting(window.DisruptionFailing); s.failWith(0.05) }},
	{"fails 80 % after a steady 20 %", func(s *scene) { s.failing = constant(0.2); s.lasting(window.DisruptionFailing); s.failWith(0.8) }},
	{"fails in office hours", func(s *scene) {
		s.searchOnWeekday(10*hour, 17*hour)
		s.keepOfficeHours()
		s.lasting(window.DisruptionFailing)
		s.failWith(0.5)
	}},
	{"fails after an earlier incident", func(s *scene) {
		s.makeOld()
		s.lasting(window.DisruptionFailing)
		s.failWith(0.5)
		earlier := s.now - s.between(85*minute, 4*hour)
		s.failing = s.failing.setTo(earlier, earlier+s.between(5*minute, 20*minute), 1)
	}},
	{"has failed for 1 to 5 hours", func(s *scene) {
		s.makeOld()
		s.lasting(window.DisruptionFailing)
		s.since -= s.between(hour, 4*hour)
		s.failWith(0.5)
	}},
	{"fails, in a window of 1d", func(s *scene) { s.lasting(window.DisruptionFailing); s.failWith(0.5); s.window = day }},
	{"fails and recovers", func(s *scene) { s.ended(window.DisruptionFailing); s.failWith(s.logBetween(0.2, 1)) }},
	{"dies for the third time", func(s *scene) { s.repeatOutage(window.DisruptionStopped, func() { s.fallTo(0) }) }},
	{"fails for the third time", func(s *scene) { s.repeatOutage(window.DisruptionFailing, func() { s.failWith(1) }) }},
	{"has mostly failed for 5 hours to 3 days", func(s *scene) {
		s.makeOld()
		s.lasting(window.DisruptionFailing)
		s.since -= s.between(5*hour, pick(s, 8*hour, 3*day))
		s.failWith(pick(s, 0.7, 1))
	}},
	{"loses most nodes, without a job", func(s *scene) { s.lasting(window.DisruptionStopped); s.loseNodes() }},
	{"lost most nodes 1 to 5 hours ago", func(s *scene) {
		s.makeOld()
		s.lasting(window.DisruptionStopped)
		s.since -= s.between(hour, 4*hour)
		s.loseNodes()
	}},
}

var healthyKinds = []sceneKind{
	{"steady", func(*scene) {}},
	{"a steady share of 1 to 40 % fails", func(s *scene) { s.failing = constant(s.logBetween(0.01, 0.4)) }},
	{"the share of failures wanders by half", func(s *scene) {
		share, seed := s.logBetween(0.002, 0.1), s.seed
		s.failing = func(t int64) float64 { return share * (0.5 + mix(seed, t/(7*minute))) }
	}},
	{"failures go on through the night", func(s *scene) {
		s.searchOnWeekday(18*hour, 23*hour)
		s.makeOld()
		busy := s.rate(0)
		s.rate = func(t int64) float64 { return busy * (1 - 0.95*float64(min(1, t%day/(18*hour)))) }
		s.failing = func(t int64) float64 { return 0.01 * busy / s.rate(t) }
	}},
	{"errors for some minutes of every hour", func(s *scene) {
		s.makeOld()
		usual, length := s.failing(0), s.between(3*minute, 10*minute)
		s.failing = func(t int64) float64 { return max(usual, 0.3*float64(1-min(1, t%hour/length))) }
	}},
	{"smooth nights", func(s *scene) {
		depth := s.logBetween(3, 100)
		s.rate = s.rate.times(func(t int64) float64 { return math.Pow(depth, (math.Cos(2*math.Pi*float64(t%day)/float64(day))-1)/2) })
	}},
	{"office hours, at any time", (*scene).keepOfficeHours},
	{"office hours, in the evening", func(s *scene) { s.searchOnWeekday(17*hour, 20*hour); s.keepOfficeHours() }},
	{"office hours, in a window of 1d or 7d", func(s *scene) { s.keepOfficeHours(); s.window = pick(s, day, week) }},
	{"the weekend begins", func(s *scene) {
		s.searchOnWeekday(0, 0)
		s.now = monday + 5*day + s.r.Int64N(6*hour)
		s.makeOld()
		s.rate = s.rate.times(func(t int64) float64 { return float64(1 - (t-monday+100*week)%week/(5*day)) })
	}},
	{"a roll-out with a gap and errors", func(s *scene) {
		at := s.now - s.r.Int64N(hour)
		s.rate = s.rate.during(at, at+s.r.Int64N(2*minute), 0)
		s.failing = s.failing.setTo(at-s.r.Int64N(minute), at, s.r.Float64())
	}},
	{"a roll-out renames the job", func(s *scene) { s.replace(s.name, "a2") }},
	{"a roll-out renames the metric", func(s *scene) { s.replace("renamed", s.job) }},
	{"scales by a factor of up to 4", func(s *scene) { s.rate = s.rate.during(s.now-s.r.Int64N(hour), window.MaxTime, s.logBetween(0.25, 4)) }},
	{"a burst of 5 to 50 times has ended", func(s *scene) {
		end := s.now - s.r.Int64N(40*minute)
		s.rate = s.rate.during(end-s.between(2*minute, 40*minute), end, s.logBetween(5, 50))
	}},
	{"a job every 10 to 30 minutes", func(s *scene) { s.runJob(s.between(10*minute, 30*minute), s.logBetween(0.1, 0.7), 0.2) }},
	{"a job every 1 to 12 hours", func(s *scene) { s.makeOld(); s.runJob(s.between(1, 12)*hour, s.logBetween(0.05, 0.5), 0.2) }},
	{"a new job, after its second run", func(s *scene) {
		period := s.between(30*minute, 2*hour)
		length := s.between(6*minute, period/2)
		s.born = s.now - period - s.between(length, period)
		s.rate = s.rate.times(func(t int64) float64 { return float64(1 - min(1, (t-s.born)%period/length)) })
	}},
	{"a nightly job", func(s *scene) { s.makeOld(); s.runJob(day, s.logBetween(0.01, 0.25), 0.2) }},
	{"a pause in every hour", func(s *scene) { s.makeOld(); s.runJob(hour, 0.7+0.2*s.r.Float64(), 0.02) }},
	{"lags by up to 3 minutes", func(s *scene) { s.lag = s.between(minute, 3*minute) }},
	{"all senders lag by up to 3 minutes", func(s *scene) {
		for _, other := range s.services {
			other.lag = s.between(2*minute, 3*minute)
		}
	}},
	{"sends every 2 to 5 minutes", func(s *scene) { s.interval = s.between(2, 5) * minute }},
	{"catches up after a gap", func(s *scene) {
		s.gap.To = s.now - s.between(2*minute, 30*minute)
		s.gap.From = s.gap.To - s.between(4*minute, 20*minute)
	}},
	{"sparse", func(s *scene) { s.rate = constant(s.logBetween(0.001, 0.2)); s.failing = constant(0.1 * s.r.Float64()) }},
	{"sessions at random times", func(s *scene) {
		s.makeOld()
		share, seed := s.logBetween(0.05, 0.6), s.seed
		s.rate = s.rate.times(func(t int64) float64 { return math.Floor(mix(seed, t/(2*minute)) + share) })
	}},
	{"retired days ago", func(s *scene) { s.makeOld(); s.rate = s.rate.during(s.now-s.between(day, 10*day), window.MaxTime, 0) }},
	{"has always failed mostly", func(s *scene) { s.failing = constant(pick(s, 0.6, 1)) }},
	{"errors in every hour of the office", func(s *scene) {
		s.searchOnWeekday(12*hour, 18*hour)
		s.keepOfficeHours()
		s.failing = func(t int64) float64 { return 0.3 * float64(1-min(1, t%hour/(6*minute))) }
	}},
	{"a pause in every hour, since 4 to 12 hours ago", func(s *scene) {
		s.makeOld()
		began, length := s.now-s.between(4*hour, 12*hour), s.between(5*minute, 20*minute)
		for at := began; at < s.now; at += hour {
			s.rate = s.rate.during(at, at+length+s.r.Int64N(length/4), 0)
		}
	}},
	{"errors in every hour, since 4 to 12 hours ago", func(s *scene) {
		s.makeOld()
		began, length := s.now-s.between(4*hour, 12*hour), s.between(3*minute, 10*minute)
		for at := began; at < s.now; at += hour {
			s.failing = s.failing.setTo(at, at+length+s.r.Int64N(length/4), 0.3)
		}
	}},
	{"scales down, and keeps its traffic", func(s *scene) {
		s.runOnNodes()
		s.nodes = s.nodes.setTo(s.now-s.r.Int64N(hour), window.MaxTime, 2)
	}},
	{"scales down 3 to 15 minutes after a fall", func(s *scene) {
		s.scaleWith(constant(1).during(s.now-s.r.Int64N(hour), window.MaxTime, s.logBetween(0.25, 0.5)), s.between(3*minute, 15*minute))
	}},
	{"scales down with a fall of 15 to 60 minutes", func(s *scene) {
		at, length := s.now-s.r.Int64N(hour), s.between(15*minute, hour)
		s.scaleWith(func(t int64) float64 { return min(1, max(0.25, 1-0.75*float64(t-at)/float64(length))) }, 0)
	}},
	{"scales down at the end of a burst", func(s *scene) {
		s.makeOld()
		end := s.now - s.r.Int64N(hour)
		s.scaleWith(constant(1).during(end-s.between(10*minute, 2*hour), end, s.logBetween(2.5, 5)), 0)
	}},
	{"scales down with its traffic every evening", func(s *scene) {
		s.searchOnWeekday(18*hour, 23*hour)
		s.makeOld()
		night := s.logBetween(0.2, 0.4)
		s.scaleWith(func(t int64) float64 { return max(night, float64((t+6*hour)%day/(14*hour))) }, 0)
	}},
}

// limitKinds are beyond the stated limits of the search.
var limitKinds = []sceneKind{
	{"dies in the last half hour of the office", func(s *scene) {
		s.searchOnWeekday(18*hour, 18*hour)
		s.keepOfficeHours()
		s.lasting(window.DisruptionStopped)
		s.since = s.now - s.between(5*minute, 30*minute)
		s.fallTo(0)
	}},
	{"stopped for 5 to 20 minutes, hours ago in a window of 1d", func(s *scene) {
		s.makeOld()
		s.ended(window.DisruptionStopped)
		s.since, s.until = s.since-8*hour, s.until-8*hour
		s.fallTo(0)
		s.window, s.tolerance = day, 15*minute
	}},
	{"healthy: the first evening of an office", func(s *scene) { s.searchOnWeekday(18*hour, 20*hour); s.keepOfficeHours(); s.born = s.now - 9*hour }},
	{"healthy: sheds most nodes and their traffic at once", func(s *scene) { s.since = s.now - s.between(5*minute, hour); s.loseNodes() }},
	{"healthy: lags by 5 to 10 minutes", func(s *scene) { s.lag = s.between(5*minute, 10*minute) }},
}

// isWanted reports whether a row has the kind, the service and the time of the planned disruption.
func (s *scene) isWanted(d window.Disruption) bool {
	isOfService := d.Name == s.name && (s.job == "" || slices.Contains(display.SelectedLabels(d.Metric), window.Label{Name: "job", Value: s.job}))
	isOnTime := max(d.Since()-s.since, s.since-d.Since()) <= s.tolerance && d.HasEnded == (s.until != window.MaxTime)
	return d.Kind == s.want && isOnTime && (isOfService || s.want == window.DisruptionSilent)
}

// score counts the searches of a kind that have a disruption, those that find it, and those with any other row.
type score struct{ searches, planned, found, wrong int }

func (kind sceneKind) score(t *testing.T) (sum score) {
	for seed := *firstSeed; seed < *firstSeed+searchesPerKind; seed++ {
		s := newScene(seed)
		kind.arrange(s)
		rows := s.search(t)

		sum.searches++
		if s.want != "" {
			sum.planned++
		}
		found := 0
		if slices.ContainsFunc(rows, s.isWanted) {
			found = 1
		}
		sum.found += found
		if len(rows) > found {
			sum.wrong++
		}

		if *firstSeed != firstReportedSeed && (len(rows) > found || s.want != "" && found == 0) {
			t.Logf("%s, seed %d: now %d, since %d, interval %d: %+v", kind.name, seed, s.now, s.since, s.interval, rows)
		}
	}
	return sum
}

func (s score) format(name string) string {
	found := "-"
	if s.planned > 0 {
		found = fmt.Sprintf("%.1f %%", 100*float64(s.found)/float64(s.planned))
	}
	return fmt.Sprintf("  %-58s %8d %8s %9.1f %%\n", name, s.searches, found, 100*float64(s.wrong)/float64(s.searches))
}

// Any change of the rules shows all its effects in the diff of the scoreboard. With other seeds, the test only logs the
// table and each mistake.
func TestDisruptions_MatchTheScoreboard(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	var table strings.Builder
	addClass := func(heading string, kinds []sceneKind) (total score) {
		fmt.Fprintf(&table, "%-60s %8s %8s %11s\n", heading, "searches", "found", "false row")
		for _, kind := range kinds {
			s := kind.score(t)
			table.WriteString(s.format(kind.name))
			total = score{total.searches + s.searches, total.planned + s.planned, total.found + s.found, total.wrong + s.wrong}
		}
		return total
	}

	disrupted := addClass("disrupted", disruptedKinds)
	table.WriteString(disrupted.format("ALL") + "\n")
	healthy := addClass("healthy", healthyKinds)
	table.WriteString(healthy.format("ALL") + "\n")
	addClass("beyond the limits", limitKinds)

	if 100*disrupted.found < 95*disrupted.planned || 100*healthy.wrong > healthy.searches {
		t.Errorf("found %d of %d disruptions, with a false row in %d of %d healthy searches; want 95 %% and at most 1 %%",
			disrupted.found, disrupted.planned, healthy.wrong, healthy.searches)
	}
	if *firstSeed != firstReportedSeed {
		t.Logf("\n%s", &table)
		return
	}

	if *update {
		if err := os.WriteFile(scoreboardPath, []byte(table.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(scoreboardPath); err != nil || string(want) != table.String() {
		t.Errorf("the scoreboard has changed (%v); run the test with -update, and review the diff of %s:\n%s", err, scoreboardPath, &table)
	}
}
