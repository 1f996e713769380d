package salvage

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/pending"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var scrapedKey = storage.MarkKey{1}

func scrapeTime(k int) int64 { return proofStart.Add(time.Duration(k) * 15 * time.Second).UnixNano() }

// logScrape replaces the pending list with scrape k of one histogram, which has one bucket.
func (w *proofWorld) logScrape(h *clusterFork, k int, edge, count float64) {
	var writer pending.Writer
	n := writer.AddSeries(&pending.Series{Metric: "m", Node: "a", Stream: stream.Identity{Key: scrapedKey, Sender: &stream.Sender{ID: 1}}})
	writer.AddScrape(n, &pending.Scrape{At: scrapeTime(k), Samples: []pending.Sample{{Edge: edge, Value: count}}})

	record := storage.PendingRecord{BeginsBase: true, EndsBase: true, Data: writer.TakeRecords()[0]}
	h.apply(w.t, storage.Entry{Kind: storage.KindPending, WriterTerm: 1, Pending: record})
}

// commitScrape stores the checkpoint of that histogram after scrape k. A total of 0 ends the stream.
func (w *proofWorld) commitScrape(h *clusterFork, k int, total uint64) {
	before, err := h.db.Marks(w.t.Context(), []storage.MarkKey{scrapedKey})
	if err != nil {
		w.t.Fatal(err)
	}

	p := stream.Point{At: scrapeTime(k), Cumulative: true, Replica: 1, Classic: true, End: total == 0}
	p.Explicit = &sketch.Explicit{Edges: []float64{1}, Counts: []uint64{total, 0}}
	_, after, _, err := applyPoint(scrapedKey, before[0], p)
	if err != nil {
		w.t.Fatal(err)
	}

	mark := storage.Mark{Key: scrapedKey, Before: storage.MarkHash(before[0]), Value: after}
	h.apply(w.t, storage.Entry{Kind: storage.KindMarked, Marked: []storage.Marked{{Marks: []storage.Mark{mark}}}})
}

// Both forks have counted 100 values of a classic histogram. The stopped member has also acknowledged its next scrape.
func TestProve_FindsWaitingScrapes(t *testing.T) {
	t.Parallel()
	inf := math.Inf(1)
	f := func(name, want string, edge, count float64, change func(w *proofWorld)) {
		t.Helper()
		w := newProofWorld(t)
		w.both(func(h *clusterFork) {
			h.apply(t, storage.Entry{Kind: storage.KindFormat, Format: storage.ClusterFormat10})
			w.commitScrape(h, 1, 100)
		})
		w.logScrape(&w.old, 2, edge, count)
		change(w)
		w.old.sync(t)
		if err := errors.Join(w.old.db.Kill(), w.old.logs.Close()); err != nil {
			t.Fatal(err)
		}
		w.old.db = nil

		if got := w.remains(w); got != want {
			t.Errorf("%s: %q remains, want %q", name, got, want)
		}
	}

	f("lost", "unproven 5", inf, 105, func(*proofWorld) {})
	f("lost from the state file", "unproven 5", inf, 105, func(w *proofWorld) { w.truncate() })
	f("lost after a restart", "unproven 3", inf, 3, func(*proofWorld) {})
	f("only the end has arrived", "unproven 5", inf, 105, func(w *proofWorld) { w.commitScrape(&w.now, 3, 0) })
	f("the process has restarted since", "unproven 5", inf, 105, func(w *proofWorld) { w.commitScrape(&w.now, 3, 1) })
	f("the cluster lacks the total", "unproven 5", inf, 105, func(w *proofWorld) { w.logScrape(&w.now, 2, 1, 105) })

	f("idle", "", inf, 100, func(*proofWorld) {})
	f("without a total", "", 1, 105, func(*proofWorld) {})
	f("waiting in the cluster too", "", inf, 105, func(w *proofWorld) { w.logScrape(&w.now, 2, inf, 105) })
	f("included in a later scrape", "", inf, 105, func(w *proofWorld) { w.commitScrape(&w.now, 3, 107) })
}
