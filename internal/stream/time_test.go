package stream

import (
	"testing"
	"time"
)

func endMarker(seconds float64) Point {
	return Point{At: at(seconds), Cumulative: true, Replica: 1, End: true}
}

func TestSince_IsUnknownForASeriesThatWasAbsent(t *testing.T) {
	const hours = 3 * 3600
	own, sibling := scrapedIdentity("a"), scrapedIdentity("b")
	for _, c := range []struct {
		name            string
		ends            bool
		siblingRestarts float64 // the time at which another series shows a restart, or 0
		total           uint64
		wantGap         bool
	}{
		{name: "no scrapes", total: 600_000, wantGap: true},
		{name: "restart without scrapes", total: 70_000, wantGap: true},
		{name: "restart just now", total: 120},
		{name: "restart into a burst, after failed scrapes", ends: true, total: 70_000},
		{name: "target was scraped without the series", siblingRestarts: 60, total: 600_000},
		{name: "other series restarts in this scrape", siblingRestarts: hours, total: 600_000, wantGap: true},
		{name: "other series restarts in this scrape, after failed ones", ends: true, siblingRestarts: hours, total: 600_000},
		{name: "held burst of a target that was scraped", siblingRestarts: 60, total: 600_000_000},
	} {
		s := newFormat7Store(t)
		s.apply(sibling, scrapedBy(1, 0, 900))
		s.play("0:500000=unknown_age 15:500100=100", pointForms["native"])
		if c.ends {
			s.apply(own, endMarker(30))
		}
		if c.siblingRestarts != 0 {
			s.apply(sibling, scrapedBy(1, c.siblingRestarts, 1))
		}

		r := s.apply(own, scrapedBy(1, hours, c.total))
		since := r.Since
		if r.IsHeld {
			since = s.apply(own, endMarker(hours+15)).Confirmed.Since
		}
		if hasGap := since != 0; hasGap != c.wantGap {
			t.Errorf("%s: the values are dated from %v, want a gap: %t", c.name, time.Unix(0, since), c.wantGap)
		}
	}
}

func TestSince_IsTheStartOfAYoungProcess(t *testing.T) {
	s := newFormat7Store(t)
	for _, c := range []struct {
		series  string
		seconds float64
		want    int64
	}{{"first", 200, at(0)}, {"soon", 400, 0}, {"later", 4000, 0}} {
		counts := append(make([]uint64, int(c.seconds/200)), 5)
		if r := s.apply(identityOf(c.series, 1), cumulativePoint(0, c.seconds, counts...)); r.NewValues == nil || r.Since != c.want {
			t.Errorf("Next(first point of %q) = %v since %d, want it counted since %d", c.series, r.Verdict, r.Since, c.want)
		}
	}
}
