package usage

import (
	"math"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const day = 24 * time.Hour

// hourlyTable adds a table to f that has received 1,000 bytes an hour for some days.
func hourlyTable(f *Forecast, ageDays, retentionDays int64) *Forecast {
	const now = 1000 * Day
	t := &Table{Now: now, Width: window.Hour, Retention: retentionDays * Day, CompleteUntil: now, Measured: window.Span{From: now - Day, To: now}}
	t.Inflows = []Inflow{{To: t, Scale: 1}}
	for start := now - ageDays*Day; start < now; start += 3600 {
		f.Add(Cohort{Table: t, Start: start}, 400)
		f.Add(Cohort{Table: t, Start: start}, 600)
	}
	return f
}

func TestForecast_Growth(t *testing.T) {
	f := func(ageDays, retentionDays int64, d time.Duration, want float64) {
		t.Helper()
		if got := hourlyTable(new(Forecast), ageDays, retentionDays).Growth(d); math.Abs(got-want) > 1e-3 {
			t.Errorf("at %d of %d days, Growth(%v) = %v, want %v", ageDays, retentionDays, d, got, want)
		}
	}
	f(2, 0, 100*day, 100*24_000)
	f(2, 7, day, 24_000)
	f(2, 7, 6*day, 5*24_000)
	f(2, 7, 100*day, 5*24_000)
	f(7, 7, 90*time.Minute, 0)
	f(7, 7, 100*day, 0)
	f(8, 7, 100*day, 0) // expired rows that wait for the rest of their chunk
}

func TestForecast_OmitsRowsThatStay(t *testing.T) {
	if got := len(hourlyTable(new(Forecast), 100, 0).bytesByCohort); got != 24 {
		t.Errorf("the forecast of 100 days without expiry has %d cohorts, want the 24 of the last day", got)
	}
}

func TestDisk_TimeUntilFull(t *testing.T) {
	const unknown = -1
	f := func(name string, d Disk, forecast *Forecast, want time.Duration) {
		t.Helper()
		got, isKnown := d.TimeUntilFull(forecast)
		if !isKnown {
			got = unknown
		}
		if got != want && (want <= 0 || (got-want).Abs() > time.Second) {
			t.Errorf("%s: TimeUntilFull(%+v) = %v, want %v", name, d, got, want)
		}
	}

	growing := hourlyTable(new(Forecast), 2, 0)
	f("free space", Disk{FreeBytes: 72_000}, growing, 3*day)
	f("a reserve", Disk{FreeBytes: 72_000, MinFreeBytes: 24_000, NeededBytes: 24_000}, growing, 2*day)
	f("reusable pages", Disk{FreeBytes: 24_000, ReusableBytes: 48_000}, growing, 3*day)
	f("working pages", Disk{FreeBytes: 24_000, ReusableBytes: 48_000, FileBytes: 16 * 24_000}, growing, 2*day)
	f("only working pages", Disk{FreeBytes: 24_000, ReusableBytes: 1, FileBytes: 16 * 24_000}, growing, day)
	f("half of a small reserve is for flushes", Disk{FreeBytes: 48_000, ReusableBytes: 72_000, MinFreeBytes: 48_000}, growing, 2*day)
	f("pages replace free space", Disk{FreeBytes: 24_000, ReusableBytes: 72_000, MinFreeBytes: 48_000}, growing, day)
	f("below half, at a quarter of their size", Disk{FreeBytes: 18_000, ReusableBytes: 96_000, MinFreeBytes: 48_000}, growing, day)
	f("the default reserve", Disk{FreeBytes: 1 << 30, ReusableBytes: 128<<20 + 24_000, MinFreeBytes: 1 << 30}, growing, day)
	f("full despite them", Disk{FreeBytes: 9, ReusableBytes: 72_000, MinFreeBytes: 20, NeededBytes: 10}, growing, 0)
	f("during a compaction", Disk{FreeBytes: 24_000, CopyBytes: 48_000}, growing, 3*day)
	f("within the horizon", Disk{FreeBytes: 364 * 24_000}, growing, 364*day)
	f("beyond the horizon", Disk{FreeBytes: 366 * 24_000}, growing, Never)

	young := hourlyTable(new(Forecast), 2, 7)
	f("full before the retention is reached", Disk{FreeBytes: 4 * 24_000}, young, 4*day)
	f("the retention is reached first", Disk{FreeBytes: 6 * 24_000}, young, Never)
	f("a steady state", Disk{FreeBytes: 1}, hourlyTable(new(Forecast), 7, 7), Never)

	f("full", Disk{FreeBytes: 10, MinFreeBytes: 10, NeededBytes: 10}, nil, 0)
	f("no forecast", Disk{FreeBytes: 11, MinFreeBytes: 10, NeededBytes: 10}, nil, unknown)
	f("no free space is reported", Disk{FreeBytes: -1}, growing, unknown)
}
