package api

import (
	"cmp"
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/window"
)

// A window that lies before endOf1973 is taken at its word, as of data whose clock began at 0.
var endOf1973 = time.Date(1974, time.January, 1, 0, 0, 0, 0, time.UTC)

// CheckWindowSlips rejects a way of writing a window that probably selects far more time than was meant. The error is
// for the field "from" or "to", and has the probable spelling. Times without a zone are in zone, and either end may be
// empty. An invalid time is left to its parser.
func CheckWindowSlips(from, to string, now time.Time, zone *time.Location) *window.InputError {
	start, startForm, startErr := timetext.Read(cmp.Or(from, "now"), now, zone)
	end, endForm, endErr := timetext.Read(cmp.Or(to, "now"), now, zone)
	if startErr != nil || endErr != nil {
		return nil
	}

	hasDate := startForm == timetext.Zoned || startForm == timetext.Local || startForm == timetext.Date || startForm == timetext.Unix && start.Year() >= 1990

	switch {
	case hasDate && endForm == timetext.Clock && end.Sub(start) >= 24*time.Hour:
		return endWithoutDateError(to, start, end, startForm)

	case !start.After(end) && !end.After(endOf1973):
		return nil
	}

	// An end that reads as a time over two days ahead, such as 20991231235959, stands for an open one.
	return cmp.Or(
		numberAsTimeError("from", from, start, now, time.Date(2099, time.December, 31, 23, 59, 59, 0, time.UTC)),
		numberAsTimeError("to", to, end, now, now.Add(48*time.Hour)),
		smallNumberError("from", from, start, startForm),
		smallNumberError("to", to, end, endForm),
	)
}

// endWithoutDateError suggests the first time after the start at which the clocks show the text to.
func endWithoutDateError(to string, start, end time.Time, startForm timetext.Form) *window.InputError {
	if startForm == timetext.Unix { // it has no zone of its own
		start = start.In(end.Location())
	}

	day := start
	if end.Format(time.TimeOnly) <= start.Format(time.TimeOnly) {
		day = time.Date(start.Year(), start.Month(), start.Day()+1, 12, 0, 0, 0, start.Location())
	}

	meant := day.Format(time.DateOnly) + "T" + to
	if startForm == timetext.Zoned {
		meant += start.Format("Z07:00")
	}

	return &window.InputError{
		Field: "to", Reason: window.ReasonBadTime,
		Message: fmt.Sprintf("%q has no date, so it means today, %s, and not the day of the start; write the date too, as in %s",
			to, end.Format(time.DateOnly), meant),
	}
}

// smallNumberError rejects a Unix time before 1990, which is more likely an age without its unit, or a date without
// its dashes. 0 and 1 stand for an open start.
func smallNumberError(field, text string, at time.Time, form timetext.Form) *window.InputError {
	if form != timetext.Unix || at.Year() >= 1990 || text == "0" || text == "1" {
		return nil
	}
	if day, err := time.Parse("20060102", text); err == nil && day.Year() >= 1990 {
		return unixTimeError(field, text, at, "for a date, write "+day.Format(time.DateOnly))
	}
	return unixTimeError(field, text, at, "write an age with its unit, as in 30m, or a date, as in 2026-11-23")
}

// numberAsTimeError returns an error if the text of the Unix time at reads as a day with an hour, minutes or seconds,
// from 1990 until latest. A Unix time from 1990 until a year from now is taken at its word.
func numberAsTimeError(field, text string, at, now, latest time.Time) *window.InputError {
	if at.Year() >= 1990 && !at.After(now.AddDate(1, 0, 0)) {
		return nil
	}

	for _, layout := range []string{"2006010215", "200601021504", "20060102150405"} {
		date, err := time.Parse(layout, text) // it accepts an hour of one digit too
		if err == nil && len(text) >= len(layout) && date.Year() >= 1990 && !date.After(latest) {
			return unixTimeError(field, text, at, "for a date and time, write "+date.Format("2006-01-02T15:04:05"))
		}
	}
	return nil
}

func unixTimeError(field, text string, at time.Time, advice string) *window.InputError {
	return &window.InputError{
		Field: field, Reason: window.ReasonBadTime,
		Message: fmt.Sprintf("%q is a Unix time, and means %s; %s", text, window.FormatTime(at.Unix()), advice),
	}
}

// ReadAt parses the field "at", the time of a measurement, which is in zone unless it has its own. It rejects a number
// that would put the values into 1969 or 1970; see smallNumberError.
func ReadAt(text string, now time.Time, zone *time.Location) (time.Time, error) {
	at, form, err := timetext.Read(text, now, zone)
	if err != nil {
		return time.Time{}, window.InField(err, "at")
	}
	if err := smallNumberError("at", text, at, form); err != nil && (at.Year() == 1969 || at.Year() == 1970) {
		return time.Time{}, err
	}
	return at, nil
}
