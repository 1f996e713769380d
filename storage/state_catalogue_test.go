package storage

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/window"
)

// The census counts all recent deltas, on every path, and after a crash.
func TestCensus_IsAFunctionOfTheLog(t *testing.T) {
	db := newDB(t)
	type pair struct{ metric, node string }
	series, metrics, nodes, producers := map[pair]bool{}, map[string]bool{}, map[string]bool{}, map[int]bool{}
	r := rand.New(rand.NewPCG(1, 2))
	check := func(when string) {
		t.Helper()
		want := Census{Producers: len(producers), Metrics: len(metrics), Nodes: len(nodes), Series: len(series)}
		if got := db.Census(); got != want {
			t.Fatalf("%s: Census = %+v, want %+v", when, got, want)
		}
		for m := range 8 {
			for n := range 200 {
				p := pair{fmt.Sprintf("m%d", m), fmt.Sprintf("n%d", n)}
				a, b, c := db.Knows(p.metric, p.node)
				if a != metrics[p.metric] || b != nodes[p.node] || c != series[p] {
					t.Fatalf("%s: Knows%v = %v %v %v", when, p, a, b, c)
				}
			}
		}
		for p := range 40 {
			if got := db.KnowsProducer(producerID(p)); got != producers[p] {
				t.Fatalf("%s: KnowsProducer(%d) = %v", when, p, got)
			}
		}
	}
	index, seq := uint64(1), uint64(0)
	for round := range 6 {
		for range 30 {
			index, seq = index+1, seq+1
			p := pair{fmt.Sprintf("m%d", r.IntN(7)), fmt.Sprintf("n%d", r.IntN(190))}
			who := r.IntN(30)
			series[p], metrics[p.metric], nodes[p.node], producers[who] = true, true, true, true
			// A delta without values adds nothing to the catalogue.
			empty := Delta{Metric: "m7", Node: "n199"}
			b := batch(who, 1, 0, newDelta(p.metric, p.node, int64(seq)*10, 1), empty)
			b.Seq = db.nextSeq(producerID(who))
			mustApply(t, db, batches(index, 2000, b))
		}
		check("applied")
		mustFlush(t, db)
		check("flushed")
		if round%2 == 0 {
			path := db.path
			if err := db.Kill(); err != nil {
				t.Fatal(err)
			}
			db = mustOpen(t, path, manualFlush(t))
			check("opened again")
		}
	}
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
}

// nextSeq returns the sequence number of a producer's next batch.
func (db *DB) nextSeq(id ProducerID) uint64 {
	s, _ := db.producers.State(id, 0)
	return s.Low + 1
}

// A deleted metric no longer counts towards the limits, also after a restart and when it is written
// again.
func TestCensus_DropsDeletedMetrics(t *testing.T) {
	db := newDB(t)
	f := func(when string, want Census, paths int) {
		t.Helper()
		gotPaths := db.Shares().Sizes(share.LiveMetrics, "p", share.Source{}).Name
		if got := db.Census(); got != want || gotPaths != paths {
			t.Errorf("%s: Census = %+v and %d paths, want %+v and %d", when, got, gotPaths, want, paths)
		}
	}
	mustApply(t, db, batches(2, 0, batch(1, 1, 0, newDelta(`p{a="1"}`, "x", 0, 1), newDelta(`p{a="1"}`, "y", 0, 1), newDelta(`p{a="2"}`, "x", 0, 1), newDelta("q", "x", 0, 1))))
	f("counted", Census{Producers: 1, Metrics: 3, Nodes: 2, Series: 4}, 2)
	if got := db.Shares().Largest(share.LiveMetrics); got.Name != "p" || got.NameSize != 2 {
		t.Errorf("Largest = %+v, want 2 metrics of p", got)
	}
	mustApply(t, db, deletion(3, 0, `p{a="1"}`, allTime))
	f("deleted", Census{Producers: 1, Metrics: 2, Nodes: 1, Series: 2}, 1)
	for range 3 {
		mustFlush(t, db)
	}
	path := db.path
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	db = mustOpen(t, path, manualFlush(t))
	f("opened again", Census{Producers: 1, Metrics: 2, Nodes: 1, Series: 2}, 1)
	mustApply(t, db, batches(4, 0, batch(1, 2, 0, newDelta(`p{a="1"}`, "y", 0, 1))))
	f("back", Census{Producers: 1, Metrics: 3, Nodes: 2, Series: 3}, 2)
}

func TestChangedAt_TracksIngestsAndDeletes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	db := mustOpen(t, path, manualFlush(t))
	f := func(selector string, want uint64) {
		t.Helper()
		sel, _ := window.ParseSelector(selector)
		if got, err := db.ChangedAt(sel); err != nil || got != want {
			t.Errorf("ChangedAt(%q) = %d, %v, want %d", selector, got, err, want)
		}
	}
	mustApply(t, db, initEntry())
	f("m", 0)
	mustApply(t, db, batches(5, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1))))
	mustApply(t, db, batches(6, 1000, batch(1, 2, 0, newDelta("o", "a", 0, 1))))
	mustApply(t, db, &Entry{Index: 7, Term: 1, ClockMs: 2000, Kind: KindTick})
	f("m", 5)
	f("o", 6)
	f("m{only}", 5)
	f(`m{a="1",only}`, 0)
	mustApply(t, db, deletion(8, 2000, "m", allTime, "a"))
	f("m", 8)
	f("o", 6)
	mustFlush(t, db)
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	// Changes before a restart are unknown, so ChangedAt assumes the last index.
	db = mustOpen(t, path, manualFlush(t))
	f("m", 8)
	f("unknown", 8)
}
