package stream

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const a, b = 1, 2 // hashes of two Prometheus replicas

func scrapedBy(replica uint64, seconds float64, counts ...uint64) Point {
	return Point{Cumulative: true, Replica: replica, At: at(seconds), Histogram: withBinCounts(counts...)}
}

func TestScraped_CountsFromTheFirstPointOn(t *testing.T) {
	m := testStream{t: t}
	m.send(scrapedBy(a, -100, 7, 1), Baseline, 0)
	m.send(scrapedBy(a, -85, 7, 3), Counted, 2)
	m.send(scrapedBy(a, -100, 7, 1), Late, 0)
	m.send(scrapedBy(a, -85, 7, 3), Repeated, 0)
	m.send(scrapedBy(a, -70, 2, 4), Counted, 6) // the process has restarted
	m.send(scrapedBy(a, -55, 2, 4), Repeated, 0)
	m.send(scrapedBy(a, -40), Repeated, 0) // another restart, with no values yet
	m.send(scrapedBy(a, -25, 2, 4), Counted, 6)
}

func TestScraped_OneReplicaStaysActiveWhileItSends(t *testing.T) {
	m := testStream{t: t}
	m.send(scrapedBy(a, -200, 10), Baseline, 0)
	m.send(scrapedBy(b, -195, 12), Superseded, 0)
	m.send(scrapedBy(a, -185, 15), Counted, 5)
	m.send(scrapedBy(b, -180, 16), Superseded, 0)
	m.send(scrapedBy(b, -165, 19), Superseded, 0)
	m.send(scrapedBy(b, -155, 20), Counted, 5) // the active replica has timed out
	m.send(scrapedBy(a, -154, 21), Superseded, 0)
	m.send(scrapedBy(b, -140, 3), Counted, 3) // a restart: the active replica's own counts have decreased
}

func TestScraped_LowerCountsAfterTakeoverAreLateAtFirst(t *testing.T) {
	m := testStream{t: t}
	m.send(scrapedBy(a, -200, 10), Baseline, 0)
	m.send(scrapedBy(b, -160, 9), Late, 0) // this replica's clock is ahead
	m.send(scrapedBy(a, -180, 11), Late, 0)
	m.send(scrapedBy(b, -145, 12), Counted, 2)

	m.send(scrapedBy(a, -100, 1), Late, 0)
	m.send(scrapedBy(a, -85, 2), Late, 0)
	m.send(scrapedBy(a, -71, 3), Late, 0)
	m.send(scrapedBy(a, -70, 4), Counted, 4) // the counts have stayed lower, so the process did restart
	m.send(scrapedBy(a, -55, 5), Counted, 1)

	// With long scrape intervals the replicas alternate, and a restart is still detected.
	m.send(scrapedBy(b, 0, 1), Late, 0)
	m.send(scrapedBy(a, 60, 2), Counted, 2)
}

// Replicas scrape, fail and deliver late at random. The counted values must add up to the process's
// increase between the first and last scrape.
func TestScraped_AnyReplicasGiveTheSum(t *testing.T) {
	checkAtFormats(t, func(t *rapid.T, l *leader) {
		id := scrapedIdentity("a")
		now := -3000.0
		total := rapid.Uint64Range(0, 9).Draw(t, "before")
		var increase uint64
		var sent []Point
		for i := range rapid.IntRange(1, 40).Draw(t, "scrapes") {
			now += rapid.SampledFrom([]float64{1, 5, 15, 45}).Draw(t, "interval")
			if i > 0 {
				increase += rapid.Uint64Range(0, 3).Draw(t, "values")
			}

			p := scrapedBy(rapid.Uint64Range(a, b).Draw(t, "replica"), now, total+increase)
			sent = append(sent, p)
			l.ingest(id, p)
			if rapid.Bool().Draw(t, "again") {
				l.ingest(id, rapid.SampledFrom(sent).Draw(t, "old"))
			}
			if got := l.counted.Count(); got > increase {
				t.Fatalf("%d values counted, there were %d", got, increase)
			}
		}

		l.ingest(id, scrapedBy(a, now+60, total+increase))
		if got := l.counted.Count(); got != increase {
			t.Fatalf("%d values counted, there were %d", got, increase)
		}
	}, current, fromFormat1, fromFormat6)
}

func TestScraped_RejectsInvalidPoints(t *testing.T) {
	other := checkpointAfter(t, Point{At: at(0), Cumulative: true, Histogram: withBinCounts(1)})
	f := func(name string, checkpoint []byte, change func(*Point)) {
		t.Helper()
		p := scrapedBy(a, 0, 1)
		change(&p)
		wantRejected(t, name, checkpoint, p)
	}
	f("a later start", nil, func(p *Point) { p.Start = at(1) })
	f("a delta point", nil, func(p *Point) { p.Cumulative = false })
	f("a scale out of range", nil, func(p *Point) { p.Histogram = sketch.Exponential{Scale: 21} })
	f("a checkpoint of another kind", other, func(*Point) {})
}
