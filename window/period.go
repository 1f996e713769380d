package window

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// CalendarStep divides time into calendar weeks, months, quarters or years. The zero value does not divide it.
type CalendarStep uint8

const (
	// Weekly steps begin on Monday at midnight.
	Weekly CalendarStep = iota + 1
	// Monthly steps begin on the first of a month at midnight.
	Monthly
	// Daily is only the unit of a CalendarPeriod. A query rejects it as its steps.
	Daily
	// Quarterly steps begin on the first of January, April, July and October.
	Quarterly
	// Yearly steps begin on the first of January.
	Yearly
)

var calendarStepNames = [...]string{"", "week", "month", "day", "quarter", "year"}

// String returns "week", "month", "day", "quarter" or "year", or the empty string for the zero value.
func (c CalendarStep) String() string { return enumName(calendarStepNames[:], int(c)) }

// ParseCalendarStep is the inverse of CalendarStep.String for the steps of a query.
func ParseCalendarStep(s string) (CalendarStep, error) {
	i := slices.IndexFunc(querySteps, func(c CalendarStep) bool { return c.String() == s })
	if i < 0 {
		return 0, inputErrorf("step", ReasonUnknown, "%.40q is not one of %q", s, querySteps[1:])
	}
	return querySteps[i], nil
}

// querySteps are the valid values of Query.CalendarStep.
var querySteps = []CalendarStep{0, Weekly, Monthly, Quarterly, Yearly}

const (
	weekWidth = 7 * Day

	// firstMonday is 1969-12-29, the start of the week with the ordinal 0.
	firstMonday = -3 * int64(Day)
)

// ordinalAt returns the ordinal of the step that contains a wall time; see Zone.wallToUnix.
func (c CalendarStep) ordinalAt(wall int64) int64 {
	switch c {
	case Daily:
		return Day.Floor(wall) / int64(Day)
	case Weekly:
		return weekWidth.Floor(wall-firstMonday) / int64(weekWidth)
	}

	year, month, _ := time.Unix(wall, 0).UTC().Date()
	switch c {
	case Yearly:
		return int64(year)
	case Quarterly:
		return int64(year)*4 + int64(month-time.January)/3
	}
	return int64(year)*12 + int64(month-time.January)
}

// startOf returns the wall time at which the step with an ordinal begins.
func (c CalendarStep) startOf(ordinal int64) int64 {
	switch c {
	case Daily:
		return ordinal * int64(Day)
	case Weekly:
		return firstMonday + ordinal*int64(weekWidth)
	case Quarterly:
		return Monthly.startOf(3 * ordinal)
	case Yearly:
		return Monthly.startOf(12 * ordinal)
	}
	return time.Date(0, time.January+time.Month(ordinal), 1, 0, 0, 0, 0, time.UTC).Unix()
}

// CalendarPeriod names a day ("2026-11-23"), an ISO 8601 week ("2026-W48"), a month ("2026-11"), a quarter
// ("2026-Q4") or a year ("2026"). It may also be "today", "yesterday", or "this-" or "last-" followed by "week",
// "month", "quarter" or "year".
type CalendarPeriod string

// Span returns the time of the period in a zone. Errors are *InputErrors with the field "period".
func (p CalendarPeriod) Span(now time.Time, zone Zone) (Span, error) {
	parsed, err := p.parse(now, zone)
	if err != nil {
		return Span{}, err
	}
	return parsed.span(zone)
}

// Previous returns the period of the same unit before p. Errors are as for Span.
func (p CalendarPeriod) Previous(now time.Time, zone Zone) (CalendarPeriod, error) {
	parsed, err := p.parse(now, zone)
	if err != nil {
		return "", err
	}

	parsed.ordinal--
	if _, err := parsed.span(zone); err != nil {
		return "", err
	}
	return parsed.name(), nil
}

// Unit returns Daily, Weekly, Monthly, Quarterly or Yearly, or 0 if p is empty or invalid.
func (p CalendarPeriod) Unit() CalendarStep {
	// Every query asks, and most have no period. Formatting the error would slow them down.
	if p == "" {
		return 0
	}

	parsed, _ := p.parse(time.Time{}, Zone{}) // the zero value after an error
	return parsed.unit
}

// parsedPeriod is one calendar step.
type parsedPeriod struct {
	unit    CalendarStep
	ordinal int64
}

// relativePeriods holds the periods that depend on the present. Their ordinals count from the current one.
var relativePeriods = map[string]parsedPeriod{
	"today": {Daily, 0}, "yesterday": {Daily, -1},
	"this-week": {Weekly, 0}, "last-week": {Weekly, -1},
	"this-month": {Monthly, 0}, "last-month": {Monthly, -1},
	"this-quarter": {Quarterly, 0}, "last-quarter": {Quarterly, -1},
	"this-year": {Yearly, 0}, "last-year": {Yearly, -1},
}

func (p CalendarPeriod) parse(now time.Time, zone Zone) (parsedPeriod, error) {
	text := strings.ToLower(string(p))
	if parsed, ok := relativePeriods[text]; ok {
		parsed.ordinal += Query{CalendarStep: parsed.unit, Zone: zone}.Steps(nil).Number(now.Unix())
		return parsed, nil
	}
	if day, err := time.Parse(time.DateOnly, text); err == nil {
		return parsedPeriod{Daily, Daily.ordinalAt(day.Unix())}, nil
	}
	if year, err := time.Parse("2006", text); err == nil {
		return parsedPeriod{Yearly, int64(year.Year())}, nil
	}

	first, second, _ := strings.Cut(text, "-")
	parsed := parsedPeriod{unit: Monthly}
	digits, numDigits := second, 2
	switch {
	case strings.HasPrefix(second, "w"):
		parsed.unit = Weekly
		digits = second[1:]
	case strings.HasPrefix(second, "q"):
		parsed.unit = Quarterly
		digits, numDigits = second[1:], 1
	}
	if len(first) != len("2026") || len(digits) != numDigits || !allDigits(first+digits) {
		return parsedPeriod{}, inputErrorf("period", ReasonBadTime,
			"%.40q is not a period; use 2026-11-23, 2026-W48, 2026-11, 2026-Q4, 2026, yesterday, this-week, last-month or last-quarter", p)
	}
	year, _ := strconv.Atoi(first) // both are short numbers
	number, _ := strconv.Atoi(digits)

	// The first week of a year is the one with 4 January.
	fourth := time.Date(year, time.January, 4, 0, 0, 0, 0, time.UTC)
	parsed.ordinal = parsed.unit.ordinalAt(fourth.Unix()) + int64(number) - 1

	if !strings.EqualFold(string(parsed.name()), text) {
		return parsedPeriod{}, inputErrorf("period", ReasonRange, "the year %s has no %s %d", first, parsed.unit, number)
	}
	return parsed, nil
}

func (p parsedPeriod) name() CalendarPeriod {
	start := time.Unix(p.unit.startOf(p.ordinal), 0).UTC()
	switch p.unit {
	case Daily:
		return CalendarPeriod(start.Format(time.DateOnly))
	case Monthly:
		return CalendarPeriod(start.Format("2006-01"))
	case Quarterly:
		return CalendarPeriod(fmt.Sprintf("%04d-Q%d", start.Year(), (start.Month()+2)/3))
	case Yearly:
		return CalendarPeriod(start.Format("2006"))
	}
	year, week := start.ISOWeek()
	return CalendarPeriod(fmt.Sprintf("%04d-W%02d", year, week))
}

func (p parsedPeriod) span(zone Zone) (Span, error) {
	s := Query{CalendarStep: p.unit, Zone: zone}.Steps(nil).numbered(p.ordinal)
	if s.From <= MinTime || s.To >= MaxTime { // these two stand for a missing start and end
		return Span{}, inputErrorf("period", ReasonRange, "%s does not lie within the years 1 to 9999", p.name())
	}
	return s, nil
}

// resolvePeriod sets the span to the period, and gives the period its absolute name. A validated
// query thus has both, and means the same at any later time.
func (q *Query) resolvePeriod(now time.Time) error {
	if q.Period == "" {
		return nil
	}

	parsed, err := q.Period.parse(now, q.Zone)
	if err != nil {
		return err
	}
	span, err := parsed.span(q.Zone)
	switch {
	case err != nil:
		return err
	case q.Span != Span{} && q.Span != span:
		return inputErrorf("period", ReasonConflict, `cannot be combined with "last", "from" or "to"`)
	case q.Offset != 0:
		return inputErrorf("offset", ReasonConflict, "cannot be combined with a period: name the earlier period")
	}

	q.Period = parsed.name()
	q.Span = span
	return nil
}
