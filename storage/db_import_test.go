package storage

import (
	"fmt"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/replay"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestPast_ImportedSeriesLeaveMemoryAndKeepTheirSeams(t *testing.T) {
	f := newAgedFleet(t, window.ForeverTiers(), 1)
	past := f.db
	at := f.now - day

	var series []replay.SeriesID
	var writes []Marked
	for pod := range 2*eagerArchive.maxPerPass + 1 {
		metric, node := podMetric(0, pod, 0), podName(0, pod)
		series = append(series, replay.SeriesID{Metric: window.Metric(metric), Node: node})
		writes = append(writes, Marked{Forget: true, Deltas: []Delta{newDelta(metric, node, at, 1)}})
	}
	writes[1].Reports = []SeriesReport{{podMetric(0, 1, 0), podName(0, 1), at - 60, false}}
	series[2].Node = series[3].Node
	f.apply(marked(0, 0, writes...))

	check := func(state string, wantBehind bool) {
		t.Helper()
		if err := f.db.archiveIfDue(); err != nil {
			t.Fatal(err)
		}
		if isBehind := past.IsArchivingBehind(); isBehind != wantBehind || f.db.CensusAt(at).Series != 0 {
			t.Errorf("%s: archiving is behind: %v, with the census %+v; want %v, and no series", state, isBehind, f.db.CensusAt(at), wantBehind)
		}

		got, err := past.SeamsOf(ctx, series[:3])
		want := []replay.Seam{
			{At: at, HasValues: true, Stored: []window.Span{{From: at, To: at + 10}}},
			{At: at - 60, Stored: []window.Span{{From: at - 60, To: at + 10}}},
			{At: window.MaxTime},
		}
		if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: Seams = %v, %v; want %v", state, got, err, want)
		}
	}
	check("in the head", true)
	mustFlush(t, f.db)
	check("flushed", false)

	wantResident := func(state string, want int) {
		t.Helper()
		f.settle()
		if n := f.db.Stats().ResidentMetrics; n != want {
			t.Errorf("%s: %d metrics are resident, want %d", state, n, want)
		}
	}
	wantResident("between two slices", eagerArchive.maxPerPass+1)
	f.apply(marked(0, 0, Marked{Forget: true, Deltas: []Delta{newDelta(podMetric(1, 0, 0), "a", at-2*day, 1)}}))
	wantResident("two days further", 1)
	f.now += 120
	f.apply(&Entry{Kind: KindTick})
	wantResident("after the import", 0)

	if f.plain.IsArchivingBehind() {
		t.Error("IsArchivingBehind with KeepLayout = true, want false")
	}
}

func TestPast_QuarantinedValuesHaveASeam(t *testing.T) {
	f := newAgedFleet(t, window.ForeverTiers(), 1)
	f.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta("x", "a", f.now, 1)}}))
	f.apply(&Entry{Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: Deletion{Metric: "x{*}", Nodes: []string{"a"}, Span: allTime}}})
	f.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta(`x{code="500"}`, "a", f.now, 1)}}))

	got, err := f.db.SeamsOf(ctx, []replay.SeriesID{{Metric: `x{code="500"}`, Node: "a"}})
	if err != nil || got[0].At != f.now || got[0].Deleted != nil {
		t.Errorf("Seams = %v, %v; want one at %d, without deletes", got, err, f.now)
	}
}

func TestPast_EachSeriesOmitsAbsentOnes(t *testing.T) {
	f := newAgedFleet(t, window.ForeverTiers(), 1)
	at := f.now - day
	w := Marked{Reports: []SeriesReport{{"x", "idle", at, false}, {"x", "empty", at, false}}}
	for node, offsets := range map[string][]int64{"before": {-900}, "begins": {0, 900}, "absent": {-900, 900}, "idle": {-900, 900}} {
		for _, offset := range offsets {
			w.Deltas = append(w.Deltas, newDelta("x", node, at+offset, 1))
		}
	}
	f.apply(marked(0, 0, w))

	var got []string
	err := f.db.EachPastSeries(ctx, "x", window.Span{From: at, To: at + 600}, nil, func(s replay.SeriesID, first int64) {
		got = append(got, fmt.Sprint(s.Node, " ", first-at))
	})
	slices.Sort(got)
	if want := []string{"begins 0", "idle -900"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("EachSeries = %q, %v; want %q", got, err, want)
	}
}

func TestPast_RunsEncloseValuesWithoutALiveSpan(t *testing.T) {
	f := newAgedFleet(t, window.ForeverTiers(), 1)
	const hidden = `x{code="500"}`
	at := f.now - day
	f.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta("x", "a", f.now, 1)}}))
	f.apply(&Entry{Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: Deletion{Metric: "x{*}", Nodes: []string{"a"}, Span: allTime}}})
	f.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta(hidden, "a", at+1000, 1)}}))
	f.apply(marked(0, 0, Marked{Reports: []SeriesReport{{hidden, "a", at, false}, {hidden, "a", at + 2000, false}, {hidden, "a", at + 3000, false}}}))
	f.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta(hidden, "a", at+3060, 1)}}))

	for _, state := range []string{"in the head", "flushed"} {
		runs, err := f.db.RunsOf(ctx, []replay.SeriesID{{Metric: hidden, Node: "a"}})
		var got [][3]int64
		for _, r := range runs[0] {
			got = append(got, [3]int64{r.From - at, r.To - at, int64(r.FirstValues)})
		}
		if want := [][3]int64{{0, 2010, 0}, {3000, 3070, 1}}; err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: Runs = %v, %v; want %v", state, got, err, want)
		}
		mustFlush(t, f.db)
	}
}
