package window

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

func zoneNamed(t testing.TB, name string) (*time.Location, Zone) {
	t.Helper()
	l, err := time.LoadLocation(name)
	if err != nil {
		t.Fatal(err)
	}
	return l, ZoneOf(l)
}

func fieldAndReason(err error) string {
	if in, ok := errors.AsType[*InputError](err); ok {
		return in.Field + " " + in.Reason
	}
	return fmt.Sprint(err)
}

func TestCalendarPeriod_SpanAndPrevious(t *testing.T) {
	now := time.Date(2026, 12, 31, 23, 30, 0, 0, time.UTC) // already next year in Berlin
	f := func(period CalendarPeriod, zoneName, wantSpan string, wantPrevious CalendarPeriod) {
		t.Helper()
		_, zone := zoneNamed(t, zoneName)
		span, err := period.Span(now, zone)
		previous, previousErr := period.Previous(now, zone)
		if span.String() != wantSpan || previous != wantPrevious || err != nil || previousErr != nil {
			t.Errorf("%s in %s is %v, %v after %s, %v; want %s after %s", period, zoneName, span, err, previous, previousErr, wantSpan, wantPrevious)
		}
	}
	f("2024", "UTC", "[2024-01-01T00:00:00Z, 2025-01-01T00:00:00Z)", "2023")
	f("last-year", "Europe/Berlin", "[2025-12-31T23:00:00Z, 2026-12-31T23:00:00Z)", "2025")
	f("2024-02", "UTC", "[2024-02-01T00:00:00Z, 2024-03-01T00:00:00Z)", "2024-01")
	f("1969-12", "UTC", "[1969-12-01T00:00:00Z, 1970-01-01T00:00:00Z)", "1969-11")
	f("2025-03", "Europe/Berlin", "[2025-02-28T23:00:00Z, 2025-03-31T22:00:00Z)", "2025-02")
	f("2023-10", "America/Asuncion", "[2023-10-01T04:00:00Z, 2023-11-01T03:00:00Z)", "2023-09") // begins at 01:00
	f("2020-11", "America/Havana", "[2020-11-01T04:00:00Z, 2020-12-01T05:00:00Z)", "2020-10")   // begins with the first midnight
	f("2026-W01", "Asia/Kathmandu", "[2025-12-28T18:15:00Z, 2026-01-04T18:15:00Z)", "2025-W52")
	f("2026-w53", "UTC", "[2026-12-28T00:00:00Z, 2027-01-04T00:00:00Z)", "2026-W52")
	f("2027-W01", "UTC", "[2027-01-04T00:00:00Z, 2027-01-11T00:00:00Z)", "2026-W53")
	f("this-month", "UTC", "[2026-12-01T00:00:00Z, 2027-01-01T00:00:00Z)", "2026-11")
	f("this-month", "Europe/Berlin", "[2026-12-31T23:00:00Z, 2027-01-31T23:00:00Z)", "2026-12")
	f("Last-Month", "Europe/Berlin", "[2026-11-30T23:00:00Z, 2026-12-31T23:00:00Z)", "2026-11")
	f("last-week", "UTC", "[2026-12-21T00:00:00Z, 2026-12-28T00:00:00Z)", "2026-W51")
	f("2026-Q1", "Europe/Berlin", "[2025-12-31T23:00:00Z, 2026-03-31T22:00:00Z)", "2025-Q4")
	f("last-quarter", "UTC", "[2026-07-01T00:00:00Z, 2026-10-01T00:00:00Z)", "2026-Q2")
	f("this-quarter", "Europe/Berlin", "[2026-12-31T23:00:00Z, 2027-03-31T22:00:00Z)", "2026-Q4")
	f("2026-03-29", "Europe/Berlin", "[2026-03-28T23:00:00Z, 2026-03-29T22:00:00Z)", "2026-03-28")
	f("1969-12-31", "UTC", "[1969-12-31T00:00:00Z, 1970-01-01T00:00:00Z)", "1969-12-30")
	f("yesterday", "Europe/Berlin", "[2026-12-30T23:00:00Z, 2026-12-31T23:00:00Z)", "2026-12-30")
}

func TestParseCalendarStep_AcceptsAllUnitsButTheDay(t *testing.T) {
	for _, want := range []CalendarStep{0, Weekly, Monthly, Quarterly, Yearly} {
		if got, err := ParseCalendarStep(want.String()); got != want || err != nil {
			t.Errorf("ParseCalendarStep(%q) = %v, %v, want %[1]v", want, got, err)
		}
	}
	if got, err := ParseCalendarStep("day"); err == nil {
		t.Errorf(`ParseCalendarStep("day") = %v, want an error`, got)
	}
}

func TestZone_FormatTime(t *testing.T) {
	f := func(offset int, unix int64, want string) {
		t.Helper()
		if got := ZoneOf(time.FixedZone("", offset)).FormatTime(unix); got != want {
			t.Errorf("FormatTime(%d) at the offset %d = %s, want %s", unix, offset, got, want)
		}
	}
	f(0, 0, "1970-01-01T00:00:00Z")
	f(-12600, 0, "1969-12-31T20:30:00-03:30")
	f(5, 0, "1970-01-01T00:00:00Z")
	f(-3600, MinTime, "0001-01-01T00:00:00Z")
	f(3600, MaxTime-1, "9999-12-31T23:59:59Z")
}

func TestZone_WidenHours(t *testing.T) {
	_, kolkata := zoneNamed(t, "Asia/Kolkata")
	f := func(w Width, hours, want string) {
		t.Helper()
		if got := kolkata.WidenHours([]string{hours}, w, 1.8e9); got[0] != want {
			t.Errorf("WidenHours(%q, %v) = %q, want %q", hours, w, got, want)
		}
	}
	f(Hour, "Mon-Fri 09:00-17:00", "Mon-Fri 08:30-17:30")
	f(Hour, "22:15-24:00", "21:30-00:30")
	f(Hour, "Sat,Sun", "Sat,Sun 00:30-23:30")
	f(Hour, "00:10-00:20", "00:10-00:20")
	f(Minute, "Sat,Sun", "Sat,Sun")
	f(Day, "09:00-17:00", "09:00-17:00")
	f(7, "09:00-17:00", "09:00-17:00")
	f(Hour, "9-5", "9-5")
}

func TestQueryCheck_RejectsInvalidCalendars(t *testing.T) {
	f := func(q Query, want string) {
		t.Helper()
		q.Metric = "m"
		if _, err := q.Check(time.Unix(1.8e9, 0), TenSeconds); fieldAndReason(err) != want {
			t.Errorf("Check(%.300s) = %v, want %s", fmt.Sprintf("%+v", q), err, want)
		}
	}
	for _, p := range []CalendarPeriod{"202", "+026", "2026-1", "2026-11-31", "2026-11-1", "2026-Q01", "26-11", "november", "this-", "next-month", "last-day", "2026-W1", "+026-11"} {
		f(Query{Period: p}, "period bad_time")
	}
	for _, p := range []CalendarPeriod{"2026-00", "2026-13", "2025-W53", "2026-W00", "2026-Q0", "2026-Q5", "9999-12-31", "0000-12", "0001-01", "9999-12"} {
		f(Query{Period: p}, "period range")
	}
	f(Query{Period: "2026-11", Span: Last(time.Hour)}, "period conflict")
	f(Query{Period: "2026-11", Span: Span{From: 10, To: 20}}, "period conflict")
	f(Query{Period: "2026-11", Offset: time.Hour}, "offset conflict")
	f(Query{Period: "2026-11", Align: Strict, Zone: ZoneOf(time.FixedZone("odd", 5))}, "period not_aligned")
	f(Query{CalendarStep: Weekly, Step: time.Hour}, "step conflict")
	f(Query{CalendarStep: Daily}, "step unknown")
	f(Query{CalendarStep: Yearly + 1}, "step unknown")

	for _, h := range []string{"", "Mo-Fr", "Mon-Fri 9-17", "Mon 09:00", "Mon 09:60-11:00", "24:00-01:00", "Mon 1:00-24:01", "Mon,", "9:00-10:00,11:00-12:00"} {
		f(Query{Hours: []string{h}}, "hours bad_time")
	}
	f(Query{Hours: []string{"Mon 09:00-09:00"}}, "hours range")
	f(Query{Hours: []string{strings.Repeat("Mon,", 40) + "Tue"}}, "hours too_long")
	f(Query{Hours: slices.Repeat([]string{"Mon"}, MaxHours+1)}, "hours too_many")

	for _, s := range []Span{{}, Last(time.Hour), {From: 20, To: 10}, {From: 10, To: 10}, {From: 10, To: MaxTime}} {
		f(Query{Except: []Span{s}}, "except range")
	}
	f(Query{Except: make([]Span, MaxSpans+1)}, "except too_many")
}

func TestParseWeek_AcceptsUsualSpellings(t *testing.T) {
	f := func(want string, hours ...string) {
		t.Helper()
		week, err := parseWeek(hours)
		var got []string
		for _, s := range week {
			got = append(got, fmt.Sprintf("%v-%v", float64(s.From)/3600, float64(s.To)/3600))
		}
		if strings.Join(got, " ") != want || err != nil {
			t.Errorf("parseWeek(%q) = %v, %v; want the hours %s", hours, got, err, want)
		}
	}
	f("9-17 33-41", "Mon-Tue 09:00-17:00")
	f("9-17 33-41", " monday , TUE  9:00 - 17:00 ")
	f("9-12 13-17.5", "Mon 13:00-17:30", "Mon 09:00-12:00", "Mon 10:00-11:00")
	f("0-24 120-168", "Sat-Mon")
	f("0-6 166-168", "Sun 22:00-06:00")
	f("22-24", "Mon 22:00-00:00")
	f("0-168", "00:00-24:00")
}

// The windows lie around clock changes, which include whole days in Apia and odd minutes in old years.
func TestQuerySpans_AgreeWithTheClocks(t *testing.T) {
	random := rand.New(rand.NewPCG(77, 1))
	for _, name := range []string{"Europe/Berlin", "America/Sao_Paulo", "America/Havana", "America/St_Johns", "Australia/Lord_Howe", "Pacific/Apia"} {
		location, zone := zoneNamed(t, name)
		changes := slices.DeleteFunc(slices.Clone(zone.Offsets), func(o Offset) bool { return o.From < 0 })
		for range 40 {
			change := changes[random.IntN(len(changes))].From
			within := Span{From: change - 60*random.Int64N(2000), To: change + 60 + 60*random.Int64N(2000)}
			start, end := 30*random.IntN(8), 30*random.IntN(48)+15
			q := Query{Zone: zone, Hours: []string{fmt.Sprintf("%d:%02d-%d:%02d", start/60, start%60, end/60, end%60)}}
			spans, err := q.Spans(within)
			if err != nil {
				t.Fatal(err)
			}

			for at := within.From - 60; at <= within.To; at += 60 {
				hour, minute, _ := time.Unix(at, 0).In(location).Clock()
				want := within.Contains(at) && (hour*60+minute-start+1440)%1440 < (end-start+1440)%1440
				if got := slices.ContainsFunc(spans, func(s Span) bool { return s.Contains(at) }); got != want {
					t.Fatalf("%q in %s gives %v; has %s: %v, want %v", q.Hours, name, spans, FormatTime(at), got, want)
				}
			}
		}
	}
}

func TestQuerySpans_AreLimited(t *testing.T) {
	_, zone := zoneNamed(t, "Europe/Berlin")
	q := Query{Zone: zone, Hours: []string{"Mon-Fri 09:00-12:00", "Mon-Fri 13:00-17:00"}}
	if spans, err := q.Spans(Span{From: 0, To: 5200 * int64(weekWidth)}); len(spans) != 52_000 || err != nil {
		t.Errorf("a century has %d spans, %v; want 52000", len(spans), err)
	}
	if _, err := q.Spans(Span{From: MinTime, To: MaxTime}); fieldAndReason(err) != "hours too_many" {
		t.Errorf("all time gives %v, want too many spans", err)
	}
}

func FuzzCalendarPeriod(f *testing.F) {
	for _, s := range []string{"2026-11", "2026-W53", "last-week", "0001-01", "0002-q1", "last-quarter", "2024-02-29", "yesterday", "2024"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		q, err := Query{Metric: "m", Period: CalendarPeriod(s)}.Check(time.Unix(1.8e9, 0), 1)
		if err != nil || s == "" {
			return
		}

		again, err := q.Check(time.Unix(0, 0), 1)
		if err != nil || again.Span != q.Span {
			t.Fatalf("%q is %v, and checked again %v, %v", s, q.Span, again.Span, err)
		}

		unit := CalendarPeriod(s).Unit()
		from, to := periodAround(t, unit, time.Unix(q.Span.From, 0).UTC())
		if q.Span.From != from.Unix() || q.Span.To != to.Unix() {
			t.Fatalf("%q is %v, want the %v from %v to %v", s, q.Span, unit, from, to)
		}
	})
}

// periodAround returns the period of a unit that contains a time in UTC, by the calendar of package time.
func periodAround(t *testing.T, unit CalendarStep, at time.Time) (from, to time.Time) {
	t.Helper()
	year, month, day := at.Date()

	switch unit {
	case Daily:
		from = time.Date(year, month, day, 0, 0, 0, 0, time.UTC)
		to = from.AddDate(0, 0, 1)
	case Weekly:
		sinceMonday := (int(at.Weekday()) + 6) % 7
		from = time.Date(year, month, day-sinceMonday, 0, 0, 0, 0, time.UTC)
		to = from.AddDate(0, 0, 7)
	case Monthly:
		from = time.Date(year, month, 1, 0, 0, 0, 0, time.UTC)
		to = from.AddDate(0, 1, 0)
	case Yearly:
		from = time.Date(year, time.January, 1, 0, 0, 0, 0, time.UTC)
		to = from.AddDate(1, 0, 0)
	case Quarterly:
		from = time.Date(year, month-(month-time.January)%3, 1, 0, 0, 0, 0, time.UTC)
		to = from.AddDate(0, 3, 0)
	default:
		t.Fatalf("the unit %q is unknown", unit)
	}
	return from, to
}

func FuzzParseHours(f *testing.F) {
	for _, s := range []string{"Mon-Fri 09:00-17:00", "Sat,Sun", "Sun 22:00-6:00"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		week, err := parseWeek([]string{s})
		if (err == nil) == (len(week) == 0) {
			t.Fatalf("parseWeek(%q) = %v, %v", s, week, err)
		}
		for i, span := range week {
			if span.Empty() || span.From < 0 || span.To > int64(weekWidth) || i > 0 && span.From <= week[i-1].To {
				t.Fatalf("parseWeek(%q) = %v, which is no set of times of a week", s, week)
			}
		}
	})
}

func TestStepsFit_CalendarStepsFitPartsOfADay(t *testing.T) {
	for _, unit := range []CalendarStep{Weekly, Monthly, Quarterly, Yearly} {
		steps := Query{CalendarStep: unit}.Steps(nil)
		for width, want := range map[Width]bool{Hour: true, Day: true, 2 * Day: false, 7 * Day: false} {
			if got := steps.Fit(width, Span{From: 0, To: int64(100 * Day)}); got != want {
				t.Errorf("steps of a %v fit buckets of %v: got %t, want %t", unit, width, got, want)
			}
		}
	}
}
