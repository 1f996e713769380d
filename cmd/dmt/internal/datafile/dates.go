package datafile

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
)

// parsedDate is a date and time split into numbers. dateNumbers holds the three parts of the date
// as written; which of them is the year, month and day is decided later.
type parsedDate struct {
	dateNumbers, digitCounts [3]int
	positionOfMonthName      int  // index in dateNumbers of the part that was written as a month name, or -1
	separator                byte // character after the first part of the date

	hour, minute, second int
	hasFraction          bool // of a second, and it is not zero

	hasUTCOffset     bool
	utcOffsetSeconds int    // positive east of UTC
	zoneName         string // zone abbreviation such as CET, or zone name such as Europe/Berlin
}

// year returns the year of the date, taken to be the largest of its three numbers.
func (d *parsedDate) year() int { return max(d.dateNumbers[0], d.dateNumbers[1], d.dateNumbers[2]) }

// inferDayMonthYearOrder returns "ymd", "dmy" or "mdy" if the text alone determines the order of
// the parts, or else "".
func (d *parsedDate) inferDayMonthYearOrder() string {
	switch {
	case d.digitCounts[0] == 4:
		return "ymd"
	case d.digitCounts[2] != 4: // without a four-digit year, any of the three parts could be the year
		return ""
	case d.positionOfMonthName == 0:
		return "mdy"
	case d.positionOfMonthName == 1, d.separator == '.', d.dateNumbers[0] > 12, d.dateNumbers[0] == d.dateNumbers[1]:
		return "dmy"
	case d.dateNumbers[1] > 12:
		return "mdy"
	}
	return ""
}

func (d *parsedDate) formatDateReadInOrder(order string) string {
	t, err := d.toDay(order)
	if err != nil {
		return "an invalid date"
	}
	return t.Format("2 January 2006")
}

// hasValidClock reports whether the time of day lies from 00:00 to 24:00, which is the next midnight.
func (d *parsedDate) hasValidClock() bool {
	return d.hour < 24 && d.minute < 60 && d.second < 60 || d.hour == 24 && d.minute+d.second == 0 && !d.hasFraction
}

// toTime interprets the parts in the given order, and returns the wall-clock time as a time in UTC.
func (d *parsedDate) toTime(order string) (time.Time, error) {
	if !d.hasValidClock() {
		return time.Time{}, errors.New("not a valid time of day: it must lie from 00:00 to 24:00, with minutes and seconds below 60")
	}
	day, err := d.toDay(order)
	return day.Add(time.Duration(3600*d.hour+60*d.minute+d.second) * time.Second), err
}

// toDay is toTime without the time of day.
func (d *parsedDate) toDay(order string) (time.Time, error) {
	var year, month, day int
	for i := range 3 {
		switch order[i] {
		case 'y':
			year = d.dateNumbers[i]
			if d.digitCounts[i] <= 2 {
				year += 2000
				if d.dateNumbers[i] >= 70 {
					year -= 100
				}
			}
		case 'm':
			month = d.dateNumbers[i]
		case 'd':
			day = d.dateNumbers[i]
		}
	}
	if month < 1 || month > 12 || day < 1 || day > 31 {
		return time.Time{}, fmt.Errorf("not a valid %s date", timeFormatDescriptions[order])
	}
	t := time.Date(year, time.Month(month), day, 0, 0, 0, 0, time.UTC)
	if t.Day() != day {
		return time.Time{}, errors.New("day is out of range for the month")
	}
	return t, nil
}

// parseCompactDate parses a date of 8 digits without separators, optionally followed by 4 or 6
// digits for the time of day. It leaves the ranges of the numbers to toTime.
func parseCompactDate(s, order string) (d parsedDate, ok bool) {
	if len(s) != 8 && len(s) != 12 && len(s) != 14 || !isDigits(s) {
		return d, false
	}
	for i, part := range order {
		width := 2
		if part == 'y' {
			width = 4
		}
		d.dateNumbers[i], _ = strconv.Atoi(s[:width]) // cannot fail: s holds only digits
		d.digitCounts[i], s = width, s[width:]
	}
	for _, to := range []*int{&d.hour, &d.minute, &d.second} {
		if s != "" {
			*to, _ = strconv.Atoi(s[:2])
			s = s[2:]
		}
	}
	d.positionOfMonthName = -1
	return d, true
}

var errNotTime = errors.New("neither unix time nor a date")

// dateRewrites convert unusual date layouts to a layout that parseDateParts accepts.
var dateRewrites = []struct {
	pattern     func() *regexp.Regexp
	replacement string
}{
	// output of the Unix date command
	{lazy.Regexp(`^(?:[A-Za-z]{3} )?([A-Za-z]{3}) +(\d+) ([\d:]+)( [A-Za-z]+)? (\d{4})$`), "$1 $2 $5 $3$4"},
	{lazy.Regexp(`^(\d{4})(\d\d)(\d\d)[Tt](\d\d)(\d\d)(\d\d)`), "$1-$2-${3}T$4:$5:$6"},
}

// redundantZoneSuffix matches a zone name that follows a numeric UTC offset and can be ignored.
var redundantZoneSuffix = lazy.Regexp(`^ *(\[[^\]]+\]|\([^)]+\)|[A-Z]{3,5})$`)

// parseDate parses a date, with optional time of day and zone, in any of the common layouts.
func parseDate(s string) (parsedDate, error) {
	if len(s) > 2 && s[0] == '[' && s[len(s)-1] == ']' {
		s = s[1 : len(s)-1]
	}
	d, err := parseDateParts(s)
	for _, r := range dateRewrites {
		if err != nil && r.pattern().MatchString(s) {
			return parseDateParts(r.pattern().ReplaceAllString(s, r.replacement))
		}
	}
	return d, err
}

// parseDateParts parses the three parts of a date, one of which may be a month name. A time of day
// and a zone may follow.
func parseDateParts(s string) (d parsedDate, err error) {
	p := dateScanner{s}
	if word := p.scanWord(); word != "" {
		if len(word) >= 3 && strings.Contains("monday tuesday wednesday thursday friday saturday sunday", strings.ToLower(word)) {
			p.skipAny(", ")
		} else {
			p.rest = s
		}
	}
	d.positionOfMonthName = -1
	for i := range 3 {
		if d.dateNumbers[i], d.digitCounts[i] = p.scanNumber(); d.digitCounts[i] == 0 {
			if d.dateNumbers[i] = monthNumber(p.scanWord()); d.dateNumbers[i] == 0 || d.positionOfMonthName >= 0 {
				return d, errNotTime
			}
			d.positionOfMonthName = i
		}
		if i == 0 && p.rest != "" {
			d.separator = p.rest[0]
		}
		if i < 2 && p.skipAny("-/., ") == 0 {
			return d, errNotTime
		}
	}
	if p.rest == "" {
		return d, nil
	}
	if p.rest[0] == ':' && d.digitCounts[0] < 4 && d.digitCounts[2] < 4 {
		return d, errors.New("date has no year") // the third number was the hour, not a part of the date
	}
	if p.skipAny(" Tt_,:@") == 0 {
		return d, errNotTime
	}
	if err := p.scanTimeOfDay(&d); err != nil {
		return d, err
	}
	p.skipAny(" ")
	if err := p.scanZone(&d); err != nil {
		return d, err
	}
	if p.rest != "" && !(d.hasUTCOffset && redundantZoneSuffix().MatchString(p.rest)) {
		return d, fmt.Errorf("unexpected text %.40q after the time", p.rest)
	}
	return d, nil
}

// monthNumber returns the number of the month whose English name starts with word, or 0. The word
// must have at least three letters.
func monthNumber(word string) int {
	if len(word) >= 3 {
		for m := time.January; m <= time.December; m++ {
			if name := m.String(); len(word) <= len(name) && strings.EqualFold(word, name[:len(word)]) {
				return int(m)
			}
		}
	}
	return 0
}

// dateScanner consumes the text of a date from left to right.
type dateScanner struct{ rest string }

// scanNumber consumes up to nine digits, and returns their value and count.
func (p *dateScanner) scanNumber() (n, width int) {
	for width < len(p.rest) && width < 9 && isDigit(p.rest[width]) {
		n = n*10 + int(p.rest[width]-'0')
		width++
	}
	p.rest = p.rest[width:]
	return n, width
}

func (p *dateScanner) scanWord() string {
	n := 0
	for n < len(p.rest) && (p.rest[n]|0x20 >= 'a' && p.rest[n]|0x20 <= 'z') {
		n++
	}
	word := p.rest[:n]
	p.rest = p.rest[n:]
	return word
}

// skipAny consumes leading characters that are in set, and returns their count.
func (p *dateScanner) skipAny(set string) int {
	n := 0
	for n < len(p.rest) && strings.IndexByte(set, p.rest[n]) >= 0 {
		n++
	}
	p.rest = p.rest[n:]
	return n
}

// meridiemPattern matches AM or PM after a time of day, also spelled as "p.m." or "a. m.".
var meridiemPattern = lazy.Regexp(`^ *([AaPp])\.? ?[Mm]\b\.?`)

// scanTimeOfDay consumes a time such as 10:00, 10:00:59, 10:00:59.123 or 10:00 PM.
func (p *dateScanner) scanTimeOfDay(d *parsedDate) error {
	for i, to := range []*int{&d.hour, &d.minute, &d.second} {
		if i > 0 {
			if p.rest == "" || p.rest[0] != ':' {
				if i == 1 {
					return errors.New("time of day has an hour but no minutes")
				}
				break
			}
			p.rest = p.rest[1:]
		}
		var width int
		if *to, width = p.scanNumber(); width == 0 || width > 2 {
			return errors.New("invalid time of day")
		}
		if i == 2 && p.rest != "" && (p.rest[0] == '.' || p.rest[0] == ',') {
			p.rest = p.rest[1:]
			fraction, width := p.scanNumber()
			if width == 0 {
				return errors.New("invalid time of day")
			}
			d.hasFraction = fraction > 0
		}
	}
	half := meridiemPattern().FindStringSubmatch(p.rest)
	if half == nil {
		return nil
	}
	if d.hour < 1 || d.hour > 12 {
		return errors.New("hour must be 1 to 12 with AM or PM")
	}
	d.hour %= 12
	if half[1] == "p" || half[1] == "P" {
		d.hour += 12
	}
	p.rest = p.rest[len(half[0]):]
	return nil
}

// scanZone consumes a zone such as Z, UTC, +01:00, +0100, +01 or UTC+1. It stores any other zone
// name in d for the caller to resolve.
func (p *dateScanner) scanZone(d *parsedDate) error {
	if word := p.scanWord(); word != "" {
		if u := strings.ToUpper(word); u != "Z" && u != "UTC" && u != "GMT" {
			d.zoneName = word
			if strings.HasPrefix(p.rest, "/") {
				d.zoneName, p.rest = word+p.rest, ""
			}
			return nil
		}
		d.hasUTCOffset = true
	}
	if p.rest == "" || p.rest[0] != '+' && p.rest[0] != '-' {
		return nil
	}
	sign := 1
	if p.rest[0] == '-' {
		sign = -1
	}
	p.rest = p.rest[1:]
	hours, width := p.scanNumber()
	minutes := 0
	switch {
	case width == 4:
		hours, minutes = hours/100, hours%100
	case width != 1 && width != 2:
		return errors.New("invalid time zone offset")
	case p.skipAny(":") > 0:
		if minutes, width = p.scanNumber(); width != 2 {
			return errors.New("invalid time zone offset")
		}
	}
	if hours > 23 || minutes > 59 {
		return errors.New("invalid time zone offset")
	}
	d.hasUTCOffset, d.utcOffsetSeconds = true, sign*(hours*3600+minutes*60)
	return nil
}
