package datafile

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// A file may have the date in one column, and the time of day in another. If only the date is read, all values
// of a day land at midnight. The rules of this file refuse such a file, and name the column. They never choose it,
// because a small number may as well be something else.

var (
	// wholeHourPattern matches "9", "09", "9.0" and "9 PM".
	wholeHourPattern = lazy.Regexp(`^(\d\d?)(?:[.,]0+)?( ?[AaPp][Mm])?$`)
	// midnightPattern matches the time with which spreadsheets and databases pad a date.
	midnightPattern = lazy.Regexp(`[ T](0?0:00(:00(\.0+)?)?|12:00(:00)? AM)$`)
)

// timeText returns the text of a row's time.
func (f *fileFormat) timeText(cells []string) string {
	if f.completedPart == 0 || f.completedPart > len(f.extraTimeColumns) { // a later header may have fewer parts
		return f.joinTimeCells(cells)
	}

	i := f.completedPart - 1
	date := columnIndexes{timeColumn: f.timeColumn, extraTimeColumns: f.extraTimeColumns[:i]}
	rest := columnIndexes{timeColumn: f.extraTimeColumns[i], extraTimeColumns: f.extraTimeColumns[i+1:]}
	clock := normaliseCell(cells[rest.timeColumn])
	return completeTime(date.joinTimeCells(cells), clock) + strings.TrimPrefix(rest.joinTimeCells(cells), clock)
}

// completeTime joins a date, which may be padded with midnight, and a time of day, which may be a whole hour.
// The whole hour 24 stays invalid; see checkWholeHours.
func completeTime(date, clock string) string {
	if !strings.HasPrefix(clock, "24") {
		clock = wholeHourPattern().ReplaceAllString(clock, "$1:00$2")
	}
	return midnightPattern().ReplaceAllString(date, "") + " " + clock
}

// chooseCompletedPart sets completedPart if the columns of the time give no date in any sampled row, unless they are
// joined by completeTime. Any other file keeps the rows that it has always had.
func (f *fileFormat) chooseCompletedPart(data []sampleRow) error {
	hasDate := func(r sampleRow) bool {
		_, err := parseDate(f.timeText(r.cells))
		return err == nil
	}
	if len(f.extraTimeColumns) == 0 || slices.ContainsFunc(data, hasDate) {
		return nil
	}

	for i, column := range f.extraTimeColumns {
		f.completedPart = i + 1
		if slices.ContainsFunc(data, hasDate) {
			return f.checkWholeHours(rowsBeforeSecondHeader(data, f.columnNames), column)
		}
	}
	f.completedPart = 0
	return nil
}

// checkWholeHours returns an error unless a column certainly holds the hours at which its rows begin.
func (f *fileFormat) checkWholeHours(data []sampleRow, column int) error {
	for _, r := range data {
		hour, isWhole := parseWholeHour(r.cells[column])
		switch {
		case isWhole && f.options.TimeColumn == "":
			return &AmbiguousError{r.lineNumber, fmt.Sprintf("%.40q in %s could be an hour of the day, or another number: use --time-column %s or --time-column %s",
				r.cells[column], f.describeColumn(column),
				shell.Quote(joinColumnNames(f.columnNames, f.timeColumn, column)), shell.Quote(columnNameOrNumber(f.columnNames, f.timeColumn)))}

		// Rejecting only these rows would leave all others an hour late.
		case isWhole && hour == 24:
			return &AmbiguousError{r.lineNumber, fmt.Sprintf("%s has the hour 24, so it seems to count the ends of hours: subtract 1 from it", f.describeColumn(column))}
		}
	}
	return nil
}

func parseWholeHour(cell string) (hour int, ok bool) {
	match := wholeHourPattern().FindStringSubmatch(normaliseCell(cell))
	if match == nil {
		return 0, false
	}
	hour, _ = strconv.Atoi(match[1]) // cannot fail: the pattern matched digits
	return hour, true
}

// westmostOffsetSeconds is the UTC offset of the last zone on Earth.
const westmostOffsetSeconds = -12 * 3600

// isPeriod reports whether the zone of a time can only be the end of a period, as in 14:00-15:00.
func (d *parsedDate) isPeriod() bool { return d.utcOffsetSeconds < westmostOffsetSeconds }

// checkGuessedClock examines a column "Time" that was joined to a column "Date" for its name alone. It may be a duration.
func (g *columnGuesser) checkGuessedClock() error {
	if g.TimeColumn != "" || len(g.extraTimeColumns) == 0 {
		return nil
	}

	clock := g.extraTimeColumns[0]
	var hasJoinedTime bool
	var wholeTimes, durations int
	for _, r := range g.rows {
		_, err := parseDate(g.joinTimeCells(r.cells))
		hasJoinedTime = hasJoinedTime || err == nil
		if d, err := parseDate(normaliseCell(r.cells[g.timeColumn])); err == nil && d.hour+d.minute+d.second > 0 {
			wholeTimes++
		}
		if longClockPattern().MatchString(normaliseCell(r.cells[clock])) {
			durations++
		}
	}

	switch {
	case !hasJoinedTime && 2*wholeTimes > len(g.rows):
		g.extraTimeColumns = nil
	case durations > 1 && !areFew(durations, len(g.rows)):
		return ambiguousFormatErrorf("%.80q has more than 24 hours, so it may be a duration and not the time of day: use --time-column %s or --time-column %s",
			g.columnName(clock), shell.Quote(columnNameOrNumber(g.header, g.timeColumn)), shell.Quote(joinColumnNames(g.header, g.timeColumn, clock)))
	}
	return nil
}

// checkLostTimeOfDay raises a doubt if all sampled times are midnight, although another column has the time of day.
// --time-column confirms the dates.
func (f *fileFormat) checkLostTimeOfDay(data []sampleRow, labels []labelColumn) {
	data = rowsBeforeSecondHeader(data, f.columnNames) // later rows may have another order of columns
	f.sampleHasOnlyDates = f.hasOnlyDates(data)
	if f.ignoresDoubts() || !f.sampleHasOnlyDates {
		return
	}

	data = data[:min(len(data), kindSampleRows)]
	isCandidate := func(i int) bool {
		// A clock may have been guessed as the node.
		mayBeClock := i == f.nodeColumn && f.options.NodeColumn == "" && !classifyCell(data[0].cells[i]).isNumber()
		return mayBeClock || !f.hasRole(i, labels)
	}
	column := findTimeOfDayColumn(data, f.columnNames, f.timeColumn, isCandidate)
	if column < 0 {
		return
	}

	pair := joinColumnNames(f.columnNames, slices.Concat([]int{f.timeColumn}, f.extraTimeColumns, []int{column})...)
	remedy := "use --time-column " + shell.Quote(pair)

	switch isDate := func(r sampleRow) bool { return classifyCell(r.cells[column]) == kindDate }; {
	case slices.ContainsFunc(data, isDate):
		remedy = "use --time-column " + shell.Quote(columnNameOrNumber(f.columnNames, column))
	case !f.canJoin(data, column):
		remedy = "rewrite the times as in 2026-11-23 and 09:00, with the start of each period, and " + remedy
	}

	dates := joinColumnNames(f.columnNames, append([]int{f.timeColumn}, f.extraTimeColumns...)...)
	if f.options.TimeColumn == "" {
		f.doubtf("%s has only dates, but %s seems to have the time of day: %s, or --time-column %s to put all values of a day at midnight",
			f.describeColumn(f.timeColumn), f.describeColumn(column), remedy, shell.Quote(dates))
		return
	}
	f.warnf("--time-column %s puts all values of a day at midnight, and leaves out %s", shell.Quote(dates), f.describeColumn(column))
}

// hasOnlyDates reports whether the sample has valid times, and all are midnight. A Unix time may be so in UTC too.
func (f *fileFormat) hasOnlyDates(data []sampleRow) (hasDates bool) {
	trial := f.timeParser
	trial.seenFormats = nil

	for _, r := range data {
		text := f.timeText(r.cells)
		unix, err := trial.parseTime(text)
		if err != nil {
			continue
		}

		isMidnight := unix%86400 == 0 || time.Unix(unix, 0).In(trial.loc).Format(time.TimeOnly) == "00:00:00"
		if d, err := parseDate(text); err == nil {
			isMidnight = d.hour+d.minute+d.second == 0
		}
		if !isMidnight {
			return false
		}
		hasDates = true
	}
	return hasDates && trial.unitOfRelativeTimes.Dimension != units.Time
}

// canJoin reports whether --time-column would accept a further column as the time of day.
func (f *fileFormat) canJoin(data []sampleRow, column int) bool {
	failures := 0
	for _, r := range data {
		d, err := parseDate(completeTime(f.timeText(r.cells), normaliseCell(r.cells[column])))
		if hour, _ := parseWholeHour(r.cells[column]); hour == 24 || err == nil && (d.hour > 24 || d.isPeriod()) {
			return false
		}
		if err != nil {
			failures++
		}
	}
	return areFew(failures, len(data))
}

// areFew reports whether the malformed cells of a column leave its meaning clear.
func areFew(malformed, all int) bool { return 20*malformed <= all }

// findTimeOfDayColumn returns the candidate that seems to hold the time of day, or -1. Of several, it prefers the next
// one after the dates. header may be nil.
func findTimeOfDayColumn(rows []sampleRow, header []string, dateColumn int, isCandidate func(int) bool) int {
	fields := len(rows[0].cells)
	names := headerOrEmptyNames(header, fields)

	for distance := 1; distance < fields; distance++ {
		i := (dateColumn + distance) % fields
		if isCandidate(i) && holdsTimeOfDay(rows, dateColumn, i, names[i]) {
			return i
		}
	}
	return -1
}

var (
	// timeOfDayPattern matches "9 PM", "09:00:30.5", "9:00 p.m.", "09:00 CET" and "09:00 - 10:00".
	timeOfDayPattern = lazy.Regexp(`^([01]?\d|2[0-4])( ?[AaPp][Mm]|:[0-5]\d[\d:.,]*( ?[-+–] ?[\d:]+| ?[A-Za-z.]{1,5}){0,3})$`)
	// leadingHourPattern matches "9", "9.5", "9-10", "9h30", "HE09", "930" and "093000".
	leadingHourPattern = lazy.Regexp(`^[A-Z]{0,2}([01]?\d|2[0-4])(\D|([0-5]\d){0,2}$)`)
	// compactClockPattern matches "5", "930" and "1430".
	compactClockPattern = lazy.Regexp(`^(([01]?\d|2[0-4])?[0-5])?\d$`)

	// longClockPattern matches a duration such as "25:30", which no clock shows.
	longClockPattern = lazy.Regexp(`^(2[5-9]|[3-9]\d|\d{3,}):[0-5]\d`)
	// bareHourPattern matches "9", "09.0" and "HE09".
	bareHourPattern = lazy.Regexp(`^[A-Z]{0,2}([01]?\d|2[0-4])([.,]0+)?$`)

	// These match the words of a name in lower case. "hours" is usually an amount, and "HR" may be a heart rate.
	hourNamePattern      = lazy.Regexp(`\b(hour(ofday|ending|beginning)?|clock|stunde|uhr(zeit)?|heure|hora|ora|uur)\b`)
	shortHourNamePattern = lazy.Regexp(`\b(hr|hh|he)\b`)
	amountNamePattern    = lazy.Regexp(`\b(per|avg|average|mean|median|min|max|total|sum|duration|elapsed|latency|response|wait|moving|pace)\b|\b\d+ (hour|hr)\b`)
)

// holdsTimeOfDay reports whether a column has times of day, and not only midnight. Small numbers are common, so they
// also need a name that fits, or must run through each day.
func holdsTimeOfDay(rows []sampleRow, dateColumn, column int, name string) bool {
	var cells []string
	for _, r := range rows {
		cell := normaliseCell(r.cells[column])
		if date := normaliseCell(r.cells[dateColumn]); date != "" && strings.HasPrefix(cell, date) { // a whole timestamp
			cell = strings.TrimLeft(cell[len(date):], " T")
		}
		if !isMissingValue(cell) {
			cells = append(cells, cell)
		}
	}

	allMatch := func(pattern *regexp.Regexp) bool {
		return areFew(len(slices.DeleteFunc(slices.Clone(cells), pattern.MatchString)), len(cells))
	}
	isAfterMidnight := func(cell string) bool {
		return strings.ContainsAny(cell, "123456789") && !midnightPattern().MatchString(" "+cell)
	}
	isAfternoon := func(cell string) bool { return len(cell) == 4 && cell >= "1200" }

	switch words := strings.ToLower(strings.Join(units.SplitWords(name), " ")); {
	case !slices.ContainsFunc(cells, isAfterMidnight), amountNamePattern().MatchString(words):
		return false
	case allMatch(timeOfDayPattern()):
		return true
	case units.IsTypical(unitInName(name).Known):
		return false
	case hourNamePattern().MatchString(words):
		return allMatch(leadingHourPattern())
	case shortHourNamePattern().MatchString(words):
		// In a file with one row a day, "Sleep hr" has a unit.
		isUnitOfName := unitInName(name) != units.Mention{} && strings.Contains(words, " ")
		return allMatch(bareHourPattern()) && (!isUnitOfName || hasRepeatedDate(rows, dateColumn))
	case strings.Contains(strings.ToLower(name), "time") && allMatch(compactClockPattern()) && slices.ContainsFunc(cells, isAfternoon):
		return true
	}
	return allMatch(wholeHourPattern()) && runsThroughDays(rows, dateColumn, column)
}

func hasRepeatedDate(rows []sampleRow, dateColumn int) bool {
	dates := make(map[string]bool)
	for _, r := range rows {
		dates[r.cells[dateColumn]] = true
	}
	return len(dates) < len(rows)
}

// runsThroughDays reports whether whole numbers reach the last hour of a day, and mostly rise or mostly fall within a date.
func runsThroughDays(rows []sampleRow, dateColumn, column int) bool {
	var latest, previous, rises, falls int
	for i, r := range rows {
		hour, _ := parseWholeHour(r.cells[column]) // 0 for one of the few other cells
		switch {
		case i == 0 || r.cells[dateColumn] != rows[i-1].cells[dateColumn]:
		case hour > previous:
			rises++
		case hour < previous:
			falls++
		}
		latest, previous = max(latest, hour), hour
	}
	return (latest == 23 || latest == 24) && max(rises, falls) > 4*min(rises, falls)
}
