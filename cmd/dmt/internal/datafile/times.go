package datafile

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// TimeFormats are the values of Options.TimeFormat.
const TimeFormats = "s, ms, us, ns, excel, ymd, dmy, mdy"

// timeFormats has what is said of a file in each format. Numbers are Unix time in
// the first four, and days of a spreadsheet in excel; the others are the order of
// year, month and day, also where they are written without anything between.
var timeFormats = map[string]string{
	"": "", "s": "unix seconds", "ms": "unix milliseconds", "us": "unix microseconds", "ns": "unix nanoseconds",
	"excel": "days of a spreadsheet", "ymd": "year-month-day", "dmy": "day-month-year", "mdy": "month-day-year",
}

// perSecond is how many of a unit a second has.
var perSecond = map[string]int64{"s": 1, "ms": 1e3, "us": 1e6, "ns": 1e9}

// timeReader reads the times of one column.
type timeReader struct {
	format string // as asked for, or dmy or mdy once the content has told
	loc    *time.Location
	sure   bool // other rows have times with one reading

	unknownZone error          // set if the header states a zone that loc may not be
	cellZone    *time.Location // the last zone that a cell named

	start      time.Time // of --at
	offsetUnit unit      // set if times are offsets from start
	statedUnit unit      // in the name of the column

	seen        []string // the formats of the times that were read
	unzoned     bool     // a time without zone was read
	abbreviated bool     // a time with a zone such as CET was read
}

// read returns the Unix time of a text.
func (r *timeReader) read(s string) (int64, error) {
	unix, err := r.parse(s)
	if err != nil {
		return 0, err
	}
	if unix < window.MinTime || unix >= window.MaxTime {
		return 0, fmt.Errorf("time %.40q is outside the years 1 to 9999", s)
	}
	return unix, nil
}

func (r *timeReader) parse(s string) (int64, error) {
	if r.offsetUnit.dimension == duration {
		return r.offset(s)
	}
	n, ok := parseDecimal(s)
	if !ok {
		d, err := parseDate(s)
		if err != nil && kindOf(s) == aNumber {
			return 0, fmt.Errorf("time %.40q was rounded, perhaps by a spreadsheet: show the column as whole numbers there, and save it again", s)
		}
		if _, relative := parseElapsed(s); relative && !r.sure {
			return 0, ambiguousf("time %.40q has no date: state the time that it counts from with --at TIME", s)
		}
		if err != nil {
			return 0, fmt.Errorf("time %.40q: %w", s, err)
		}
		return r.unix(&d, s)
	}
	format := r.format
	switch format {
	case "excel":
		r.unzoned = true
		r.note(format)
		if r.unknownZone != nil {
			return 0, r.unknownZone
		}
		return r.days(s)
	case "ymd", "dmy", "mdy":
		d, ok := compactDate(s, format)
		if !ok {
			return 0, fmt.Errorf("time %.40q is not %s", s, timeFormats[format])
		}
		return r.unix(&d, s)
	case "":
		if err := r.maybeDate(s, n); err != nil {
			return 0, err
		}
		format = unixUnit(n.whole)
		if u := r.statedUnit; u.dimension == duration && u.symbol != format && n.seconds(perSecond[format]) < minUnixGuess && !r.sure {
			return 0, ambiguousf("time %.40s is in %s, and too small for Unix time: state the time that it counts from with --at TIME", s, u.symbol)
		}
	}
	r.note(format)
	return n.seconds(perSecond[format]), nil
}

func (r *timeReader) note(format string) {
	if !slices.Contains(r.seen, format) {
		r.seen = append(r.seen, format)
	}
}

// unixUnit tells the unit of Unix time by its size: each is far from what the
// others mean by the same number.
func unixUnit(n int64) string {
	switch {
	case n > -1e11 && n < 1e11:
		return "s" // up to the year 5138
	case n > -1e14 && n < 1e14:
		return "ms"
	case n > -1e17 && n < 1e17:
		return "us"
	}
	return "ns"
}

// minUnixGuess is the year 1985. Smaller numbers are not taken for Unix time on their own.
const minUnixGuess = 5e8

// offset returns the time of a cell that counts from the time of --at.
func (r *timeReader) offset(s string) (int64, error) {
	u := r.offsetUnit
	n, err := strconv.ParseFloat(strings.Replace(s, ",", ".", 1), 64)
	seconds := n * float64(u.factor) / math.Pow10(-u.exponent)
	if err != nil {
		var ok bool
		if seconds, ok = parseElapsed(s); !ok {
			return 0, fmt.Errorf("time %.40q is not an offset from --at, as the others are", s)
		}
	}
	if !(math.Abs(seconds) < maxOffset) {
		return 0, fmt.Errorf("time %.40q is more than three years from --at", s)
	}
	return r.start.Unix() + int64(math.Floor(seconds)), nil
}

// parseElapsed returns the seconds in an interval, or since midnight for a clock with AM or PM.
func parseElapsed(s string) (seconds float64, ok bool) {
	if seconds, ok = parseInterval(s); ok || !strings.HasSuffix(strings.ToUpper(s), "M") {
		return seconds, ok
	}
	var d date
	p := scanner{s}
	if err := p.clock(&d); err != nil || p.s != "" {
		return 0, false
	}
	return float64(3600*d.hour + 60*d.minute + d.second), true
}

// maxOffset is the number of seconds from which a time is no offset from --at.
const maxOffset = 1e8

// maxDays is the last day of a spreadsheet, 9999-12-31.
const maxDays = 2_958_465

// maybeDate refuses numbers that could also be a date.
func (r *timeReader) maybeDate(s string, n decimal) error {
	if 0 <= n.whole && n.whole <= maxDays && r.sure {
		return fmt.Errorf("time %.40s is too small, it could be a day of a spreadsheet: see --time-format", s)
	}
	if 0 <= n.whole && n.whole <= maxDays {
		days, err := r.days(s)
		if err != nil {
			return err
		}
		return ambiguousf("time %.40s could be an offset from the start of a run (say --at TIME --time-format s, ms, us or ns), "+
			"a day of a spreadsheet (%s: --time-format excel) or unix seconds (%s: --time-format s)",
			s, time.Unix(days, 0).In(r.loc).Format("2006-01-02 15:04"), time.Unix(n.whole, 0).UTC().Format("2006-01-02 15:04 UTC"))
	}
	if !isCompact(s) {
		return nil
	}
	if d, ok := compactDate(s, "ymd"); ok && d.year() >= 1900 && d.year() < 2100 {
		unit := unixUnit(n.whole)
		return ambiguousf("time %s could be a date (%04d-%02d-%02d) or %s (%s): say --time-format ymd or %s",
			s, d.part[0], d.part[1], d.part[2], timeFormats[unit], time.Unix(n.seconds(perSecond[unit]), 0).UTC().Format("2006-01-02 15:04 UTC"), unit)
	}
	return nil
}

// days reads a day of a spreadsheet, counted from 1899-12-30, to the second.
func (r *timeReader) days(s string) (int64, error) {
	days, err := strconv.ParseFloat(strings.Replace(s, ",", ".", 1), 64)
	if err != nil || days < 0 || days > maxDays+1 {
		return 0, fmt.Errorf("time %.40q is no day of a spreadsheet", s)
	}
	whole := math.Floor(days)
	seconds := int(math.Round((days - whole) * 86400))
	return time.Date(1899, 12, 30+int(whole), 0, 0, seconds, 0, r.loc).Unix(), nil
}

// decimal is a plain number, whose decimals are only known to be there or not.
type decimal struct {
	whole    int64
	negative bool
	fraction bool // not 0
}

// parseDecimal reads an integer, with decimals behind a point or a comma.
func parseDecimal(s string) (d decimal, ok bool) {
	digits := strings.TrimPrefix(s, "-")
	d.negative = len(digits) < len(s)
	i := 0
	for ; i < len(digits) && isDigit(digits[i]); i++ {
		if d.whole > math.MaxInt64/10-1 {
			return d, false
		}
		d.whole = d.whole*10 + int64(digits[i]-'0')
	}
	if d.negative {
		d.whole = -d.whole
	}
	if i == len(digits) {
		return d, i > 0
	}
	if i == 0 || digits[i] != '.' && digits[i] != ',' {
		return d, false
	}
	for _, c := range []byte(digits[i+1:]) {
		if c == 'e' || c == 'E' {
			return parseDecimal(unscaled(s))
		}
		if !isDigit(c) {
			return d, false
		}
		d.fraction = d.fraction || c != '0'
	}
	return d, true
}

// unscaled writes a number without its exponent, like 1.795428000e+09, or returns "" if
// digits before its point are missing.
func unscaled(s string) string {
	i := strings.IndexAny(s, "eE")
	whole, fraction, _ := strings.Cut(strings.Replace(s[:i], ",", ".", 1), ".")
	n, err := strconv.Atoi(s[i+1:])
	if err != nil || n < 0 || n > len(fraction) {
		return ""
	}
	return whole + fraction[:n] + "." + fraction[n:]
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// seconds rounds down, as the fraction of a second is dropped.
func (d decimal) seconds(perSecond int64) int64 {
	s := d.whole / perSecond
	if d.negative && (d.fraction || d.whole%perSecond != 0) {
		s--
	}
	return s
}

func (r *timeReader) unix(d *date, s string) (int64, error) {
	order := d.order()
	switch {
	case order == "ymd", d.month >= 0 && order != "": // says it all
	case len(r.format) == 3:
		order = r.format
	case order == "" && d.width[2] != 4:
		return 0, ambiguousf("time %.40q has a year of two digits: say --time-format ymd, dmy or mdy", s)
	case order == "":
		return 0, ambiguousf("time %.40q could be %s or %s: say --time-format dmy or mdy", s, d.show("dmy"), d.show("mdy"))
	}
	t, err := d.in(order)
	if err != nil {
		return 0, fmt.Errorf("time %.40q: %w", s, err)
	}
	if !d.zoned {
		if t, err = r.local(t, d.zone); err != nil {
			return 0, err
		}
	}
	r.note(order)
	r.unzoned = r.unzoned || !d.zoned && d.zone == ""
	r.abbreviated = r.abbreviated || d.zone != "" && !strings.Contains(d.zone, "/")
	return t.Unix() - int64(d.offset), nil
}

// local returns when the clocks of the zone show what t has in UTC. The name of a
// zone like CET or CEST has to be the one that they have then.
func (r *timeReader) local(wall time.Time, zone string) (time.Time, error) {
	loc := r.loc
	if strings.Contains(zone, "/") {
		if r.cellZone == nil || r.cellZone.String() != zone {
			named, err := loadZone(zone)
			if err != nil {
				return wall, err
			}
			r.cellZone = named
		}
		loc, zone = r.cellZone, ""
	} else if zone == "" && r.unknownZone != nil {
		return wall, r.unknownZone
	}
	t := time.Date(wall.Year(), wall.Month(), wall.Day(), wall.Hour(), wall.Minute(), wall.Second(), 0, loc)
	if zone != "" {
		for _, t := range []time.Time{t, t.Add(time.Hour), t.Add(-time.Hour)} {
			if name, _ := t.Zone(); name == zone && t.Hour() == wall.Hour() {
				return t, nil
			}
		}
		return t, fmt.Errorf("time %s has the zone %.40s, which is not that of %s: see --tz", wall.Format(time.DateTime), zone, r.loc)
	}
	const near = 24 * time.Hour
	if from, to := t.ZoneBounds(); (from.IsZero() || t.Sub(from) > near) && (to.IsZero() || to.Sub(t) > near) {
		return t, nil
	}
	// ReadTime knows the hours that clocks skip or show twice.
	t, _, err := window.ReadTime(wall.Format(time.DateTime), time.Time{}, loc)
	return t, err
}
