package window

import (
	"fmt"
	"strings"
	"time"
)

// WeekPart is a day of the week, an hour of the day, or both. The zero value is the whole week. Parts of one kind
// ascend from Monday and from hour 0.
type WeekPart uint8

// partsPerDay counts the whole day and its hours. A WeekPart is day*partsPerDay + hour, where both count from 1,
// and 0 stands for all. Clusters send that number to gateways.
const partsPerDay = 25

// Weekday returns the day, or false if the part has all days.
func (p WeekPart) Weekday() (time.Weekday, bool) {
	return time.Weekday(p / partsPerDay % 7), p >= partsPerDay
}

// Hour returns the hour from 0 to 23, or false if the part has all hours.
func (p WeekPart) Hour() (int, bool) { return max(0, int(p%partsPerDay)-1), p%partsPerDay != 0 }

// String returns the entry of Query.Hours that selects the part, such as "Mon 09:00-10:00". It is empty for the whole week.
func (p WeekPart) String() string {
	var text string
	if day, ok := p.Weekday(); ok {
		text = day.String()[:3]
	}
	if hour, ok := p.Hour(); ok {
		text += fmt.Sprintf(" %02d:00-%02d:00", hour, hour+1)
	}
	return strings.TrimSpace(text)
}

// ByWeekPart reports whether the query has ByWeekday or ByHour.
func (q Query) ByWeekPart() bool { return q.ByWeekday || q.ByHour }

// WeekPartAt returns the part of the week to whose result a Unix time belongs, and the time at which another part
// begins. Without ByWeekday and ByHour, these are the whole week and MaxTime.
func (q Query) WeekPartAt(t int64) (part WeekPart, end int64) {
	if !q.ByWeekPart() {
		return 0, MaxTime
	}

	// A change of the clocks may or may not end the part, so go on until they show another.
	for end = t; ; {
		offset, until := q.Zone.offsetUntil(end)
		wall := end + offset

		var shown WeekPart
		width := Day
		if q.ByWeekday {
			monday := Weekly.startOf(Weekly.ordinalAt(wall))
			shown = WeekPart(1+(wall-monday)/int64(Day)) * partsPerDay
		}
		if q.ByHour {
			width = Hour
			shown += WeekPart(1 + (wall-Day.Floor(wall))/int64(Hour))
		}
		if end > t && shown != part || end >= MaxTime {
			return part, end
		}

		part = shown
		end = min(until, width.Floor(wall)+int64(width)-offset)
		if end < until {
			return part, end
		}
	}
}

func (q Query) checkWeekParts() error {
	var other string
	switch {
	case !q.ByWeekPart():
		return nil
	case q.ByNode:
		other = "results by node"
	case q.HasSteps() || q.Rolls():
		other = "steps or sliding windows"
	case q.Weighs():
		other = "weighted nodes"
	default:
		return nil
	}
	return inputErrorf("by", ReasonConflict, "hour and weekday cannot be combined with %s; select one part of the week with hours instead", other)
}
