package stream

import (
	"encoding/hex"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// classicAt returns a classic point with the edges 2 and 4. It has the same values as nativeAt with
// the same arguments.
func classicAt(seconds float64, low, high uint64) Point {
	return Point{Cumulative: true, Replica: a, Classic: true, At: at(seconds), Explicit: &sketch.Explicit{Edges: []float64{2, 4}, Counts: []uint64{low, high, 0}}}
}

func nativeAt(seconds float64, low, high uint64) Point {
	p := scrapedBy(a, seconds, low, high)
	p.Histogram.Sum = new(float64(2*low + 4*high))
	return p
}

func endAt(seconds float64, classic bool) Point {
	return Point{Cumulative: true, Replica: a, Classic: classic, At: at(seconds), End: true}
}

func withStartTime(start float64, p Point) Point {
	p.Start = at(start)
	return p
}

func TestScraped_PrefersTheNativeForm(t *testing.T) {
	s, id := newFakeStore(t), scrapedIdentity("x")
	s.send(id, classicAt(0, 5, 0), "unknown_age")
	s.send(id, nativeAt(0, 5, 0), "repeated")
	s.send(id, classicAt(15, 6, 0), "unheard")
	s.send(id, nativeAt(15, 6, 0), "1")
	s.send(id, nativeAt(30, 6, 2), "2")
	s.send(id, classicAt(30, 6, 2), "unheard")

	s.send(id, classicAt(300, 6, 2), "repeated")
	s.send(id, classicAt(315, 7, 2), "unheard") // the checkpoint is old, but native points are still arriving
	s.send(id, classicAt(330, 8, 2), "unheard")
	s.send(id, nativeAt(315, 7, 2), "1")
	s.send(id, classicAt(345, 9, 2), "unheard")
	s.send(id, nativeAt(345, 9, 2), "2")

	s.send(id, classicAt(360, 1, 0), "unheard") // a restart
	s.send(id, nativeAt(360, 1, 0), "1")

	s.send(id, endAt(375, true), "unheard")
	s.send(id, endAt(375, false), "ended") // a failed scrape
	s.send(id, classicAt(390, 2, 0), "unheard")
	s.send(id, nativeAt(390, 2, 0), "1")
}

func TestScraped_MigratesBetweenForms(t *testing.T) {
	s, id := newFakeStore(t), scrapedIdentity("x")
	s.send(id, classicAt(0, 5, 0), "unknown_age")
	s.send(id, endAt(15, true), "ended")
	s.send(id, nativeAt(15, 6, 1), "2")

	s.send(id, endAt(30, false), "ended")
	s.send(id, classicAt(30, 7, 1), "1")
	s.send(id, nativeAt(45, 2, 0), "2") // the form changes together with a restart

	s.send(id, classicAt(60, 3, 0), "unheard") // the native form stops without a stale marker
	s.send(id, classicAt(75, 4, 0), "unheard")
	s.send(id, classicAt(90, 5, 0), "3")
	s.send(id, classicAt(105, 6, 0), "1")

	s.send(id, nativeAt(120, 6, 0), "repeated")
	s.send(id, classicAt(135, 1, 0), "unheard") // a restart, after which the counts regain their old level
	s.send(id, classicAt(165, 9, 0), "9")
}

// A native histogram omits NaN values, which a classic histogram counts in its +Inf bucket.
func TestScraped_FewerNativeValuesWithoutASumAreNotARestart(t *testing.T) {
	s, id := newFakeStore(t), scrapedIdentity("x")
	s.send(id, classicAt(0, 50, 1), "unknown_age")
	s.send(id, scrapedBy(a, 15, 50), "unknown_age")
	s.send(id, scrapedBy(a, 30, 52), "2")
}

func TestScraped_UsesStartTimes(t *testing.T) {
	s, id := newFakeStore(t), scrapedIdentity("x")
	s.send(id, withStartTime(-20, scrapedBy(a, 0, 5)), "5")
	s.send(id, withStartTime(10, scrapedBy(a, 15, 7)), "7")
	s.send(id, withStartTime(10, scrapedBy(b, 60, 8)), "1")
	// the new start time proves a restart, even right after a replica takeover
	s.send(id, withStartTime(70, scrapedBy(a, 100, 2)), "2")

	s.send(id, scrapedBy(a, 115, 1), "1") // no start time, because the target's clock is ahead
	s.send(id, withStartTime(125, scrapedBy(a, 130, 3)), "2")

	s = newFakeStore(t)
	s.send(id, withStartTime(-3600, scrapedBy(a, 0, 5)), "unknown_age")
}

func TestScraped_ClassifiesFirstPointByAppearanceTime(t *testing.T) {
	s := newFakeStore(t)
	s.send(scrapedIdentity("x"), classicAt(0, 0, 9), "unknown_age")
	p := classicAt(15, 3, 0)
	p.Appeared = at(0)
	s.send(scrapedIdentity("old"), p, "unknown_age")
	p.Appeared = at(15)
	s.send(scrapedIdentity("new"), p, "3")
}

// In wide buckets, the first values of a new label set often contain all values of another label
// set.
func TestScraped_EndedSiblingsDoNotHideNewSeries(t *testing.T) {
	ok, gone, born := scrapedIdentity("200"), scrapedIdentity("500"), scrapedIdentity("503")
	begin := func() *fakeStore {
		s := newFakeStore(t)
		s.send(ok, classicAt(0, 0, 900), "unknown_age")
		s.send(gone, classicAt(0, 1, 0), "unknown_age")
		return s
	}
	s := begin()
	s.send(gone, endAt(15, true), "ended")
	s.send(ok, classicAt(15, 0, 901), "1")
	s.send(born, classicAt(15, 5, 0), "ambiguous")

	s = begin()
	s.send(gone, endAt(15, true), "ended")
	s.send(ok, classicAt(15, 0, 1), "1") // a restart
	s.send(born, classicAt(30, 5, 0), "5")

	s = begin()
	s.send(gone, endAt(15, true), "ended")
	s.send(ok, classicAt(300, 0, 901), "1")
	s.send(born, classicAt(300, 5, 0), "5")

	s = begin() // an outage, after which all series are relabelled
	s.send(gone, endAt(15, true), "ended")
	s.send(scrapedIdentity("2xx"), classicAt(3600, 0, 950), "ambiguous")
	s.send(born, classicAt(3600, 5, 0), "ambiguous")

	// the old series disappears without an end marker
	for seconds, want := range map[float64]string{600: "ambiguous", 3600: "5"} {
		s = begin()
		s.send(ok, classicAt(seconds, 0, 901), "1")
		s.send(born, classicAt(seconds, 5, 0), want)
	}

	for start, want := range map[float64]string{-5000: "ambiguous", 10: "5"} {
		s = newFakeStore(t)
		s.send(gone, withStartTime(-5000, classicAt(0, 1, 0)), "unknown_age")
		s.send(born, withStartTime(start, classicAt(15, 5, 0)), want)
	}
}

func TestScraped_CountsASeriesCreatedAroundARestart(t *testing.T) {
	for _, seconds := range []float64{3585, 3600} {
		s := newFakeStore(t)
		s.send(scrapedIdentity("200"), classicAt(0, 0, 900), "unknown_age")
		s.send(scrapedIdentity("200"), classicAt(3600, 0, 10), "10")
		s.send(scrapedIdentity("500"), classicAt(seconds, 4, 0), "4")
	}
}

func TestScraped_ExtendedEncoding(t *testing.T) {
	none, _ := newHistogram(Point{})
	body := scrapedState{lastPointAt: 9, valuesIngestedSince: 5, activeReplicaHash: 1, startedAt: 3, waitingForNativeSince: 10, lastHistogram: none}.encode()
	if got, want := hex.EncodeToString(body), "320904"+"0000000000000001"+"00030a"+"0b000000"; got != want {
		t.Errorf("encode = %s, want %s", got, want)
	}
	if err := Check(body); err != nil {
		t.Errorf("Check = %v, want nil", err)
	}
	body[12], body[13] = 0, 0
	if Check(body) == nil {
		t.Error("Check(second encoding without start and ahead) = nil, want an error")
	}
}

func TestLayoutOf(t *testing.T) {
	s, id := newFakeStore(t), scrapedIdentity("x")
	p := classicAt(0, 1, 1)
	p.Explicit = &sketch.Explicit{Edges: []float64{2, 4, 8}, Counts: []uint64{1, 0, 0, 0}, Sum: new(1.0)}
	s.send(id, p, "unknown_age")
	if got := LayoutOf(s.values[id.Key]); !slices.Equal(got.Edges, p.Explicit.Edges) || !got.HasSum {
		t.Errorf("LayoutOf = %+v, want all edges, and a sum", got)
	}
}
