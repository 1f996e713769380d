package cli

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxNotedExceptions limits the spans of --except in a note. JSON output lists all.
const maxNotedExceptions = 10

// CalendarNotes returns the notes on the time that a result covers: its calendar, unless that only repeats
// the flags, and the days that are in UTC instead of the requested zone.
// There are none for JSON output, which has fields for both.
func (o *Output) CalendarNotes(answer window.Answer) (notes []string) {
	if o.Format == "json" {
		return nil
	}
	if answer.Calendar != nil && o.needsCalendarNote(answer) {
		notes = append(notes, o.describeCalendar(answer))
	}
	switch {
	case answer.Calendar != nil && answer.Calendar.Widened:
		notes = append(notes, "warning: some results do not follow the calendar, because the buckets retained for their time are wider than a day")
	case answer.UTCUntil != 0:
		notes = append(notes, o.describeUTCDays(answer))
	}
	return notes
}

// NoteCalendar prints the CalendarNotes of a result.
func (o *Output) NoteCalendar(to io.Writer, answer window.Answer) {
	for _, note := range o.CalendarNotes(answer) {
		Notef(to, "%s", note)
	}
}

// needsCalendarNote reports whether the time that a result covers is not evident from the flags.
func (o *Output) needsCalendarNote(answer window.Answer) bool {
	c := answer.Calendar
	hasMoved := c.Period != "" && answer.Span != answer.Asked
	return o.hasRelativeCalendar || len(c.Hours) > 1 || hasMoved || c.CoveredSeconds == 0
}

func (o *Output) describeCalendar(answer window.Answer) string {
	c := answer.Calendar

	subject := "the window"
	if c.Period != "" {
		subject = string(c.Period)
	}
	parts := []string{subject + " in " + Cell(answer.Zone)}
	if c.Step != 0 {
		parts = append(parts, "by "+c.Step.String())
	}

	if len(c.Hours) > 0 {
		parts = append(parts, "during "+Cell(strings.Join(c.Hours, " or ")))
	}
	if len(c.Except) > 0 {
		spans := lists.Map(c.Except[:min(len(c.Except), maxNotedExceptions)], o.formatSpan)
		if rest := len(c.Except) - len(spans); rest > 0 {
			spans = append(spans, fmt.Sprint(rest, " more"))
		}
		parts = append(parts, "except "+strings.Join(spans, " and "))
	}

	covered := o.formatSpan(answer.Span)
	switch {
	case answer.Span.Empty():
		covered = "no time"
	case len(c.Hours)+len(c.Except) > 0:
		covered = formatHours(c.CoveredSeconds) + " of " + covered
	}
	return strings.Join(parts, ", ") + ": covers " + covered
}

// describeUTCDays names the boundaries that have moved to midnight UTC.
func (o *Output) describeUTCDays(answer window.Answer) string {
	c := cmp.Or(answer.Calendar, &window.Calendar{})
	cause := "are too wide to align with midnight in " + Cell(cmp.Or(answer.Zone, zoneName(cmp.Or(o.zone, time.Local))))

	var ends []string
	if hasMovedToUTC(answer.Asked.From, answer.Span.From) {
		ends = append(ends, "begins")
	}
	if hasMovedToUTC(answer.Asked.To, answer.Span.To) {
		ends = append(ends, "ends")
	}

	switch {
	case len(ends) > 0 && (c.Period != "" || c.Step == 0):
		return fmt.Sprintf("%s %s at midnight UTC: days are UTC days where the retained buckets %s",
			cmp.Or(c.Period, "the window"), strings.Join(ends, " and "), cause)
	case c.Step != 0:
		return fmt.Sprintf("some %ss before %s begin at midnight UTC: the buckets retained for that time %s", c.Step, o.Time(answer.UTCUntil), cause)
	}
	return fmt.Sprintf("steps until %s are UTC days: the buckets retained for that time %s", o.Time(answer.UTCUntil), cause)
}

// hasMovedToUTC reports whether an end of a window has moved to a midnight UTC less than a day away.
func hasMovedToUTC(asked, covered int64) bool {
	return asked != covered && window.Day.Floor(covered) == covered && max(asked-covered, covered-asked) < int64(window.Day)
}

// PeriodNote returns the note for a result whose period has been replaced by its span, or "" if it would only
// repeat the flags. covered is the span of the result, or empty if that is unknown. No output format has
// fields for this.
func (o *Output) PeriodNote(p Period, covered window.Span) string {
	note := fmt.Sprintf("%s in %s is %s", p.Name, cmp.Or(p.Zone.Name, "UTC"), o.formatSpan(p.Span))
	switch {
	case p.Name == "":
	case !covered.Empty() && (covered.From != p.Span.From || covered.To != p.Span.To):
		return note + ", but the result covers " + o.formatSpan(covered)
	case o.hasRelativeCalendar:
		return note
	}
	return ""
}

// NotePeriod prints the PeriodNote if there is one.
func (o *Output) NotePeriod(to io.Writer, p Period, covered window.Span) {
	if note := o.PeriodNote(p, covered); note != "" {
		Notef(to, "%s", note)
	}
}

func (o *Output) formatSpan(s window.Span) string { return o.Time(s.From) + " to " + o.Time(s.To) }

// formatHours formats a length without days, which could be taken for working days.
func formatHours(seconds int64) string {
	text := fmt.Sprint(seconds/3600, "h")
	if rest := seconds % 3600; rest > 0 {
		text = strings.TrimPrefix(text, "0h") + window.FormatDuration(time.Duration(rest)*time.Second)
	}
	return text
}
