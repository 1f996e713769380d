package timetext

import (
	"errors"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window"
)

var noon = time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)

// errorReason returns the Reason of an InputError, or "" for any other error.
func errorReason(err error) string {
	if in, ok := errors.AsType[*window.InputError](err); ok {
		return in.Reason
	}
	return ""
}

func mustLoadLocation(t testing.TB, name string) *time.Location {
	t.Helper()
	zone, err := time.LoadLocation(name)
	if err != nil {
		t.Fatal(err)
	}
	return zone
}

func TestParse(t *testing.T) {
	u := noon.Unix()
	f := func(s string, want int64) {
		t.Helper()
		if got, err := Parse(s, noon); err != nil || got != want {
			t.Errorf("Parse(%q) = %d, %v, want %d", s, got, err, want)
		}
	}
	f("2026-11-23T12:00:00Z", u)
	f("2026-11-23T12:00:00.999Z", u)
	f("2026-11-23T12:00Z", u)
	f("2026-11-23T14:00+02:00", u)
	f("2026-11-23", u-12*3600)
	f("now", u)
	f("90m", u-5400)
	f("-90m", u-5400)
	f("now-90m", u-5400)
	f("2d", u-2*86400)
	f("1w", u-7*86400)
	f("0", 0)
	f("-1", -1)
	f("1795435200", 1795435200)
	f("0001-01-01T00:00:00Z", window.MinTime)
	f("9999-12-31T23:59:59Z", window.MaxTime-1)
	f("1969-12-31T23:59:59.5Z", -1)
	for _, text := range []string{
		"2026-11-23 12:00:00Z", "2026-11-23t12:00:00z", "2026-11-23 12:00", "2026-11-23T12:00:00", "2026-11-23 12:00:00,25",
		"2026-11-23T14:00:00+0200", "2026-11-23T14:00+02", "2026-11-23 12:00:00 +0000", "2026-11-23 12:00 UTC", "2026-11-23 17:30:00.5 +0530",
		"1795435200.75", "1795435200000", "1795435200999.5", "1795435200000000", "1795435200000000000",
	} {
		f(text, u)
	}
	f("today", u-12*3600)
	f("Yesterday", u-36*3600)
	f("-0.5", -1)
	f("99999999999", 99999999999)
	f("100000000000", 100000000)
	f("-100000000000", -100000000)
}

func TestRead_Forms(t *testing.T) {
	newYork := mustLoadLocation(t, "America/New_York")
	f := func(s string, form Form, want string) {
		t.Helper()
		got, as, err := Read(s, noon, newYork)
		if text := got.UTC().Format(time.RFC3339Nano); err != nil || as != form || text != want {
			t.Errorf("Read(%q) = %v, form %v, %v, want %v, form %v", s, text, as, err, want, form)
		}
	}
	f("2026-11-23T12:00:00.25+01:00", Zoned, "2026-11-23T11:00:00.25Z")
	f("2026-11-23 12:00", Local, "2026-11-23T17:00:00Z")
	f("2026-07-23 12:00", Local, "2026-07-23T16:00:00Z")
	f("2026-11-23", Date, "2026-11-23T05:00:00Z")
	f("19:00", Clock, "2026-11-24T00:00:00Z")
	f("9:00:30", Clock, "2026-11-23T14:00:30Z")
	f("today", Day, "2026-11-23T05:00:00Z")
	f("yesterday", Day, "2026-11-22T05:00:00Z")
	f("1795435200125", Unix, "2026-11-23T12:00:00.125Z")
	f("-0.5", Unix, "1969-12-31T23:59:59.5Z")
	f("now", Age, "2026-11-23T12:00:00Z")
	f("90m", Age, "2026-11-23T10:30:00Z")
}

func TestRead_DaylightSavingChanges(t *testing.T) {
	f := func(zone, s, want string) {
		t.Helper()
		got, _, err := Read(s, noon, mustLoadLocation(t, zone))
		text := got.UTC().Format("2006-01-02T15:04Z")
		if err != nil {
			text = err.Error()
		}
		if !strings.Contains(text, want) {
			t.Errorf("Read(%q) in %s = %s, want %s", s, zone, text, want)
		}
	}
	f("Pacific/Auckland", "00:30", "2026-11-23T11:30Z") // already the next day there
	f("America/New_York", "2026-03-08 01:59", "2026-03-08T06:59Z")
	f("America/New_York", "2026-03-08 02:30", "does not exist")
	f("America/New_York", "2026-03-08 03:00", "2026-03-08T07:00Z")
	f("America/New_York", "2026-11-01 01:30", "write 2026-11-01T01:30:00-04:00 or 2026-11-01T01:30:00-05:00")
	f("America/New_York", "2026-11-01 02:00", "2026-11-01T07:00Z")
	f("America/Santiago", "2026-09-06", "2026-09-06T04:00Z") // this day begins at 01:00
	f("America/Havana", "2026-11-01", "2026-11-01T04:00Z")   // this day has midnight twice
	f("Pacific/Apia", "2011-12-30", "2011-12-30T10:00Z")     // the zone skipped this day
}

func TestParse_RejectsInvalidText(t *testing.T) {
	f := func(s, want string) {
		t.Helper()
		if got, err := Parse(s, noon); errorReason(err) != want {
			t.Errorf("Parse(%q) = %d, %v, want reason %s", s, got, err, want)
		}
	}
	f("", window.ReasonEmpty)
	f(strings.Repeat("1", 65), window.ReasonTooLong)
	f("9999999999999999999", window.ReasonRange)
	f("99999999999999999999", window.ReasonRange)
	f("-62135596801", window.ReasonRange)
	f("0000-12-31T23:59:59Z", window.ReasonRange)
	for _, s := range []string{"tomorrow", "25:00", "12:", "09:00-17:00", "2026-11-23T", "2026-11-23 ", "2026-11-23Z", "2026-11-23+01:00", "2026-11-23x12:00",
		"2026-11-23T12:00+1", "2026-11-23T12:00+24:00", "2026-11-23T12:00+0160", "2026-11-23T25:00", "2026-11-23T12:00 CET", "1.", ".5", "1.5.5", "1,5", "2026-13-01", "2026-02-30", "--90m", "now-", "now+1h", "then-1h", "+5", "1_000", "0x10", "1e9", " 5", "5 ", "NaN"} {
		f(s, window.ReasonBadTime)
	}
}

func TestParse_ReadsFormatTime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		unix := rapid.Int64Range(window.MinTime, window.MaxTime-1).Draw(t, "unix")
		if got, err := Parse(window.FormatTime(unix), noon); err != nil || got != unix {
			t.Fatalf("Parse(%q) = %d, %v, want %d", window.FormatTime(unix), got, err, unix)
		}
	})
}

func TestRead_AcceptsAllLayouts(t *testing.T) {
	zones := []*time.Location{time.UTC, mustLoadLocation(t, "America/New_York"), mustLoadLocation(t, "Asia/Kolkata"), mustLoadLocation(t, "Australia/Lord_Howe")}
	layouts := []string{
		time.RFC3339, time.RFC3339Nano, "2006-01-02 15:04:05Z07:00", "2006-01-02t15:04:05.000z0700", "2006-01-02 15:04:05 -0700",
		"2006-01-02T15:04:05.999999-0700",
	}
	rapid.Check(t, func(t *rapid.T) {
		zone := rapid.SampledFrom(zones).Draw(t, "zone")
		// From 1950 on, the UTC offsets of these zones are whole minutes.
		want := time.Unix(rapid.Int64Range(-631152000, window.MaxTime-86400).Draw(t, "unix"), 0).In(zone)
		layout := rapid.SampledFrom(layouts).Draw(t, "layout")
		text := strings.ReplaceAll(want.Format(layout), "z0700", want.Format("Z0700"))
		if got, form, err := Read(text, noon, time.UTC); err != nil || form != Zoned || !got.Equal(want) {
			t.Fatalf("Read(%q) = %v, %v, %v, want %v", text, got, form, err, want)
		}
		text = want.Format("2006-01-02 15:04:05")
		if got, form, err := Read(text, noon, zone); err == nil && (form != Local || !got.Equal(want)) {
			t.Fatalf("Read(%q) in %v = %v, %v, want %v", text, zone, got, form, want)
		} else if err != nil && !strings.Contains(err.Error(), "twice") {
			t.Fatalf("Read(%q) in %v: %v", text, zone, err)
		}
	})
}

func FuzzParse(f *testing.F) {
	for _, s := range []string{"now", "2026-11-23T10:00Z", "2026-11-23", "0", "-1", "90m", "2d", "1w2d", "9999999999999", "106751d", "2026-11-23 10:00:00.5 +0130", "2026-11-23t10:00z", "-1.5", "yesterday", "0:00", "now-1y"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		got, err := Parse(s, noon)
		if err != nil {
			if errorReason(err) == "" {
				t.Fatalf("Parse(%q): %v", s, err)
			}
			return
		}
		if got < window.MinTime || got >= window.MaxTime {
			t.Fatalf("Parse(%q) = %d", s, got)
		}
		elsewhere, form, err := Read(s, noon, time.FixedZone("", 3600))
		want := got
		if form == Local || form == Date || form == Day || form == Clock {
			want -= 3600
		}
		if err != nil && want >= window.MinTime || err == nil && elsewhere.Unix() != want {
			t.Fatalf("Read(%q) an hour to the east = %v, %v, %v, want %d", s, elsewhere, form, err, want)
		}
		if again, err := Parse(window.FormatTime(got), noon); err != nil || again != got {
			t.Fatalf("Parse(%q) = %d, %v, want %d", window.FormatTime(got), again, err, got)
		}
	})
}
