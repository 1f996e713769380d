package stream

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

func TestFirstPoint_IsJudgedByTheRateOfItsSender(t *testing.T) {
	for _, c := range []struct {
		script string
		burst  uint64
		want   string
	}{
		{"0:900000=unknown_age 15:900010=10", 6000, "6000"},
		{"0:900000=unknown_age 15:900010=10", 6001, "ambiguous"},
		{"0:9000000=unknown_age 15:9015000=15000", 240_000, "240000"},
		{"0:9000000=unknown_age 15:9015000=15000", 250_000, "ambiguous"},
	} {
		s := newFakeStore(t)
		s.play(c.script, pointForms["native"])
		s.send(scrapedIdentity("504"), scrapedBy(1, 30, 0, c.burst), c.want)
	}
}

func TestFirstPoint_OfANewNameCountsSoonAfterARestart(t *testing.T) {
	for seconds, want := range map[float64]string{600: "50", 700: "ambiguous"} {
		s := newFakeStore(t)
		s.play("0:900=unknown_age 15:3=3", pointForms["native"])

		otherName := scrapedIdentity("errors")
		otherName.Group = 2
		s.send(otherName, scrapedBy(1, seconds, 50), want)
	}
}

func TestFirstPoint_IsExpectedOnlyForANewSender(t *testing.T) {
	s := newFakeStore(t)
	f := func(id Identity, p Point, wantCode string, want outcome.Effect) {
		t.Helper()
		r := s.apply(id, p)
		if got := r.Reason(); got.Code != wantCode || got.Effect != want {
			t.Errorf("Next(first point) = %s, %v, want %s, %v", got.Code, got.Effect, wantCode, want)
		}
	}

	f(scrapedIdentity("200"), scrapedBy(1, 0, 100), "unknown_age", outcome.Expected)
	f(scrapedIdentity("504"), scrapedBy(1, 15, 0, 90_000), "ambiguous", outcome.Suspect)
	s.forget(scrapedIdentity("504"))
	f(scrapedIdentity("504"), scrapedBy(1, 15, 0, 90_000), "forgotten", outcome.Expected) // a retry
	f(scrapedIdentity("503"), scrapedBy(1, 30, 0, 0, 5), "forgotten", outcome.Suspect)
	f(identityOf("a", 2), cumulativePoint(10, 60, 5), "forgotten", outcome.Expected)
}

func TestFirstPoint_SuggestsTheRateOfItsSeries(t *testing.T) {
	s := newFakeStore(t)
	s.apply(scrapedIdentity("other"), scrapedBy(1, 0, 0, 9))
	s.play("15:3000=3000 30:23000=20000", pointForms["native"])
}

func TestFirstPoint_OfANewNameWarnsOnlyIfItIsLarge(t *testing.T) {
	for _, c := range []struct {
		seconds    float64 // age of the sender
		total      uint64
		wantEffect outcome.Effect
	}{
		{30, 6000, outcome.Expected},
		{30, 6001, outcome.Suspect},
		{3600, 100, outcome.Expected},
		{3600, 101, outcome.Suspect},
	} {
		s := newFakeStore(t)
		s.play("0:900=unknown_age 15:903=3", pointForms["native"])

		otherName := scrapedIdentity("errors")
		otherName.Group = 2
		r := s.apply(otherName, scrapedBy(1, c.seconds, c.total))
		if got := r.Reason(); got.Code != "ambiguous" || got.Effect != c.wantEffect {
			t.Errorf("Next(%d values at %g s) = %s, %v, want ambiguous, %v", c.total, c.seconds, got.Code, got.Effect, c.wantEffect)
		}

		// A small rise does not explain the point, but a similar one does.
		for _, next := range []struct{ total, want uint64 }{{c.total + 1, 1}, {2 * c.total, 2*c.total - 1}} {
			c.seconds += 5
			if got := countedValues(s.apply(otherName, scrapedBy(1, c.seconds, next.total))); got != next.want {
				t.Errorf("after %d values, Next(%d values) counts %d, want %d", c.total, next.total, got, next.want)
			}
		}
	}
}

func TestFirstPoint_IsNotExplainedByAPartialFall(t *testing.T) {
	s := newFakeStore(t)
	s.apply(scrapedIdentity("other"), scrapedBy(1, 0, 0, 9))
	s.play("15:90000=ambiguous 30:70000=jump", pointForms["native"])
}

// A waiting scrape up to the watermark may be resent data, which says nothing about the sender's first scrape.
func TestSession_IgnoresAWaitingScrapeUpToTheWatermark(t *testing.T) {
	store := newFakeStore(t)
	store.forgottenMs = noon.UnixMilli()
	for age, want := range map[time.Duration]bool{0: false, -time.Millisecond: true} {
		s := NewSession(store, store.now, nil)
		s.FirstWaitingScrape = func(Source) (int64, uint64, error) { return noon.Add(-age).UnixNano(), 1, nil }
		if sender, err := s.loadSender(1); err != nil || sender.hasFirstPoint() != want {
			t.Errorf("loadSender with a scrape %v before the watermark = %+v, %v, want a first point: %v", age, sender, err, want)
		}
	}
}

// The replica 1 has sent the target's first scrape. The first point of a series comes from the replica 2, whose own
// first scrape is at 7 s.
func TestFirstPoint_OfAnotherReplicaNeedsProof(t *testing.T) {
	type step struct {
		replica uint64
		seconds float64
		total   uint64
		want    string
	}
	for name, steps := range map[string][]step{
		"old series":              {{2, 7, 30, "unknown_age"}, {2, 22, 31, "1"}, {1, 0, 29, "superseded"}, {1, 15, 30, "superseded"}},
		"old series in a backlog": {{2, 7, 30, "unknown_age"}, {2, 67, 31, "1"}, {2, 127, 32, "1"}, {2, 187, 33, "1"}},
		"between first scrapes":   {{2, 7, 5000, "unknown_age"}, {1, 15, 5001, "superseded+5000"}, {1, 30, 5001, "superseded"}},
		"late first replica":      {{2, 7, 30, "unknown_age"}, {2, 3607, 31, "1"}, {1, 15, 30, "superseded+30"}},
		"first replica restarted": {{2, 7, 30, "unknown_age"}, {1, 300, 31, "1"}, {1, 315, 32, "1"}},
		"own earlier scrape":      {{2, 22, 30, "30"}, {1, 30, 31, "superseded"}},
	} {
		for _, form := range []string{"native", "classic"} {
			s := newFakeStore(t)
			s.wasScraped = func(_ Source, from, to int64) bool { return from <= at(7) && at(7) < to }
			s.apply(scrapedIdentity("a"), pointForms[form](0, 0, 100))

			for _, c := range steps {
				p := pointForms[form](c.seconds, c.total, 0)
				p.Replica = c.replica
				if form == "classic" && steps[0].seconds == 7 && c.replica == 2 {
					p.Appeared = at(7) - int64(scrapeSlack)
				}
				if got := describeResult(s.apply(scrapedIdentity("b"), p)); got != c.want {
					t.Errorf("%s, %s: Next(%+v) = %s", name, form, c, got)
				}
			}
		}
	}
}

// With a scrape every five minutes, the first one of the other replica may be that much later.
func TestFirstPoint_OfASlowReplicaIsABaseline(t *testing.T) {
	s := newFakeStore(t)
	s.apply(scrapedIdentity("a"), scrapedBy(1, 0, 100))
	s.send(scrapedIdentity("b"), scrapedBy(2, 299, 0, 3000), "unknown_age")
}

// The other replica has seen a new name a little earlier. That does not make its values old.
func TestFirstPoint_OutlastsAnEarlierPointOfAnotherReplica(t *testing.T) {
	s := newFakeStore(t)
	s.apply(scrapedIdentity("a"), scrapedBy(1, 0, 100))

	newName := scrapedIdentity("b")
	newName.Group = 2
	s.send(newName, scrapedBy(1, 300, 20), "ambiguous")
	s.send(newName, scrapedBy(2, 298, 18), "late")
	if got := describeResult(s.apply(newName, scrapedBy(1, 315, 40))); got != "20+20" {
		t.Errorf("Next(second point) = %s, want 20+20", got)
	}
}

// A label set that has appeared later cannot be the original of a held one, whichever replica sends it.
func TestFirstPoint_AwaitsNoLaterStreamOfAnotherReplica(t *testing.T) {
	s := newFakeStore(t)
	s.apply(scrapedIdentity("a"), scrapedBy(1, 0, 100))

	held, later := scrapedIdentity("b"), scrapedIdentity("c")
	held.Group, later.Group = 2, 2
	s.send(held, scrapedBy(1, 400, 20), "ambiguous")
	s.send(later, scrapedBy(2, 407, 0, 1), "1")
	if got := describeResult(s.apply(held, scrapedBy(1, 415, 40))); got != "20+20" {
		t.Errorf("Next(second point) = %s, want 20+20", got)
	}
}

// The replica 1 relabels a series, and the replica 2 goes on with the old labels. Neither a restart nor a conflict
// makes the original a later stream, so its values must not count again.
func TestFirstPoint_AwaitsAnOriginalThatHasLeftItsCounter(t *testing.T) {
	conflict := scrapedBy(2, 337, 230)
	conflict.Conflicting = true

	for name, leaving := range map[string]Point{"restart": scrapedBy(2, 337, 3), "conflict": conflict} {
		s := newFakeStore(t)
		original, relabelled := scrapedIdentity("b"), scrapedIdentity("c")
		s.apply(scrapedIdentity("a"), scrapedBy(1, 0, 0, 9000))
		s.apply(original, scrapedBy(1, 0, 100))
		s.send(original, scrapedBy(1, 285, 200), "100")
		s.send(relabelled, scrapedBy(1, 300, 210), "ambiguous")

		s.send(original, scrapedBy(2, 322, 220), "20")
		s.apply(original, leaving)
		if got := describeResult(s.apply(relabelled, scrapedBy(1, 315, 215))); got != "5" {
			t.Errorf("after a %s, Next(second point) = %s, want 5", name, got)
		}
	}
}

// Only the replica 2 sends a series. Its checkpoint must not keep the first point for ever.
func TestFirstPoint_StopsWaitingForTheFirstReplica(t *testing.T) {
	s := newFakeStore(t)
	s.apply(scrapedIdentity("a"), scrapedBy(1, 0, 100))

	id := scrapedIdentity("b")
	s.send(id, scrapedBy(2, 7, 30), "unknown_age")
	s.send(id, scrapedBy(2, 12*3600, 31), "1")
	if got := HoldingOf(s.values[id.Key]); got != HoldsNothing {
		t.Errorf("HoldingOf(checkpoint after 12 hours) = %d, want HoldsNothing", got)
	}
}
