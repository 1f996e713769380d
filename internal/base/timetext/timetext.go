// Package timetext parses the times that people write in flags, requests and forms.
package timetext

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// maxTextBytes limits the length of a time. The longest meaningful text has 35 bytes.
const maxTextBytes = 64

// Form is the syntax in which a time was written. It determines whether the time depends on a
// time zone or on the current time.
type Form uint8

const (
	// Zoned is a date with a time of day and a zone: "2026-11-23T10:00+01:00".
	Zoned Form = iota
	// Local is a date with a time of day and no zone: "2026-11-23 10:00".
	Local
	// Date is a date alone, meaning the start of that day: "2026-11-23".
	Date
	// Day is "today" or "yesterday", meaning the start of that day.
	Day
	// Unix is a Unix time, whose magnitude determines its unit.
	Unix
	// Age is "now", or a duration before now: "90m", "-90m" or "now-90m".
	Age
	// Clock is a time of day alone, meaning that time today: "19:00".
	Clock
)

// Parse parses a time in any syntax that Read accepts, with UTC as the default zone. It
// returns Unix seconds; a fraction of a second is dropped.
func Parse(s string, now time.Time) (int64, error) {
	t, _, err := Read(s, now, time.UTC)
	if err != nil {
		return 0, err
	}
	return t.Unix(), nil
}

// Read parses a time, and also returns its syntax. It accepts:
//
//   - RFC 3339, also with a space for the T, in lower case, without seconds, with a
//     fraction, with a zone like +0000, +00 or UTC, or without a zone;
//   - a date alone, "today" or "yesterday", meaning the start of that day;
//   - a time of day without a zone, meaning that time today: "19:00", "19:00:30";
//   - a Unix time: seconds below 10^11, and above that milliseconds, microseconds or
//     nanoseconds, whichever gives a year from 1973 to 5138;
//   - "now", or a duration before now: "90m", "2d", "-1h", "now-1h".
//
// A time without a zone is in the given zone; nil is UTC. A local time that is ambiguous or skipped
// because of daylight saving is rejected. Errors are *window.InputErrors with the field "time".
func Read(s string, now time.Time, zone *time.Location) (time.Time, Form, error) {
	if zone == nil {
		zone = time.UTC
	}
	t, form, err := parseAnyTime(s, now, zone)
	if err == nil {
		err = checkYearRange(t.Unix())
	}
	if err != nil {
		return time.Time{}, form, err
	}
	return t, form, nil
}

func parseAnyTime(s string, now time.Time, zone *time.Location) (time.Time, Form, error) {
	switch {
	case s == "":
		return now, 0, inputErrorf(window.ReasonEmpty, "a time is needed")
	case len(s) > maxTextBytes:
		return now, 0, &window.InputError{
			Field: "time", Reason: window.ReasonTooLong, Limit: strconv.Itoa(maxTextBytes),
			Message: fmt.Sprintf("%d bytes, at most %d are allowed", len(s), maxTextBytes),
		}
	case len(s) > 4 && s[4] == '-' && s[0] != '-':
		return parseDate(s, zone)
	}
	if t, ok, err := parseUnix(s); ok {
		return t, Unix, err
	}
	switch word := strings.ToLower(s); word {
	case "now":
		return now, Age, nil
	case "today", "yesterday":
		year, month, day := now.In(zone).Date()
		if word == "yesterday" {
			day--
		}
		return startOfDay(time.Date(year, month, day, 0, 0, 0, 0, time.UTC), zone), Day, nil
	}

	// A zone is not accepted here, because 09:00-17:00 would pass for one.
	if strings.Contains(s, ":") && allDigits(strings.ReplaceAll(s, ":", "")) {
		t, _, err := parseDate(now.In(zone).Format(time.DateOnly)+" "+s, zone)
		return t, Clock, err
	}

	length := s
	if before, after, ok := strings.Cut(s, "-"); ok && (before == "" || strings.EqualFold(before, "now")) {
		length = after
	}
	if age, err := window.ParseDuration(length); err == nil {
		return now.Add(-age), Age, nil
	}
	return now, 0, invalidTimeError(s)
}

func invalidTimeError(s string) error {
	return inputErrorf(window.ReasonBadTime, "%q is not a time; use 2026-11-23T10:00Z, unix seconds, yesterday, or an age like 90m", s)
}

// parseUnix parses a Unix time with an optional fraction. It returns false if s is not a number.
func parseUnix(s string) (time.Time, bool, error) {
	digits, negative := strings.CutPrefix(s, "-")
	whole, fraction, point := strings.Cut(digits, ".")
	if !allDigits(whole) || point && !allDigits(fraction) {
		return time.Time{}, false, nil
	}
	n, err := strconv.ParseInt(whole, 10, 64)
	if err != nil {
		return time.Time{}, true, inputErrorf(window.ReasonRange, "%s is outside the years 1 to 9999", s)
	}
	perSecond := int64(1)
	for most := int64(1e11); n >= most && perSecond < 1e9; most *= 1000 {
		perSecond *= 1000
	}
	// The fraction is in the detected unit, such as milliseconds. Keep nine digits of it.
	nanos, _ := strconv.ParseInt((fraction + "000000000")[:9], 10, 64)
	seconds, nanos := n/perSecond, n%perSecond*(1e9/perSecond)+nanos/perSecond
	if negative {
		seconds, nanos = -seconds, -nanos
	}
	return time.Unix(seconds, nanos).UTC(), true, nil
}

func allDigits(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }

// parseDate parses a date, optionally followed by a time of day and a zone.
func parseDate(s string, zone *time.Location) (time.Time, Form, error) {
	if len(s) <= len(time.DateOnly) {
		day, err := time.Parse(time.DateOnly, s)
		if err != nil {
			return day, 0, invalidTimeError(s)
		}
		return startOfDay(day, zone), Date, nil
	}
	date, clock := s[:len(time.DateOnly)], s[len(time.DateOnly):]
	clock, own, ok := cutTimeZone(clock)
	if !ok || len(clock) < 2 || !strings.ContainsRune("Tt ", rune(clock[0])) {
		return time.Time{}, 0, invalidTimeError(s)
	}
	layout := "2006-01-02T15:04:05" // time.Parse also accepts a fraction after the seconds
	if strings.Count(clock, ":") == 1 {
		layout = "2006-01-02T15:04"
	}
	wall, err := time.Parse(layout, date+"T"+clock[1:])
	if err != nil {
		return wall, 0, invalidTimeError(s)
	}
	if own != nil {
		_, offset := wall.In(own).Zone()
		return wall.Add(-time.Duration(offset) * time.Second).In(own), Zoned, nil
	}
	name := strings.Replace(zone.String(), "Local", "local time", 1)
	switch at := instantsAtWallTime(wall, zone); len(at) {
	case 1:
		return at[0], Local, nil
	case 2:
		return at[0], 0, inputErrorf(window.ReasonBadTime, "%q occurs twice in %s, where clocks are set back: write %s or %s",
			s, name, at[0].Format(time.RFC3339), at[1].Format(time.RFC3339))
	}
	return wall, 0, inputErrorf(window.ReasonBadTime, "%q does not exist in %s, where clocks skip it", s, name)
}

// cutTimeZone splits the zone off the end of a time of day. zone is nil if there is none.
func cutTimeZone(s string) (clock string, zone *time.Location, ok bool) {
	upper := strings.ToUpper(s)
	for _, name := range []string{"Z", "UTC", "GMT"} {
		if strings.HasSuffix(upper, name) {
			return strings.TrimSuffix(s[:len(s)-len(name)], " "), time.UTC, true
		}
	}
	at := strings.LastIndexAny(s, "+-")
	if at < 0 {
		return s, nil, true
	}
	digits := s[at+1:]
	if len(digits) == len("07:00") && digits[2] == ':' {
		digits = digits[:2] + digits[3:]
	}
	if len(digits) == len("07") {
		digits += "00"
	}
	n, err := strconv.Atoi(digits)
	if len(digits) != len("0700") || !allDigits(digits) || err != nil || n/100 > 23 || n%100 > 59 {
		return s, nil, false
	}
	offset := n/100*3600 + n%100*60
	if s[at] == '-' {
		offset = -offset
	}
	return strings.TrimSuffix(s[:at], " "), time.FixedZone("", offset), true
}

// instantsAtWallTime returns the instants at which the zone's clocks show the date and time of
// wall. Usually there is one. There are none in a daylight saving gap, and two when clocks are set
// back.
func instantsAtWallTime(wall time.Time, zone *time.Location) []time.Time {
	var found []time.Time
	for _, near := range [...]time.Duration{-24 * time.Hour, 24 * time.Hour} {
		_, offset := wall.Add(near).In(zone).Zone()
		t := wall.Add(-time.Duration(offset) * time.Second).In(zone)
		if _, then := t.Zone(); then == offset && (len(found) == 0 || !found[0].Equal(t)) {
			found = append(found, t)
		}
	}
	return found
}

// startOfDay returns the first instant of a date in the given zone. The argument midnight is 00:00
// UTC on that date.
func startOfDay(midnight time.Time, zone *time.Location) time.Time {
	if at := instantsAtWallTime(midnight, zone); len(at) > 0 {
		return at[0]
	}
	// The clocks skip midnight, so the day starts at that transition.
	_, before := midnight.Add(-24 * time.Hour).In(zone).Zone()
	begin, _ := midnight.Add(-time.Duration(before) * time.Second).In(zone).ZoneBounds()
	return begin
}

func checkYearRange(unix int64) error {
	if unix >= window.MinTime && unix < window.MaxTime {
		return nil
	}

	e := inputErrorf(window.ReasonRange, "%d is outside the years 1 to 9999", unix)
	e.Limit = "0001-01-01T00:00:00Z to 9999-12-31T23:59:59Z"
	if unix >= window.MaxTime {
		e.Message += "; times are seconds, is this milliseconds?"
	}
	return e
}

func inputErrorf(reason, format string, args ...any) *window.InputError {
	return &window.InputError{Field: "time", Reason: reason, Message: fmt.Sprintf(format, args...)}
}
