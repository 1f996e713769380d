package storage

import (
	"reflect"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestMatchLabelSets_CountsOnlyThoseWithValues(t *testing.T) {
	t.Parallel()
	db := newStepsDB(t, 4)
	db.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta(`m{gone="1"}`, "a", epoch.Unix(), 1), newDelta(`m{hidden="1"}`, "a", epoch.Unix(), 1)}}))
	for _, e := range []*Entry{
		deletion(0, 0, `m{gone="1"}`, allTime),
		quarantine(0, 0, false, `m{hidden="1"}`, allTime),
		quarantine(0, 0, false, `m{i="3"}`, allTime),
		quarantine(0, 0, true, `m{i="3"}`, allTime),
	} {
		db.apply(e)
		if err := db.Settled(ctx, "m{*}"); err != nil {
			t.Fatal(err)
		}
	}

	got, err := db.MatchLabelSets(ctx, parseSelector(`m{i!~"0|1"}`))
	want := window.LabelSetMatch{
		Visible:     window.LabelSetCount{Matched: 2, Total: 4, Examples: []window.Metric{`m{i="2"}`, `m{i="3"}`}},
		Quarantined: &window.LabelSetCount{Matched: 1, Total: 1, Examples: []window.Metric{`m{hidden="1"}`}},
		Labels:      []string{"hidden", "i"},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("MatchLabelSets = %+v with %+v, %v, want %+v with %+v", got, got.Quarantined, err, want, want.Quarantined)
	}
}

func TestMatchLabelSets_CountsArchivedOnesLikeTheList(t *testing.T) {
	t.Parallel()
	f := ageFleetAtFormat9(t, window.StandardTiers(), 1, 3)
	f.removeInSteps(deletion(0, 0, "lat{*}", allTime, podName(0, 2)))
	before, _, err := f.db.Metrics(ctx, new(parseSelector("lat{*}")), Filter{})
	if err != nil {
		t.Fatal(err)
	}
	f.removeInSteps(quarantine(0, 0, false, "lat{*}", allTime, podName(1, 1)))
	f.archiveAll()

	all, _, err := f.db.Metrics(ctx, new(parseSelector("lat{*}")), Filter{})
	if err != nil || f.db.Stats().ArchivedMetrics == 0 {
		t.Fatalf("Metrics: %v, with %d archived metrics", err, f.db.Stats().ArchivedMetrics)
	}

	for _, text := range []window.Metric{"lat{*}", `lat{job!="j1"}`, all[0].Metric, "lat"} {
		sel := parseSelector(text)
		want := window.LabelSetCount{Total: len(all)}
		for _, m := range all {
			if sel.Match(m.Metric) {
				want.Matched++
				want.Examples = append(want.Examples, m.Metric)
			}
		}
		want.Examples = want.Examples[:min(want.Matched, window.MaxLabelSetExamples)]

		got, err := f.db.MatchLabelSets(ctx, sel)
		if err != nil {
			t.Fatal(err)
		}
		if v := got.Visible; v.Matched != want.Matched || v.Total != want.Total || !slices.Equal(v.Examples, want.Examples) {
			t.Errorf("MatchLabelSets(%s) = %+v, want %+v", text, v, want)
		}
		if want := len(before) - len(all); got.Quarantined.Total != want {
			t.Errorf("MatchLabelSets(%s) has %d quarantined label sets, want %d", text, got.Quarantined.Total, want)
		}
	}
}
