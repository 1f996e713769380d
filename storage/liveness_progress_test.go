package storage

import (
	"maps"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestLiveUntil_FollowsTheSlowestRecentSeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.apply(marked(0, 0, Marked{
		Deltas: []Delta{
			newDelta(`m{a="1"}`, "busy", 100, 1), newDelta(`m{a="2"}`, "busy", 200, 1), newDelta("other", "busy", 300, 1),
			newDelta("m", "ended", 100, 1),
		},
		Reports: []SeriesReport{{"m", "busy", 200, false}, {"m", "idle", 200, false}, {"m", "ended", 110, true}},
	}))
	db.checkAcrossRestart(func() {
		for since, busy := range map[int64]int64{100: 110, 150: 210, window.MaxTime: 210} {
			got, err := db.LiveUntil(ctx, Filter{Names: []string{"m"}}, since)
			if want := (map[string]int64{"busy": busy, "idle": 240, "ended": window.MaxTime}); err != nil || !maps.Equal(got, want) {
				t.Errorf("LiveUntil(%d) = %v, %v; want %v", since, got, err, want)
			}
		}
	})
}
