package window

import (
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestParseDuration(t *testing.T) {
	f := func(s string, want time.Duration) {
		t.Helper()
		if got, err := ParseDuration(s); err != nil || got != want {
			t.Errorf("ParseDuration(%q) = %v, %v, want %v", s, got, err, want)
		}
	}
	f("90s", 90*time.Second)
	f("1h30m", 90*time.Minute)
	f("1.5h", 90*time.Minute)
	f("2d", 48*time.Hour)
	f("1y1d", 366*24*time.Hour)
	f("1w", 168*time.Hour)
	f("1w2d3h", 219*time.Hour)
	f("250ms", 250*time.Millisecond)
	f("0s", 0)
	f("106751d", 106751*24*time.Hour)
}

func TestParseDuration_RejectsInvalidText(t *testing.T) {
	f := func(s, want string) {
		t.Helper()
		if got, err := ParseDuration(s); errorReason(err) != want {
			t.Errorf("ParseDuration(%q) = %v, %v, want reason %s", s, got, err, want)
		}
	}
	f("", ReasonEmpty)
	f(strings.Repeat("1h", 33), ReasonTooLong)
	f("-5m", ReasonRange)
	f("106752d", ReasonRange)
	f("15251w", ReasonRange)
	f("106751d24h", ReasonRange)
	f("99999999999999999999d", ReasonRange)
	for _, s := range []string{"5", "m", "d", "1.5d", "2d1w", "1d-1h", "1d+1h", "+1h", "1h 30m", "1d1y", "inf"} {
		f(s, ReasonBadTime)
	}
}

func TestFormatDuration(t *testing.T) {
	f := func(d time.Duration, want string) {
		t.Helper()
		if got := FormatDuration(d); got != want {
			t.Errorf("FormatDuration(%v) = %q, want %q", d, got, want)
		}
	}
	f(0, "0s")
	f(90*time.Second, "1m30s")
	f(730*24*time.Hour, "730d")
	f(36*time.Hour, "1d12h")
	f(10*time.Minute, "10m")
	f(1500*time.Millisecond, "1.5s")
	f(-time.Minute, "-1m")
	f(-1<<63, "-2562047h47m16.854775808s")
}

func TestFormatDuration_RoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := time.Duration(rapid.Int64Min(0).Draw(t, "ns"))
		if rapid.Bool().Draw(t, "whole seconds") {
			d = d.Truncate(time.Second)
		}
		text := FormatDuration(d)
		if got, err := ParseDuration(text); err != nil || got != d {
			t.Fatalf("ParseDuration(%q) = %v, %v, want %v", text, got, err, d)
		}
	})
}
