package stream

import (
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

// monitoredStore lists the problems among the outcomes of its points, as the leader does.
type monitoredStore struct {
	*fakeStore
	monitor  Monitor
	problems []string
}

func (s *monitoredStore) observe(id Identity, p Point) {
	r := s.apply(id, p)
	if c := r.Confirmed; c != nil {
		s.list(s.monitor.ObserveConfirmation(id.Key, c.Values.Count(), c.IsUnexplained, false))
	}
	reason, _ := s.monitor.Observe(&id, &p, r.Observation())
	s.list(reason)
}

func (s *monitoredStore) list(reason outcome.Reason) {
	if reason.Effect != outcome.Expected {
		s.problems = append(s.problems, reason.Code)
	}
}

func TestMonitor_ReportsOnlyTheFirstOfRegularBatches(t *testing.T) {
	s := monitoredStore{fakeStore: newFakeStore(t)}
	var seconds float64
	var total uint64
	f := func(batch uint64, want ...string) {
		t.Helper()
		s.problems = nil
		for i := range 20 {
			seconds += 15
			total += 30
			if i == 10 {
				total += batch
			}
			s.observe(scrapedIdentity("a"), scrapedBy(1, seconds, total))
		}
		if !slices.Equal(s.problems, want) {
			t.Errorf("a batch of %d values lists %v, want %v", batch, s.problems, want)
		}
	}

	total = 50_000
	f(80_000, "jump", "unexplained_jump")
	f(90_000)
	f(900_000, "jump", "unexplained_jump")

	total = 0 // after a restart, a rise may lead to the former process
	f(80_000, "jump", "unexplained_jump")
}

func TestMonitor_DoesNotReportASeriesThatIsDroppedWhenIdle(t *testing.T) {
	// Each character of a run is one scrape, every 30 s. At "+" the series has new values, and at "=" none.
	// At "." it is absent while its sender is scraped. At "x" it is absent, and dmt knows of no scrape.
	for _, c := range []struct {
		name, run string
		want      bool
	}{
		{"dropped for one scrape", "++=.", false},
		{"dropped for minutes", "+====......", false},
		{"dropped at its first idle scrape", "++.....", false},
		{"crash loop of a sparse series", "+==xx", true},
		{"crash loop", "+=+", true},
		{"crash loop with a failed scrape", "+=+x", true},
		{"crash loop with back-off", "++xxxxxxxxxx", true},
		{"runs in a Pushgateway", "+=====", true},
	} {
		for formName, form := range pointForms {
			for _, hasEndMarkers := range []bool{false, true} {
				if hasEndMarkers && formName == "otlp" {
					continue
				}

				s := monitoredStore{fakeStore: newFakeStore(t)}
				s.playRuns(c.run, form, hasEndMarkers, 1)
				if got := slices.Contains(s.problems, ReasonKeepsRestarting.Code); got != c.want {
					t.Errorf("%s, %s, end markers %t: the problems are %v, want keeps_restarting: %t",
						c.name, formName, hasEndMarkers, s.problems, c.want)
				}
			}
		}

		s := monitoredStore{fakeStore: newFakeStore(t)}
		s.playRuns(c.run, pointForms["native"], true, 2)
		if got := slices.Contains(s.problems, ReasonKeepsRestarting.Code); got != c.want {
			t.Errorf("%s, two replicas: the problems are %v, want keeps_restarting: %t", c.name, s.problems, c.want)
		}
	}
}

// playRuns sends eight runs of a series. Each begins from zero, and has fewer values than the one before.
func (s *monitoredStore) playRuns(run string, form func(float64, ...uint64) Point, hasEndMarkers bool, replicas uint64) {
	id := scrapedIdentity("a")
	var seconds float64
	for values := uint64(9); values > 1; values-- {
		var total uint64
		for i, scrape := range run {
			seconds += 30
			if scrape == '+' {
				total += values
			}

			for replica := range replicas {
				p := form(seconds+float64(replica), total)
				p.Replica += replica
				if scrape != 'x' {
					// Other series of the scrape may be a little earlier or later.
					for _, t := range []int64{p.At - 1, p.At + int64(time.Second)} {
						s.monitor.RecordScrapes(Source{id.Sender.ID, p.Replica}, t, t)
					}
				}

				switch {
				case scrape == '+' || scrape == '=':
					s.observe(id, p)
				case hasEndMarkers && (run[i-1] == '+' || run[i-1] == '='):
					s.apply(id, Point{At: p.At, Cumulative: true, Replica: p.Replica, End: true})
				}
			}
		}
	}
}

func TestMonitor_ReportsRestartsWithStartTimesOnlyIfValuesMayRepeat(t *testing.T) {
	for _, c := range []struct {
		name          string
		hasInstanceID bool
		pause, growth int  // seconds between a point and the next start; further values in each point
		isDropped     bool // each run has an idle point, and is then absent
		want          bool
	}{
		{name: "scheduled job", hasInstanceID: true, pause: 56},
		{name: "start moves to the last point", want: true},
		{name: "start moves, and totals grow", hasInstanceID: true, pause: 56, growth: 10, want: true},
		{name: "dropped when idle, and totals grow", hasInstanceID: true, pause: 56, growth: 10, isDropped: true},
		{name: "jobs without an instance ID", pause: 56, growth: 10},
	} {
		s := monitoredStore{fakeStore: newFakeStore(t)}
		for run := range 6 {
			id := identityOf(string(rune('a'+run)), 1)
			id.LegacyKey, id.Group = Key{1}, uint32(1+run)
			if c.hasInstanceID {
				id.BareFamily = 1
			}
			end := float64(60 * (run + 1))
			s.observe(id, cumulativePoint(end-60+float64(c.pause), end, uint64(40+run*c.growth)))
			if c.isDropped {
				s.observe(id, cumulativePoint(end-60+float64(c.pause), end+15, uint64(40+run*c.growth)))
			}
			s.monitor.RecordScrapes(Source{Sender: id.Sender.ID}, at(end+30), at(end+30))
		}

		if got := slices.Contains(s.problems, ReasonKeepsRestarting.Code); got != c.want {
			t.Errorf("%s: the problems are %v, want keeps_restarting: %t", c.name, s.problems, c.want)
		}
	}
}

func TestMonitor_KnowsWhichPointsHaveArrived(t *testing.T) {
	var m Monitor
	id := scrapedIdentity("series a")
	m.RecordArrival(&id, new(scrapedBy(1, 15, 5)))

	for awaited, want := range map[Sibling]bool{
		{id.Key, 1, at(15)}:                       true,
		{id.Key, 1, at(16)}:                       false,
		{id.Key, 2, at(15)}:                       false,
		{scrapedIdentity("other").Key, 1, at(15)}: false,
	} {
		if got := m.HasArrived(awaited); got != want {
			t.Errorf("HasArrived(%v) = %t, want %t", awaited, got, want)
		}
	}
}

func TestMonitor_ReportsOnlyTheSecondChangeOfASum(t *testing.T) {
	s := monitoredStore{fakeStore: newFakeStore(t)}
	for i, c := range []struct {
		sum  float64
		want []string
	}{{7, nil}, {8, nil}, {8, nil}, {9, []string{ReasonReplaced.Code}}} {
		p := scrapedBy(1, float64(15*i), 5)
		p.Histogram.Sum = &c.sum
		s.observe(scrapedIdentity("a"), p)
		if !slices.Equal(s.problems, c.want) {
			t.Errorf("after point %d, the problems are %v, want %v", i, s.problems, c.want)
		}
	}
}

func TestMonitor_ReportsOnlyTheSecondReplacedRun(t *testing.T) {
	s := monitoredStore{fakeStore: newFakeStore(t)}
	for run, want := range [][]string{nil, nil, {ReasonReplaced.Code}} {
		// Each run has a value that the one before lacked.
		s.observe(scrapedIdentity("a"), scrapedBy(1, float64(900*run), uint64(500-run), uint64(run)))
		if !slices.Equal(s.problems, want) {
			t.Errorf("after run %d, the problems are %v, want %v", run, s.problems, want)
		}
	}
}
