package window

import (
	"slices"
	"strconv"
	"strings"
	"time"
)

// maxHoursTextBytes limits one entry of Query.Hours. All seven days by name take 68 bytes with their times.
const maxHoursTextBytes = 128

// parseWeek returns the times of the week that the entries of Query.Hours select, in seconds from the
// start of Monday. The spans are ascending and not adjacent.
func parseWeek(hours []string) ([]Span, error) {
	if len(hours) > MaxHours {
		return nil, limitExceededError("hours", ReasonTooMany, len(hours), MaxHours, "entries")
	}

	var week []Span
	var onlyDays []string
	var onlyTimes string
	wholeDays := 0
	for _, text := range hours {
		days, times, err := parseHours(text)
		if err != nil {
			return nil, err
		}

		switch strings.IndexAny(strings.TrimSpace(text), "0123456789") {
		case -1:
			onlyDays = append(onlyDays, text)
			wholeDays += len(days)
		case 0:
			onlyTimes = text
		}

		for _, day := range days {
			s := Span{From: day*int64(Day) + times.From, To: day*int64(Day) + times.To}
			if s.To > int64(weekWidth) { // Sunday night ends on Monday
				week = append(week, Span{From: 0, To: s.To - int64(weekWidth)})
				s.To = int64(weekWidth)
			}
			week = append(week, s)
		}
	}

	// Only a weekend is commonly meant beside the nights of all days.
	if wholeDays > 2 && onlyTimes != "" {
		days := strings.Join(onlyDays, ",")
		return nil, inputErrorf("hours", ReasonBadTime, "%q or %q selects those whole days, and those times on all the other days; "+
			"for both at once, write %q, and for either, write the times as %q", days, onlyTimes, days+" "+onlyTimes, "Mon-Sun "+onlyTimes)
	}
	return unionOf(week), nil
}

// parseHours parses one entry of Query.Hours. Monday is day 0. The times are seconds from the start of
// a day, and may end on the next one.
func parseHours(text string) (days []int64, times Span, _ error) {
	if len(text) > maxHoursTextBytes {
		return nil, times, limitExceededError("hours", ReasonTooLong, len(text), maxHoursTextBytes, "bytes")
	}

	// Either part may be missing.
	dayText, timeText := text, "00:00-24:00"
	switch at := strings.IndexAny(text, "0123456789"); {
	case at < 0:
	case strings.TrimSpace(text[:at]) == "":
		dayText, timeText = "Mon-Sun", text
	default:
		dayText, timeText = text[:at], text[at:]
	}

	days, hasDays := parseDays(dayText)
	from, to, _ := strings.Cut(timeText, "-")
	start, hasStart := parseTimeOfDay(from)
	end, hasEnd := parseTimeOfDay(to)
	switch {
	case !hasDays || !hasStart || !hasEnd || start == int64(Day):
		return nil, times, inputErrorf("hours", ReasonBadTime,
			`%q is not a time of the week; use "Mon-Fri 09:00-17:00", "Sat,Sun" or "22:00-06:00"`, text)
	case start == end:
		return nil, times, inputErrorf("hours", ReasonRange, "%q ends when it begins; a whole day is 00:00-24:00", text)
	case end < start:
		end += int64(Day)
	}
	return days, Span{From: start, To: end}, nil
}

// WidenHours returns entries of Query.Hours whose times lie between buckets of width w, at the zone's offset at
// a Unix time. Times move outward, unless the start would then lie on the day before. An entry is unchanged
// if it is invalid, needs no change, or has no such times. One that fills its days loses its times, and if it names
// no days, the result is nil, which selects all time.
func (z Zone) WidenHours(hours []string, w Width, at int64) []string {
	offset := z.offsetSeconds(at)
	widened := slices.Clone(hours)
	for i, text := range hours {
		_, times, err := parseHours(text)
		if err != nil {
			continue
		}

		s := Span{From: w.Floor(times.From-offset) + offset, To: w.Ceil(times.To-offset) + offset}
		if s == times {
			continue
		}

		days := text
		if digit := strings.IndexAny(text, "0123456789"); digit >= 0 {
			days = text[:digit]
		}
		days = strings.TrimSpace(days)

		if s.From == 0 && s.To >= int64(Day) {
			if days == "" {
				return nil
			}
			widened[i] = days
			continue
		}

		if s.From < 0 {
			s.From += int64(w)
		}
		if s.Seconds() >= int64(Day) { // only 00:00-24:00 can express a whole day
			s.To = s.From + int64(Day-w)
		}
		if s.Empty() || !s.Aligned(Minute) {
			continue
		}

		clock := func(t int64) string { return time.Unix(t, 0).UTC().Format("15:04") }
		widened[i] = strings.TrimSpace(days + " " + clock(s.From) + "-" + clock(s.To))
	}
	return widened
}

// parseDays parses a list of days and ranges of days. A range may continue past Sunday.
func parseDays(text string) (days []int64, ok bool) {
	for item := range strings.SplitSeq(text, ",") {
		from, to, isRange := strings.Cut(item, "-")
		if !isRange {
			to = from
		}
		first, hasFirst := parseDay(from)
		last, hasLast := parseDay(to)
		if !hasFirst || !hasLast {
			return nil, false
		}

		for day := first; day != last; day = (day + 1) % 7 {
			days = append(days, day)
		}
		days = append(days, last)
	}
	return days, true
}

// parseDay parses the English name of a day, or its first three letters.
func parseDay(text string) (day int64, ok bool) {
	text = strings.TrimSpace(text)
	for day := range int64(7) {
		name := time.Weekday((day + 1) % 7).String()
		if strings.EqualFold(text, name) || strings.EqualFold(text, name[:3]) {
			return day, true
		}
	}
	return 0, false
}

// parseTimeOfDay parses a time from 0:00 to 24:00.
func parseTimeOfDay(text string) (seconds int64, ok bool) {
	hh, mm, _ := strings.Cut(strings.TrimSpace(text), ":")
	if len(hh) > 2 || len(mm) != 2 || !allDigits(hh) || !allDigits(mm) {
		return 0, false
	}

	hour, _ := strconv.Atoi(hh) // both are short numbers
	minute, _ := strconv.Atoi(mm)
	seconds = int64(hour*3600 + minute*60)
	return seconds, minute < 60 && seconds <= int64(Day)
}

func allDigits(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }
