package stream

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/ingest/outcome"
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
		s := newFormat7Store(t)
		s.play(c.script, pointForms["native"])
		s.send(scrapedIdentity("504"), scrapedBy(1, 30, 0, c.burst), c.want)
	}
}

func TestFirstPoint_OfANewNameCountsSoonAfterARestart(t *testing.T) {
	for seconds, want := range map[float64]string{600: "50", 700: "ambiguous"} {
		s := newFormat7Store(t)
		s.play("0:900=unknown_age 15:3=3", pointForms["native"])

		otherName := scrapedIdentity("errors")
		otherName.Group = 2
		s.send(otherName, scrapedBy(1, seconds, 50), want)
	}
}

func TestFirstPoint_IsExpectedOnlyForANewSender(t *testing.T) {
	s := newFormat7Store(t)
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
	s := newFormat7Store(t)
	s.apply(scrapedIdentity("other"), scrapedBy(1, 0, 0, 9))
	s.play("15:3000=3000 30:23000=20000", pointForms["native"])
}
