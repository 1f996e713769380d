package plot

import (
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// timeTick is a labelled tick on the time axis.
type timeTick struct {
	unixSeconds int64
	label       string
	isDate      bool // the label has no time of day
}

// tickInterval is a distance between time ticks, as a number of seconds, days, months or years.
type tickInterval struct {
	seconds             int64 // length of the interval; only approximate if days, months or years is set
	days, months, years int
}

var tickIntervals = func() []tickInterval {
	var list []tickInterval
	for _, s := range []int64{1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 2 * 3600, 3 * 3600, 6 * 3600, 12 * 3600} {
		list = append(list, tickInterval{seconds: s})
	}
	for _, d := range []int{1, 2, 7, 14} {
		list = append(list, tickInterval{seconds: int64(d) * 86400, days: d})
	}
	for _, m := range []int{1, 2, 3, 6} {
		list = append(list, tickInterval{seconds: int64(m) * 31 * 86400, months: m})
	}
	for tens := 1; tens <= 1000; tens *= 10 {
		for _, y := range []int{1, 2, 5} {
			list = append(list, tickInterval{seconds: int64(y*tens) * 366 * 86400, years: y * tens})
		}
	}
	return list
}()

// timeTicks returns ticks at round times in zone within span. It returns at most limit+1 ticks.
func timeTicks(span window.Span, zone *time.Location, limit int) []timeTick {
	return tickIntervals[finestInterval(span, limit)].ticks(span, zone)
}

// finestInterval returns the index of the shortest of the tickIntervals that span contains at most limit times.
func finestInterval(span window.Span, limit int) int {
	for i, iv := range tickIntervals {
		if span.Seconds()/iv.seconds <= int64(limit) {
			return i
		}
	}
	return len(tickIntervals) - 1
}

const (
	// timeTickPixels is the preferred minimum distance between time labels. Less looks crowded, and with
	// more a phone has no room for the weeks of a month.
	timeTickPixels = 72

	// minTimeLabels is the number of labels that a time axis gets wherever they fit. With two, the
	// reader has to extrapolate over most of the axis.
	minTimeLabels = 3
)

// fitTimeLabels labels a time axis. axis has no labels yet, and width is the length of span in pixels.
func fitTimeLabels(axis labelRow, width float64, span window.Span, zone *time.Location) []axisLabel {
	limit := int(width / timeTickPixels)
	enough := max(minTimeLabels, limit/2)

	// Round intervals are far apart, so the preferred one may have too few ticks. A finer one then
	// supplies as many as fit. Beyond three steps, that would add nothing.
	var best []axisLabel
	preferred := finestInterval(span, limit)
	for i := preferred; i >= max(0, preferred-3) && len(best) < enough; i-- {
		ticks := tickIntervals[i].ticks(span, zone)
		row := axis
		for _, t := range ticks {
			row.pitch = max(row.pitch, digitWidthPixels*float64(len(t.label))+row.gap)
		}

		// Dates come first, because a time of day could belong to any day without them.
		for _, wantsDates := range []bool{true, false} {
			for _, t := range ticks {
				if t.isDate == wantsDates {
					row.add(width*float64(t.unixSeconds-span.From)/float64(max(1, span.Seconds())), t.label)
				}
			}
		}
		if len(row.labels) > len(best) {
			best = row.labels
		}
	}
	return best
}

// ticks returns the round times in zone within span.
func (iv tickInterval) ticks(span window.Span, zone *time.Location) []timeTick {
	var ticks []timeTick
	last := span.From - 1
	for t := iv.firstTick(time.Unix(span.From, 0).In(zone)); t.Unix() <= span.To; t = iv.nextTick(t) {
		// Skip duplicates: when clocks are put forward, two wall-clock times can denote the same
		// instant.
		if unix := t.Unix(); unix > last {
			ticks = append(ticks, iv.tickAt(t))
			last = unix
		}
	}
	return ticks
}

// firstTick returns a round time at or before t.
func (iv tickInterval) firstTick(t time.Time) time.Time {
	y, m, d := t.Date()
	switch {
	case iv.years > 0:
		return atWallClock(time.Date(y-y%iv.years, 1, 1, 0, 0, 0, 0, time.UTC), t.Location())
	case iv.months > 0:
		return atWallClock(time.Date(y, m-(m-1)%time.Month(iv.months), 1, 0, 0, 0, 0, time.UTC), t.Location())
	case iv.days > 0:
		// Count days from the Unix epoch, so that the spacing continues across month boundaries.
		midnight := time.Date(y, m, d, 0, 0, 0, 0, time.UTC).Unix()
		if iv.days%7 == 0 {
			midnight -= 4 * int64(window.Day) // weekly ticks fall on Mondays, and the epoch was a Thursday
		}
		since := midnight - (window.Day * window.Width(iv.days)).Floor(midnight)
		return atWallClock(time.Date(y, m, d-int(since/int64(window.Day)), 0, 0, 0, 0, time.UTC), t.Location())
	}
	return iv.floorTimeOfDay(t)
}

// floorTimeOfDay returns the round time of day at or before t.
func (iv tickInterval) floorTimeOfDay(t time.Time) time.Time {
	y, m, d := t.Date()
	since := (t.Hour()*3600 + t.Minute()*60 + t.Second()) % int(iv.seconds)
	if iv.seconds > 3600 {
		return time.Date(y, m, d, t.Hour(), t.Minute(), t.Second()-since, 0, t.Location())
	}
	// Subtract instead of calling time.Date, which is ambiguous in the repeated hour when clocks
	// are put back.
	return t.Add(-time.Duration(since) * time.Second)
}

// nextTick returns the round time after t. Ticks stay on whole hours across daylight saving
// changes.
func (iv tickInterval) nextTick(t time.Time) time.Time {
	y, m, d := t.Date()
	var wall time.Time // the next tick as the zone's clocks show it
	switch {
	case iv.days > 0 || iv.months > 0 || iv.years > 0:
		wall = time.Date(y+iv.years, m+time.Month(iv.months), d+iv.days, 0, 0, 0, 0, time.UTC)
	case iv.seconds > 3600:
		// Midnight has the date, so it stays a tick after a change of the clocks has moved the others.
		wall = time.Date(y, m, d, min(t.Hour()+int(iv.seconds/3600), 24), 0, 0, 0, time.UTC)
	default:
		return t.Add(time.Duration(iv.seconds) * time.Second)
	}
	return atWallClock(wall, t.Location())
}

// atWallClock returns the time at which the clocks of zone show the date and hour of wall, which is in UTC. If they
// skip that hour, the result is later. time.Date may return an earlier one, from which the ticks would never advance.
func atWallClock(wall time.Time, zone *time.Location) time.Time {
	t := time.Date(wall.Year(), wall.Month(), wall.Day(), wall.Hour(), 0, 0, 0, zone)
	_, offset := t.Zone()
	return t.Add(time.Duration(max(0, wall.Unix()-t.Unix()-int64(offset))) * time.Second)
}

// tickAt returns the tick at t. Its label has only the fields that change from tick to tick.
func (iv tickInterval) tickAt(t time.Time) timeTick {
	midnight := t.Hour() == 0 && t.Minute() == 0 && t.Second() == 0
	layout, isDate := "15:04", false
	switch {
	case iv.years > 0, iv.days > 0 && t.YearDay() == 1:
		layout, isDate = "2006", true
	case iv.months > 0:
		layout, isDate = "2006-01", true
	case iv.days > 0, midnight:
		layout, isDate = "Jan 2", true
	case iv.seconds < 60:
		layout = "15:04:05"
	}
	return timeTick{t.Unix(), t.Format(layout), isDate}
}
