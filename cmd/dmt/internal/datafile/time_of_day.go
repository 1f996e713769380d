package datafile

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lazy"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
)

// A file may have the date in one column, and the time of day in another. If only the date is read, all values
// of a day land at midnight. The rules of this file only name such a column. They never choose it, because the
// times are part of a file's identity: a repeated load would count its values again.

var (
	// wholeHourPattern matches "9", "09", "9.0" and "9 PM".
	wholeHourPattern = lazy.Regexp(`^(\d\d?)(?:[.,]0+)?( ?[AaPp][Mm])?$`)
	// midnightPattern matches the time with which spreadsheets and databases pad a date.
	midnightPattern = lazy.Regexp(`[ T](0?0:00(:00(\.0+)?)?|12:00(:00)? AM)$`)

	// hourWords are words in the name of a column of hours. "hours" is usually an amount, and so are small numbers
	// with one of the clockWords.
	hourWords  = strings.Fields("hour hr hh stunde uhr uhrzeit heure hora ora uur")
	clockWords = append(strings.Fields("time clock zeit hhmm"), hourWords...)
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
func completeTime(date, clock string) string {
	return midnightPattern().ReplaceAllString(date, "") + " " + wholeHourPattern().ReplaceAllString(clock, "$1:00$2")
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
			return f.checkWholeHours(data, column)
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

// warnAboutLostTimeOfDay warns if all sampled times are midnight, although another column has the time of day.
func (f *fileFormat) warnAboutLostTimeOfDay(data []sampleRow) {
	// The warning of the original file is enough for its rejected rows.
	if f.formatOfOriginalFile != nil || !f.hasOnlyDates(data) {
		return
	}

	data = data[:min(len(data), kindSampleRows)]
	isCandidate := func(i int) bool { return !f.isTimeColumn(i) && i != f.valueColumn && i != f.countColumn }
	column := findTimeOfDayColumn(data, f.columnNames, f.timeColumn, isCandidate)
	if column < 0 {
		return
	}

	pair := joinColumnNames(f.columnNames, slices.Concat([]int{f.timeColumn}, f.extraTimeColumns, []int{column})...)
	remedy := "load the file with --time-column " + shell.Quote(pair)

	switch isDate := func(r sampleRow) bool { return classifyCell(r.cells[column]) == kindDate }; {
	case slices.ContainsFunc(data, isDate):
		remedy = "load the file with --time-column " + shell.Quote(columnNameOrNumber(f.columnNames, column))
	case !f.canJoin(data, column):
		remedy = "rewrite the times as in 2026-11-23 and 09:00, with the start of each period, and " + remedy
	}

	f.warnf("all values of a day are put at midnight, because %s has only dates, but %s seems to have the time of day. "+
		"If so, first delete any values that were loaded from this file, or they count twice. Then %s",
		f.describeColumn(f.timeColumn), f.describeColumn(column), remedy)
}

// hasOnlyDates reports whether the sample has valid times, and all are midnight in the file's zone or in UTC.
func (f *fileFormat) hasOnlyDates(data []sampleRow) (hasDates bool) {
	trial := f.timeParser
	trial.seenFormats = nil

	for _, r := range data {
		unix, err := trial.parseTime(f.timeText(r.cells))
		if err != nil {
			continue
		}
		if hour, minute, second := time.Unix(unix, 0).In(trial.loc).Clock(); hour+minute+second > 0 && unix%86400 != 0 {
			return false
		}
		hasDates = true
	}
	return hasDates && trial.unitOfRelativeTimes.dimension != dimensionDuration
}

// canJoin reports whether --time-column would accept a further column as the time of day.
func (f *fileFormat) canJoin(data []sampleRow, column int) (canJoin bool) {
	for _, r := range data {
		d, err := parseDate(completeTime(f.timeText(r.cells), normaliseCell(r.cells[column])))
		if err == nil && (d.hour > 23 || d.isPeriod()) {
			return false
		}
		canJoin = canJoin || err == nil
	}
	return canJoin
}

// findTimeOfDayColumn returns the candidate that seems to hold the time of day, or -1. Of several, it prefers the next
// one after the dates. header may be nil.
func findTimeOfDayColumn(rows []sampleRow, header []string, dateColumn int, isCandidate func(int) bool) int {
	fields := len(rows[0].cells)
	names := headerOrEmptyNames(header, fields)

	for distance := 1; distance < fields; distance++ {
		i := (dateColumn + distance) % fields
		if isCandidate(i) && (holdsClocks(rows, dateColumn, i) || holdsHours(rows, dateColumn, i, names[i])) {
			return i
		}
	}
	return -1
}

// timeOfDayPattern matches "9 PM", "09:00:30.5", "9:00 p.m.", "09:00 CET" and "09:00 - 10:00".
var timeOfDayPattern = lazy.Regexp(`^([01]?\d|2[0-4])( ?[AaPp][Mm]|:[0-5]\d[\d:.,]*( ?[-+–] ?[\d:]+| ?[A-Za-z.]{1,5}){0,3})$`)

// holdsClocks reports whether most cells of a column are times of day, alone or with the date of their row. They must not
// all be midnight.
func holdsClocks(rows []sampleRow, dateColumn, column int) bool {
	var clocks, others int
	isUsed := false

	for _, r := range rows {
		cell := normaliseCell(r.cells[column])
		if date := normaliseCell(r.cells[dateColumn]); date != "" && strings.HasPrefix(cell, date) {
			cell = strings.TrimLeft(cell[len(date):], " T")
		}

		switch {
		case timeOfDayPattern().MatchString(cell):
			clocks++
			isUsed = isUsed || !midnightPattern().MatchString(" "+cell)
		case !isMissingValue(cell):
			others++
		}
	}
	return isUsed && clocks > others
}

// holdsHours reports whether a column has whole hours. Other small numbers are common, so it needs a name such as "hour",
// or numbers that run through each day. Under a name such as "time", 1430 counts too.
func holdsHours(rows []sampleRow, dateColumn, column int, name string) bool {
	hasWord := func(words []string) bool {
		return slices.ContainsFunc(splitWords(name), func(word string) bool { return slices.Contains(words, strings.ToLower(word)) })
	}
	mayHaveMinutes := hasWord(clockWords)

	var hours, others, latest, rises, falls int
	previousDate, previous := "", int64(0)

	for _, r := range rows {
		cell := normaliseCell(r.cells[column])
		n, ok := parseDecimal(cell)
		isClock := mayHaveMinutes && n.integerPart <= 2400 && n.integerPart%100 < 60 && len(cell) > 2
		if !ok || n.hasFraction || n.isNegative || n.integerPart > 24 && !isClock {
			if !isMissingValue(cell) {
				others++
			}
			continue
		}

		hours++
		latest = max(latest, int(n.integerPart))
		switch {
		case r.cells[dateColumn] != previousDate:
		case n.integerPart > previous:
			rises++
		case n.integerPart < previous:
			falls++
		}
		previousDate, previous = r.cells[dateColumn], n.integerPart
	}

	// A few malformed rows must not hide the column. With more, other numbers would pass.
	if others*20 > hours || latest == 0 {
		return false
	}
	runsThroughDays := latest >= 12 && max(rises, falls) >= 4*min(rises, falls)+3
	return hasWord(hourWords) || latest >= 100 || runsThroughDays
}
