package plot

import (
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// timeTick is a labelled tick on the time axis.
type timeTick struct {
	unixSeconds int64
	label       string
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
	for _, d := range []int{1, 2, 7} {
		list = append(list, tickInterval{seconds: int64(d) * 86400, days: d})
	}
	for _, m := range []int{1, 3, 6} {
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
	p := tickIntervals[len(tickIntervals)-1]
	for _, candidate := range tickIntervals {
		if span.Seconds()/candidate.seconds <= int64(limit) {
			p = candidate
			break
		}
	}
	var ticks []timeTick
	last := span.From - 1
	for t := p.firstTick(time.Unix(span.From, 0).In(zone)); t.Unix() <= span.To; t = p.nextTick(t) {
		// Skip duplicates: when clocks are put forward, two wall-clock times can denote the same
		// instant.
		if unix := t.Unix(); unix > last {
			ticks = append(ticks, timeTick{unix, p.tickLabel(t)})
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
		return time.Date(y-y%iv.years, 1, 1, 0, 0, 0, 0, t.Location())
	case iv.months > 0:
		return time.Date(y, m-(m-1)%time.Month(iv.months), 1, 0, 0, 0, 0, t.Location())
	case iv.days == 7: // weekly ticks fall on Mondays
		return time.Date(y, m, d-(int(t.Weekday())+6)%7, 0, 0, 0, 0, t.Location())
	case iv.days > 0:
		// Count days from the Unix epoch, so that the spacing continues across month boundaries.
		midnight := time.Date(y, m, d, 0, 0, 0, 0, time.UTC).Unix()
		since := midnight - (window.Day * window.Width(iv.days)).Floor(midnight)
		return time.Date(y, m, d-int(since/int64(window.Day)), 0, 0, 0, 0, t.Location())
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
	switch {
	case iv.days > 0 || iv.months > 0 || iv.years > 0:
		return time.Date(y+iv.years, m+time.Month(iv.months), d+iv.days, 0, 0, 0, 0, t.Location())
	case iv.seconds > 3600:
		return time.Date(y, m, d, t.Hour(), t.Minute(), t.Second()+int(iv.seconds), 0, t.Location())
	}
	return t.Add(time.Duration(iv.seconds) * time.Second)
}

// tickLabel formats t with only the fields that change from tick to tick.
func (iv tickInterval) tickLabel(t time.Time) string {
	midnight := t.Hour() == 0 && t.Minute() == 0 && t.Second() == 0
	switch {
	case iv.years > 0, iv.days > 0 && t.YearDay() == 1:
		return t.Format("2006")
	case iv.months > 0:
		return t.Format("2006-01")
	case iv.days > 0, midnight:
		return t.Format("Jan 2")
	case iv.seconds < 60:
		return t.Format("15:04:05")
	}
	return t.Format("15:04")
}
