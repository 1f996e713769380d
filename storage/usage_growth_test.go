package storage

import (
	"math"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

var steadyLoad = usageLoad{name: "lat", labelSets: 4, nodes: 3, values: 300}

func (f *usageFleet) rowBytes() float64 { return f.leafBytes(rows.HoldsSketches) }

func (f *usageFleet) forecastGrowth(d time.Duration) float64 {
	f.t.Helper()
	forecast := f.report(defaultUsageBudget).Forecast
	if forecast == nil {
		f.t.Fatal("Usage has no forecast")
	}
	return forecast.Growth(d)
}

func TestUsage_ForecastNeedsSomeHistory(t *testing.T) {
	t.Parallel()
	f := newUsageFleet(t, window.StandardTiers())
	if r := f.report(defaultUsageBudget); r.Forecast != nil || len(r.Names) != 0 {
		t.Errorf("Usage of an empty DB = %+v, want nothing", r)
	}

	f.now += 170 // the data begins inside a chunk
	f.run(14*6, steadyLoad)
	if r := f.report(defaultUsageBudget); r.Forecast != nil || r.Names[0].GrowthBytes != 0 {
		t.Errorf("after 14 minutes, Usage = %+v, want no forecast", r)
	}

	f.run(2*6, steadyLoad)
	before := f.rowBytes()
	predicted := f.forecastGrowth(2 * time.Hour)
	f.run(2*360, steadyLoad)
	wantNear(t, "the growth in 2 hours, as predicted after 16 minutes", predicted, f.rowBytes()-before, 0.15)
}

// The tiers reach their retention one after another, and then the file stops growing.
func TestUsage_ForecastFollowsExpiry(t *testing.T) {
	t.Parallel()
	const bucketsPerDay = 144
	f := newUsageFleet(t, window.Tiers{
		{Width: window.TenMinutes, KeepNode: day / 4, KeepFleet: 3 * day},
		{Width: window.Hour, KeepNode: 2 * day, KeepFleet: 6 * day},
	})

	f.run(bucketsPerDay, steadyLoad)
	young := f.rowBytes()
	inOneDay := f.usageOf("lat").GrowthBytes
	inAYear := f.forecastGrowth(365 * 24 * time.Hour)

	f.run(bucketsPerDay, steadyLoad)
	wantNear(t, "the growth on the second day", float64(inOneDay), f.rowBytes()-young, 0.1)

	f.run(7*bucketsPerDay, steadyLoad)
	wantNear(t, "the final growth", inAYear, f.rowBytes()-young, 0.15)

	checkFlat := func(when string) {
		t.Helper()
		for _, d := range []time.Duration{time.Hour, 24 * time.Hour, 365 * 24 * time.Hour} {
			if got := f.forecastGrowth(d); math.Abs(got) > 0.02*f.rowBytes() {
				t.Errorf("%s, the growth in %v is %.0f of %.0f bytes, want almost none", when, d, got, f.rowBytes())
			}
		}
	}
	for range 4 {
		f.run(41, steadyLoad) // to another phase of packing and expiry
		checkFlat("in the steady state")
	}
	f.restart()
	checkFlat("after a restart")
	if err := f.db.Compact(ctx); err != nil {
		t.Fatal(err)
	}
	checkFlat("after a compaction")

	f.run(2*bucketsPerDay, usageLoad{name: "new", labelSets: 4, nodes: 3, values: 300})
	if stopped, started := f.usageOf("lat"), f.usageOf("new"); stopped.GrowthBytes >= 0 || started.GrowthBytes <= 0 {
		t.Errorf("the growth of a stopped and a new name is %d and %d, want a fall and a rise", stopped.GrowthBytes, started.GrowthBytes)
	}
}

func TestUsage_BackfillHasBytesButNoGrowth(t *testing.T) {
	t.Parallel()
	f := newUsageFleet(t, window.ForeverTiers())
	var write Marked
	for i := range int64(500) {
		d := f.delta("history", "node-0", 100)
		d.Start -= 400*day + 10*i
		write.Deltas = append(write.Deltas, d)
	}
	f.apply(marked(0, 0, write))
	f.settle()

	r := f.report(defaultUsageBudget)
	if n := findUsage(r, "history"); r.Forecast == nil || n.GrowthBytes != 0 || n.Bytes < 500*100 {
		t.Errorf("Usage = %+v, want a forecast, and bytes without growth", r)
	}
}
