package storage

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// spanOfDay returns one of the days of an agedFleet.
func spanOfDay(n int) window.Span {
	from := window.Day.Floor(epoch.Unix()) + int64(n)*day
	return window.Span{From: from, To: from + day}
}

// remove applies a delete, quarantine or release to both DBs, and compares their results. It returns the
// number of metrics that it has made resident.
func (f *agedFleet) remove(e *Entry) (recalled int) {
	f.t.Helper()
	f.index++
	e.Index, e.Term, e.ClockMs = f.index, 1, f.now*1000

	before := f.db.Stats().ResidentMetrics
	var results [2]Removed
	for i, db := range []*DB{f.db, f.plain} {
		removal := mustApply(f.t, db, e)[0].Removal
		mustFlush(f.t, db)

		var err error
		if results[i], err = removal.Wait(ctx); err != nil {
			f.t.Fatal(err)
		}
	}

	if !reflect.DeepEqual(results[0], results[1]) {
		f.t.Fatalf("%+v removed %+v, want %+v", removalOf(e), results[0], results[1])
	}
	return f.db.Stats().ResidentMetrics - before
}

func TestRemoval_OfWideSelectorsChangesNoResult(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const days = 6
	for seed := range uint64(testenv.Rounds(2, 6)) {
		f := newAgedFleet(t, []window.Tiers{window.ForeverTiers(), window.StandardTiers()}[seed%2], seed)
		for range days {
			f.runDay()
		}

		for range 8 {
			f.settle()
			past, r := f.random.IntN(days), f.random
			selector := []string{"lat{*}", `lat{job="j1",*}`, "rpc{*}", podMetric(past, 4, 0)}[r.IntN(4)]
			span := []window.Span{allTime, spanOfDay(past), spanOfDay(past - 1)}[r.IntN(3)]
			nodes := [][]string{nil, {podName(past, 4)}, {fmt.Sprintf("pod-%d-1*", past)}}[r.IntN(3)]

			if kind := r.IntN(3); kind == 0 {
				f.remove(deletion(0, 0, selector, span, nodes...))
			} else {
				f.remove(quarantine(0, 0, kind == 1, selector, span, nodes...))
			}
			f.checkSameHash()
		}
		f.check()
		f.restart()
	}
}

func TestRemoval_RecallsOnlyWhatItMayChange(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := newAgedFleet(t, window.ForeverTiers(), 1)
	for range 5 {
		f.runDay()
	}

	const perDay = podsPerDay * routesPerPod
	for _, c := range []struct {
		name  string
		entry *Entry
		most  int
	}{
		{"delete of a node", deletion(0, 0, "lat{*}", spanOfDay(1), podName(1, 2)), routesPerPod},
		{"delete of a node and its liveness", deletion(0, 0, "lat{*}", allTime, podName(0, 2)), 64 * routesPerPod},
		{"delete of a day", deletion(0, 0, "lat{*}", spanOfDay(2)), perDay},
		{"first quarantine", quarantine(0, 0, false, "lat{*}", allTime, podName(3, 1)), 2 * 5 * perDay},
		{"later quarantine", quarantine(0, 0, false, "lat{*}", allTime, podName(3, 2)), 2 * routesPerPod},
		{"release", quarantine(0, 0, true, "lat{*}", allTime), 2 * 2 * routesPerPod},
	} {
		f.archiveAll()
		if got := f.remove(c.entry); got == 0 || got > c.most {
			t.Errorf("%s recalled %d metrics, want 1 to %d", c.name, got, c.most)
		}
		f.checkSameHash()
	}
}

// PromQL must not fill deleted time from an upstream, even if it had no values.
func TestDelete_IsRecordedIfItRecallsNothing(t *testing.T) {
	t.Parallel()
	f := newAgedFleet(t, window.ForeverTiers(), 1)
	for range 3 {
		f.runDay()
	}
	f.archiveAll()

	noon := spanOfDay(1).From + day/2
	f.remove(deletion(0, 0, `lat{job="j0",*}`, window.Span{From: noon, To: noon + 3600}, podName(1, 5)))
	if got, want := deletesOf(t, f.db, "lat"), deletesOf(t, f.plain, "lat"); len(want) != 1 || !reflect.DeepEqual(got, want) {
		t.Errorf("Exclusions = %+v, want %+v", got, want)
	}
}
