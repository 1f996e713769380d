package usage

import (
	"slices"
	"strings"
	"testing"
)

func TestChoose_KeepsTheNamesThatFillALimit(t *testing.T) {
	names := []Name{
		{Name: "huge", Bytes: 9000, LiveSeries: 1},
		{Name: "large", Bytes: 900, GrowthBytes: 5, PastLabelSets: 7},
		{Name: "series", Bytes: 3, LiveSeries: 80},
		{Name: "sets", Bytes: 2, LiveLabelSets: 7, TopLabelValues: 7},
		{Name: "nodes", Bytes: 1, OwnNodes: 600},
		{Name: "streams", Streams: 5500},
	}
	limits := Counts{LiveLabelSets: 10, LiveSeries: 100, OwnNodes: 1000, Streams: 10000}

	f := func(o Options, want string) {
		t.Helper()
		var got []string
		for _, n := range o.Choose(slices.Clone(names)) {
			got = append(got, n.Name)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%+v chooses %v, want %s", o, got, want)
		}
	}
	f(Options{MaxNames: 1, Limits: limits}, "series")
	f(Options{MaxNames: 5, Limits: limits}, "huge series sets nodes streams")
	f(Options{MaxNames: 2}, "huge large")

	for order, want := range map[Order]string{
		"name": "huge large", "-name": "streams sets", "bytes": "huge large", "-bytes": "streams nodes", "daily_growth": "large huge",
		"live_sets": "sets huge", "past_sets": "large huge", "live_series": "series huge", "own_nodes": "nodes huge",
		"streams": "streams huge", "top_label": "sets huge",
	} {
		f(Options{MaxNames: 2, Limits: limits, Order: order}, want)
	}
}
