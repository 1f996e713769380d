package datafile

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// date is a text taken apart. What its parts are, its order says.
type date struct {
	part, width [3]int
	month       int  // which part was written as a name, or -1
	separator   byte // behind the first part

	hour, minute, second int

	zoned  bool
	offset int    // seconds east of Greenwich
	zone   string // an abbreviation such as CET, or a name such as Europe/Berlin
}

// year returns the part that can be nothing else.
func (d *date) year() int { return max(d.part[0], d.part[1], d.part[2]) }

// order tells the order of the parts from the text alone, or returns "".
func (d *date) order() string {
	switch {
	case d.width[0] == 4:
		return "ymd"
	case d.width[2] != 4: // years of two digits could be anything
		return ""
	case d.month == 0:
		return "mdy"
	case d.month == 1, d.separator == '.', d.part[0] > 12, d.part[0] == d.part[1]:
		return "dmy"
	case d.part[1] > 12:
		return "mdy"
	}
	return ""
}

func (d *date) show(order string) string {
	t, err := d.in(order)
	if err != nil {
		return "no date"
	}
	return t.Format("2 January 2006")
}

// in returns the time, as if in UTC, if the parts have that order.
func (d *date) in(order string) (time.Time, error) {
	var year, month, day int
	for i := range 3 {
		switch order[i] {
		case 'y':
			if year = d.part[i]; d.width[i] <= 2 {
				year += 2000
				if d.part[i] >= 70 {
					year -= 100
				}
			}
		case 'm':
			month = d.part[i]
		case 'd':
			day = d.part[i]
		}
	}
	if month < 1 || month > 12 || day < 1 || day > 31 || d.hour > 23 || d.minute > 59 || d.second > 59 {
		return time.Time{}, fmt.Errorf("no such %s", timeFormats[order])
	}
	t := time.Date(year, time.Month(month), day, d.hour, d.minute, d.second, 0, time.UTC)
	if t.Day() != day {
		return time.Time{}, errors.New("the month has no such day")
	}
	return t, nil
}

func isCompact(s string) bool { return (len(s) == 8 || len(s) == 12 || len(s) == 14) && isDigits(s) }

// compactDate reads a date whose 8 digits stand together, with 4 or 6 more for
// the time of day.
func compactDate(s, order string) (d date, ok bool) {
	if !isCompact(s) {
		return d, false
	}
	for i, part := range order {
		width := 2
		if part == 'y' {
			width = 4
		}
		d.part[i], _ = strconv.Atoi(s[:width]) // digits, as checked above
		d.width[i], s = width, s[width:]
	}
	for _, to := range []*int{&d.hour, &d.minute, &d.second} {
		if s != "" {
			*to, _ = strconv.Atoi(s[:2])
			s = s[2:]
		}
	}
	d.month = -1
	_, err := d.in(order)
	return d, err == nil
}

var errNoTime = errors.New("neither unix time nor a date")

// rewritten are forms whose parts stand in another order, or together.
var rewritten = []struct {
	form *regexp.Regexp
	as   string
}{
	{regexp.MustCompile(`^(?:[A-Za-z]{3} )?([A-Za-z]{3}) +(\d+) ([\d:]+)( [A-Za-z]+)? (\d{4})$`), "$1 $2 $5 $3$4"}, // what date prints
	{regexp.MustCompile(`^(\d{4})(\d\d)(\d\d)[Tt](\d\d)(\d\d)(\d\d)`), "$1-$2-${3}T$4:$5:$6"},
}

// sameZone is what may stand behind an offset and only says it again.
var sameZone = regexp.MustCompile(`^ *(\[[^\]]+\]|\([^)]+\)|[A-Z]{3,5})$`)

// parseDate takes a date apart that people or programs write.
func parseDate(s string) (date, error) {
	if len(s) > 2 && s[0] == '[' && s[len(s)-1] == ']' {
		s = s[1 : len(s)-1]
	}
	d, err := parseParts(s)
	for _, r := range rewritten {
		if err != nil && r.form.MatchString(s) {
			return parseParts(r.form.ReplaceAllString(s, r.as))
		}
	}
	return d, err
}

// parseParts reads three parts, of which one may be the name of a month, the time of
// day, and the zone.
func parseParts(s string) (d date, err error) {
	p := scanner{s}
	if word := p.word(); word != "" {
		if len(word) >= 3 && strings.Contains("monday tuesday wednesday thursday friday saturday sunday", strings.ToLower(word)) {
			p.skip(", ")
		} else {
			p.s = s
		}
	}
	d.month = -1
	for i := range 3 {
		if d.part[i], d.width[i] = p.number(); d.width[i] == 0 {
			if d.part[i] = monthNamed(p.word()); d.part[i] == 0 || d.month >= 0 {
				return d, errNoTime
			}
			d.month = i
		}
		if i == 0 && p.s != "" {
			d.separator = p.s[0]
		}
		if i < 2 && p.skip("-/., ") == 0 {
			return d, errNoTime
		}
	}
	if p.s == "" {
		return d, nil
	}
	if p.s[0] == ':' && d.width[0] < 4 && d.width[2] < 4 {
		return d, errors.New("a date without its year") // the last part is the hour
	}
	if p.skip(" Tt_,:@") == 0 {
		return d, errNoTime
	}
	if err := p.clock(&d); err != nil {
		return d, err
	}
	p.skip(" ")
	if err := p.zone(&d); err != nil {
		return d, err
	}
	if p.s != "" && !(d.zoned && sameZone.MatchString(p.s)) {
		return d, fmt.Errorf("%.40q after the time", p.s)
	}
	return d, nil
}

// monthNamed returns the number of a month, by its English name or three letters
// of it, or 0.
func monthNamed(word string) int {
	if len(word) >= 3 {
		for m := time.January; m <= time.December; m++ {
			if name := m.String(); len(word) <= len(name) && strings.EqualFold(word, name[:len(word)]) {
				return int(m)
			}
		}
	}
	return 0
}

// scanner takes a text apart from its front.
type scanner struct{ s string }

// number takes up to nine digits.
func (p *scanner) number() (n, width int) {
	for width < len(p.s) && width < 9 && isDigit(p.s[width]) {
		n = n*10 + int(p.s[width]-'0')
		width++
	}
	p.s = p.s[width:]
	return n, width
}

func (p *scanner) word() string {
	n := 0
	for n < len(p.s) && (p.s[n]|0x20 >= 'a' && p.s[n]|0x20 <= 'z') {
		n++
	}
	word := p.s[:n]
	p.s = p.s[n:]
	return word
}

// skip drops characters of a set and returns how many.
func (p *scanner) skip(set string) int {
	n := 0
	for n < len(p.s) && strings.IndexByte(set, p.s[n]) >= 0 {
		n++
	}
	p.s = p.s[n:]
	return n
}

// halfDay is AM, p.m. or a. m. behind a time of day.
var halfDay = regexp.MustCompile(`^ *([AaPp])\.? ?[Mm]\b\.?`)

// clock reads 10:00, 10:00:59, 10:00:59.123 and 10:00 PM.
func (p *scanner) clock(d *date) error {
	for i, to := range []*int{&d.hour, &d.minute, &d.second} {
		if i > 0 {
			if p.s == "" || p.s[0] != ':' {
				if i == 1 {
					return errors.New("an hour without minutes")
				}
				break
			}
			p.s = p.s[1:]
		}
		var width int
		if *to, width = p.number(); width == 0 || width > 2 {
			return errors.New("no time of day")
		}
		if i == 2 && p.s != "" && (p.s[0] == '.' || p.s[0] == ',') {
			p.s = p.s[1:]
			if _, width = p.number(); width == 0 {
				return errors.New("no time of day")
			}
		}
	}
	half := halfDay.FindStringSubmatch(p.s)
	if half == nil {
		return nil
	}
	if d.hour < 1 || d.hour > 12 {
		return errors.New("no such hour")
	}
	d.hour %= 12
	if half[1] == "p" || half[1] == "P" {
		d.hour += 12
	}
	p.s = p.s[len(half[0]):]
	return nil
}

// zone reads Z, UTC, +01:00, +0100, +01 and UTC+1. Other names are left to the
// caller.
func (p *scanner) zone(d *date) error {
	if word := p.word(); word != "" {
		if u := strings.ToUpper(word); u != "Z" && u != "UTC" && u != "GMT" {
			if d.zone = word; strings.HasPrefix(p.s, "/") {
				d.zone, p.s = word+p.s, ""
			}
			return nil
		}
		d.zoned = true
	}
	if p.s == "" || p.s[0] != '+' && p.s[0] != '-' {
		return nil
	}
	sign := 1
	if p.s[0] == '-' {
		sign = -1
	}
	p.s = p.s[1:]
	hours, width := p.number()
	minutes := 0
	switch {
	case width == 4:
		hours, minutes = hours/100, hours%100
	case width != 1 && width != 2:
		return errors.New("no such zone")
	case p.skip(":") > 0:
		if minutes, width = p.number(); width != 2 {
			return errors.New("no such zone")
		}
	}
	if hours > 23 || minutes > 59 {
		return errors.New("no such zone")
	}
	d.zoned, d.offset = true, sign*(hours*3600+minutes*60)
	return nil
}
