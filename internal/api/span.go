package api

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/window"
)

// WrittenSpan is a span that was given as one text.
type WrittenSpan struct {
	Span window.Span // absolute, but not validated

	text             string
	fromForm, toForm timetext.Form // an end that follows from a length has the form of the other
	// meant is empty unless a date is followed by an age without "now". It then takes that age for a length.
	meant window.Span
}

// ReadSpan parses FROM/TO, FROM/LENGTH, LENGTH/TO or a single day. A length has the syntax of ISO 8601, such as
// PT2H. Times that specify no zone are interpreted in zone. Errors are *window.InputErrors.
func ReadSpan(text string, now time.Time, zone *time.Location) (WrittenSpan, error) {
	first, second, hasSlash := strings.Cut(text, "/")
	first, second = strings.TrimSpace(first), strings.TrimSpace(second)
	if _, form, err := timetext.Read(first, now, zone); !hasSlash && err == nil && isDay(form) {
		second = "P1D"
	}
	if first == "" || second == "" {
		return WrittenSpan{}, &window.InputError{
			Field: "span", Reason: window.ReasonBadTime,
			Message: fmt.Sprintf("%.80q is not a span; use FROM/TO, such as 2026-11-23T22:00/2026-11-24T02:00, "+
				"a start and a length, such as 2026-11-23T22:00/PT4H, or a day, such as 2026-11-23", text),
		}
	}

	s := WrittenSpan{text: text}
	var from, to time.Time
	var errs [2]error
	switch {
	case isLength(first):
		to, s.toForm, errs[0] = timetext.Read(second, now, zone)
		from, errs[1] = addLength(to, s.toForm, first, -1, zone)
		s.fromForm = s.toForm
	case isLength(second):
		from, s.fromForm, errs[0] = timetext.Read(first, now, zone)
		to, errs[1] = addLength(from, s.fromForm, second, 1, zone)
		s.toForm = s.fromForm
	default:
		from, s.fromForm, errs[0] = timetext.Read(first, now, zone)
		to, s.toForm, errs[1] = timetext.Read(second, now, zone)
	}
	if err := cmp.Or(errs[:]...); err != nil {
		return WrittenSpan{}, err
	}

	// In ISO 8601, such an end has the date of the start, and not that of today.
	if s.toForm == timetext.Clock && s.fromForm != timetext.Clock {
		return WrittenSpan{}, &window.InputError{
			Field: "span", Reason: window.ReasonBadTime,
			Message: fmt.Sprintf("%.80q ends at a time without a date: add it, or give a length such as PT1H", text),
		}
	}

	s.Span = window.Between(time.Unix(from.Unix(), 0), time.Unix(to.Unix(), 0))
	if s.fromForm != timetext.Age && s.toForm == timetext.Age && !strings.HasPrefix(strings.ToLower(second), "now") {
		s.meant = window.Span{From: from.Unix(), To: from.Add(now.Sub(to)).Unix()}
	}
	return s, nil
}

// IsRelative reports whether the span depends on the present.
func (s WrittenSpan) IsRelative() bool {
	isRelative := func(form timetext.Form) bool {
		return form == timetext.Age || form == timetext.Day || form == timetext.Clock
	}
	return isRelative(s.fromForm) || isRelative(s.toForm)
}

// describeAge explains that the span ends with an age, and names the span that was probably meant.
func (s WrittenSpan) describeAge(zone window.Zone) string {
	age := window.FormatDuration(time.Duration(s.meant.Seconds()) * time.Second)
	return fmt.Sprintf("%.80q ends %s ago; for that, write now-%[2]s as its end, and for a length of %[2]s, write %[3]s/%[4]s",
		s.text, age, zone.FormatTime(s.meant.From), zone.FormatTime(s.meant.To))
}

func isDay(form timetext.Form) bool { return form == timetext.Date || form == timetext.Day }

// isLength reports whether a text can only be meant as an ISO 8601 length.
func isLength(text string) bool { return text[0] == 'P' || text[0] == 'p' }

// isoLength matches a length in lower case. It captures years, months, weeks, days and the part after the T.
var isoLength = lazy.Regexp(`^p(?:(\d{1,4})y)?(?:(\d{1,6})m)?(?:(\d{1,6})w)?(?:(\d{1,7})d)?(?:t((?:[\d.]+h)?(?:[\d.]+m)?(?:[\d.]+s)?))?$`)

// addLength moves t, which was written in a form, by an ISO 8601 length: forward for the sign 1, and back for -1.
// Days and longer units follow the clocks of zone, so P1D may be 23 hours and PT24H may not.
func addLength(t time.Time, form timetext.Form, length string, sign int, zone *time.Location) (time.Time, error) {
	lower := strings.ToLower(length)
	parts := isoLength().FindStringSubmatch(lower)
	var clock time.Duration
	var err error
	if parts != nil && strings.Contains(lower, "t") {
		clock, err = time.ParseDuration(parts[5])
	}
	if parts == nil || err != nil || lower == "p" {
		return t, &window.InputError{
			Field: "span", Reason: window.ReasonBadTime,
			Message: fmt.Sprintf("%.40q is not an ISO 8601 length; use PT30M, PT2H, P1D or P1DT12H", length),
		}
	}

	number := func(i int) int {
		n, _ := strconv.Atoi(parts[i]) // 0 for an absent unit
		return sign * n
	}
	if months, days := 12*number(1)+number(2), 7*number(3)+number(4); months != 0 || days != 0 {
		if form != timetext.Zoned {
			t = t.In(zone)
		}

		// A month after 31 January is the last day of February, not a day in March.
		month := time.Date(t.Year(), t.Month()+time.Month(months), 1, 0, 0, 0, 0, time.UTC)
		date := month.AddDate(0, 0, min(t.Day(), month.AddDate(0, 1, -1).Day())-1+days)

		t = time.Date(date.Year(), date.Month(), date.Day(), t.Hour(), t.Minute(), t.Second(), 0, t.Location())
		if isDay(form) { // the clocks may skip the midnight of either day
			t, _, err = timetext.Read(date.Format(time.DateOnly), t, zone)
		}
	}
	return t.Add(time.Duration(sign) * clock), err
}
