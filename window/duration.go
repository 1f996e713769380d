package window

import (
	"strconv"
	"strings"
	"time"
)

// maxDurationTextBytes limits the length of a duration, far above that of any meaningful one.
const maxDurationTextBytes = 64

// ParseDuration parses a Go duration, optionally preceded by years of 365 days, weeks and days: "90s",
// "1h30m", "2d", "1w", "1y", "1d12h". It rejects negative durations.
// Errors are *InputErrors with the field "duration".
func ParseDuration(s string) (time.Duration, error) {
	switch {
	case s == "":
		return 0, inputErrorf("duration", ReasonEmpty, "a duration is needed")
	case len(s) > maxDurationTextBytes:
		return 0, limitExceededError("duration", ReasonTooLong, len(s), maxDurationTextBytes, "bytes")
	case s[0] == '-':
		return 0, inputErrorf("duration", ReasonRange, "%q is negative", s)
	}

	var total time.Duration
	rest := s
	for _, unit := range [...]struct {
		name byte
		size Width
	}{{'y', 365 * Day}, {'w', weekWidth}, {'d', Day}} {
		d, after, ok := cutLeadingUnit(rest, unit.name, unit.size.Duration())
		sum, fits := addDuration(total, d)
		if !ok || !fits {
			return 0, durationTooLongError(s)
		}
		total, rest = sum, after
	}
	if rest == "" {
		return total, nil
	}
	d, err := time.ParseDuration(rest)
	if err != nil || rest[0] == '+' || rest[0] == '-' {
		return 0, inputErrorf("duration", ReasonBadTime, "%q is not a duration; use 90s, 15m, 1h30m, 2d or 1w", s)
	}
	total, ok := addDuration(total, d)
	if !ok {
		return 0, durationTooLongError(s)
	}
	return total, nil
}

// cutLeadingUnit parses a whole number followed by unit at the start of s. If there is none, it
// returns 0 and s. ok is false on overflow.
func cutLeadingUnit(s string, unit byte, size time.Duration) (d time.Duration, rest string, ok bool) {
	digits := 0
	for digits < len(s) && '0' <= s[digits] && s[digits] <= '9' {
		digits++
	}
	if digits == 0 || digits == len(s) || s[digits] != unit {
		return 0, s, true
	}
	n, err := strconv.ParseInt(s[:digits], 10, 64)
	if err != nil || n > int64(maxDuration/size) {
		return 0, s, false
	}
	return time.Duration(n) * size, s[digits+1:], true
}

const maxDuration = time.Duration(1<<63 - 1)

// addDuration adds two non-negative durations, and returns false on overflow.
func addDuration(a, b time.Duration) (time.Duration, bool) { return a + b, b <= maxDuration-a }

func durationTooLongError(s string) *InputError {
	return inputErrorf("duration", ReasonRange, "%q is longer than 292 years", s)
}

// FormatDuration formats a duration for ParseDuration: "0s", "1m30s", "1h30m", "2d", "730d". A
// negative duration starts with a minus sign, and cannot be parsed back.
func FormatDuration(d time.Duration) string {
	if d == 0 {
		return "0s"
	}
	if d < 0 {
		if d == -d { // negating the minimum duration overflows
			return d.String()
		}
		return "-" + FormatDuration(-d)
	}
	var b strings.Builder
	for _, u := range [...]struct {
		size time.Duration
		name byte
	}{{24 * time.Hour, 'd'}, {time.Hour, 'h'}, {time.Minute, 'm'}} {
		if n := d / u.size; n > 0 {
			b.WriteString(strconv.FormatInt(int64(n), 10))
			b.WriteByte(u.name)
			d -= n * u.size
		}
	}
	if d > 0 {
		b.WriteString(d.String())
	}
	return b.String()
}
