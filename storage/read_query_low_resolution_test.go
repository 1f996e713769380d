package storage

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// coarsenedTiers retain node rows for a shorter time than fleet rows, so that deletes create
// low-resolution spans. A span of minutes is possible after one minute, and hides finer rows up to
// an age of 5 minutes. A span of ten minutes is possible after ten minutes and lasts up to 2 hours,
// and a span of hours lasts up to 4 hours.
var coarsenedTiers = window.Tiers{
	{Width: 10, KeepNode: 60, KeepFleet: 300},
	{Width: 60, KeepNode: 600, KeepFleet: 7200},
	{Width: 600, KeepNode: 7200, KeepFleet: 14400},
	{Width: 3600, KeepNode: 36000, KeepFleet: 0},
}

// coarsenedDB takes times in seconds after epoch.
type coarsenedDB struct{ *clockDB }

func (h coarsenedDB) tick(clock int64) {
	h.t.Helper()
	h.apply(&Entry{Kind: KindTick, ClockMs: epoch.UnixMilli() + clock*1000})
}

// ingest adds one value of a node at each of the given times.
func (h coarsenedDB) ingest(clock int64, metric, node string, starts ...int64) {
	h.t.Helper()
	var deltas []Delta
	for _, s := range starts {
		deltas = append(deltas, newDelta(metric, node, epoch.Unix()+s, s))
	}
	clockMs := epoch.UnixMilli() + clock*1000
	h.apply(batches(0, clockMs, batch(1, h.index, clockMs, deltas...)))
}

// remove deletes a node of a metric, and checks the number of spans that lose resolution.
func (h coarsenedDB) remove(clock int64, metric, node string, lost int) {
	h.t.Helper()
	out := h.apply(deletion(0, epoch.UnixMilli()+clock*1000, metric, allTime, node))
	removed, err := out[0].Removal.Wait(ctx)
	if err != nil || removed.Values == 0 || len(removed.Lost) != lost {
		h.t.Fatalf("delete of %s removed %+v, %v, want some, and %d coarser spans", metric, removed, err, lost)
	}
}

// wantAll checks the number of values in queries over all time, and in the fleet rows of all
// metrics.
func (h coarsenedDB) wantAll(clock int64, metric window.Metric, want uint64) {
	h.t.Helper()
	day := window.Between(epoch.Add(-12*time.Hour), epoch.Add(12*time.Hour))
	for _, span := range []window.Span{{}, day} {
		for _, step := range []time.Duration{0, time.Minute, 90 * time.Second, 7 * time.Minute, 10 * time.Minute, time.Hour} {
			q := window.Query{Metric: metric, Span: span, Step: step}
			if got := mustQuery(h.t, h.DB, q).Count(); got != want {
				h.t.Fatalf("at %d s: %s in steps of %v over %v has %d values, want %d", clock, metric, step, span, got, want)
			}
		}
	}
	walked, seen := uint64(0), make(map[string]bool)
	_, err := h.Walk(ctx, func(r Row) error {
		if r.Node != window.AllNodes {
			return nil
		}
		id := describeRow(string(r.Metric), r.Node, r.Bucket)
		if seen[id] {
			h.t.Errorf("at %d s: %s is walked twice", clock, id)
		}
		seen[id] = true
		header, err := sketch.ReadHeader(r.Sketch)
		walked += header.Count
		return err
	})
	if err != nil || walked != want {
		h.t.Fatalf("at %d s: %d values are walked, %v, want %d", clock, walked, err, want)
	}
}

// Once only rows wider than a low-resolution span are retained, in all of it or in its older part,
// the span no longer applies. The other nodes' values must then come from those rows, so covers
// must not be split at the span's bounds.
func TestCoarsened_EndsWhenFinerRowsExpire(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, work := range map[string]int{"rolled up at once": defaultRowsPerTx, "rolled up in steps": 1} {
		for name2, every := range map[string]int64{"flushed often": 1, "flushed seldom": 7, "flushed at the deletes": 1 << 20} {
			t.Run(name+", "+name2, func(t *testing.T) {
				h := coarsenedDB{newClockDB(t, coarsenedTiers)}
				h.maintenanceRowsPerTx = work
				h.ingest(30, "m", "stays", -20, 0, 10)
				h.ingest(31, "m", "goes", 20)
				h.tick(132)
				h.remove(140, "m", "goes", 1) // coarsens one minute
				h.ingest(600, "m", "stays", 270, 330, 560, 580)
				h.ingest(601, "m", "goes", 300, 520)
				h.remove(602, "m", "goes", 1) // coarsens less than ten minutes
				h.ingest(3600, "m", "stays", 1290, 1810, 3590)
				h.ingest(3601, "m", "goes", 1210, 2400)
				h.remove(3602, "m", "goes", 1) // coarsens less than an hour
				for clock := int64(3660); clock < 12*3600; clock += 230 {
					h.tick(clock)
					if clock/230%every == 0 {
						mustFlush(t, h.DB)
					}
					h.wantAll(clock, "m", 10)
				}
				mustFlush(t, h.DB)
				h.wantAll(12*3600, "m", 10)
				if _, err := VerifyFile(streamTo(t, h.DB)); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

// The clock jumps by hours, a node is deleted while expiry is suspended, and accepting the jump
// expires the finer rows at once.
func TestCoarsened_EndsWhenAClockJumpIsAccepted(t *testing.T) {
	t.Parallel()
	h := coarsenedDB{newClockDB(t, coarsenedTiers)}
	h.maintenanceRowsPerTx = 0
	h.ingest(0, "m", "stays", -20, 0, 10)
	h.ingest(1, "m", "goes", 20)
	h.tick(31)
	h.tick(132)
	h.tick(9132)
	mustFlush(t, h.DB)
	h.remove(9139, "m", "goes", 1)
	h.wantAll(9139, "m", 3)
	h.apply(&Entry{Kind: KindAcceptClock, ClockMs: epoch.UnixMilli() + 9139_000})
	h.wantAll(9139, "m", 3)
	mustFlush(t, h.DB)
	h.wantAll(9139, "m", 3)
}

// If metrics in one query have low-resolution spans of different widths, the bounds of the narrow
// span must not split the wide one.
func TestCoarsened_OfSeveralMetrics(t *testing.T) {
	h := coarsenedDB{newClockDB(t, coarsenedTiers)}
	h.ingest(30, `m{a="1"}`, "stays", 0, 200, 590)
	h.ingest(30, `m{a="1"}`, "goes", 10)
	h.ingest(310, `m{a="2"}`, "stays", 180, 200, 310)
	h.ingest(310, `m{a="2"}`, "goes", 190)
	h.remove(331, `m{a="2"}`, "goes", 1)
	h.remove(1300, `m{a="1"}`, "goes", 1)
	for clock := int64(1300); clock < 6*3600; clock += 530 {
		h.tick(clock)
		mustFlush(t, h.DB)
		h.wantAll(clock, "m{*}", 6)
	}
}

// A sliding window that reaches into a low-resolution span is widened to the remaining buckets,
// like a single window.
func TestCoarsened_RollingWindows(t *testing.T) {
	h := coarsenedDB{newClockDB(t, coarsenedTiers)}
	stays := []int64{-20, 0, 10, 50, 60, 70}
	h.ingest(100, "m", "stays", stays...)
	h.ingest(100, "m", "goes", 20, 40)
	h.remove(132, "m", "goes", 1)
	q := window.Query{Metric: "m", Span: window.Between(epoch.Add(-time.Minute), epoch.Add(2*time.Minute)), Step: 10 * time.Second, Range: 30 * time.Second}
	a := mustQuery(t, h.DB, q)
	if len(a.Results) < 5 {
		t.Fatalf("%d windows, want some", len(a.Results))
	}
	for _, r := range a.Results {
		want := uint64(0)
		for _, s := range stays {
			if r.Span.Contains(epoch.Unix() + s) {
				want++
			}
		}
		single := mustQuery(t, h.DB, window.Query{Metric: "m", Span: r.Span})
		if r.Count != want || single.Count() != want || single.Span != r.Span {
			t.Errorf("%v has %d values, alone, as %v, %d, want %d", r.Span, r.Count, single.Span, single.Count(), want)
		}
	}
}
