package storage

import (
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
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
	testenv.Long(t)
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
	wantNear(t, "the growth in 2 hours, as predicted after 16 minutes", predicted, f.rowBytes()-before, 0.05)
}

// The tiers reach their retention one after another, and then the file stops growing.
func TestUsage_ForecastFollowsExpiry(t *testing.T) {
	testenv.Long(t)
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

func TestUsage_ForecastFollowsRetentionRules(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := newUsageFleet(t, window.Tiers{{Width: window.TenMinutes}, {Width: window.Hour}})
	kept := steadyLoad
	kept.name = "kept"
	f.run(3*144, steadyLoad, kept)
	before := f.usageOf("lat")

	limit := func(pattern string, days int64) {
		f.apply(&Entry{Kind: KindRetentionRule, RetentionRule: &retention.Rule{Pattern: pattern, MaxAgeSeconds: days * day}})
		f.run(0)
	}
	limit("lat", 1)
	got := f.usageOf("lat")
	wantNear(t, "bytes of the limited name", float64(got.Bytes), float64(before.Bytes)/3, 0.2)
	if math.Abs(float64(got.GrowthBytes)) > 0.1*float64(before.GrowthBytes) {
		t.Errorf("the limited name grows by %d bytes, want almost none of %d", got.GrowthBytes, before.GrowthBytes)
	}
	wantNear(t, "the growth in 10 days", f.forecastGrowth(10*24*time.Hour), 10*float64(before.GrowthBytes), 0.1)

	limit("kept", 5)
	wantNear(t, "the growth until the second limit", f.forecastGrowth(10*24*time.Hour), 2*float64(before.GrowthBytes), 0.15)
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

func TestUsage_ModelsOfAYoungFile(t *testing.T) {
	t.Parallel()
	f := newUsageFleet(t, window.StandardTiers())
	midnight := f.now
	f.now += 170
	f.run(16*6, usageLoad{name: "lat", labelSets: 1, nodes: 1, values: 1})

	var models map[string]*usage.Table
	err := f.db.readCatalogue(ctx, func(v *view) (err error) {
		v.fileState.rolledUpUntil[4] = window.MinTime // as while rollups are late
		models, err = v.modelRowTables()
		return err
	})
	if err != nil {
		t.Fatal(err)
	}

	var got []string
	for _, table := range slices.Sorted(maps.Keys(models)) {
		m := models[table]
		if len(m.Inflows) == 0 {
			continue
		}

		line := fmt.Sprintf("%s from %d to %d:", table, m.Measured.From-midnight, m.Measured.To-midnight)
		for _, in := range m.Inflows {
			line += fmt.Sprintf(" 1/%.0f after %d", 1/in.Scale, in.To.CompleteUntil-midnight)
		}
		got = append(got, line)
	}
	want := []string{
		"fleet/10s/recent from 600 to 1100: 1/1 after 1100",
		"fleet/1m/recent from 180 to 1080: 1/1 after 1080 1/10 after 600 1/60 after 0 1/1440 after 0",
		"nodes/10s from 180 to 1100: 1/1 after 1100",
		"nodes/1m from 180 to 1080: 1/1 after 1080 1/10 after 600 1/60 after 0 1/1440 after 0",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the measured tables and their inflows are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// A sample in proportion to size would have almost no pages of the two days that decide the growth.
func TestUsage_SamplesTheFirstAndLastDayOnTheirOwn(t *testing.T) {
	t.Parallel()
	const table = "nodes/1h"
	model := &usage.Table{Now: 100 * day, Retention: 90 * day, Measured: window.Span{From: 99 * day, To: 100 * day}}

	var bounds [][]byte
	for _, s := range listStrata(window.StandardTiers(), map[string]*usage.Table{table: model}) {
		if s.table == table {
			bounds = append(bounds, s.from, s.to)
		}
	}
	expiring, measured := rows.Key{Start: 11 * day}.Append(nil), rows.Key{Start: 99 * day}.Append(nil)
	if want := [][]byte{nil, expiring, expiring, measured, measured, nil}; !reflect.DeepEqual(bounds, want) {
		t.Errorf("the strata are bounded by %x, want %x", bounds, want)
	}
}
