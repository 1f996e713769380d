package api

import (
	"fmt"
	"strings"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

var spanTestNow = time.Date(2026, 5, 10, 12, 0, 0, 0, time.UTC)

func TestReadSpan_AcceptsLengthsAndDays(t *testing.T) {
	f := func(text, zoneName, want string) {
		t.Helper()
		zone, err := LoadZone(zoneName)
		if err != nil {
			t.Fatal(err)
		}
		written, err := ReadSpan(text, spanTestNow, zone)
		got := formatExcept(written.Span)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) {
			t.Errorf("ReadSpan(%q) in %s = %s, want %s", text, zoneName, got, want)
		}
	}
	f("2026-04-08T14:00/PT2H", "utc", "2026-04-08T14:00:00Z/2026-04-08T16:00:00Z")
	f("2026-04-08 14:00 / pt1.5h", "+0530", "2026-04-08T08:30:00Z/2026-04-08T10:00:00Z")
	f("P1WT30M/2026-04-08T14:00", "-0330", "2026-04-01T17:00:00Z/2026-04-08T17:30:00Z")
	f("2026-01-31/P1M", "", "2026-01-31T00:00:00Z/2026-02-28T00:00:00Z")
	f("2024-02-29/P1Y1D", "", "2024-02-29T00:00:00Z/2025-03-01T00:00:00Z")
	f("3h/PT1H", "", "2026-05-10T09:00:00Z/2026-05-10T10:00:00Z")
	f("yesterday", "+01:00", "2026-05-08T23:00:00Z/2026-05-09T23:00:00Z")

	// Days follow the clocks, and hours do not.
	f("2026-03-29", "Europe/Berlin", "2026-03-28T23:00:00Z/2026-03-29T22:00:00Z")
	f("2026-03-29/PT24H", "Europe/Berlin", "/2026-03-29T23:00:00Z")
	f("1774738800/P1D", "Europe/Berlin", "2026-03-28T23:00:00Z/2026-03-29T22:00:00Z")
	f("2026-03-28T23:00Z/P1D", "Europe/Berlin", "/2026-03-29T23:00:00Z")
	f("2023-10-01", "America/Asuncion", "2023-10-01T04:00:00Z/2023-10-02T03:00:00Z")

	for _, length := range []string{"P", "PT", "P2H", "P1DT", "PT1D", "PT-1H", "PT1..5H", "P1.5D", "PT9999999999H"} {
		f("2026-04-08/"+length, "", "is not an ISO 8601 length")
	}
	for _, text := range []string{"", "/", "2026-04-08T14:00", "2026-04-08/", "2h", "PT2H"} {
		f(text, "", "is not a span")
	}
	f("PT1H/PT2H", "", "is not a time")
}

func TestParseExcept_RejectsANumberThatIsNoRecentUnixTime(t *testing.T) {
	for text, want := range map[string]string{
		"1800/now-10m":              "write an age with its unit",
		"PT10M / 1800":              "write an age with its unit",
		"20260408/P1D":              "for a date, write 2026-04-08",
		"202604081400/202604081600": "for a date and time, write 2026-04-08T14:00:00",
		"0/now-10m":                 "<nil>",
		"1774738800/P1D":            "<nil>",
	} {
		if _, err := parseExcept([]string{text}, spanTestNow, time.UTC); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("parseExcept(%q) = %v, want %s", text, err, want)
		}
	}
}

func TestCalendarWarnings_NameTheProbableMeaning(t *testing.T) {
	f := func(r *dmtv1.QueryRequest, want string) {
		t.Helper()
		r.Metric, r.Tz = "m", "Europe/Berlin"
		got := fmt.Sprint(CalendarWarnings(r))
		if _, err := QueryFromProto(r, spanTestNow); err != nil {
			got = "rejected: " + err.Error()
		}
		if got != want {
			t.Errorf("%v gives\n%s, want\n%s", r, got, want)
		}
	}
	f(&dmtv1.QueryRequest{Except: []string{"2026-04-01", "2026-04-08T14:00/2h"}, Last: "60d"},
		`rejected: except: "2026-04-08T14:00/2h" ends 2h ago; for that, write now-2h as its end, `+
			"and for a length of 2h, write 2026-04-08T14:00:00+02:00/2026-04-08T16:00:00+02:00")
	f(&dmtv1.QueryRequest{Except: []string{"2026-04-08/2026-04-08"}},
		`rejected: except: "2026-04-08/2026-04-08" ends when it begins; to leave out that day, write only 2026-04-08`)
	f(&dmtv1.QueryRequest{Except: []string{"3h/1h", "2026-04-08/now", "2026-04-08/now-2h", "2026-04-08/PT2H"}, Period: "2026-04"}, "[]")

	f(&dmtv1.QueryRequest{Hours: []string{" 09:00-17:00", "Sat,Sun"}},
		`[hours: "Sat,Sun" or "09:00-17:00" selects those whole days, and those times on all the other days; for both at once, write "Sat,Sun 09:00-17:00"]`)
	f(&dmtv1.QueryRequest{Hours: []string{"Mon-Fri 09:00-17:00", "Sat"}}, "[]")
	f(&dmtv1.QueryRequest{Hours: []string{"Mon-Fri 09:00-17:00", "22:00-23:00"}}, "[]")
}

func TestReadSpan_TimesOfDay(t *testing.T) {
	now := time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)
	if s, err := ReadSpan("09:00/10:00", now, time.UTC); err != nil || s.Span.Seconds() != 3600 || !s.IsRelative() {
		t.Errorf("ReadSpan = %+v, %v, want an hour that depends on the present", s, err)
	}
	if s, err := ReadSpan("2026-11-20T09:00/10:00", now, time.UTC); err == nil {
		t.Errorf("ReadSpan = %v, want an error for an end without a date", s.Span)
	}
}
