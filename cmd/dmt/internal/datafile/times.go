package datafile

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/window"
)

// TimeFormats are the values of Options.TimeFormat.
const TimeFormats = "s, ms, us, ns, excel, ymd, dmy, mdy"

// timeFormatDescriptions maps each time format to its description in messages. The formats s, ms,
// us and ns are Unix times, and excel is a spreadsheet's day number. The others give the order of
// year, month and day, with or without separators.
var timeFormatDescriptions = map[string]string{
	"": "", "s": "unix seconds", "ms": "unix milliseconds", "us": "unix microseconds", "ns": "unix nanoseconds",
	"excel": "days of a spreadsheet", "ymd": "year-month-day", "dmy": "day-month-year", "mdy": "month-day-year",
}

// unitsPerSecond maps each unit of Unix time to the number of such units in a second.
var unitsPerSecond = map[string]int64{"s": 1, "ms": 1e3, "us": 1e6, "ns": 1e9}

// timeParser converts the text in a file's time column to Unix seconds.
type timeParser struct {
	format string // value of --time-format, or "dmy" or "mdy" if inferred from the sample
	loc    *time.Location
	// the sample has at least one unambiguous time; if so, an ambiguous time rejects only its own
	// row, not the whole file
	sampleHasUnambiguousTime bool

	// error for timestamps without a zone, if the header states an unknown time zone; otherwise nil
	unknownZoneErr error
	lastCellZone   *time.Location // cache of the last time zone that a cell named

	originOfRelativeTimes time.Time  // time given by --at
	unitOfRelativeTimes   units.Unit // unit of the times if they are offsets from --at; otherwise zero
	headerUnit            units.Unit // unit stated in the name of the time column

	seenFormats         []string // formats of the times parsed so far
	sawTimeWithoutZone  bool     // at least one time had no zone
	sawZoneAbbreviation bool     // at least one time had a zone abbreviation such as CET
}

// parseTime parses a time cell and returns Unix seconds. It rejects times outside the years 1 to
// 9999.
func (p *timeParser) parseTime(s string) (int64, error) {
	unix, err := p.parseAnyFormat(s)
	if err != nil {
		return 0, err
	}
	if unix < window.MinTime || unix >= window.MaxTime {
		return 0, fmt.Errorf("time %.40q is outside the years 1 to 9999", s)
	}
	return unix, nil
}

func (p *timeParser) parseAnyFormat(s string) (int64, error) {
	if p.unitOfRelativeTimes.Dimension == units.Time {
		return p.parseRelativeTime(s)
	}
	n, ok := parseDecimal(s)
	if !ok {
		d, err := parseDate(s)
		if err != nil && classifyCell(s) == kindNumber {
			return 0, fmt.Errorf("time %.40q was rounded, perhaps by a spreadsheet: show the column as whole numbers there, and save it again", s)
		}
		if !p.sampleHasUnambiguousTime {
			if _, isRelative := parseElapsed(s); isRelative {
				return 0, ambiguousFormatErrorf("time %.40q has no date: if the times are offsets, give their start with --at TIME", s)
			}
		}
		if err != nil {
			return 0, fmt.Errorf("time %.40q: %w", s, err)
		}
		return p.dateToUnix(&d, s)
	}
	format := p.format
	switch format {
	case "excel":
		p.sawTimeWithoutZone = true
		p.recordFormat(format)
		if p.unknownZoneErr != nil {
			return 0, p.unknownZoneErr
		}
		return p.parseSpreadsheetDay(s)
	case "ymd", "dmy", "mdy":
		d, ok := parseCompactDate(s, format)
		if !ok {
			return 0, fmt.Errorf("time %.40q is not %s", s, timeFormatDescriptions[format])
		}
		return p.dateToUnix(&d, s)
	case "":
		if err := p.checkUnixTimeUnambiguous(s, n); err != nil {
			return 0, err
		}
		format = inferUnixUnit(n.integerPart)
		if u := p.headerUnit; u.Dimension == units.Time && u.Code != format && n.toSeconds(unitsPerSecond[format]) < minPlausibleUnixTime && !p.sampleHasUnambiguousTime {
			return 0, ambiguousFormatErrorf("time %.40s has the unit %s, and is too small for Unix time: if the times are offsets, give their start with --at TIME", s, u.Code)
		}
	}
	p.recordFormat(format)
	return n.toSeconds(unitsPerSecond[format]), nil
}

func (p *timeParser) recordFormat(format string) {
	if !slices.Contains(p.seenFormats, format) {
		p.seenFormats = append(p.seenFormats, format)
	}
}

// inferUnixUnit infers the unit of a Unix time from its magnitude. Plausible times in different
// units are a factor of 1000 apart.
func inferUnixUnit(n int64) string {
	switch {
	case n > -1e11 && n < 1e11:
		return "s" // 1e11 seconds is in the year 5138
	case n > -1e14 && n < 1e14:
		return "ms"
	case n > -1e17 && n < 1e17:
		return "us"
	}
	return "ns"
}

// minPlausibleUnixTime is a time in 1985. A smaller number is not assumed to be a Unix time without
// further evidence.
const minPlausibleUnixTime = 5e8

// parseRelativeTime parses a cell as an offset from --at, and returns Unix seconds.
func (p *timeParser) parseRelativeTime(s string) (int64, error) {
	u := p.unitOfRelativeTimes
	n, err := strconv.ParseFloat(strings.Replace(s, ",", ".", 1), 64)
	seconds := n * float64(u.Factor) / math.Pow10(-u.Exponent)
	if err != nil {
		var ok bool
		if seconds, ok = parseElapsed(s); !ok {
			return 0, fmt.Errorf("time %.40q is not an offset from --at, as the others are", s)
		}
	}
	if !(math.Abs(seconds) < maxOffsetSeconds) {
		return 0, fmt.Errorf("time %.40q is more than three years from --at", s)
	}
	return p.originOfRelativeTimes.Unix() + int64(math.Floor(seconds)), nil
}

// parseElapsed returns the length of a duration in seconds. For a time of day with AM or PM, it
// returns the seconds since midnight.
func parseElapsed(s string) (seconds float64, ok bool) {
	if seconds, ok = parseInterval(s); ok || !strings.HasSuffix(strings.ToUpper(s), "M") {
		return seconds, ok
	}
	var d parsedDate
	p := dateScanner{s}
	if err := p.scanTimeOfDay(&d); err != nil || p.rest != "" {
		return 0, false
	}
	return float64(3600*d.hour + 60*d.minute + d.second), true
}

// maxOffsetSeconds limits the times that are given as offsets from --at. An offset must be smaller
// than this, which is about three years.
const maxOffsetSeconds = 1e8

// maxSpreadsheetDay is the spreadsheet day number of 9999-12-31.
const maxSpreadsheetDay = 2_958_465

// checkUnixTimeUnambiguous rejects a Unix time that could also be a spreadsheet day number or a date
// without separators.
func (p *timeParser) checkUnixTimeUnambiguous(s string, n truncatedDecimal) error {
	if 0 <= n.integerPart && n.integerPart <= maxSpreadsheetDay && p.sampleHasUnambiguousTime {
		return fmt.Errorf("time %.40s is too small for a Unix time, and could be a spreadsheet's day number: see --time-format", s)
	}
	if 0 <= n.integerPart && n.integerPart <= maxSpreadsheetDay {
		days, err := p.parseSpreadsheetDay(s)
		if err != nil {
			return err
		}
		return ambiguousFormatErrorf("time %.40s could be an offset from the start of a run (use --at TIME --time-format s, ms, us or ns), "+
			"a day of a spreadsheet (%s: --time-format excel) or unix seconds (%s: --time-format s)",
			s, time.Unix(days, 0).In(p.loc).Format("2006-01-02 15:04"), time.Unix(n.integerPart, 0).UTC().Format("2006-01-02 15:04 UTC"))
	}
	d, ok := parseCompactDate(s, "ymd")
	if !ok || d.year() < 1900 || d.year() >= 2100 {
		return nil
	}
	if _, err := d.toTime("ymd"); err == nil {
		unit := inferUnixUnit(n.integerPart)
		return ambiguousFormatErrorf("time %s could be a date (%04d-%02d-%02d) or %s (%s): use --time-format ymd or %s",
			s, d.dateNumbers[0], d.dateNumbers[1], d.dateNumbers[2], timeFormatDescriptions[unit], time.Unix(n.toSeconds(unitsPerSecond[unit]), 0).UTC().Format("2006-01-02 15:04 UTC"), unit)
	}
	return nil
}

// parseSpreadsheetDay converts a spreadsheet day number, counted from 1899-12-30, to Unix seconds.
func (p *timeParser) parseSpreadsheetDay(s string) (int64, error) {
	days, err := strconv.ParseFloat(strings.Replace(s, ",", ".", 1), 64)
	if err != nil || days < 0 || days > maxSpreadsheetDay+1 {
		return 0, fmt.Errorf("time %.40q is not a spreadsheet day number", s)
	}
	whole := math.Floor(days)
	seconds := int(math.Round((days - whole) * 86400))
	return time.Date(1899, 12, 30+int(whole), 0, 0, seconds, 0, p.loc).Unix(), nil
}

// truncatedDecimal is a decimal number whose fraction has been dropped. It keeps the sign, and
// records whether there was a fraction.
type truncatedDecimal struct {
	integerPart int64
	isNegative  bool
	hasFraction bool // the digits after the decimal mark are not all zero
}

// parseDecimal parses an integer that is optionally followed by a point or comma and a fraction.
func parseDecimal(s string) (d truncatedDecimal, ok bool) {
	digits := strings.TrimPrefix(s, "-")
	d.isNegative = len(digits) < len(s)
	i := 0
	for ; i < len(digits) && isDigit(digits[i]); i++ {
		if d.integerPart > math.MaxInt64/10-1 {
			return d, false
		}
		d.integerPart = d.integerPart*10 + int64(digits[i]-'0')
	}
	if d.isNegative {
		d.integerPart = -d.integerPart
	}
	if i == len(digits) {
		return d, i > 0
	}
	if i == 0 || digits[i] != '.' && digits[i] != ',' {
		return d, false
	}
	for _, c := range []byte(digits[i+1:]) {
		if c == 'e' || c == 'E' {
			return parseDecimal(expandExponent(s))
		}
		if !isDigit(c) {
			return d, false
		}
		d.hasFraction = d.hasFraction || c != '0'
	}
	return d, true
}

// expandExponent rewrites a number in scientific notation as a plain decimal number, so 1.25e+01
// becomes 12.5. It returns "" if the exponent is negative, or if zeros would have to be appended.
func expandExponent(s string) string {
	i := strings.IndexAny(s, "eE")
	whole, fraction, _ := strings.Cut(strings.Replace(s[:i], ",", ".", 1), ".")
	n, err := strconv.Atoi(s[i+1:])
	if err != nil || n < 0 || n > len(fraction) {
		return ""
	}
	return whole + fraction[:n] + "." + fraction[n:]
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// toSeconds converts the number to whole seconds, rounding down.
func (d truncatedDecimal) toSeconds(perSecond int64) int64 {
	s := d.integerPart / perSecond
	if d.isNegative && (d.hasFraction || d.integerPart%perSecond != 0) {
		s--
	}
	return s
}

func (p *timeParser) dateToUnix(d *parsedDate, s string) (int64, error) {
	order := d.inferDayMonthYearOrder()
	switch {
	// the date itself shows the order of year, month and day, so ignore --time-format
	case order == "ymd", d.positionOfMonthName >= 0 && order != "":
	case len(p.format) == 3:
		order = p.format
	case order == "" && d.digitCounts[2] != 4:
		return 0, ambiguousFormatErrorf("time %.40q has a year of two digits: use --time-format ymd, dmy or mdy", s)
	case order == "":
		return 0, ambiguousFormatErrorf("time %.40q could be %s or %s: use --time-format dmy or mdy", s, d.formatDateReadInOrder("dmy"), d.formatDateReadInOrder("mdy"))
	}
	t, err := d.toTime(order)
	if err != nil {
		return 0, fmt.Errorf("time %.40q: %w", s, err)
	}
	if !d.hasUTCOffset {
		wall := t
		t, err = p.resolveWallTime(wall, d.zoneName)

		// Where the clocks change at midnight, 00:00 is skipped or repeated, but the day still ends once.
		if err != nil && d.hour == 24 {
			t, err = p.resolveWallTime(wall.Add(-time.Second), d.zoneName)
			t = t.Add(time.Second)
		}
		if err != nil {
			return 0, err
		}
	}
	p.recordFormat(order)
	p.sawTimeWithoutZone = p.sawTimeWithoutZone || !d.hasUTCOffset && d.zoneName == ""
	p.sawZoneAbbreviation = p.sawZoneAbbreviation || d.zoneName != "" && !strings.Contains(d.zoneName, "/")
	return t.Unix() - int64(d.utcOffsetSeconds), nil
}

// resolveWallTime converts a local date and time to an instant. The date and time are passed as if
// they were UTC. If the cell names a zone such as Europe/Berlin, that zone applies; otherwise the
// file's zone does. An abbreviation in the cell, such as CEST, must match the file's zone at that
// instant.
func (p *timeParser) resolveWallTime(wall time.Time, zone string) (time.Time, error) {
	loc := p.loc
	if strings.Contains(zone, "/") {
		if p.lastCellZone == nil || p.lastCellZone.String() != zone {
			named, err := loadZone(zone)
			if err != nil {
				return wall, err
			}
			p.lastCellZone = named
		}
		loc, zone = p.lastCellZone, ""
	} else if zone == "" && p.unknownZoneErr != nil {
		return wall, p.unknownZoneErr
	}
	t := time.Date(wall.Year(), wall.Month(), wall.Day(), wall.Hour(), wall.Minute(), wall.Second(), 0, loc)
	if zone != "" {
		for _, t := range []time.Time{t, t.Add(time.Hour), t.Add(-time.Hour)} {
			if name, _ := t.Zone(); name == zone && t.Hour() == wall.Hour() {
				return t, nil
			}
		}
		return t, fmt.Errorf("time %s has the zone %.40s, which %s does not use at that time: see --tz", wall.Format(time.DateTime), zone, p.loc)
	}
	const near = 24 * time.Hour
	if from, to := t.ZoneBounds(); (from.IsZero() || t.Sub(from) > near) && (to.IsZero() || to.Sub(t) > near) {
		return t, nil
	}
	// Near a daylight saving change, use timetext.Read, which handles skipped and repeated hours.
	t, _, err := timetext.Read(wall.Format(time.DateTime), time.Time{}, loc)
	return t, err
}
