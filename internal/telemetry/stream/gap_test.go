package stream

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func endMarker(seconds float64) Point {
	return Point{At: at(seconds), Cumulative: true, Replica: 1, End: true}
}

func secondsOf(t int64) float64 { return time.Duration(t - at(0)).Seconds() }

// playTarget sends the scrapes of a target, and returns the result of the last point. Each step is
// one of these:
//
//	a@15=7       series a has 7 values at 15 s
//	a@15-90=7    the same, every 15 s
//	a@15=end     an end marker
//	forget       the leader loses its memory
func (s *fakeStore) playTarget(script string, form func(float64, ...uint64) Point) (r Result) {
	s.t.Helper()
	for step := range strings.FieldsSeq(script) {
		if step == "forget" {
			clear(s.scrapes)
			continue
		}

		series, rest, _ := strings.Cut(step, "@")
		times, value, _ := strings.Cut(rest, "=")
		var from, to float64
		if n, err := fmt.Sscanf(times, "%g-%g", &from, &to); n == 0 {
			s.t.Fatalf("step %q: %v", step, err)
		}
		var total uint64
		if _, err := fmt.Sscan(value, &total); err != nil && value != "end" {
			s.t.Fatalf("step %q: %v", step, err)
		}

		for seconds := from; seconds <= max(from, to); seconds += 15 {
			p := form(seconds, total)
			if value == "end" {
				p = Point{At: p.At, Cumulative: true, Replica: p.Replica, End: true}
			}
			r = s.apply(scrapedIdentity(series), p)
		}
	}
	return r
}

func TestSince_AdvancesOnlyToAScrapeWithoutTheSeries(t *testing.T) {
	// Series b is in every scrape. The last point is that of a, or of the new series c.
	const running = "b@0=900 a@0=500 b@15=910 a@15=510 "
	for _, c := range []struct {
		name, script string
		want         float64
	}{
		{"outage", "b@3600=990 a@3600=550", 15},
		{"restart before the outage", "b@30=1 a@30=0 b@45=2 a@45=0 b@3600=50 a@3600=40", 30}, // an idle point is not stored
		{"restart of an idle series before the outage", "a@30-60=0 b@75=1 a@75=0 b@3600=50 a@3600=40", 75},
		{"restart in the outage", "b@3600=50 a@3600=40", 15},
		{"restart after failed scrapes", "b@30=end a@30=end b@3600=50 a@3600=40", 15},
		{"restart after the outage, in a faster shard", "b@3600=990 b@3615-3900=1 a@3600=550", 15},
		{"end markers are no scrapes", "b@30-3585=end a@3600=40", 15},

		{"absent since a restart", "b@30-3600=1 a@30=end a@3600=40", 3480},
		{"absent, and back above its old total", "b@30-3600=1 a@3600=600", 3480},
		{"absent, and only its own fall shows the restart", "b@30-3600=990 a@3600=40", 3480},
		{"absent, in a slower shard", "b@30-7200=1 a@3600=40", 3480},
		{"absent, in a faster shard", "b@30-3000=1 a@3600=40", 3000},
		{"absent before an outage", "b@30-900=1 b@3600=50 a@3600=40", 900},
		{"absent after an outage", "b@3000-3600=1 a@3600=40", 3480},
		{"absent, with a new leader", "b@30-3585=1 forget b@3600=1 a@3600=40", 15},
		{"skipped after an outage", "b@3600-3645=50 a@3645=40", 15},
		{"filtered out without a restart", "b@30-3600=990 a@3600=550", 15},
		{"filtered out before a restart", "b@30-3600=990 b@3615=1 a@3600=550", 15},

		{"held step after an outage", "b@3600=1 a@3600=90000000 a@3615=end", 15},
		{"held step after an absence", "b@30-3600=1 a@3600=90000000 a@3615=end", 3480},

		{"large first scrape after an absence", "b@30-7200=1 a@6600=520 a@6615=end a@7200=450 a@7215=900", 7080},

		{"new series", "b@30-3600=990 c@3600=40", 3480},
		{"new series after an outage", "b@30-900=990 b@3600=990 c@3600=40", 900},
		{"new series with a new leader", "b@30-3585=990 forget b@3600=990 c@3600=40", 0},
		{"held new series after an outage", "b@30-900=990 b@3600=990 c@3600=50000 c@3615=90000", 900},
	} {
		for name, form := range pointForms {
			r := newFakeStore(t).playTarget(running+c.script, form)
			since := r.Since
			if r.Confirmed != nil {
				since = r.Confirmed.Since
			}
			if countedValues(r) == 0 || since != at(c.want) {
				t.Errorf("%s, %s: Next = %s since %g s, want values since %g s", c.name, name, describeResult(r), secondsOf(since), c.want)
			}
		}
	}
}

func TestSince_IgnoresTheScrapesOfAnotherReplica(t *testing.T) {
	s := newFakeStore(t)
	s.playTarget("b@0=900 a@0=500 b@15=910 a@15=510 b@30-3600=1", pointForms["native"])

	// The first replica may have scraped the series all along, and its shard may lag.
	if r := s.apply(scrapedIdentity("a"), scrapedBy(2, 3605, 600)); r.NewValues == nil || r.Since != at(15) {
		t.Errorf("Next = %s since %g s, want values since 15 s", describeResult(r), secondsOf(r.Since))
	}
}

func TestSince_PrecedesTheSkippedScrapesOfABacklog(t *testing.T) {
	// A time of appearance before the series' previous point shows no skipped scrape.
	for appeared, want := range map[float64]float64{3600: 900, 0: 4080} {
		s := newFakeStore(t)
		s.playTarget("a@0=500 b@0-900=900 b@3600-4200=990", pointForms["classic"])

		p := pointForms["classic"](4200, 40)
		p.Appeared = at(appeared)
		if r := s.apply(scrapedIdentity("a"), p); r.NewValues == nil || r.Since != at(want) {
			t.Errorf("Next(appeared at %g s) = %s since %g s, want values since %g s", appeared, describeResult(r), secondsOf(r.Since), want)
		}
	}
}

func TestSince_OfAFirstPointWithAStartTime(t *testing.T) {
	s := newFakeStore(t)
	for _, c := range []struct {
		series               string
		start, seconds, want float64
	}{
		{"first", 0, 200, 0},
		{"soon", 0, 400, 200},
		{"job", 210, 600, 210},
		{"later", 0, 4000, 600},
	} {
		counts := append(make([]uint64, int(c.seconds/200)), 5)
		r := s.apply(identityOf(c.series, 1), cumulativePoint(c.start, c.seconds, counts...))
		if r.NewValues == nil || r.Since != at(c.want) {
			t.Errorf("Next(first point of %q) = %v since %g s, want values since %g s", c.series, r.Verdict, secondsOf(r.Since), c.want)
		}
	}
}

// timedSample is one series in one scrape.
type timedSample struct {
	series  string
	seconds float64
	total   uint64
	isStale bool
	// oldestValue is the time of the oldest value that no earlier sample has shown.
	oldestValue float64
}

// scrapeWithOutages returns the samples of three series, in a shard each. The process restarts at
// any time, and then lacks each series until its first value, unless it is declared at the start.
func scrapeWithOutages(random *rand.Rand) (shards [3][]timedSample) {
	hasStale, isDeclared := random.IntN(2) == 0, random.IntN(2) == 0
	chances := [3]float64{0.9, 0.1, 0.01}

	var running [3]timedSample
	var wasScraped [3]bool
	outageEnd := 0.0
	for seconds := 15.0; seconds < 4*3600; seconds += 15 {
		if random.IntN(60) == 0 {
			running = [3]timedSample{}
		}
		if seconds > max(60, outageEnd) && random.IntN(40) == 0 {
			outageEnd = seconds + 3600*random.Float64()*random.Float64()
		}

		for i := range running {
			s := &running[i]
			s.series, s.seconds = fmt.Sprint(i), seconds
			if random.Float64() < chances[i] {
				s.total += 1 + random.Uint64N([]uint64{5, 5, 5, 200_000}[random.IntN(4)])
				if s.oldestValue == 0 {
					s.oldestValue = seconds - 14
				}
			}

			isScraped := seconds >= outageEnd && (s.total > 0 || i == 0 || isDeclared)
			switch {
			case isScraped:
				shards[i] = append(shards[i], *s)
				s.oldestValue = 0
			case wasScraped[i] && hasStale:
				shards[i] = append(shards[i], timedSample{series: s.series, seconds: seconds, isStale: true})
			}
			wasScraped[i] = isScraped
		}
	}
	return shards
}

func TestSince_PrecedesEveryCountedValue(t *testing.T) {
	for seed := range uint64(testenv.Rounds(30, 150)) {
		random := rand.New(rand.NewPCG(seed, 5))
		name := []string{"native", "classic", "otlp"}[seed%3]
		shards := scrapeWithOutages(random)
		s := newFakeStore(t)

		oldestValues := make(map[sampleID]float64)
		check := func(series string, since, pointAt int64) {
			if oldest := oldestValues[sampleID{series, pointAt}]; oldest != 0 && (since == 0 || since >= at(oldest)) {
				t.Errorf("seed %d, %s: series %s has values since %g s at %g s, want a time before %g s",
					seed, name, series, secondsOf(since), secondsOf(pointAt), oldest)
			}
		}
		send := func(sample timedSample) {
			p := pointForms[name](sample.seconds, sample.total)
			if sample.isStale {
				p = Point{At: p.At, Cumulative: true, Replica: p.Replica, End: true}
			}
			oldestValues[sampleID{sample.series, p.At}] = sample.oldestValue

			r := s.apply(scrapedIdentity(sample.series), p)
			if r.NewValues != nil {
				check(sample.series, r.Since, p.At)
			}
			if c := r.Confirmed; c != nil {
				check(sample.series, c.Since, c.At)
			}
		}

		// The shards take turns at random, with requests of one scrape up to a whole backlog.
		requestSize := []int{1, 10, 1000}[random.IntN(3)]
		for len(shards[0])+len(shards[1])+len(shards[2]) > 0 {
			shard := &shards[random.IntN(3)]
			n := min(len(*shard), 1+random.IntN(requestSize))
			for _, sample := range (*shard)[:n] {
				send(sample)
			}
			*shard = (*shard)[n:]

			if random.IntN(100) == 0 {
				clear(s.scrapes)
			}
		}
	}
}

func TestScrapeTimes_JoinsScrapesInAnyOrder(t *testing.T) {
	scrapes := []float64{100, 220, 340, 461, 1000, 1015}
	want := ScrapeTimes{{at(100), at(340)}, {at(461), at(461)}, {at(1000), at(1015)}}
	random := rand.New(rand.NewPCG(1, 5))
	for range 50 {
		random.Shuffle(len(scrapes), func(i, j int) { scrapes[i], scrapes[j] = scrapes[j], scrapes[i] })
		var got ScrapeTimes
		for _, seconds := range scrapes {
			got = got.Add(at(seconds), at(seconds))
		}
		if !slices.Equal(got, want) {
			t.Fatalf("Add(%v) = %v, want %v", scrapes, got, want)
		}
	}
}

func TestScrapeTimes_KeepsTheSpanJustAdded(t *testing.T) {
	var s ScrapeTimes
	for _, seconds := range []float64{1000, 2000, 3000, 4000, 5000, 6000, 7000, 8000, 9000, 500, 5500} {
		s = s.Add(at(seconds), at(seconds))
		if got := s.ScrapedUntil(at(seconds + 1)); got != at(seconds) || len(s) > maxScrapeSpans {
			t.Errorf("ScrapedUntil(%g s) = %g s with %d spans, want %g s with at most %d", seconds+1, secondsOf(got), len(s), seconds, maxScrapeSpans)
		}
	}
}

func TestSince_IsNotAdvancedByAPointWhoseValuesWait(t *testing.T) {
	native, classic := pointForms["native"], pointForms["classic"]
	for name, points := range map[string][]Point{
		"classic form first":                  {classic(3600, 550), native(3600, 550)},
		"classic form first, after a restart": {classic(3600, 40), native(3600, 40)},
		"other replica, after a restart":      {scrapedBy(2, 3600, 40), scrapedBy(2, 3615, 41), scrapedBy(2, 3630, 42)},
	} {
		s := newFakeStore(t)
		r := s.playTarget("a@0=500 a@15=510", native)
		for _, p := range points {
			r = s.apply(scrapedIdentity("a"), p)
		}
		if r.NewValues == nil || r.Since != at(15) {
			t.Errorf("%s: Next = %s since %g s, want values since 15 s", name, describeResult(r), secondsOf(r.Since))
		}
	}
}
