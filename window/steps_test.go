package window

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// testZones includes time zones whose clocks change at midnight, by half an hour, by a whole day,
// and never.
var testZones = []string{
	"UTC", "America/New_York", "Europe/London", "America/Santiago", "America/Havana", "America/St_Johns", "Asia/Kolkata", "Australia/Lord_Howe",
	"Pacific/Apia", "Pacific/Kiritimati", "Africa/Casablanca", "Africa/Monrovia",
}

func TestSteps_FollowLocalDays(t *testing.T) {
	f := func(zone, from string, days int, want ...string) {
		t.Helper()
		at := localTime(t, from, mustLoadLocation(t, zone))
		steps := Query{Step: 24 * time.Hour, Zone: ZoneOf(mustLoadLocation(t, zone))}.Steps(nil)
		var got []string
		for next := at.Unix(); len(got) < days; next = steps.At(next).To {
			got = append(got, time.Unix(steps.At(next).From, 0).UTC().Format("01-02T15:04"))
		}
		if !slices.Equal(got, want) {
			t.Errorf("days of %s from %s on begin at %v, want %v", zone, from, got, want)
		}
	}
	f("UTC", "2026-03-07", 2, "03-07T00:00", "03-08T00:00")
	f("America/New_York", "2026-03-07", 3, "03-07T05:00", "03-08T05:00", "03-09T04:00")
	f("America/New_York", "2026-10-31 22:00", 3, "10-31T04:00", "11-01T04:00", "11-02T05:00")
	f("America/Santiago", "2026-09-05", 3, "09-05T04:00", "09-06T04:00", "09-07T03:00")
	f("Asia/Kolkata", "2026-09-05", 2, "09-04T18:30", "09-05T18:30")
	f("Pacific/Apia", "2011-12-29", 3, "12-29T10:00", "12-30T10:00", "12-31T10:00")
}

// Daily steps tile time, and begin at midnight according to package time.
func TestSteps_AgreeWithTheCalendar(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l, err := time.LoadLocation(rapid.SampledFrom(testZones).Draw(t, "zone"))
		if err != nil {
			t.Fatal(err)
		}
		days := rapid.IntRange(1, 40).Draw(t, "days")
		q := Query{Step: time.Duration(days) * 24 * time.Hour, Zone: ZoneOf(l)}
		if err := q.Zone.check(); err != nil {
			t.Fatal(err)
		}
		steps := q.Steps(nil)
		at := rapid.Int64Range(-5e9, zoneOffsetsEnd).Draw(t, "unix")
		step := steps.At(at)
		if !step.Contains(at) || steps.At(step.To).From != step.To || steps.At(step.From-1).To != step.From || steps.Number(step.To) != steps.Number(at)+1 {
			t.Fatalf("step of %d is %v, between %v and %v", at, step, steps.At(step.From-1), steps.At(step.To))
		}
		shown := time.Unix(step.From, 0).In(l)
		if _, before := shown.Add(-time.Second).Zone(); shown.Hour()+shown.Minute()+shown.Second() != 0 && before == int(q.Zone.offsetSeconds(step.From)) {
			t.Fatalf("step begins at %v", shown)
		}
		_, offset := shown.Zone()
		if q.Zone.offsetSeconds(step.From) != int64(offset) {
			t.Fatalf("%v has a UTC offset of %d s, want %d", shown, q.Zone.offsetSeconds(step.From), offset)
		}
	})
}

func TestSteps_FallBackToUTCForWideBuckets(t *testing.T) {
	newYork := ZoneOf(mustLoadLocation(t, "America/New_York"))
	first := noon.Unix() - 12*3600 // midnight UTC at the start of 23 November
	inside := func(at int64) bool { return at < first && Day.Floor(at) != at }
	steps := Query{Step: 24 * time.Hour, Zone: newYork}.Steps(inside)
	f := func(at, from, to int64) {
		t.Helper()
		if got := steps.At(first + at*3600); got != (Span{From: first + from*3600, To: first + to*3600}) {
			t.Errorf("step at %d h is %d h to %d h, want %d h to %d h", at, (got.From-first)/3600, (got.To-first)/3600, from, to)
		}
	}
	f(-30, -48, -24)
	f(-1, -24, 5)
	f(4, -24, 5)
	f(5, 5, 29)
	if got := steps.UTCUntil(Span{From: first - 48*3600, To: first + 48*3600}); got != first+5*3600 {
		t.Errorf("UTCUntil = %s, want the end of the last step that begins at midnight UTC", FormatTime(got))
	}
	if got := steps.UTCUntil(Span{From: first + 5*3600, To: first + 48*3600}); got != 0 {
		t.Errorf("UTCUntil = %s, want 0", FormatTime(got))
	}
}

func TestWindows_SpanLocalDays(t *testing.T) {
	l := mustLoadLocation(t, "America/New_York")
	unix := func(text string) int64 { return localTime(t, text, l).Unix() }
	q := Query{Step: 24 * time.Hour, Range: 7 * 24 * time.Hour, Zone: ZoneOf(l)}
	var got []Span
	q.Steps(nil).Windows(Span{From: unix("2026-03-08"), To: unix("2026-03-10 12:00")}, q.Range, func(s Span) bool { got = append(got, s); return true })
	want := []Span{
		{From: unix("2026-03-02"), To: unix("2026-03-09")}, {From: unix("2026-03-03"), To: unix("2026-03-10")},
		{From: unix("2026-03-03 12:00"), To: unix("2026-03-10 12:00")},
	}
	if !slices.Equal(got, want) {
		t.Errorf("windows are %v, want %v", got, want)
	}
}

// A zone's offsets are untrusted input. Steps must tile time for any offsets that pass validation.
func TestSteps_TileTimeForAnyOffsets(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		q, from := Query{Step: 24 * time.Hour}, int64(0)
		for range rapid.IntRange(1, 20).Draw(t, "offsets") {
			q.Zone.Offsets = append(q.Zone.Offsets, Offset{from, int32(rapid.IntRange(-86399, 86399).Draw(t, "ahead"))})
			from += rapid.Int64Range(1, 200_000).Draw(t, "seconds")
		}
		if err := q.Zone.check(); err != nil {
			t.Fatal(err)
		}
		odd := rapid.Int64Range(2, 5).Draw(t, "odd")
		steps := q.Steps(func(t int64) bool { return t%odd != 0 && t%int64(Day) != 0 })
		at := rapid.Int64Range(-200_000, from+200_000).Draw(t, "unix")
		step := steps.At(at)
		if !step.Contains(at) || steps.At(step.To).From != step.To || steps.At(step.From-1).To != step.From {
			t.Fatalf("step of %d is %v, between %v and %v", at, step, steps.At(step.From-1), steps.At(step.To))
		}
	})
}

func mustLoadLocation(t testing.TB, name string) *time.Location {
	t.Helper()
	zone, err := time.LoadLocation(name)
	if err != nil {
		t.Fatal(err)
	}
	return zone
}

// localTime parses a date, optionally with hours and minutes.
func localTime(t *testing.T, text string, zone *time.Location) time.Time {
	t.Helper()
	const layout = "2006-01-02 15:04"
	at, err := time.ParseInLocation(layout[:len(text)], text, zone)
	if err != nil {
		t.Fatal(err)
	}
	return at
}
